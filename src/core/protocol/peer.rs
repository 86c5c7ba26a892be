//! Frames between the state machines of two nodes. Links carry them. A frame that a node sends to itself takes the same
//! path, but isn't encoded. [`PROTOCOL_MAX`](super::link::PROTOCOL_MAX) explains how to add a frame or a field.
mod change;
mod control;
mod event;
mod fanout;
mod inquiry;
mod interest;
mod operation;
mod query;
mod slots;
mod snapshot;
mod value;
mod version_vector;

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::channel::{Channel, ChannelOptions};
use super::ids::{ClientId, Epoch, Incarnation, Position, Slot};
use super::message::{ClientInfo, Message, Publication};
use super::msgpack;
use super::reliable_channel::Packet;
use super::time::Millis;
pub use change::{Change, Changes, SlotTail};
pub use control::{
    ChannelSummary, ConnectionAction, ConnectionSelector, ControlCommand, ControlResult,
    Subscription,
};
pub use event::{EventDetail, EventWatermark, EventsSnapshot, PendingEvent};
pub use fanout::{FanoutMessage, MISSED_CHANNELS_MAX, MissedChannels, NumberedPublication};
pub use inquiry::Inquiry;
pub use interest::{ChannelInterest, InterestBound, InterestSpan, SlotInterest};
pub use operation::{Operation, OperationBody, Outcome};
pub use orbweb_primitives::frames::{
    AckedOrphan, ClaimOmissions, ENTRY_OVERHEAD_BYTES, FRAME_BYTES_MAX, FailedMember, FollowAck,
    FollowRequest, KnownLoss, KnownReplicaSet, Lane, LossTracking, RangeTerm, Registration,
    ReplicaSet, SNAPSHOT_PART_BYTES, SlotDigest, SlotEpoch, SlotRange, TailAck, ranges,
    ranges_by_term,
};
pub use orbweb_primitives::membership::PromisedSlots;
pub use query::{Attribute, Query, Replay, Response, Subscribed};
pub use slots::{LastPosition, SlotComparison, SlotPositions};
pub use snapshot::{
    ChangeRange, DetachedPublication, DetachedSnapshot, EntrySnapshot, EpochStart, FieldSnapshot,
    ForkEpoch, ForkGap, ForkPosition, ForkStart, ForksSnapshot, KeySnapshot, MergedEpoch,
    RecordsPart, Removal, RemovalSnapshot, SlotSnapshot, SnapshotExtensions, StreamSnapshot,
    UserSnapshot,
};
pub use value::{
    ChangeLink, EpochChanges, HistoryOrigin, KnownTable, MemberBase, PROTOCOL_OF_LONE_REPLIES,
    PurgedKey, RecentChange, ReplySnapshot, TableChange, TablePart, TableVersion, ValueDelta,
    ValueSnapshot, ValuesSnapshot, VersionVector,
};
pub use version_vector::{ARCHIVED_EPOCHS_MAX, HISTORY_EPOCHS_MAX, HISTORY_ORIGINS_MAX};

/// Replaces the fingerprint in a `DigestResponse` that the requester didn't request. It means that the requester is missing
/// something.
pub const UNSOLICITED: u64 = 0;

/// One part of the response to a claim. It reports the sender's interest in the slots.
pub type ClaimResponse = orbweb_primitives::frames::ClaimResponse<SlotInterest>;

