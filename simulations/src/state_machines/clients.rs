//! Simulated clients: what they publish, what is acknowledged to them, and what they receive.
use std::collections::{BTreeMap, BTreeSet};

use orbweb_delivery::event::RequestId;
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::ids::{ClientId, Epoch, Incarnation, Position};
use orbweb_protocol::user::UserChange;

use super::collection_workload::{CollectionCall, CollectionChecks};
use crate::checkers::history_removal::RemovalChecker;
use crate::checkers::jobs::JobChecker;
use crate::checkers::linearizable::ValueHistory;
use crate::checkers::online_status::TrackedUser;
use crate::checkers::publication_events::PublicationEvents;
use crate::checkers::user_records::UserWrites;
use crate::checkers::values::{Counter, LockChecker, PersistentValues};
use crate::checkers::webhook_events::EventIds;

/// The options of most channels of a run, the *retained* channels: their histories outlast the run.
pub(crate) const RETAINED: ChannelOptions = ChannelOptions {
    history_size: 100_000,
    history_ttl_ms: 600_000,
    presence: true,
    join_leave: true,
};

/// The options of *capped* channels: as busy as the others, but with a small history that drops old publications.
pub(crate) const CAPPED: ChannelOptions = ChannelOptions { history_size: 30, ..RETAINED };

/// The options of *expiring* channels: a tiny history that expires after a moment without publications.
pub(crate) const EXPIRING: ChannelOptions =
    ChannelOptions { history_size: 3, history_ttl_ms: 300, presence: false, join_leave: false };

/// A request that waits for its response.
#[derive(Clone, Debug)]
pub(crate) enum PendingRequest {
    /// A publication of this payload, with or without an idempotency key.
    Publish { channel: Channel, payload: u64, keyed: bool },
    /// A subscription.
    Subscribe { client: ClientId },
    /// A presence query.
    Presence { channel: Channel },
    /// A change of one field of a user's record. `number` is its index among the changes of this field.
    ChangeUser { user: Channel, change: UserChange, number: usize },
    /// A publication of this payload that has an idempotency key and skips the history.
    PublishSkipHistory { channel: Channel, payload: u64 },
    /// A removal of a channel's history. `number` is its index among the removals of this channel.
    RemoveHistory { channel: Channel, number: usize },
    /// A query for a user's attributes.
    Attributes { user: Channel, requested_at: u64 },
    /// A connection of a tracked user.
    Connect { user_index: usize, client: ClientId },
    /// A subscription to the status of a tracked user.
    Watch { user_index: usize, client: ClientId },
    /// A query for the status of a tracked user.
    Status { user_index: usize },
    /// A history query. The response must contain the channel's first `acknowledged` acknowledged publications.
    History { channel: Channel, acknowledged: usize, requested_at: u64 },
    /// A request of the value workload.
    Value(ValueOp),
    /// A request of the collection workload, with the number of its group of keys.
    Collection(usize, CollectionCall),
    /// An operation in one of the recorded histories of values.
    Recorded { history: usize, call: usize },
}

/// A request of the value workload. `min` is the highest value that its counter was known to have when it started.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ValueOp {
    /// Increment a counter.
    Increment { counter: usize, min: i64 },
    /// Read a counter, and optionally increment it afterwards with a [`Self::CompareAndSwap`].
    ReadCounter { counter: usize, min: i64, then_increment: bool },
    /// Set a counter, if it has not changed since it was read.
    CompareAndSwap { counter: usize, min: i64, to: i64 },
    /// Acquire a lock, which then does not expire before `until`.
    Acquire { lock: usize, token: u64, until: u64 },
    /// Set a key that never expires.
    Set { number: u64 },
    /// Read such a key after its write was acknowledged.
    Get { number: u64 },
    /// Add a job to a queue.
    Enqueue { job: u64 },
    /// Wait until a queue has a job.
    Reserve { queue: usize },
    /// Lease that job.
    Take { queue: usize, requested_at: u64 },
    /// Release a lock, or confirm a job.
    Unchecked,
}

/// A subscriber on one node. It tracks its position as SDKs do.
#[derive(Clone, Debug)]
pub(crate) struct Subscriber {
    pub(crate) node: Incarnation,
    pub(crate) channel: Channel,
    pub(crate) position: Option<Position>,
    /// When it reached this position.
    pub(crate) reached_at: u64,
    /// Whether all nodes have lost power since then, possibly before they synced the position to disk.
    pub(crate) maybe_unsynced: bool,
    pub(crate) subscribed: bool,
    /// The payloads received since the last subscription without recovery, in order.
    pub(crate) received: Vec<u64>,
    /// When that subscription started; `None` before it.
    pub(crate) subscribed_at: Option<u64>,
    /// While its last subscribe request is pending: the payload that it published right after that request, and the
    /// slot's epoch at that time.
    pub(crate) pending_publish: Option<(u64, Epoch)>,
    /// All payloads that it published this way. It must receive the acknowledged ones.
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

