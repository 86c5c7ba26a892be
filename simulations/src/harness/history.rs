//! The client history: what clients sent, what was acknowledged, and what they observed. The checkers rely on it alone.
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::Position;

use super::clock::now_ms;

/// The time span of one bucket, in milliseconds.
pub(crate) const BUCKET_MS: u64 = 100;

/// The number of a client in the run.
pub(crate) type ClientId = usize;

/// A publication that a client has sent. Its payload is its number.
pub(crate) struct SentPublication {
    pub(crate) client: ClientId,
    /// The number of the client's connection that sent it.
    pub(crate) connection: u32,
    pub(crate) channel: Channel,
    pub(crate) at_ms: u64,
    /// Without an acknowledgement, it is unknown whether it was published (I12).
    pub(crate) acknowledged: bool,
}

/// An event that a subscriber observed on a channel.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Observation {
    /// The subscription starts at this position. Either earlier publications don't concern the client, or (`gap`) the
    /// server has announced a gap.
    Started { position: Position, at_ms: u64, gap: bool },
    /// The subscription resumes from the client's position, which may have a new epoch and offset.
    Resumed(Position),
    /// A publication, with its number.
    Publication(Position, u64),
}

impl Observation {
    /// The number of the publication, if this is a publication.
    pub(crate) fn number(&self) -> Option<u64> {
        match self {
            Self::Publication(_, number) => Some(*number),
            _ => None,
        }
    }

    /// The subscriber's position after this event.
    fn position(&self) -> Position {
        match self {
            Self::Started { position, .. }
            | Self::Resumed(position)
            | Self::Publication(position, _) => *position,
        }
    }
}

/// An attribute that only one client writes, with the values 1, 2, 3 and so on.
#[derive(Default, Debug)]
pub(crate) struct AttributeState {
    sent: u64,
    acknowledged: BTreeSet<u64>,
    /// The result of the client's last read.
    pub(crate) last_read: Option<Option<u64>>,
}

impl AttributeState {
    /// Records a write, and returns the value to send.
    pub(crate) fn send(&mut self) -> u64 {
        self.sent += 1;
        self.sent
    }

    pub(crate) fn acknowledge(&mut self, value: u64) {
        self.acknowledged.insert(value);
    }

    /// The last acknowledged value.
    pub(crate) fn last_acknowledged(&self) -> Option<u64> {
        self.acknowledged.last().copied()
    }

    /// Whether a value was sent but not acknowledged. Its write may have taken effect at any time since (I12).
    pub(crate) fn is_unknown(&self, value: u64) -> bool {
        (1..=self.sent).contains(&value) && !self.acknowledged.contains(&value)
    }
}

/// Counts of client events within one [`BUCKET_MS`] interval.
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

/// The history of all clients of a run.
#[derive(Default)]
pub(crate) struct History {
    /// One bucket for each [`BUCKET_MS`] interval.
    pub(crate) buckets: Vec<Bucket>,
    /// The channels that each client must be subscribed to.
    pub(crate) expected: Vec<(ClientId, Channel)>,
    pub(crate) sent: Vec<SentPublication>,
    pub(crate) observations: BTreeMap<(ClientId, Channel), Vec<Observation>>,
    /// The clients that report their connects. SDK clients don't.
    connected: BTreeSet<ClientId>,
    /// For each subscription, how many observations it had whenever its client reconnected.
    reconnects: BTreeMap<(ClientId, Channel), Vec<usize>>,
    /// Subscriptions whose real position may be ahead of the recorded one: they have received no publication since the
    /// checkpoint after a partition.
    pub(crate) possibly_ahead: BTreeSet<(ClientId, Channel)>,
    /// The last presence reply for each client and channel: the user of each connection, sorted.
    pub(crate) presence: BTreeMap<(ClientId, Channel), Vec<String>>,
    /// The member list of each client in each channel, from one presence reply and the events since: users by client id.
    pub(crate) member_lists: BTreeMap<(ClientId, Channel), BTreeMap<String, String>>,
    /// The attribute of each client that sets one.
    pub(crate) attributes: BTreeMap<ClientId, AttributeState>,
    pub(crate) connections: u64,
    pub(crate) resumed: u64,
    pub(crate) refused: u64,
    /// How many connections the nodes closed, with a close code or, if the client didn't read it in time, without one.
    pub(crate) closed: u64,
    /// Clients whose SDK reports the offset of a publication, but not its epoch.
    pub(crate) clients_without_epochs: BTreeSet<ClientId>,
    /// How many entries of `sent` were complete and checked at the last checkpoint.
    pub(crate) checkpoint_len: usize,
    received_before: usize,
    gaps_before: usize,
}

/// The history, shared by all clients of a run.
pub(crate) type SharedHistory = Rc<RefCell<History>>;

impl History {
    /// Records a new connection of a client.
    pub(crate) fn record_connect(&mut self, client: ClientId) {
        self.connections += 1;
        self.current_bucket().connections += 1;

        self.connected.insert(client);
        for (subscription, observed) in &self.observations {
            if subscription.0 == client {
                self.reconnects.entry(subscription.clone()).or_default().push(observed.len());
            }
        }
    }

    /// Whether a client may have reconnected between two observations of a subscription, given by their indexes.
    pub(crate) fn may_have_reconnected(
        &self,
        subscription: &(ClientId, Channel),
        earlier: usize,
        later: usize,
    ) -> bool {
        let mut reconnects = self.reconnects.get(subscription).into_iter().flatten();
        !self.connected.contains(&subscription.0)
            || reconnects.any(|at| earlier < *at && *at <= later)
    }

    /// Records a publication that is being sent. Returns its number.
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

    /// The bucket for the current time.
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

    /// How many gaps were announced to subscribers.
    pub(crate) fn gaps(&self) -> usize {
        let gaps =
            |observed: &&Observation| matches!(observed, Observation::Started { gap: true, .. });
        let observed = |observed: &Vec<Observation>| observed.iter().filter(gaps).count();
        self.gaps_before + self.observations.values().map(observed).sum::<usize>()
    }

    /// Clears the results of presence and attribute queries.
    pub(crate) fn clear_query_results(&mut self) {
        self.presence.clear();
        for attribute in self.attributes.values_mut() {
            attribute.last_read = None;
        }
    }

    /// How many duplicate publications arrived since the last checkpoint.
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

    /// Discards all observations except the last position of each subscription. Call it when the clients are idle and
    /// the history has been checked. No earlier publication may arrive afterwards. If the cluster was partitioned, a
    /// client may be ahead of its recorded position, which its next observation reveals.
    pub(crate) fn checkpoint(&mut self, partitioned: bool) {
        (self.received_before, self.gaps_before) = (self.received(), self.gaps());
        self.checkpoint_len = self.sent.len();
        self.reconnects.clear();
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
