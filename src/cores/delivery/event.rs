//! Events, which go into the cores, and actions, which come out.
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;

use super::shared::Shared;
use crate::ownership::MissingValues;
use crate::ownership::headroom::{Headroom, MemoryBreakdown};
pub use crate::ownership::output::OutgoingFrame;
use crate::ownership::owner::SlotCounters;
use crate::ownership::replication_report::ReplicationReport;
use crate::ownership::state::ClusterState;
pub use crate::ownership::webhooks::REDELIVERY_MS;
use crate::protocol::backend::EventBatch;
use crate::protocol::channel::{Channel, ChannelOptions};
use crate::protocol::codes::ErrorCode;
use crate::protocol::ids::{ClientId, Incarnation, Position, Slot};
use crate::protocol::message::{ClientInfo, Message};
pub use crate::protocol::message::{HistoryQuery, Recover};
use crate::protocol::peer::{
    ConnectionAction, ConnectionSelector, ControlCommand, ControlResult, OperationBody, PeerFrame,
    Query, Response, SlotRange, Subscribed,
};
use crate::protocol::user::TokenRevocation;
use crate::protocol::value::{ValueReply, ValueResponse};

/// A shard of the gateway; the API has one of its own.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ShardId(pub u16);

/// The address of a reply: a shard, and a number that the shard chose.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct RequestId {
    /// The shard that asks.
    pub shard: ShardId,
    /// The shard's own number for it.
    pub number: u64,
}

/// Names something that a node asks of this one and its shards: that node, and its own number for it.
pub type RemoteRequestId = (Incarnation, u64);

/// Something that happens to a node.
#[derive(Debug)]
pub enum Event {
    /// A client or the API wants something.
    Request(Request),
    /// Nothing has happened, and the cores have more to do: see `StateMachine::is_searching`.
    ContinueSearch,
    /// Frames from a peer's cores, in the order of one lane of one link.
    Frames {
        /// The peer, as its certificate proves.
        from: Incarnation,
        /// In order.
        frames: Vec<PeerFrame>,
    },
    /// Frames can be sent to a node from now on, directly or by relay.
    LinkUp(Incarnation),
    /// The link to this node has ended: frames to and from it were lost, and more may be.
    LinkDown(Incarnation),
    /// Membership changed.
    ClusterState(Arc<ClusterState>),
    /// Nodes with little or no room for more that they would have to keep. All others have enough.
    Headroom(BTreeMap<Incarnation, Headroom>),
    /// The operator's backend has confirmed a batch of events; see [`Action::DispatchWebhooks`].
    WebhooksAcked {
        /// The slot of the batch.
        slot: Slot,
        /// Its number.
        number: u64,
    },
    /// The disk has this batch of the journal and all before it. Needed only for an awaited
    /// [`Batch`](crate::ownership::journal::Batch).
    JournalSynced(u64),
    /// This node is to leave: hand over what it owns.
    Leave,
    /// An operator gives up the values that only missing nodes have. The slots go on with what is here.
    AbandonValues,
    /// Time has passed; due work is done. Comes every [`TICK_MS`].
    Tick,
}

/// How often the cores are told that time has passed, in milliseconds.
pub const TICK_MS: u64 = 50;

/// Something that a client or the API wants of a channel.
#[derive(Clone, Debug)]
pub struct Request {
    /// The address of the reply.
    pub id: RequestId,
    /// The channel, checked by the gateway against its configuration and the client's rights.
    pub channel: Channel,
    /// The channel's configuration here.
    pub options: ChannelOptions,
    /// The request itself.
    pub kind: RequestKind,
}

/// A request about a channel. Each is answered once, except `Unsubscribe` and `Echo`.
#[derive(Clone, Debug)]
pub enum RequestKind {
    /// Deliver the channel to `client`. Answered by [`Reply::Subscribed`].
    Subscribe {
        /// The connection. It has at most one subscription to a channel.
        client: ClientId,
        /// Given if the owner is to show the client in presence or announce it.
        info: Option<ClientInfo>,
        /// How much the client has seen: it gets what it missed.
        recover: Recover,
    },
    /// Stop delivering. Also cancels a subscribe that hasn't been answered.
    Unsubscribe {
        /// The connection.
        client: ClientId,
    },
    /// Publish, or change the record of the user whose inbox the channel is, or remove the channel's history, or change
    /// values. Answered by [`Reply::Published`], [`Reply::Changed`] or [`Reply::Values`].
    Operation(OperationBody),
    /// Ask the owner something that changes nothing. Answered by [`Reply::Read`] or [`Reply::Value`].
    Read(Query),
    /// Publish to a channel without history. Answered by [`Reply::Published`] when the owner has taken the
    /// publication. Later publications, at any node, then come behind it.
    Fanout(Arc<Message>),
    /// The API asks this about an inbox, after it has subscribed the user to this channel or unsubscribed the
    /// user. Answered by [`Reply::Applied`] when the user's connections have followed.
    AwaitApplied(Channel),
    /// The API wants something done at connections, or asks about them; the request's channel doesn't matter.
    /// Answered by [`Reply::Control`].
    Control(Arc<ControlCommand>),
    /// A shard has carried out a [`DeliveryBody::Control`]. Not answered.
    ControlDone {
        /// The value that the order carried.
        remote_id: RemoteRequestId,
        /// A description of each connection that it concerned; see [`ControlResult::Connections`].
        connections: Vec<Bytes>,
    },
    /// A shard has done all that it was told before [`Action::Echo`]. Not answered.
    Echo {
        /// The value that [`Action::Echo`] carried.
        remote_id: RemoteRequestId,
    },
}

