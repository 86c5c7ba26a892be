//! Simulated clients: their pending requests, and the checkers for what they observe.
use std::collections::{BTreeMap, BTreeSet};

use orbweb_delivery::event::RequestId;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{ClientId, Incarnation};
use orbweb_protocol::user::UserChange;
use orbweb_protocol::value::ValueKey;

use crate::channel_clients::ChannelClients;
use crate::checkers::history_removal::RemovalChecker;
use crate::checkers::jobs::JobChecker;
use crate::checkers::members::MemberChecker;
use crate::checkers::online_status::TrackedUser;
use crate::checkers::publication_events::PublicationEvents;
use crate::checkers::user_records::UserWrites;
use crate::checkers::values::{Counter, LockChecker, PersistentValues};
use crate::checkers::webhook_events::EventIds;
use simulator::linearizable::ValueHistory;

/// A request that waits for its response.
#[derive(Clone, Debug)]
pub(crate) enum PendingRequest {
    /// A publication of this payload, with or without an idempotency key.
    Publish { channel: Channel, payload: u64, keyed: bool },
    /// Subscribes this client to the channel.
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
    /// The write of a canary, or a read of one.
    Canary { key: ValueKey, sent_at: u64 },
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

/// A request of the collection workload.
#[derive(Clone, Copy, Debug)]
pub(crate) enum CollectionCall {
    Push(u64),
    Pop,
    Reserve,
    AddUser(u64),
    RemoveUser(u64),
    /// A read of the set that began at this time.
    ReadUsers(u64),
}

/// The clients' record of the collections in one slot.
#[derive(Default)]
pub(crate) struct CollectionChecks {
    pub(crate) jobs: MemberChecker,
    pub(crate) users: MemberChecker,
    /// The users whose removal can be requested.
    pub(crate) online: Vec<u64>,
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
    pub(crate) channels: ChannelClients,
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
    last_id: u64,
}

impl Clients {
    pub(crate) fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Called with the time of the last disk sync when all nodes have lost power. The publications and changes of
    /// users that were acknowledged since then become unknown.
    pub(crate) fn unacknowledge_messages_since(&mut self, at: u64) {
        self.channels.unacknowledge_since(at);
        self.writes.unacknowledge_since(at);
        self.removals.unacknowledge_since(at);
    }

    /// The same for values and jobs.
    pub(crate) fn unacknowledge_values_since(&mut self, at: u64) {
        self.persistent_values.acknowledged.retain(|_, acknowledged| *acknowledged < at);
        self.jobs.acknowledged.retain(|_, acknowledged| *acknowledged < at);
        let members = self.collections.values_mut().flat_map(|it| [&mut it.jobs, &mut it.users]);
        for checker in members {
            checker.unacknowledge_since(at);
        }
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
        let local = self.channels.subscribers.iter_mut().filter(|(_, s)| s.node == node);
        let subscribers = local.map(|(client, subscriber)| {
            subscriber.subscribed = false;
            subscriber.pending_publish = None;
            *client
        });
        Disconnected { subscribers: subscribers.collect(), unknown }
    }
}
