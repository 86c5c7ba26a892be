//! Frames between the cores of two nodes. Links carry them. A frame that a node sends to itself takes the
//! same way, but isn't encoded. [`PROTOCOL_MAX`](super::link::PROTOCOL_MAX) says how to add a frame or a
//! field.
mod change;
mod claim;
mod control;
mod downgrade;
mod event;
mod interest;
mod operation;
mod query;
mod replicas;
mod slots;
mod snapshot;
mod value;

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::channel::{Channel, ChannelOptions};
use super::ids::{ClientId, Epoch, Incarnation, Position, Slot};
use super::message::{ClientInfo, Message, Publication};
use super::msgpack;
pub use change::{Change, FollowRequest, SlotTail, TailAck};
pub use claim::{ClaimResponse, CompactResponse, FailedMember};
pub use control::{
    ChannelSummary, ConnectionAction, ConnectionSelector, ControlCommand, ControlResult,
    Subscription,
};
pub use event::{EventDetail, EventWatermark, EventsSnapshot, PendingEvent};
pub use interest::{ChannelInterest, InterestBound, InterestSpan, SlotInterest};
pub use operation::{Operation, OperationBody, Outcome};
pub use query::{Attribute, Query, Response, Subscribed};
pub use replicas::{KnownReplicaSet, Registration, ReplicaSet};
pub use slots::{
    AckedOrphan, FollowAck, RangeTerm, SlotComparison, SlotDigest, SlotEpoch, SlotRange, SlotTerm,
    SlotTops, StreamTop,
};
pub use snapshot::{
    ChangeRange, DetachedPublication, DetachedSnapshot, EntrySnapshot, EpochStart, FieldSnapshot,
    ForkAlias, ForkEpoch, ForkStart, ForksSnapshot, KeySnapshot, MergedEpoch, RecordsPart, Removal,
    RemovalSnapshot, SlotSnapshot, SnapshotExtras, StreamSnapshot, TruncatedFork, UserSnapshot,
};
pub use value::{
    ChangeLink, EpochChanges, HistoryOrigin, PurgedKey, ReplySnapshot, TablePart, TableVersion,
    ValueHistory, ValueSnapshot, ValuesSnapshot,
};

/// Longest frame: an answer full of publications of the greatest length.
pub const FRAME_BYTES_MAX: usize = 24 << 20;
/// Stands for the fingerprint in a `DigestResponse` that the gateway didn't ask for: the gateway lacks
/// something.
pub const UNSOLICITED: u64 = 0;

/// Which of a link's streams carries a frame; each is ordered in itself.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Lane {
    /// Claims and acknowledgements: small, and never behind a backlog.
    Control,
    /// Operations, deliveries, and frames that must keep their order with these.
    Data,
    /// Copies of slots, and long answers to reads.
    Bulk,
}

