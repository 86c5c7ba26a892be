//! Virtual clients: what they publish, what is acknowledged to them, and what they see.
use std::collections::{BTreeMap, BTreeSet};

use orbweb::delivery::event::RequestId;
use orbweb::protocol::channel::{Channel, ChannelOptions};
use orbweb::protocol::ids::{ClientId, Epoch, Incarnation, Position};
use orbweb::protocol::user::UserChange;

use crate::checkers::history_removal::RemovalChecker;
use crate::checkers::jobs::JobChecker;
use crate::checkers::linearizable::ValueHistory;
use crate::checkers::online_status::TrackedUser;
use crate::checkers::publication_events::PublicationEvents;
use crate::checkers::user_records::UserWrites;
use crate::checkers::values::{Counter, LockChecker, PersistentValues};
use crate::checkers::webhook_events::EventIds;

/// The configuration of most channels of a run: their histories outlast it.
pub(crate) const RETAINED: ChannelOptions = ChannelOptions {
    history_size: 100_000,
    history_ttl_ms: 600_000,
    presence: true,
    join_leave: true,
};

/// The configuration of brief channels: as busy as others, but old publications are dropped.
pub(crate) const CAPPED: ChannelOptions = ChannelOptions { history_size: 30, ..RETAINED };

/// The configuration of fleeting channels: short histories, forgotten when idle for a moment.
pub(crate) const EXPIRING: ChannelOptions =
    ChannelOptions { history_size: 3, history_ttl_ms: 300, presence: false, join_leave: false };

/// A request that waits for its answer.
#[derive(Clone, Debug)]
pub(crate) enum PendingRequest {
    /// A publication of this payload, with an idempotency key or without.
    Publish { channel: Channel, payload: u64, keyed: bool },
    /// A subscription.
    Subscribe { client: ClientId },
    /// A question for a channel's presence.
    Presence { channel: Channel },
    /// A change of one field of a user's record; `number` counts the changes of this field.
    ChangeUser { user: Channel, change: UserChange, number: usize },
    /// A publication of this payload that isn't kept, with an idempotency key.
    PublishSkipHistory { channel: Channel, payload: u64 },
    /// The removal of a channel's history; `number` counts those of this channel.
    RemoveHistory { channel: Channel, number: usize },
    /// A question for a user's attributes.
    Attributes { user: Channel, requested_at: u64 },
    /// A connection of a user who comes and goes.
    Connect { user_index: usize, client: ClientId },
    /// A subscription to the status of a user who comes and goes.
    Watch { user_index: usize, client: ClientId },
    /// Is this user connected?
    Status { user_index: usize },
    /// A question for a channel's history. The answer must contain the first `acknowledged` of its acknowledged
    /// publications.
    History { channel: Channel, acknowledged: usize, requested_at: u64 },
    /// Something about values.
    Value(ValueOp),
    /// An operation in one of the recorded histories of values.
    Recorded { history: usize, call: usize },
}

/// A request about values. `min` is the highest number that its counter was known to have when it began.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ValueOp {
    /// Add 1 to a counter.
    Increment { counter: usize, min: i64 },
    /// Read a counter, and perhaps add 1 by a `CompareAndSwap` then.
    ReadCounter { counter: usize, min: i64, then_increment: bool },
    /// Set a counter to a number, if it still is as it was read.
    CompareAndSwap { counter: usize, min: i64, to: i64 },
    /// Take a lock, which then doesn't end before `until`.
    Acquire { lock: usize, token: u64, until: u64 },
    /// Set a key that lasts.
    Set { number: u64 },
    /// Read such a key, which was acknowledged.
    Get { number: u64 },
    /// Add a job to a queue.
    Enqueue { job: u64 },
    /// Wait until a queue has a job.
    Reserve { queue: usize },
    /// Take it.
    Take { queue: usize, requested_at: u64 },
    /// Release a lock, or confirm a job.
    Unchecked,
}

/// A subscriber on one node that keeps its position as SDKs do.
#[derive(Clone, Debug)]
pub(crate) struct Subscriber {
    pub(crate) node: Incarnation,
    pub(crate) channel: Channel,
    pub(crate) position: Option<Position>,
    /// When it got this position.
    pub(crate) reached_at: u64,
    /// All nodes have lost their power since, and may not have written the position to their disks before.
    pub(crate) maybe_unsynced: bool,
    pub(crate) subscribed: bool,
    /// Payloads in the order seen since the last start without recovery.
    pub(crate) received: Vec<u64>,
    /// When that start was; `None` before it.
    pub(crate) subscribed_at: Option<u64>,
    /// The payload that it published right after its last subscription request, while that isn't answered;
    /// and the epoch of the slot at that time.
    pub(crate) pending_publish: Option<(u64, Epoch)>,
    /// All payloads that it published so. It must see those that are acknowledged.
    pub(crate) own_payloads: BTreeSet<u64>,
}

impl Subscriber {
    pub(crate) fn new(node: Incarnation, channel: Channel) -> Self {
        let (received, subscribed_at, pending_publish, own_payloads) = <_>::default();
        let (position, reached_at, maybe_unsynced, subscribed) = (None, 0, false, false);
        Self {
            node,
            channel,
            position,
            reached_at,
            maybe_unsynced,
            subscribed,
            received,
            subscribed_at,
            pending_publish,
            own_payloads,
        }
    }

    /// Takes a position, and returns the one before.
    pub(crate) fn set_position(
        &mut self,
        position: Option<Position>,
        now: u64,
    ) -> Option<Position> {
        if self.position != position {
            (self.reached_at, self.maybe_unsynced) = (now, false);
        }
        std::mem::replace(&mut self.position, position)
    }

