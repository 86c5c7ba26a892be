//! A record of what clients sent, what was acknowledged, and what they saw. The checkers go by this alone.
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use orbweb::protocol::channel::Channel;
use orbweb::protocol::ids::Position;

use super::clock::now_ms;

/// The time that one tally covers, in milliseconds.
pub(crate) const BUCKET_MS: u64 = 100;

/// A client of the run, by its number.
pub(crate) type ClientId = usize;

/// A publication; its number is its payload.
pub(crate) struct SentPublication {
    pub(crate) client: ClientId,
    /// The number of that client's connection.
    pub(crate) connection: u32,
    pub(crate) channel: Channel,
    pub(crate) at_ms: u64,
    /// If it isn't acknowledged, nobody knows whether it is published (I12).
    pub(crate) acknowledged: bool,
}

/// An event of a channel, as a subscriber saw it.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Observation {
    /// It follows the channel from here on. Earlier publications don't concern it, or (`gap`) it was told of
    /// a gap.
    Started { position: Position, at_ms: u64, gap: bool },
    /// It goes on from its position, which may have another name now.
    Resumed(Position),
    /// A publication, with its number.
    Publication(Position, u64),
}

impl Observation {
    /// The publication's number, if it is one.
    pub(crate) fn number(&self) -> Option<u64> {
        match self {
            Self::Publication(_, number) => Some(*number),
            _ => None,
        }
    }

    /// The subscriber's position after this.
    fn position(&self) -> Position {
        match self {
            Self::Started { position, .. }
            | Self::Resumed(position)
            | Self::Publication(position, _) => *position,
        }
    }
}

/// An attribute that only one client changes: to 1, 2, 3 and so on.
#[derive(Default, Debug)]
pub(crate) struct AttributeState {
    sent: u64,
    acknowledged: BTreeSet<u64>,
    /// The value when the client last asked for it.
    pub(crate) last_read: Option<Option<u64>>,
}

impl AttributeState {
    /// Returns the next value, which is sent now.
    pub(crate) fn send(&mut self) -> u64 {
        self.sent += 1;
        self.sent
    }

    pub(crate) fn acknowledge(&mut self, value: u64) {
        self.acknowledged.insert(value);
    }

    /// The last value that is known to be set.
    pub(crate) fn last_acknowledged(&self) -> Option<u64> {
        self.acknowledged.last().copied()
    }

    /// Whether a value may have been set at any time until now: it was sent and not answered (I12).
    pub(crate) fn is_unknown(&self, value: u64) -> bool {
        (1..=self.sent).contains(&value) && !self.acknowledged.contains(&value)
    }
}

/// Counts of what clients did and saw within [`BUCKET_MS`].
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Bucket {
    pub(crate) sent: u32,
    pub(crate) acknowledged: u32,
    pub(crate) refused: u32,
    pub(crate) received: u32,
    pub(crate) connections: u32,
    pub(crate) resumed: u32,
    pub(crate) gaps: u32,
}

/// See the module.
#[derive(Default)]
pub(crate) struct History {
    /// By time, in steps of [`BUCKET_MS`].
    pub(crate) buckets: Vec<Bucket>,
    /// The channels that each client must follow.
    pub(crate) expected: Vec<(ClientId, Channel)>,
    pub(crate) sent: Vec<SentPublication>,
    pub(crate) observations: BTreeMap<(ClientId, Channel), Vec<Observation>>,
    /// Clients that may be further in a channel than they were told: they have seen no publication since the
    /// rest after a split.
    pub(crate) possibly_ahead: BTreeSet<(ClientId, Channel)>,
    /// The last answer to each client that asked for presence: the user of each connection, in order.
    pub(crate) presence: BTreeMap<(ClientId, Channel), Vec<String>>,
    /// The attributes of clients that keep one.
    pub(crate) attributes: BTreeMap<ClientId, AttributeState>,
    pub(crate) connections: u64,
    pub(crate) resumed: u64,
    pub(crate) refused: u64,
    /// Connections that nodes ended: with a code, or without a word if the client didn't read that in time.
    pub(crate) closed: u64,
    /// Clients of SDKs that tell the offset of a publication, but not its epoch.
    pub(crate) clients_without_epochs: BTreeSet<ClientId>,
    /// How many of `sent` were over and checked at the last rest.
    pub(crate) checkpoint_len: usize,
    received_before: usize,
    gaps_before: usize,
}