    /// Sets the position, and returns the previous one.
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

    /// Clears what it has received, because it restarts at the channel's current position.
    pub(crate) fn reset(&mut self) {
        self.received.clear();
        self.subscribed_at = None;
        self.own_payloads.clear();
    }
}

/// The data that clients lose when their node dies.
pub(crate) struct Disconnected {
    pub(crate) subscribers: Vec<ClientId>,
    /// Publications with idempotency keys whose result is unknown.
    pub(crate) unknown: Vec<(Channel, u64)>,
}

/// The state of all clients, and the checkers for what they observe.
#[derive(Default)]
pub(crate) struct Clients {
    pub(crate) pending: BTreeMap<(Incarnation, RequestId), PendingRequest>,
    pub(crate) subscribers: BTreeMap<ClientId, Subscriber>,
    /// The acknowledged payloads of retained channels, in acknowledgement order.
    pub(crate) acknowledged: BTreeMap<Channel, Vec<u64>>,
    /// The same for capped channels.
    pub(crate) acknowledged_capped: BTreeMap<Channel, Vec<u64>>,
    pub(crate) sent: u64,
    /// When each payload was first sent.
    pub(crate) sent_at: Vec<u64>,
    /// The node that received each payload. `None` if it was retried or the request failed: then it may be applied at
    /// any time.
    pub(crate) sent_by: Vec<Option<Incarnation>>,
    /// When each payload was first acknowledged.
    pub(crate) acknowledged_at: BTreeMap<u64, u64>,
    /// The epoch in which each payload was first acknowledged.
    pub(crate) acknowledged_epoch: BTreeMap<u64, Epoch>,
    /// Users who connect and disconnect, and whose status is tracked.
    pub(crate) tracked_users: Vec<TrackedUser>,
    /// Changes of users' records.
    pub(crate) writes: UserWrites,
    pub(crate) counters: BTreeMap<usize, Counter>,
    pub(crate) locks: BTreeMap<usize, LockChecker>,
    pub(crate) persistent_values: PersistentValues,
    pub(crate) jobs: JobChecker,
    pub(crate) collections: BTreeMap<usize, CollectionChecks>,
    /// Operations on values that are checked for linearizability.
    pub(crate) histories: BTreeMap<usize, ValueHistory>,
    /// History removals.
    pub(crate) removals: RemovalChecker,
    /// The webhook events that the backend received.
    pub(crate) event_ids: EventIds,
    /// Publications that have webhook events.
    pub(crate) publication_events: PublicationEvents,
    /// The number of publications and changes whose result is unknown.
    pub(crate) failed: u64,
    /// Acknowledged publications that were published with an idempotency key.
    pub(crate) keyed: BTreeSet<u64>,
    pub(crate) retried: u64,
    pub(crate) unrecovered: u64,
    pub(crate) recovered: u64,
    /// The clients that presence listed in each channel at the end.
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

    /// Subscribers of retained channels.
    pub(crate) fn retained_subscribers(&self) -> impl Iterator<Item = (&ClientId, &Subscriber)> {
        let is_retained = |s: &Subscriber| s.channel.as_str().starts_with('c');
        self.subscribers.iter().filter(move |(_, s)| s.subscribed && is_retained(s))
    }

    /// Subscribers of capped channels.
    pub(crate) fn capped_subscribers(&self) -> impl Iterator<Item = (&ClientId, &Subscriber)> {
        let is_capped = |s: &Subscriber| s.channel.as_str().starts_with('b');
        self.subscribers.iter().filter(move |(_, s)| s.subscribed && is_capped(s))
    }

    /// Called with the time of the last disk sync when all nodes have lost power. Everything acknowledged since then
    /// becomes unknown, and positions reached since then may be lost.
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
        let members = self.collections.values_mut().flat_map(|it| [&mut it.jobs, &mut it.users]);
        members.for_each(|checker| checker.unacknowledge_since(at));
    }

    /// Closes all connections of a node that is gone. Its subscribers must reconnect to another node, and the results
    /// of their requests are unknown.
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
