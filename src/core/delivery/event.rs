//! The state machine's input events and output actions.
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;

use super::shared::Shared;
use orbweb_members::state::ClusterState;
use orbweb_protocol::backend::EventBatch;
pub use orbweb_protocol::backend::REDELIVERY_MS;
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::headroom::Headroom;
use orbweb_protocol::ids::{ClientId, Incarnation, Position, Slot};
use orbweb_protocol::message::{ClientInfo, Message};
pub use orbweb_protocol::message::{HistoryQuery, Recover};
use orbweb_protocol::peer::{
    ConnectionAction, ConnectionSelector, ControlCommand, ControlResult, OperationBody, PeerFrame,
    Query, Response, SlotRange, Subscribed,
};
use orbweb_protocol::status::MissingValues;
use orbweb_protocol::user::UserState;
use orbweb_protocol::value::{
    ScriptJob, ScriptResult, ValueCounts, ValueKey, ValueReply, ValueResponse,
};
use orbweb_replication::ReplicationReport;
use orbweb_slots::memory::MemoryBreakdown;
pub use orbweb_slots::output::{ClaimEvent, ClaimStep, OutgoingFrame};
use orbweb_slots::owner::SlotCounters;
use orbweb_values::large_write::PreparedWrite;

/// Identifies a gateway shard: a thread that serves a subset of the connections. The server API has a shard id of its
/// own.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ShardId(pub u16);

/// Identifies a request, so that its reply can be routed back.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct RequestId {
    /// The shard whose queue gets the reply.
    pub shard: ShardId,
    /// A number that the shard assigned to the request.
    pub number: u64,
}

/// Identifies a node's request to this node and its shards.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct RemoteRequestId {
    /// The node that waits for the response.
    pub node: Incarnation,
    /// A number that the waiting node assigned to the request, from 1.
    pub number: u64,
}

/// An input to the state machine.
#[derive(Debug)]
pub enum Event {
    /// A request from a client or the server API.
    Request(Request),
    /// Does the next step of long work; see `StateMachine::has_background_work`.
    Continue,
    /// Frames from a peer's state machine, in the order of one lane of one link.
    Frames {
        /// The peer, authenticated by its certificate.
        from: Incarnation,
        /// The frames, in order.
        frames: Vec<PeerFrame>,
    },
    /// The node has become reachable, directly or through a relay.
    LinkUp(Incarnation),
    /// The link to the node has closed. Frames to and from it were lost, and more may be.
    LinkDown(Incarnation),
    /// The membership has changed. The new state replaces the previous one.
    ClusterState(Arc<ClusterState>),
    /// The nodes that have little or no headroom (free memory or a working disk) for more data. All other nodes have
    /// enough.
    Headroom(BTreeMap<Incarnation, Headroom>),
    /// The backend has acknowledged a batch of webhook events; see [`Action::DispatchWebhooks`].
    WebhooksAcked {
        /// The acknowledged [`EventBatch::slot`].
        slot: Slot,
        /// The acknowledged [`EventBatch::number`].
        number: u64,
    },
    /// This journal batch and all earlier ones are on disk. Needed only for an awaited
    /// [`Batch`](orbweb_slots::journal::Batch).
    JournalSynced(u64),
    /// The node has run a script; see [`Action::RunScript`].
    ScriptFinished(Box<(ScriptJob, ScriptResult)>),
    /// Replaces that event after `StateMachine::start_large_write`.
    WritePrepared(Box<(ScriptJob, PreparedWrite)>),
    /// The heartbeat of a script that still runs. Its slot stays locked, and requests for it keep waiting.
    ScriptRunning(Box<ScriptJob>),
    /// The caller of a write to this slot's values has left. Unless the owner has started it, it doesn't run, and its
    /// reply is a conflict.
    Withdraw(RequestId, Slot),
    /// This node is leaving the cluster and must hand over its slots.
    Leave,
    /// An operator forces an unclean failover: values that only unreachable nodes have are given up. The slots resume
    /// with the data that is available.
    AbandonValues,
    /// An operator accepts the tokens again that lost revocations may concern.
    AbandonRevocations,
    /// A timer tick, which runs the work that is due. Sent every [`TICK_MS`].
    Tick,
}

/// The tick interval, in milliseconds.
pub const TICK_MS: u64 = 50;
/// The interval of [`Event::ScriptRunning`].
pub const SCRIPT_HEARTBEAT_MS: u64 = 250;

/// A request from a client or the server API about a channel.
#[derive(Clone, Debug)]
pub struct Request {
    /// Where to send the reply.
    pub id: RequestId,
    /// The channel. The frontend has checked it against its configuration and the client's permissions.
    pub channel: Channel,
    /// The channel's options on this node.
    pub options: ChannelOptions,
    /// The action on the channel. It also determines the kind of reply.
    pub kind: RequestKind,
}