/// A frame between two cores.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum PeerFrame {
    // From a gateway to an owner, on the data lane.
    /// A numbered operation: applied once, in the order of the numbers.
    Operation(Operation),
    /// A publication to an ephemeral channel. The owner sends it on to all nodes with subscribers.
    Fanout {
        /// The channel's slot.
        slot: Slot,
        /// The channel.
        channel: Channel,
        /// The message.
        message: Arc<Message>,
        /// Whether a node that isn't the owner has passed it on already.
        forwarded: bool,
    },
    /// A question: a read, a subscription, or a publication of the server API to a channel without history.
    /// The asker may send it again; a publication only if the receiver said that it isn't the owner.
    #[serde(rename = "Ask")]
    Query {
        /// The asker's number for it.
        number: u64,
        /// The channel's slot.
        slot: Slot,
        /// The highest epoch of the slot that the asker promised.
        epoch: Epoch,
        /// The channel.
        channel: Channel,
        /// The channel's configuration at the asker.
        options: ChannelOptions,
        /// The question.
        query: Query,
    },
    /// A client has left a channel.
    Unsubscribe {
        /// The channel's slot.
        slot: Slot,
        /// The channel.
        channel: Channel,
        /// The client.
        client: ClientId,
        /// Whether it was the gateway's last subscriber. The gateway then no longer wants the channel.
        detach: bool,
    },
    /// Fingerprints of the sender's interest in slots of the receiver.
    Digest {
        /// One for each slot.
        slots: Vec<SlotDigest>,
    },
    /// The sender's whole interest in one span of a slot. It replaces what the receiver has noted for that
    /// span.
    Interest {
        /// The interest.
        interest: SlotInterest,
        /// The span.
        span: InterestSpan,
    },

    // To a gateway, on the data lane unless a comment says otherwise.
    /// The outcome of an operation.
    Result {
        /// The slot.
        slot: Slot,
        /// The operation's number.
        number: u64,
        /// The outcome.
        outcome: Outcome,
    },
    /// The answer to an `Query`. Long answers to reads use the bulk lane.
    #[serde(rename = "Answer")]
    Response {
        /// The asker's number.
        number: u64,
        /// The answer.
        response: Response,
    },
    /// The receiver of an `Query` doesn't own the slot.
    NotOwner {
        /// The asker's number.
        number: u64,
        /// The owner, as the receiver of the `Query` sees it.
        owner: Option<Incarnation>,
    },
    /// A publication of a stream.
    Deliver {
        /// The channel's slot.
        slot: Slot,
        /// The channel.
        channel: Channel,
        /// The position before it; `None` if that is the previous offset of the same epoch.
        follows: Option<Position>,
        /// The publication.
        publication: Publication,
    },
    /// A publication to an ephemeral channel.
    Ephemeral {
        /// The channel's slot.
        slot: Slot,
        /// The channel.
        channel: Channel,
        /// The message.
        message: Arc<Message>,
    },
    /// A client has come to a channel or has left it.
    Presence {
        /// The channel's slot.
        slot: Slot,
        /// The channel.
        channel: Channel,
        /// The client.
        info: ClientInfo,
        /// Whether it came.
        joined: bool,
    },
    /// The subscriptions or the status of a user have changed: the gateway must ask for them.
    UserChanged {
        /// The user's slot.
        slot: Slot,
        /// The user's inbox or status channel.
        channel: Channel,
    },
    /// The stream that the gateway follows can't be continued.
    #[serde(rename = "Lost")]
    StreamLost {
        /// The channel's slot.
        slot: Slot,
        /// The channel.
        channel: Channel,
    },
    /// The answer to a `Digest`, for each slot that the sender owns.
    #[serde(rename = "DigestAnswer")]
    DigestResponse {
        /// One answer for each slot.
        slots: Vec<SlotComparison>,
    },
    /// The sender owns these slots: the receiver can send what waits for their owner. Owners tell this to all
    /// nodes that it may concern, on the data lane or the control lane.
    Owned {
        /// The slots, with the terms of the sender's epochs.
        slots: Vec<RangeTerm>,
        /// Whether the slots belong to the receiver in the sender's view, so that the receiver can claim them
        /// back.
        is_preferred_owner: bool,
    },

    // Claims.
    /// Asks the receiver to promise these epochs, to step down as owner, and to say what it holds (control
    /// lane).
    Prepare {
        /// The claimant's number for its claim.
        claim: u64,
        /// Counts how often the claimant has asked this receiver.
        attempt: u32,
        /// The slots, with the terms claimed.
        slots: Vec<RangeTerm>,
        /// A hash of the live nodes that the claimant saw when it began. It allows a [`CompactResponse`] (version 4).
        #[serde(default, skip_serializing_if = "Option::is_none")]
        live_hash: Option<u64>,
    },
    /// A part of the answer to `Prepare` (data lane).
    Promise(ClaimResponse),
    /// Asks for what the sender lacks of these slots (control lane).
    Pull {
        /// The sender's number for its claim; 0 = the pull belongs to no claim.
        claim: u64,
        /// The sender's number for the pull.
        pull: u64,
        /// For each slot, the streams that the sender has, and how far.
        slots: Vec<SlotTops>,
    },
    /// The answer to `Pull`, in parts (bulk lane).
    Pulled {
        /// The receiver's number for its claim.
        claim: u64,
        /// The receiver's number for the pull.
        pull: u64,
        /// Counts the parts.
        number: u64,
        /// Copies of slots or parts of them.
        snapshots: Vec<SlotSnapshot>,
        /// Whether this is the last part.
        last: bool,
    },

    /// The node that pulls has taken this part and all before it (control lane).
    PulledAck {
        /// Its number for the pull.
        pull: u64,
        /// The part; 0 = no more of the pull is wanted.
        number: u64,
    },

    /// Fingerprints of what the sender holds of slots that it doesn't own (control lane).
    #[serde(rename = "Stray")]
    OrphanReport {
        /// One for each slot.
        slots: Vec<SlotDigest>,
    },

    /// The sender owns these slots, and all nodes that must hold them have what the receiver reported
    /// (control lane).
    #[serde(rename = "Kept")]
    OrphanAck {
        /// One answer for each slot.
        slots: Vec<AckedOrphan>,
    },

    // Replication, between an owner and the nodes that hold copies.
    /// The newest changes of slots that the sender owns (data lane).
    Replicate {
        /// One tail for each slot.
        tails: Vec<SlotTail>,
    },
    /// Which changes the sender holds; answers `Replicate` (control lane).
    Replicated {
        /// One answer for each slot.
        slots: Vec<TailAck>,
    },
    /// The sender has promised these slots to other nodes, so the receiver's epochs are over (control lane).
    Fenced {
        /// The slots, with the epochs promised.
        slots: Vec<SlotEpoch>,
    },
    /// Asks the receiver to hold whole copies of these slots, and to pull what it lacks of them (control
    /// lane).
    Follow {
        /// One entry for each slot.
        slots: Vec<FollowRequest>,
    },
    /// The sender holds whole copies, as `Follow` asked (control lane).
    Followed {
        /// One answer for each slot.
        slots: Vec<FollowAck>,
    },
    /// Asks whether the sender's epochs are still the highest that the receiver has promised (control lane).
    Confirm {
        /// The sender's number for the question.
        number: u64,
        /// The slots, with the terms of its epochs.
        slots: Vec<SlotTerm>,
    },
    /// The answer to `Confirm`: these epochs are still the highest. `Fenced` names the others (control lane).
    Confirmed {
        /// The asker's number.
        number: u64,
        /// The slots, with the terms that were asked about.
        slots: Vec<SlotTerm>,
    },
    /// The receiver is joining. It now has whole copies of all slots of the sender that it will own or follow
    /// (control lane).
    #[serde(rename = "Covered")]
    CaughtUp,

    // Status.
    /// Asks the receiver for its report on itself (control lane).
    Inspect {
        /// The asker's number.
        number: u64,
    },
    /// The answer to `Inspect` (control lane).
    Inspected {
        /// The asker's number.
        number: u64,
        /// The report, as JSON.
        report: Bytes,
    },

    // Version 2.
    /// Asks the receiver to answer once its connections of a user follow the user's record for one channel
    /// (data lane).
    #[serde(rename = "Heed")]
    WaitApplied {
        /// The asker's number.
        number: u64,
        /// The user's inbox.
        user: Channel,
        /// The channel that the user was subscribed to or unsubscribed from.
        channel: Channel,
    },
    /// The answer to `WaitApplied`: they follow it now (data lane).
    #[serde(rename = "Heeded")]
    Applied {
        /// The asker's number.
        number: u64,
    },
    /// Brings commands that a client sent to another node than the one that holds its connection (data lane).
    #[serde(rename = "Carry")]
    ForwardCommands {
        /// The sender's number.
        number: u64,
        /// The connection.
        client: ClientId,
        /// The secret that the connect reply told the client.
        session: ClientId,
        /// The commands, as the client sent them.
        commands: Bytes,
    },
    /// The answer to `ForwardCommands` (data lane).
    #[serde(rename = "Carried")]
    CommandsForwarded {
        /// The sender's number.
        number: u64,
        /// Whether the receiver has the connection and took the commands.
        accepted: bool,
    },
    /// Has the receiver do something at its connections, or tell something about them (data lane).
    #[serde(rename = "Order")]
    ControlCommand {
        /// The sender's number.
        number: u64,
        /// The order.
        command: Arc<ControlCommand>,
    },
    /// The answer to `ControlCommand`: it is done (data lane).
    #[serde(rename = "Ordered")]
    ControlResult {
        /// The sender's number.
        number: u64,
        /// The connections or channels that it concerned.
        result: ControlResult,
    },
    /// A letter between the parts of two nodes that serve applications of GatewayWorker (data lane).
    GatewayWorker {
        /// The letter. Only these parts read it.
        packet: Bytes,
    },

    // Version 3.
    /// Asks the receiver something for a person who looks at the cluster. The answer is an `Inspected` (control
    /// lane).
    #[serde(rename = "Question")]
    AdminQuery {
        /// The asker's number.
        number: u64,
        /// The question in JSON. A node that doesn't know it answers with `null`.
        query: Bytes,
    },

    // Version 4.
    /// A letter between the buses of two nodes, which carry messages between processes (data lane).
    Bus {
        /// The letter. Only the buses read it.
        packet: Bytes,
    },

    // Version 5.
    /// Asks the receiver to remember replica sets, and to promise their slots to the sender (data lane). It has all
    /// sets that have changed since the last frame that the receiver has answered.
    Register {
        /// The highest number that the sender has given to a change of sets.
        number: u64,
        /// The sets.
        sets: Vec<Registration>,
    },
    /// The answer to `Register` (control lane).
    Registered {
        /// The number of that frame.
        number: u64,
        /// Slots for which the sender has promised a higher epoch, and that epoch.
        rejected: Vec<SlotEpoch>,
    },
}

impl PeerFrame {
    /// Appends its MessagePack to `bytes`. Other crates call this and [`Self::decode`], because each crate that uses
    /// serde on a frame compiles the codec of all frames again, which takes minutes.
    #[inline(never)]
    pub fn encode(&self, bytes: &mut Vec<u8>) -> Result<(), rmp_serde::encode::Error> {
        rmp_serde::encode::write(bytes, self)
    }

    /// Reads a frame.
    #[inline(never)]
    pub fn decode(bytes: &[u8]) -> Result<Self, rmp_serde::decode::Error> {
        msgpack::decode(bytes)
    }

    /// Whether it is for other parts of the node than the cores.
    pub fn is_for_io_layer(&self) -> bool {
        matches!(
            self,
            Self::Inspect { .. }
                | Self::Inspected { .. }
                | Self::AdminQuery { .. }
                | Self::ForwardCommands { .. }
                | Self::CommandsForwarded { .. }
                | Self::GatewayWorker { .. }
                | Self::Bus { .. }
        )
    }
}