    /// Forgets what it has seen, because it starts anew where the channel is now.
    pub(crate) fn reset(&mut self) {
        self.received.clear();
        self.subscribed_at = None;
        self.own_payloads.clear();
    }
}

/// The losses of clients when their node dies.
pub(crate) struct Disconnected {
    pub(crate) subscribers: Vec<ClientId>,
    /// Publications with idempotency keys whose result is unknown.
    pub(crate) unknown: Vec<(Channel, u64)>,
}

/// Everything that clients know.
#[derive(Default)]
pub(crate) struct Clients {
    pub(crate) pending: BTreeMap<(Incarnation, RequestId), PendingRequest>,
    pub(crate) subscribers: BTreeMap<ClientId, Subscriber>,
    /// In the order of the acknowledgements.
    pub(crate) acknowledged: BTreeMap<Channel, Vec<u64>>,
    /// The same of brief channels.
    pub(crate) acknowledged_capped: BTreeMap<Channel, Vec<u64>>,
    pub(crate) sent: u64,
    /// When each payload was first sent.
    pub(crate) sent_at: Vec<u64>,
    /// The node that was asked to publish each payload. None if several were asked or the request failed:
    /// then it may be applied at any time.
    pub(crate) sent_by: Vec<Option<Incarnation>>,
    /// When each payload was first acknowledged.
    pub(crate) acknowledged_at: BTreeMap<u64, u64>,
    /// The epoch under which each payload was first acknowledged.
    pub(crate) acknowledged_epoch: BTreeMap<u64, Epoch>,
    /// Users who come and go.
    pub(crate) tracked_users: Vec<TrackedUser>,
    /// Changes of users' records.
    pub(crate) writes: UserWrites,
    pub(crate) counters: BTreeMap<usize, Counter>,
    pub(crate) locks: BTreeMap<usize, LockChecker>,
    pub(crate) persistent_values: PersistentValues,
    pub(crate) jobs: JobChecker,
    /// Operations on values that are checked for linearizability.
    pub(crate) histories: BTreeMap<usize, ValueHistory>,
    /// Histories that are removed.
    pub(crate) removals: RemovalChecker,
    /// The events that the operator's backend was told.
    pub(crate) event_ids: EventIds,
    /// Publications of which the operator's backend is told.
    pub(crate) publication_events: PublicationEvents,
    /// Publications and changes whose result is unknown.
    pub(crate) failed: u64,
    /// Acknowledged publications that were published with an idempotency key.
    pub(crate) keyed: BTreeSet<u64>,
    pub(crate) retried: u64,
    pub(crate) unrecovered: u64,
    pub(crate) recovered: u64,
    /// The clients that presence showed in each channel at the end.
    pub(crate) presence: BTreeMap<Channel, BTreeSet<ClientId>>,
    last_id: u64,
}

impl Clients {
    pub(crate) fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    pub(crate) fn acknowledged_count(&self) -> u64 {
        self.acknowledged.values().map(|payloads| payloads.len() as u64).sum()
    }

    pub(crate) fn own_payload_count(&self) -> u64 {
        self.subscribers.values().map(|subscriber| subscriber.own_payloads.len() as u64).sum()
    }

    /// Subscribers of channels that outlast the run.
    pub(crate) fn retained_subscribers(&self) -> impl Iterator<Item = (&ClientId, &Subscriber)> {
        let is_retained = |s: &Subscriber| s.channel.as_str().starts_with('c');
        self.subscribers.iter().filter(move |(_, s)| s.subscribed && is_retained(s))
    }

    /// Subscribers of brief channels.
    pub(crate) fn capped_subscribers(&self) -> impl Iterator<Item = (&ClientId, &Subscriber)> {
        let is_capped = |s: &Subscriber| s.channel.as_str().starts_with('b');
        self.subscribers.iter().filter(move |(_, s)| s.subscribed && is_capped(s))
    }

    /// All nodes lost their power, and their disks were last synced at `at`: what was acknowledged since then counts
    /// as unknown, and positions from then may be.
    pub(crate) fn unacknowledge_since(&mut self, at: u64) {
        let is_unsynced =
            |payload: &u64| self.acknowledged_at.get(payload).is_some_and(|it| *it >= at);
        let lists = self.acknowledged.values_mut().chain(self.acknowledged_capped.values_mut());
        lists.for_each(|payloads| payloads.retain(|payload| !is_unsynced(payload)));
        self.subscribers.values_mut().for_each(|it| it.maybe_unsynced |= it.reached_at >= at);
        self.writes.unacknowledge_since(at);
        self.removals.unacknowledge_since(at);
        self.persistent_values.acknowledged.retain(|_, acknowledged| *acknowledged < at);
        self.jobs.acknowledged.retain(|_, acknowledged| *acknowledged < at);
    }

    /// Ends all connections of a node that is gone. Its subscribers must look for another node, and the
    /// results of their requests are unknown.
    pub(crate) fn disconnect_node(&mut self, node: Incarnation) -> Disconnected {
        let mut unknown = Vec::new();
        self.pending.retain(|(at, _), pending| {
            if let PendingRequest::Publish { channel, payload, keyed: true } = pending
                && *at == node
            {
                unknown.push((channel.clone(), *payload));
            }
            *at != node
        });
        let local = self.subscribers.iter_mut().filter(|(_, s)| s.node == node);
        let subscribers = local.map(|(client, subscriber)| {
            subscriber.subscribed = false;
            subscriber.pending_publish = None;
            *client
        });
        Disconnected { subscribers: subscribers.collect(), unknown }
    }
}