/// A frame between the state machines of two nodes.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum PeerFrame {
    // From a requester to an owner, on the data lane.
    /// A numbered operation. The owner applies it once, in the order of the numbers.
    Operation(Operation),
    /// A query: a read, a subscription, or a publication of the server API to a channel without history. The requester
    /// may retry it. It retries a publication only if the receiver responded that it isn't the owner.
    #[serde(rename = "Ask")]
    Query {
        /// Chosen by the requester. The `Response` or the `NotOwner` repeats it.
        number: u64,
        /// The slot of `channel`, or of the values or the export in `query`. The receiver should own it.
        slot: Slot,
        /// The highest epoch of the slot that the requester promised.
        epoch: Epoch,
        /// Ignored by queries on values and by exports.
        channel: Channel,
        /// The requester's configuration of the channel.
        options: ChannelOptions,
        /// It determines the kind of [`Response`].
        query: Query,
    },
    /// A client has left a channel.
    Unsubscribe {
        /// The slot that `channel` hashes to. The receiver should own it.
        slot: Slot,
        /// The channel that the client has left.
        channel: Channel,
        /// The connection that the owner removes from the channel's presence.
        client: ClientId,
        /// Whether the client was the requester's last subscriber. If so, the requester withdraws its interest in the
        /// channel.
        detach: bool,
    },
    /// Fingerprints of the sender's interest in slots of the receiver.
    Digest {
        /// One for each slot.
        slots: Vec<SlotDigest>,
    },
    /// The sender's complete interest in one span of a slot. It replaces the interest that the receiver has stored for
    /// that span.
    Interest {
        /// Only the channels and clients within `span`.
        interest: SlotInterest,
        /// The range to replace. A large interest needs several frames.
        span: InterestSpan,
    },

    // To a requester, on the data lane unless a comment says otherwise.
    /// The response to an `Operation`.
    Result {
        /// Operations are numbered for each slot separately.
        slot: Slot,
        /// The requester's sequence number of the operation.
        number: u64,
        /// Whether the operation was applied, or what the requester must do next.
        outcome: Outcome,
    },
    /// The response to a [`PeerFrame::Query`]. Large responses to reads use the bulk lane.
    #[serde(rename = "Answer")]
    Response {
        /// The number of the `Query`.
        number: u64,
        /// The variant that belongs to the query, or [`Response::Failed`].
        response: Response,
    },
    /// The receiver of a [`PeerFrame::Query`] doesn't own the slot.
    NotOwner {
        /// The number of the `Query`.
        number: u64,
        /// The owner in the view of the responding node.
        owner: Option<Incarnation>,
    },
    /// A committed publication, for a node with subscribers of its channel.
    Deliver {
        /// The slot that `channel` hashes to.
        slot: Slot,
        /// The channel whose stream has the publication.
        channel: Channel,
        /// The preceding position; `None` if that is the previous offset of the same epoch.
        previous: Option<Position>,
        /// The receiver delivers it only if it continues the position of its subscribers.
        publication: Publication,
    },
    /// A publication to an ephemeral channel.
    Ephemeral {
        /// The slot that `channel` hashes to.
        slot: Slot,
        /// The channel whose subscribers get the message.
        channel: Channel,
        /// It has no position, so the receiver can't detect its loss.
        #[serde(deserialize_with = "crate::deserialize::arc")]
        message: Arc<Message>,
    },
    /// A client has joined or left a channel.
    Presence {
        /// The slot that `channel` hashes to.
        slot: Slot,
        /// The channel whose subscribers are notified.
        channel: Channel,
        /// The client that has joined or left, as other clients see it.
        info: ClientInfo,
        /// Whether the client has joined.
        joined: bool,
    },
    /// The subscriptions or the status of a user have changed: the requester must fetch them.
    UserChanged {
        /// The slot that `channel` hashes to.
        slot: Slot,
        /// The user's inbox or status channel.
        channel: Channel,
    },
    /// The stream that the requester follows can't be continued.
    #[serde(rename = "Lost")]
    StreamLost {
        /// The slot that `channel` hashes to.
        slot: Slot,
        /// The channel whose subscribers must resubscribe.
        channel: Channel,
    },
    /// The response to a `Digest`, for the slots that the sender owns.
    #[serde(rename = "DigestAnswer")]
    DigestResponse {
        /// One result for each slot.
        slots: Vec<SlotComparison>,
    },
    /// Announces that the sender owns these slots, so the receiver can send the requests that wait for their owner. An
    /// owner sends this to all nodes that may be affected, on the data lane or the control lane.
    Owned {
        /// The slots, with the terms of the sender's epochs.
        slots: Vec<RangeTerm>,
        /// Whether the receiver is the preferred owner in the sender's view, and so may reclaim the slots.
        is_preferred_owner: bool,
    },

    // Claims.
    /// Asks the receiver to promise these epochs, to step down as owner, and to report what data it has (control lane).
    Prepare {
        /// The claimant's number for its claim.
        claim: u64,
        /// How many times the claimant has sent this request to this receiver.
        attempt: u32,
        /// The slots, with the terms claimed.
        slots: Vec<RangeTerm>,
        /// A hash of the live nodes that the claimant saw at the start of the claim. It allows [`ClaimOmissions`].
        live_hash: u64,
    },
    /// One part of the response to `Prepare` (data lane).
    Promise(ClaimResponse),
    /// Requests the data of these slots that the sender is missing (control lane).
    Pull {
        /// The sender's number for its claim; 0 = the pull belongs to no claim.
        claim: u64,
        /// The sender's number for the pull.
        pull: u64,
        /// For each slot, the streams that the sender has, and their last positions.
        slots: Vec<SlotPositions>,
    },
    /// One part of the response to `Pull` (bulk lane).
    Pulled {
        /// The receiver's number for its claim.
        claim: u64,
        /// The receiver's number for the pull.
        pull: u64,
        /// The sequence number of the part.
        number: u64,
        /// Slot snapshots, or parts of them.
        snapshots: Vec<SlotSnapshot>,
        /// Whether this is the last part.
        last: bool,
    },

    /// The pulling node acknowledges this part and all earlier ones (control lane).
    PulledAck {
        /// The sender's number for the pull.
        pull: u64,
        /// The sequence number of the part; 0 cancels the pull.
        number: u64,
    },

    /// Fingerprints of the sender's replicas of slots that it doesn't own (control lane).
    #[serde(rename = "Stray")]
    OrphanReport {
        /// One for each slot.
        slots: Vec<SlotDigest>,
    },

    /// The sender owns these slots, and all required replicas have the data that the receiver reported (control lane).
    #[serde(rename = "Kept")]
    OrphanAck {
        /// One acknowledgement for each slot.
        slots: Vec<AckedOrphan>,
    },

    // Replication, between an owner and its replicas.
    /// The newest changes of slots that the sender owns (data lane).
    Replicate {
        /// One tail for each slot.
        tails: Vec<SlotTail>,
    },
    /// Acknowledges the changes that the sender has stored. The response to `Replicate` (control lane).
    Replicated {
        /// One acknowledgement for each slot.
        slots: Vec<TailAck>,
    },
    /// The sender has promised these slots to other nodes, so the receiver's epochs are superseded (control lane).
    Fenced {
        /// The slots, with the epochs promised.
        slots: Vec<SlotEpoch>,
    },
    /// Asks the receiver to keep full replicas of these slots, and to pull the data that it is missing (control lane).
    Follow {
        /// One entry for each slot.
        slots: Vec<FollowRequest>,
    },
    /// The sender has the full replicas that `Follow` requested (control lane).
    Followed {
        /// One acknowledgement for each slot.
        slots: Vec<FollowAck>,
    },
    /// Notifies a joining node that it has full replicas of all of the sender's slots that it will own or follow
    /// (control lane).
    #[serde(rename = "Covered")]
    CaughtUp,

    // Status.
    /// Requests the receiver's status report (control lane).
    Inspect {
        /// Chosen by the sender. The `Inspected` repeats it.
        number: u64,
    },
    /// The response to `Inspect` (control lane).
    Inspected {
        /// The number of the `Inspect` or the `AdminQuery`.
        number: u64,
        /// The report, as JSON.
        report: Bytes,
    },

    // Version 2.
    /// Asks the receiver to respond once it has applied a user's record for one channel to the user's connections (data
    /// lane).
    #[serde(rename = "Heed")]
    WaitApplied {
        /// Chosen by the sender, and the same in each retry. The `Applied` repeats it.
        number: u64,
        /// The inbox name identifies the user.
        user: Channel,
        /// The channel that the user was subscribed to or unsubscribed from.
        channel: Channel,
    },
    /// The response to `WaitApplied`: the record is applied (data lane).
    #[serde(rename = "Heeded")]
    Applied {
        /// The number of the `WaitApplied`.
        number: u64,
    },
    /// Forwards commands that a client sent to a node other than the one that has its connection (data lane).
    #[serde(rename = "Carry")]
    ForwardCommands {
        /// Chosen by the sender. The `CommandsForwarded` repeats it.
        number: u64,
        /// A connection of the receiver, which executes the commands.
        client: ClientId,
        /// The secret that the client received in the connect reply.
        session: ClientId,
        /// The commands, as the client sent them.
        commands: Bytes,
    },
    /// The response to `ForwardCommands` (data lane).
    #[serde(rename = "Carried")]
    CommandsForwarded {
        /// The number of the `ForwardCommands`.
        number: u64,
        /// Whether the node has the connection and accepted the commands.
        accepted: bool,
    },
    /// Asks the receiver to act on its connections, or to report on them (data lane).
    #[serde(rename = "Order")]
    ControlCommand {
        /// Chosen by the sender. The receiver recognises a retry by it, and the `ControlResult` repeats it.
        number: u64,
        /// It determines the kind of [`ControlResult`].
        command: Arc<ControlCommand>,
    },
    /// The response to a control command that was executed (data lane).
    #[serde(rename = "Ordered")]
    ControlResult {
        /// The number of the `ControlCommand`.
        number: u64,
        /// The matching connections or channels.
        result: ControlResult,
    },
    /// A packet between the GatewayWorker frontends of two nodes (data lane).
    GatewayWorker {
        /// The packet. It is opaque to all other modules.
        packet: Bytes,
    },

    // Version 3.
    /// A query from an operator who inspects the cluster. The response is an `Inspected` (control lane).
    #[serde(rename = "Question")]
    AdminQuery {
        /// Chosen by the sender. The `Inspected` repeats it.
        number: u64,
        /// The query in JSON. A node that doesn't know it responds with `null`.
        query: Bytes,
    },

    // Version 4.
    /// A packet between the buses of two nodes, which carry messages between processes (data lane).
    Bus {
        /// The packet. It is opaque to all other modules.
        packet: Bytes,
    },

    // Version 5.
    /// Requests a `ProbeReply` on the same lane, to learn whether earlier frames are still in transit.
    Probe {
        /// The lane of this frame.
        lane: Lane,
        /// When the sender sent it, by its own clock.
        sent_at: Millis,
    },
    /// The response to `Probe`.
    ProbeReply {
        /// The lane of the probe, and of this frame.
        lane: Lane,
        /// The time in the probe.
        sent_at: Millis,
    },
    /// Asks an owner which of these requests it doesn't have (data lane).
    Inquiry(Inquiry),
    /// The response to `Inquiry`, with the requests that the requester must send again. It is omitted if there are none.
    InquiryReply(Inquiry),
    /// The sender owns slots although it isn't in the view, and lists those that it doesn't hand over yet (control lane).
    Handover {
        /// The hash of the sender's view.
        view_hash: u64,
        /// The slots of which the preferred owner in that view has no full replica, in order.
        held: Vec<SlotRange>,
    },
    /// Asks the receiver to store replica sets, and to promise their slots to the sender (data lane). It contains all
    /// sets that have changed since the last frame that the receiver acknowledged.
    Register {
        /// The highest number that the sender has assigned to a change of sets.
        number: u64,
        /// Each set once, with the slots that have it.
        sets: Vec<Registration>,
    },
    /// The response to `Register` (control lane).
    Registered {
        /// The number of the acknowledged frame.
        number: u64,
        /// Slots for which the sender has promised a higher epoch, and that epoch.
        rejected: Vec<SlotEpoch>,
    },

    // Version 6.
    /// Requests or renews one read lease for all slots of the sender (control lane).
    NodeLeaseRequest {
        /// Chosen by the owner. The `NodeLeaseGrant` repeats it.
        number: u64,
        /// All slots that the sender owns, which the receiver must promise to it. Empty in a renewal.
        slots: Vec<RangeTerm>,
    },
    /// The response to `NodeLeaseRequest` (control lane).
    NodeLeaseGrant {
        /// The number of the `NodeLeaseRequest`.
        number: u64,
        /// How often the sender has changed a promise. Two grants with the same number confirm the same slots.
        generation: u64,
        /// The requested slots for which the sender has promised a higher epoch, and that epoch.
        rejected: Vec<SlotEpoch>,
    },
    /// The sender runs a long script in a slot, or replicates a large write. Requests for the slot's values wait longer
    /// than usual (control lane).
    Busy(Slot),

    // Version 7.
    /// A packet of the reliable channel for publications without history (data lane).
    Reliable(Packet<FanoutMessage>),
    /// The sender's publications wait for these slots. The receiver adopts the higher epochs, and responds to the lower
    /// ones with `Fenced` (control lane).
    ComparePromises {
        /// The slots, with the epochs that the sender has promised.
        slots: Vec<SlotEpoch>,
    },

    // Version 8.
    /// Asks a member for all of its promises, before the sender registers any replica set (control lane).
    Recall,
    /// The response to `Recall` (data lane).
    Recalled {
        /// The highest promise of each slot that has one.
        promises: Vec<PromisedSlots>,
        /// Whether the sender has finished its own recall, or needs none.
        is_voter: bool,
        /// The latest replica sets that it knows.
        replica_sets: Vec<KnownReplicaSet>,
    },
}

impl PeerFrame {
    /// Appends the frame to `bytes` as MessagePack. Other crates call this and [`Self::decode`], because each crate
    /// that uses serde on a frame compiles the codec of all frames again, which takes minutes.
    #[inline(never)]
    pub fn encode(&self, bytes: &mut Vec<u8>) -> Result<(), rmp_serde::encode::Error> {
        rmp_serde::encode::write(bytes, self)
    }

    /// Decodes untrusted bytes that [`Self::encode`] wrote on another node.
    #[inline(never)]
    pub fn decode(bytes: &[u8]) -> Result<Self, msgpack::DecodeError> {
        msgpack::decode(bytes)
    }

    /// Whether an I/O layer handles the frame, rather than the state machines.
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