/// The kinds of requests. Each gets exactly one reply, except `RequestKind::Unsubscribe`, `RequestKind::ControlDone` and `RequestKind::Barrier`.
#[derive(Clone, Debug)]
pub enum RequestKind {
    /// Subscribes `client` to the channel. The reply is [`Reply::Subscribed`].
    Subscribe {
        /// The connection. It has at most one subscription to a channel.
        client: ClientId,
        /// Set if the owner must list the client in presence or send join and leave messages for it.
        info: Option<ClientInfo>,
        /// The position from which to recover missed publications.
        recover: Recover,
    },
    /// Unsubscribes `client`. Also cancels a pending subscribe.
    Unsubscribe {
        /// The connection whose subscription to the request's channel ends.
        client: ClientId,
    },
    /// A write: publishes, changes the record of the inbox's user, removes the channel's history, or changes values.
    /// The reply is [`Reply::Published`], [`Reply::Changed`] or [`Reply::Values`].
    Operation(OperationBody),
    /// A read-only query to the owner. The reply is [`Reply::Read`] or [`Reply::Value`].
    Read(Query),
    /// An `Operation` on values that is retried for this many milliseconds, if that is longer than usual.
    OperationWithTimeout(OperationBody, u64),
    /// The same for a `Read`.
    ReadWithTimeout(Query, u64),
    /// Publishes to a channel without history. The reply, [`Reply::Published`], comes once the owner has accepted the
    /// publication. Later publications, from any node, are ordered after it.
    Fanout(Arc<Message>),
    /// Waits until a subscription change is applied. The server API sends this for an inbox after it has subscribed the
    /// user to the given channel or unsubscribed the user. The reply, [`Reply::Applied`], comes once all the user's
    /// connections have applied the change.
    AwaitApplied(Channel),
    /// A control command of the server API, which acts on connections or queries them. The request's channel is
    /// ignored. The reply is [`Reply::Control`].
    Control(Arc<ControlCommand>),
    /// A shard has executed a [`DeliveryBody::Control`]. Gets no reply.
    ControlDone {
        /// The id that came with the command.
        remote_id: RemoteRequestId,
        /// A description of each matching connection; see [`ControlResult::Connections`].
        connections: Vec<Bytes>,
    },
    /// A shard has processed all messages that preceded an [`Action::Barrier`]. Gets no reply.
    Barrier {
        /// The id that came with the [`Action::Barrier`].
        remote_id: RemoteRequestId,
    },
}

/// The reply to a request.
#[derive(Clone, PartialEq, Debug)]
pub enum Reply {
    /// The subscription is active.
    Subscribed(Subscribed),
    /// The publication was accepted.
    Published {
        /// Its position, if the channel has a stream.
        position: Option<Position>,
        /// The number of nodes that store it; 0 if it isn't stored.
        copies: u8,
    },
    /// The owner's response to a query.
    Read(Shared<Response>),
    /// A user's record was changed, or a history was removed.
    Changed {
        /// The number of nodes that store the change.
        copies: u8,
    },
    /// The owner's reply to a write of values.
    Values(ValueReply),
    /// The owner's response to a query about values.
    Value(ValueResponse),
    /// The user's connections have applied the user's record.
    Applied,
    /// A control command was executed.
    Control {
        /// The result from each node.
        results: Vec<(Incarnation, ControlResult)>,
        /// For a query to all nodes: the names of those that didn't respond.
        unresponsive: Vec<String>,
    },
    /// The request failed. If the code is temporary, the request may still have taken effect.
    Failed(ErrorCode),
}

impl From<Response> for Reply {
    fn from(response: Response) -> Self {
        match response {
            Response::Subscribed(subscribed) => Self::Subscribed(subscribed),
            Response::Accepted => Self::Published { position: None, copies: 0 },
            Response::Failed(code) => Self::Failed(code),
            Response::Value(response) => Self::Value(response),
            response => Self::Read(response.into()),
        }
    }
}

/// A message for all subscribers of a channel on this node.
#[derive(Clone, PartialEq, Debug)]
pub struct Delivery {
    /// The shards look up their subscribers by this name.
    pub channel: Channel,
    /// The action of the shards for each of these subscribers.
    pub body: DeliveryBody,
}

