//! Describes streams, users and values to the replication protocol: their sizes, commit rules and snapshots.
use std::ops::Deref;

use super::node_state::Shared;
use super::output::Output;
use super::owned::OwnerState;
use super::pending_changes::PendingChanges;
use super::replica::AccountedData;
use super::waiters::Waiters;
use crate::data::slot_data::{SnapshotAssembler, SnapshotParts, change_bytes, snapshot_bytes};
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::ids::{Incarnation, Slot};
use orbweb_protocol::peer::{
    Change, ChannelInterest, Lane, PeerFrame, SlotInterest, SlotPositions, SlotSnapshot,
};
use orbweb_protocol::time::Millis;
use orbweb_replication::{
    CommitRule, DiskRule, ForSlot, Measured, Message as ReplicationMessage, MessageOf, NextPart,
    RegisteredData, Replicated, SummaryScope,
};

impl Replicated for Shared {
    type Data = AccountedData;
    type Change = Change;
    type Summary = SlotPositions;
    type Snapshot = SnapshotParts;
    type Part = SlotSnapshot;
    type Assembler = SnapshotAssembler;
    type Report = Vec<ChannelInterest>;
    type Waiters = Waiters;
    type Owner = OwnerState;
    type Follower = PendingChanges;
    type Output = Output;

    #[inline]
    fn change_bytes(change: &Change) -> usize {
        change_bytes(change)
    }

    fn commit_rule(change: &Change) -> CommitRule {
        match change {
            Change::Values { .. } => CommitRule::RegisteredSet,
            // An inherited revocation has no operation. The takeover of the values covers it.
            Change::User { stamped, operation: Some(_), .. }
                if stamped.change.is_revocation() && !is_disabled(Rule::OnlyReplicasRevoke) =>
            {
                CommitRule::RegisteredSet
            }
            _ => CommitRule::AnyReplicas,
        }
    }

    #[inline]
    fn disk_rule(change: &Change) -> DiskRule {
        match change {
            // The disk gets only the whole change, after its last part.
            Change::ValuesPart { .. } => DiskRule::Volatile,
            _ if change.is_reply_only() => DiskRule::Volatile,
            Change::TakeOverValues { .. } => DiskRule::EveryDisk,
            _ => match Self::commit_rule(change) {
                CommitRule::AnyReplicas => DiskRule::AnyDisk,
                CommitRule::RegisteredSet => DiskRule::EveryDisk,
            },
        }
    }

    fn digest(data: &AccountedData) -> u64 {
        data.digest()
    }

    fn is_empty(data: &AccountedData) -> bool {
        data.is_empty()
    }

    fn registered(data: &AccountedData) -> RegisteredData {
        let table = &data.values;
        RegisteredData {
            is_empty: table.is_empty(),
            is_large: table.is_large(),
            taken_over_in: table.has_history().then(|| table.epoch()),
            committed: table.committed(),
        }
    }

    fn is_complete(data: Option<&AccountedData>, follower: &PendingChanges) -> bool {
        follower.are_applied(data.map(Deref::deref))
    }

    fn summary(
        slot: Slot,
        data: Option<&AccountedData>,
        scope: SummaryScope,
    ) -> Measured<SlotPositions> {
        let mut positions = SlotPositions { slot, streams: Vec::new(), table: None };
        if let Some(data) = data
            && scope.has_other_data
        {
            // If a slot has more streams, the sender sends the remaining ones in full.
            positions.streams = data.known_positions();
            positions.streams.truncate(scope.entries_max);
        }
        if let Some(data) = data
            && scope.has_registered_data
        {
            positions.table = data.values.known().map(Box::new);
        }
        Measured { size: positions.streams.len(), value: positions }
    }

    fn has_diverged(data: &AccountedData, other: &SlotPositions) -> bool {
        other.table.as_deref().is_some_and(|known| data.values.lacks_commits_of(known))
    }

    fn snapshot(
        data: &AccountedData,
        known: SlotPositions,
        to: Incarnation,
        now: Millis,
    ) -> SnapshotParts {
        let changes = known.table.and_then(|table| data.values.changes_after(&table, to, now));
        data.start_snapshot(known.slot, &known.streams, changes, now)
    }

    fn next_part(parts: &mut SnapshotParts, now: Millis) -> NextPart<SlotSnapshot> {
        let part = parts.next(now).expect("no part is asked for after the last");
        NextPart { bytes: snapshot_bytes(&part), part, is_last: parts.is_empty() }
    }

    #[inline]
    fn send(out: &mut Output, to: &[Incarnation], lane: Lane, message: MessageOf<Self>) {
        out.send_all(to, lane, to_frame(message));
    }
}