/// The answer to a request.
#[derive(Clone, PartialEq, Debug)]
pub enum Reply {
    /// The subscription has begun.
    Subscribed(Subscribed),
    /// Published; with its position if the channel has a stream.
    Published {
        /// Its position.
        position: Option<Position>,
        /// Nodes that hold it; 0 if it isn't kept.
        copies: u8,
    },
    /// The owner's answer to a question.
    Read(Shared<Response>),
    /// A user's record was changed, or a history was removed.
    Changed {
        /// Nodes that hold the change.
        copies: u8,
    },
    /// The owner's reply to a change of values.
    Values(ValueReply),
    /// The owner's answer to a question about values.
    Value(ValueResponse),
    /// A user's connections follow its record.
    Applied,
    /// An order was carried out.
    Control {
        /// The findings of each node.
        results: Vec<(Incarnation, ControlResult)>,
        /// If all nodes were asked something, the names of those that didn't answer.
        unresponsive: Vec<String>,
    },
    /// The request failed. If the code is temporary, it may have been done all the same.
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

/// Something for all subscribers of a channel on this node.
#[derive(Clone, PartialEq, Debug)]
pub struct Delivery {
    /// The channel.
    pub channel: Channel,
    /// The content.
    pub body: DeliveryBody,
}

/// The content of a delivery.
#[derive(Clone, PartialEq, Debug)]
pub enum DeliveryBody {
    /// A publication.
    Publication {
        /// The message.
        message: Arc<Message>,
        /// Its position; `None` for ephemeral channels.
        position: Option<Position>,
        /// Set if the publication is the first of another epoch: the position that all subscribers here hold.
        /// Each client must learn the new epoch before this publication or with it, in the way that its SDK
        /// understands.
        new_epoch_after: Option<Position>,
        /// Whether to tell the epoch to clients that learn it from publications, even without
        /// `new_epoch_after`.
        include_epoch: bool,
    },
    /// All subscribers here have reached this position without a delivery: what lies between came to them
    /// under other names. Clients that learn epochs from publications learn this one with the next
    /// publication. Clients that learn epochs by subscribing again are asked to do so.
    PositionAdvanced(Position),
    /// A client subscribed.
    Join(ClientInfo),
    /// A client is gone.
    Leave(ClientInfo),
    /// The channels to which the inbox's user is subscribed now.
    Subscriptions(Vec<Channel>),
    /// The tokens that connections of the inbox's user may not have.
    Revoked(Vec<TokenRevocation>),
    /// An order for connections of the inbox's user, to be answered by [`RequestKind::ControlDone`], also if there are none.
    Control {
        /// Comes back in the answer.
        remote_id: RemoteRequestId,
        /// Which connections.
        selection: ConnectionSelector,
        /// The act to carry out.
        action: ConnectionAction,
    },
    /// The stream can't be continued here: all subscribers must subscribe again and recover.
    StreamLost,
}

impl DeliveryBody {
    /// A publication without a position.
    pub fn ephemeral(message: Arc<Message>) -> Self {
        let (position, new_epoch_after, include_epoch) = (None, None, false);
        Self::Publication { message, position, new_epoch_after, include_epoch }
    }
}

/// Something that the cores want done. Actions are carried out in order.
#[derive(Debug)]
pub enum Action {
    /// Send a frame to other nodes. It is lost if there is no link or its backlog is
    /// full: the cores notice it by their own numbers.
    Send(OutgoingFrame),
    /// Answer a request.
    Reply {
        /// The request.
        to: RequestId,
        /// The answer.
        reply: Reply,
    },
    /// Hand something to the subscribers on these shards.
    Deliver {
        /// The shards that have subscribers.
        shards: SmallVec<[ShardId; 4]>,
        /// The delivery.
        delivery: Arc<Delivery>,
    },
    /// Ask a shard for an [`RequestKind::Echo`]. The shard sends the echo after all requests that earlier deliveries
    /// caused.
    Echo {
        /// The shard.
        shard: ShardId,
        /// The inbox whose subscribers were told something.
        inbox: Channel,
        /// Comes back in the echo.
        remote_id: RemoteRequestId,
    },
    /// Tell the operator's backend these events. Answer with [`Event::WebhooksAcked`] once it has confirmed them all. They come
    /// again after [`REDELIVERY_MS`], with another number, which then counts.
    DispatchWebhooks(EventBatch),
    /// Take a batch of the journal and write it now: something waits for it.
    SyncJournal,
    /// This node owns nothing more and nobody needs it: it may exit.
    Drained,
    /// This node has a copy of all that it will own: it may become `up`.
    CaughtUp,
}

/// The cores' report on themselves, for status and metrics.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct StateMachineStatus {
    /// The hash of the view to which all this belongs.
    pub view_hash: u64,
    /// Slots owned now.
    pub slots_owned: u32,
    /// The owned slots, in order.
    pub owned_ranges: Arc<[SlotRange]>,
    /// Slots being claimed now.
    pub slots_claiming: u32,
    /// Streams held here, as owner or not.
    pub streams: u64,
    /// Requests of this node's clients that wait for an answer.
    pub pending: u64,
    /// Frames that wait for a claim to end.
    pub parked: u64,
    /// Channels with subscribers here.
    pub channels: u64,
    /// How well others hold the owned slots.
    pub replication: ReplicationReport,
    /// The slots whose latest values are with missing nodes.
    pub missing_values: MissingValues,
    /// The memory of the data held here, by its kinds.
    pub stored_bytes: MemoryBreakdown,
    /// Counters since the start.
    pub counters: SlotCounters,
}
