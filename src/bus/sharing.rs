//! A namespace whose channels processes and the clients of SDKs share.
//!
//! - The node of a publishing process also publishes the message to the channel of its name, with a tag.
//! - A node subscribes to each channel whose name a process of its own has subscribed to. It hands the publications to
//!   these processes alone, and leaves out those that the tag shows to have come by the bus.
//!
//! So each message comes once, and none goes round. This file has what waits for the task in [`clerk`].
mod clerk;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use super::{Bus, BusMessage, BusSpace, BusTopic, TopicKind};
use crate::delivery::event::ShardId;
use crate::mailbox::{CoreSender, ShardReceiver};
use crate::protocol::channel::{Channel, ChannelOptions};
use crate::protocol::time::WallClock;

/// With more bytes waiting to be published to channels, publishers wait.
const WAITING_BYTES_MAX: usize = 1 << 20;
/// What a message that waits takes beside its bytes.
const PLACE_BYTES: usize = 128;
/// How long a subscription waits for the owner of its channel. The cores give up a little earlier.
const OWNER_TIMEOUT: Duration = Duration::from_secs(5);

/// How the messages of a space become publications, and the other way round.
#[derive(Clone, Copy, Debug)]
pub struct SharedSpace {
    /// The space.
    pub space: BusSpace,
    /// The value of the tag `via` in its publications.
    pub via: &'static str,
    /// The data for clients in a payload, if it has any.
    pub data_of: fn(payload: &[u8]) -> Option<&[u8]>,
    /// The payload for a publication.
    pub payload_of: fn(name: &[u8], data: &[u8]) -> Option<Vec<u8>>,
}

impl SharedSpace {
    /// A space whose payloads are the data itself.
    pub const fn plain(space: BusSpace, via: &'static str) -> Self {
        Self {
            space,
            via,
            data_of: |payload| Some(payload),
            payload_of: |_, data| Some(data.to_vec()),
        }
    }
}

/// The present options of a channel, and the bytes that a publication may have; `None` if there is no such channel.
pub type ChannelRules = Box<dyn Fn(&Channel) -> Option<(ChannelOptions, usize)> + Send + Sync>;

/// What the bus needs to share a namespace.
pub struct SharedNamespace {
    /// Its name.
    pub name: String,
    /// The spaces that share it.
    pub spaces: &'static [SharedSpace],
    /// The rules of its channels.
    pub rules: ChannelRules,
    /// Takes requests.
    pub core: CoreSender,
    /// The shard in whose name they are made.
    pub shard: ShardId,
    /// The mailbox of that shard.
    pub mailbox: ShardReceiver,
    /// For the times of publications.
    pub wall: WallClock,
}

/// What waits for the clerk.
pub(super) struct SharingDesk {
    /// `NAMESPACE:`
    prefix: String,
    spaces: &'static [SharedSpace],
    outgoing: VecDeque<BusMessage>,
    bytes: usize,
    /// The names whose subscribers have changed.
    changed: BTreeSet<Bytes>,
    /// Counts these changes.
    changes: u64,
    /// How many of them the subscriptions to channels have followed.
    followed: watch::Sender<u64>,
    due: Arc<Notify>,
    /// How many messages didn't become publications.
    pub(super) unshared: u64,
}

impl SharingDesk {
    pub(super) fn note_message(&mut self, message: &BusMessage) {
        if self.shares(BusTopic::name(message.space(), message.name())) {
            self.bytes += PLACE_BYTES + message.bytes();
            self.outgoing.push_back(message.clone());
            self.due.notify_one();
        }
    }

    pub(super) fn note_subscribers(&mut self, topic: BusTopic<'_>) {
        if self.shares(topic) {
            self.changed.insert(Bytes::copy_from_slice(topic.name));
            self.changes += 1;
            self.due.notify_one();
        }
    }

    pub(super) fn has_room(&self) -> bool {
        self.bytes <= WAITING_BYTES_MAX
    }

    /// Waits until the node gets the publications for all subscribers so far; `None` if it does already.
    pub(super) fn caught_up(&self) -> Option<impl Future<Output = ()> + use<>> {
        let changes = self.changes;
        let mut followed =
            (*self.followed.borrow() < changes).then(|| self.followed.subscribe())?;
        Some(async move {
            _ = timeout(OWNER_TIMEOUT, followed.wait_for(|followed| *followed >= changes)).await;
        })
    }

    fn next_message(&mut self) -> Option<BusMessage> {
        self.outgoing.pop_front().inspect(|message| self.bytes -= PLACE_BYTES + message.bytes())
    }

    fn shares(&self, topic: BusTopic<'_>) -> bool {
        topic.kind == TopicKind::Name
            && topic.name.starts_with(self.prefix.as_bytes())
            && self.spaces.iter().any(|shared| shared.space == topic.space)
    }
}

impl Bus {
    /// Shares a namespace from now on, and returns the task that does the work. Call it once, before the ports open.
    pub fn share(&self, namespace: SharedNamespace) -> impl Future<Output = ()> + use<> {
        let due = Arc::new(Notify::new());
        self.state().desk = Some(SharingDesk {
            prefix: format!("{}:", namespace.name),
            spaces: namespace.spaces,
            outgoing: VecDeque::new(),
            bytes: 0,
            changed: BTreeSet::new(),
            changes: 0,
            followed: watch::Sender::new(0),
            due: due.clone(),
            unshared: 0,
        });
        clerk::SharingClerk::new(self.clone(), namespace).run(due)
    }
}