#[inline]
fn to_frame(message: MessageOf<Shared>) -> PeerFrame {
    match message {
        ReplicationMessage::Prepare { claim, attempt, slots, live_hash } => {
            PeerFrame::Prepare { claim, attempt, slots, live_hash }
        }
        ReplicationMessage::Promise(part) => PeerFrame::Promise(
            part.map_reports(|it| SlotInterest { slot: it.slot, channels: it.value }),
        ),
        ReplicationMessage::Owned { slots, is_preferred_owner } => {
            PeerFrame::Owned { slots, is_preferred_owner }
        }
        ReplicationMessage::Fenced(slots) => PeerFrame::Fenced { slots },
        ReplicationMessage::Replicate(tails) => PeerFrame::Replicate { tails },
        ReplicationMessage::Replicated(slots) => PeerFrame::Replicated { slots },
        ReplicationMessage::Follow(slots) => PeerFrame::Follow { slots },
        ReplicationMessage::Followed(slots) => PeerFrame::Followed { slots },
        ReplicationMessage::CaughtUp => PeerFrame::CaughtUp,
        ReplicationMessage::Pull { claim, pull, slots } => {
            PeerFrame::Pull { claim, pull, slots: values_of(slots) }
        }
        ReplicationMessage::Pulled { claim, pull, number, parts, last } => {
            PeerFrame::Pulled { claim, pull, number, snapshots: values_of(parts), last }
        }
        ReplicationMessage::PulledAck { pull, number } => PeerFrame::PulledAck { pull, number },
        ReplicationMessage::Register { number, sets } => PeerFrame::Register { number, sets },
        ReplicationMessage::Registered { number, rejected } => {
            PeerFrame::Registered { number, rejected }
        }
        ReplicationMessage::Recall => PeerFrame::Recall,
        ReplicationMessage::Recalled { promises, is_voter, replica_sets } => {
            PeerFrame::Recalled { promises, is_voter, replica_sets }
        }
        ReplicationMessage::LeaseRequest { number, slots } => {
            PeerFrame::NodeLeaseRequest { number, slots }
        }
        ReplicationMessage::LeaseGrant { number, generation, rejected } => {
            PeerFrame::NodeLeaseGrant { number, generation, rejected }
        }
        ReplicationMessage::OrphanReport(slots) => PeerFrame::OrphanReport { slots },
        ReplicationMessage::OrphanAck(slots) => PeerFrame::OrphanAck { slots },
        ReplicationMessage::Handover { view_hash, held } => PeerFrame::Handover { view_hash, held },
        ReplicationMessage::Probe { lane, sent_at } => PeerFrame::Probe { lane, sent_at },
        ReplicationMessage::ProbeReply { lane, sent_at } => PeerFrame::ProbeReply { lane, sent_at },
    }
}

/// The message in a frame, or that frame if it has none. `Prepare` and `Replicate` need this node's clients, and so have
/// handlers of their own.
#[inline]
#[expect(clippy::result_large_err, reason = "the error is the frame itself")]
pub(crate) fn from_frame(frame: PeerFrame) -> Result<MessageOf<Shared>, PeerFrame> {
    Ok(match frame {
        PeerFrame::Promise(part) => ReplicationMessage::Promise(
            part.map_reports(|it| ForSlot { slot: it.slot, value: it.channels }),
        ),
        PeerFrame::Owned { slots, is_preferred_owner } => {
            ReplicationMessage::Owned { slots, is_preferred_owner }
        }
        PeerFrame::Fenced { slots } => ReplicationMessage::Fenced(slots),
        PeerFrame::Replicated { slots } => ReplicationMessage::Replicated(slots),
        PeerFrame::Follow { slots } => ReplicationMessage::Follow(slots),
        PeerFrame::Followed { slots } => ReplicationMessage::Followed(slots),
        PeerFrame::CaughtUp => ReplicationMessage::CaughtUp,
        PeerFrame::Pull { claim, pull, slots } => {
            ReplicationMessage::Pull { claim, pull, slots: with_slots(slots, |it| it.slot) }
        }
        PeerFrame::Pulled { claim, pull, number, snapshots, last } => {
            let parts = with_slots(snapshots, |it| it.slot);
            ReplicationMessage::Pulled { claim, pull, number, parts, last }
        }
        PeerFrame::PulledAck { pull, number } => ReplicationMessage::PulledAck { pull, number },
        PeerFrame::Register { number, sets } => ReplicationMessage::Register { number, sets },
        PeerFrame::Registered { number, rejected } => {
            ReplicationMessage::Registered { number, rejected }
        }
        PeerFrame::Recall => ReplicationMessage::Recall,
        PeerFrame::Recalled { promises, is_voter, replica_sets } => {
            ReplicationMessage::Recalled { promises, is_voter, replica_sets }
        }
        PeerFrame::NodeLeaseRequest { number, slots } => {
            ReplicationMessage::LeaseRequest { number, slots }
        }
        PeerFrame::NodeLeaseGrant { number, generation, rejected } => {
            ReplicationMessage::LeaseGrant { number, generation, rejected }
        }
        PeerFrame::OrphanReport { slots } => ReplicationMessage::OrphanReport(slots),
        PeerFrame::OrphanAck { slots } => ReplicationMessage::OrphanAck(slots),
        PeerFrame::Handover { view_hash, held } => ReplicationMessage::Handover { view_hash, held },
        PeerFrame::Probe { lane, sent_at } => ReplicationMessage::Probe { lane, sent_at },
        PeerFrame::ProbeReply { lane, sent_at } => ReplicationMessage::ProbeReply { lane, sent_at },
        other => return Err(other),
    })
}

fn with_slots<T>(items: Vec<T>, slot_of: impl Fn(&T) -> Slot) -> Vec<ForSlot<T>> {
    items.into_iter().map(|value| ForSlot { slot: slot_of(&value), value }).collect()
}

/// On the wire, each of these names its own slot.
fn values_of<T>(items: Vec<ForSlot<T>>) -> Vec<T> {
    items.into_iter().map(|item| item.value).collect()
}