/// The history that all clients of a run write.
pub(crate) type SharedHistory = Rc<RefCell<History>>;

impl History {
    /// Counts a connection.
    pub(crate) fn record_connect(&mut self) {
        self.connections += 1;
        self.current_bucket().connections += 1;
    }

    /// Notes that a publication is sent. Returns its number.
    pub(crate) fn record_send(
        &mut self,
        client: ClientId,
        connection: u32,
        channel: Channel,
    ) -> u64 {
        let at_ms = now_ms();
        self.current_bucket().sent += 1;
        self.sent.push(SentPublication { client, connection, channel, at_ms, acknowledged: false });
        self.sent.len() as u64 - 1
    }

    pub(crate) fn record_ack(&mut self, number: u64) {
        self.sent[number as usize].acknowledged = true;
        self.current_bucket().acknowledged += 1;
    }

    /// Counts a refused publication.
    pub(crate) fn record_refusal(&mut self) {
        self.refused += 1;
        self.current_bucket().refused += 1;
    }

    pub(crate) fn observe(
        &mut self,
        client: ClientId,
        channel: &Channel,
        observation: Observation,
    ) {
        let bucket = self.current_bucket();
        match observation {
            Observation::Publication(..) => bucket.received += 1,
            Observation::Resumed(_) => {
                bucket.resumed += 1;
                self.resumed += 1;
            }
            Observation::Started { gap, .. } => bucket.gaps += u32::from(gap),
        }
        self.observations.entry((client, channel.clone())).or_default().push(observation);
    }

    /// The tally of the current time.
    fn current_bucket(&mut self) -> &mut Bucket {
        let now = (now_ms() / BUCKET_MS) as usize;
        let len = self.buckets.len().max(now + 1);
        self.buckets.resize(len, Bucket::default());
        &mut self.buckets[now]
    }

    pub(crate) fn acknowledged(&self) -> usize {
        self.sent.iter().filter(|sent| sent.acknowledged).count()
    }

    /// How many publications arrived at subscribers.
    pub(crate) fn received(&self) -> usize {
        let observed =
            |observed: &Vec<Observation>| observed.iter().filter_map(Observation::number).count();
        self.received_before + self.observations.values().map(observed).sum::<usize>()
    }

    /// How often a subscriber was told of a gap.
    pub(crate) fn gaps(&self) -> usize {
        let gaps =
            |observed: &&Observation| matches!(observed, Observation::Started { gap: true, .. });
        let observed = |observed: &Vec<Observation>| observed.iter().filter(gaps).count();
        self.gaps_before + self.observations.values().map(observed).sum::<usize>()
    }

    /// Forgets what clients were told when they asked.
    pub(crate) fn clear_query_results(&mut self) {
        self.presence.clear();
        self.attributes.values_mut().for_each(|attribute| attribute.last_read = None);
    }

    /// How many publications came again since the last rest.
    pub(crate) fn duplicates(&self) -> usize {
        let count_duplicates = |observed: &Vec<Observation>| {
            let numbers: Vec<u64> = observed.iter().filter_map(Observation::number).collect();
            let is_before_checkpoint = |number: &&u64| **number < self.checkpoint_len as u64;
            let distinct: BTreeSet<&u64> =
                numbers.iter().filter(|number| !is_before_checkpoint(number)).collect();
            numbers.len() - distinct.len()
        };
        self.observations.values().map(count_duplicates).sum()
    }

    /// Called when all clients rest and what they saw is checked: forgets all of that except their last
    /// positions. Nothing that was sent so far may come from now on. After a `partitioned`, a client may be further
    /// than it was told, and learns it from what it sees next.
    pub(crate) fn checkpoint(&mut self, partitioned: bool) {
        (self.received_before, self.gaps_before) = (self.received(), self.gaps());
        self.checkpoint_len = self.sent.len();
        let at_ms = now_ms();
        for (subscription, observed) in &mut self.observations {
            let Some(last) = observed.last() else { continue };
            if partitioned {
                self.possibly_ahead.insert(subscription.clone());
            } else if observed.iter().any(|observed| observed.number().is_some()) {
                self.possibly_ahead.remove(subscription);
            }
            *observed = vec![Observation::Started { position: last.position(), at_ms, gap: false }];
        }
    }
}