/// A message for the subscribers of a channel, or an action on their connections.
#[derive(Clone, PartialEq, Debug)]
pub enum DeliveryBody {
    /// A message that was published. In a channel with history, it is committed.
    Publication {
        /// Shared by all shards, so that its payload isn't copied.
        message: Arc<Message>,
        /// Its position; `None` for channels without history.
        position: Option<Position>,
        /// Set if the publication is the first of a new epoch: the previous position of all local subscribers. Each
        /// client must learn the new epoch before or with this publication, in a way that its SDK supports.
        new_epoch_after: Option<Position>,
        /// Whether to include the epoch for clients that learn it from publications, even without `new_epoch_after`.
        include_epoch: bool,
    },
    /// All local subscribers have advanced to this position without a delivery: they already received the publications
    /// in between at other positions. Clients that learn epochs from publications get this epoch with the next
    /// publication. Clients that learn epochs by resubscribing are asked to resubscribe.
    PositionAdvanced {
        /// The subscribers' new position.
        position: Position,
        /// The position of a publication that was delivered just before the skipped ones. An SDK that hasn't learned the
        /// new position would recover them from there.
        last_delivered: Option<Position>,
    },
    /// A client has subscribed, on any node. A client whose info has changed leaves and joins again.
    Join(ClientInfo),
    /// A client unsubscribed or disconnected.
    Leave(ClientInfo),
    /// The current subscriptions, revoked tokens and attributes of the inbox's user.
    Record(UserState),
    /// A control command for the connections of the inbox's user. The shard must respond with [`RequestKind::ControlDone`], even if
    /// no connection matches.
    Control {
        /// The id to return in the response.
        remote_id: RemoteRequestId,
        /// Which of the user's connections get the action.
        selection: ConnectionSelector,
        /// The action to execute on each.
        action: ConnectionAction,
    },
    /// The stream can't be continued on this node. All subscribers must resubscribe and recover.
    StreamLost,
}

impl DeliveryBody {
    /// A publication without a position.
    pub fn ephemeral(message: Arc<Message>) -> Self {
        let (position, new_epoch_after, include_epoch) = (None, None, false);
        Self::Publication { message, position, new_epoch_after, include_epoch }
    }
}

/// An output of the state machine. The caller executes actions in order.
#[derive(Debug)]
pub enum Action {
    /// Send a frame to other nodes. The frame is dropped if there is no link or its backlog is full. The state machines
    /// detect the loss by their sequence numbers.
    Send(OutgoingFrame),
    /// Reply to a request.
    Reply {
        /// The [`Request::id`] that the requesting shard chose.
        to: RequestId,
        /// The only reply that this request gets.
        reply: Reply,
    },
    /// Deliver to the subscribers on these shards.
    Deliver {
        /// The shards that have subscribers.
        shards: SmallVec<[ShardId; 4]>,
        /// Each of these shards gets the same delivery.
        delivery: Delivery,
    },
    /// A shard must respond with [`RequestKind::Barrier`]. It does so after all requests that earlier
    /// deliveries caused.
    Barrier {
        /// A shard with connections of the inbox's user.
        shard: ShardId,
        /// The inbox of the earlier deliveries.
        inbox: Channel,
        /// The id to return in the response.
        remote_id: RemoteRequestId,
    },
    /// Send these webhook events to the backend, and report [`Event::WebhooksAcked`] once it has acknowledged all of them.
    /// Otherwise they are dispatched again after [`REDELIVERY_MS`], under a new batch number that replaces the old one.
    DispatchWebhooks(EventBatch),
    /// Run this script, and report [`Event::ScriptFinished`]. Writes to the values of its slot wait until then.
    RunScript(ScriptJob),
    /// These keys have expired. Only if [`reports_expiry`](orbweb_protocol::value::ValueSettings::reports_expiry) is set.
    KeysExpired(Vec<ValueKey>),
    /// Take a journal batch and write it immediately: something is waiting for it.
    SyncJournal,
    /// This node owns no slots and no other node needs it, so it may exit.
    Drained,
    /// This node has a replica of every slot that it will own, so it may become `up`.
    CaughtUp,
    /// Write a step of a claim to the diagnostic log.
    LogClaim(ClaimEvent),
}

/// A snapshot of the state machine's statistics, for status reports and metrics.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct StateMachineStatus {
    /// The hash of the view that this status refers to.
    pub view_hash: u64,
    /// The number of owned slots.
    pub slots_owned: u32,
    /// The owned slots, in order.
    pub owned_ranges: Arc<[SlotRange]>,
    /// The number of slots being claimed.
    pub slots_claiming: u32,
    /// Whether this node is about to get slots, and doesn't have replicas of all of them yet.
    pub is_catching_up: bool,
    /// The number of streams stored on this node, as owner or not.
    pub streams: u64,
    /// The number of pending requests from local clients.
    pub pending: u64,
    /// The number of frames that are parked (queued) until a claim finishes.
    pub parked: u64,
    /// The number of channels with local subscribers.
    pub channels: u64,
    /// How well the owned slots are replicated.
    pub replication: ReplicationReport,
    /// The slots whose latest values are on unreachable nodes.
    pub missing_values: MissingValues,
    /// The memory used by stored data, by kind.
    pub stored_bytes: MemoryBreakdown,
    /// The stored values, by type.
    pub value_counts: ValueCounts,
    /// The limit for the bytes of values.
    pub values_max_bytes: u64,
    /// The largest whole database here that has no cache, and its share of that limit in percent.
    pub largest_database: Option<(u8, u64)>,
    /// How many publications without history may have missed a node, because they exceeded a limit.
    pub publications_dropped: u64,
    /// Counters since the node started.
    pub counters: SlotCounters,
}
