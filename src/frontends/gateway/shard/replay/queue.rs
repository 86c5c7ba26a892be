//! The replays of a shard, in a queue. Each connection has one page in flight at most, and the shard a few.
use std::collections::{HashMap, VecDeque};

use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::Position;

use crate::connection::ConnectionKey;
use crate::session::PendingReplay;

/// The pages that a shard requests at once. This bounds their memory before they reach the backlogs.
const REQUESTS_MAX: usize = 64;

/// A subscription that still gets earlier publications.
#[derive(Debug, Clone)]
pub(in crate::shard) struct Replay {
    pub(super) key: ConnectionKey,
    pub(super) channel: Channel,
    /// The client's position after the last page.
    pub(super) position: Position,
    /// Whether a missing publication ends the replay.
    pub(super) is_complete: bool,
}

/// All replays of a shard.
#[derive(Debug, Default)]
pub(in crate::shard) struct Replays {
    /// By the slab index of the connection.
    connections: HashMap<usize, ConnectionReplays>,
    channels: HashMap<Channel, ChannelReplays>,
    /// The connections that may request a page now, in order. Entries can be outdated.
    ready: VecDeque<usize>,
    /// The connections that try again at the next tick. Entries can be outdated.
    delayed: Vec<usize>,
    /// The connection of each pending request, by request number.
    requests: HashMap<u64, usize>,
}

#[derive(Debug)]
struct ConnectionReplays {
    /// Never empty. The first one is in progress.
    replays: VecDeque<Replay>,
    state: State,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Ready,
    Delayed,
    Requested(u64),
}

#[derive(Debug, Default)]
struct ChannelReplays {
    count: usize,
    /// The offset of the channel's latest delivery to this shard.
    delivered: u64,
}

impl Replays {
    /// Sets the replay of a new subscription, in place of that of an earlier one.
    pub(in crate::shard) fn replace(
        &mut self,
        key: ConnectionKey,
        channel: &Channel,
        replay: Option<PendingReplay>,
    ) {
        self.remove(key.index, channel);
        let Some(PendingReplay { position, up_to, is_complete }) = replay else { return };
        let in_channel = self.channels.entry(channel.clone()).or_default();
        (in_channel.count, in_channel.delivered) = (in_channel.count + 1, up_to);
        let connection = self.connections.entry(key.index).or_insert_with(|| {
            self.ready.push_back(key.index);
            ConnectionReplays { replays: VecDeque::new(), state: State::Ready }
        });
        connection.replays.push_back(Replay {
            key,
            channel: channel.clone(),
            position,
            is_complete,
        });
    }

    /// Ends the replay of a subscription, if it has one. A page that is in flight for it is ignored.
    pub(in crate::shard) fn remove(&mut self, index: usize, channel: &Channel) {
        let Some(connection) = self.connections.get_mut(&index) else { return };
        let Some(at) = connection.replays.iter().position(|it| it.channel == *channel) else {
            return;
        };
        connection.replays.remove(at);
        if connection.replays.is_empty() {
            self.connections.remove(&index);
        } else if at == 0 {
            connection.state = State::Ready;
            self.ready.push_back(index);
        }
        let in_channel = self.channels.get_mut(channel).expect("each replay is counted");
        in_channel.count -= 1;
        if in_channel.count == 0 {
            self.channels.remove(channel);
        }
    }

    /// Records that a publication was delivered to a channel's other subscribers.
    pub(in crate::shard) fn record_delivery(
        &mut self,
        channel: &Channel,
        position: Option<Position>,
    ) {
        if !self.channels.is_empty()
            && let Some((in_channel, position)) = self.channels.get_mut(channel).zip(position)
        {
            in_channel.delivered = position.offset;
        }
    }

    pub(super) fn has_channel(&self, channel: &Channel) -> bool {
        self.channels.contains_key(channel)
    }

    /// The next replay that may request a page. The caller must call [`Self::record_request`] for it.
    pub(super) fn next_ready(&mut self) -> Option<&Replay> {
        while self.requests.len() < REQUESTS_MAX {
            let index = self.ready.pop_front()?;
            if self.connections.get(&index).is_some_and(|it| it.state == State::Ready) {
                return self.connections[&index].replays.front();
            }
        }
        None
    }

    /// Records the number of a connection's request. `None` delays the connection until the next tick.
    pub(super) fn record_request(&mut self, index: usize, number: Option<u64>) {
        self.connection(index).state = number.map_or(State::Delayed, State::Requested);
        match number {
            Some(number) => drop(self.requests.insert(number, index)),
            None => self.delayed.push(index),
        }
    }

    /// Returns the replay that waits for this reply, and the offset at which it ends now.
    pub(super) fn take_request(&mut self, number: u64) -> Option<(Replay, u64)> {
        let connection = self.connections.get(&self.requests.remove(&number)?)?;
        let replay =
            connection.replays.front().filter(|_| connection.state == State::Requested(number))?;
        Some((replay.clone(), self.channels[&replay.channel].delivered))
    }

    /// Records a page that isn't the last. The connection's other replays get their turn first.
    pub(super) fn advance(&mut self, index: usize, position: Position) {
        let connection = self.connection(index);
        connection.replays[0].position = position;
        connection.replays.rotate_left(1);
        connection.state = State::Ready;
        self.ready.push_back(index);
    }

    /// Lets all delayed connections try again.
    pub(in crate::shard) fn wake(&mut self) {
        for index in std::mem::take(&mut self.delayed) {
            self.wake_connection(index);
        }
    }

    /// Lets a connection try again, if it is delayed.
    pub(in crate::shard) fn wake_connection(&mut self, index: usize) {
        if let Some(connection) =
            self.connections.get_mut(&index).filter(|it| it.state == State::Delayed)
        {
            connection.state = State::Ready;
            self.ready.push_back(index);
        }
    }

    fn connection(&mut self, index: usize) -> &mut ConnectionReplays {
        self.connections.get_mut(&index).expect("the connection has a replay")
    }
}
