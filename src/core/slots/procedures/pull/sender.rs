//! The sender's side of a pull. It sends snapshots of slots in parts, and sends more as the receiver acknowledges
//! them.
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{CANCEL_PULL, FIRST_PART_TIMEOUT_MS, NO_CLAIM, PartId, PullId, has_expired, rank_of};
use crate::data::slot_data::{SnapshotParts, snapshot_bytes};
use crate::procedures::slots::Slots;
use crate::slot::node_state::SlotContext;
use crate::slot::output::Output;
use crate::slot::transit::{ResponseTimer, Transit};
use orbweb_protocol::ids::{Incarnation, Slot};
use orbweb_protocol::peer::{
    ENTRY_OVERHEAD_BYTES, FRAME_BYTES_MAX, Lane, PROTOCOL_OF_ARCHIVE, PeerFrame, RecentChange,
    SNAPSHOT_PART_BYTES, SlotPositions, SlotSnapshot, TableChange, ValueDelta,
};
use orbweb_protocol::time::Millis;
use orbweb_protocol::value::PROTOCOL_OF_PATCHES;

/// The maximum number of unacknowledged parts per node.
pub const PARTS_IN_FLIGHT: u64 = 16;
/// The smaller maximum for background pulls, which no claim waits for. It leaves capacity for the snapshots that a
/// claim waits for.
const BACKGROUND_PARTS_IN_FLIGHT: u64 = 4;
/// No part is sent on the bulk lane while this many bytes are unacknowledged. A part with a large value may fill a
/// frame, and the lane drops what exceeds two of these.
const BYTES_IN_FLIGHT: usize = FRAME_BYTES_MAX / 2;
/// The maximum number of pulls served at once. A node whose pull isn't served retries.
const PULLS_MAX: usize = 1_024;

/// Whether a node that was rolled back since a change couldn't decode it.
fn has_patches(recent: &RecentChange) -> bool {
    let TableChange::Values(change, ..) = &recent.change else { return false };
    change.deltas.iter().any(|delta| matches!(delta, ValueDelta::Patch { .. }))
}

/// One pull of another node.
#[derive(Debug)]
struct ServedPull {
    id: PullId,
    /// The lane of all its parts.
    lane: Lane,
    all_slots: Vec<Slot>,
    remaining_slots: VecDeque<SlotPositions>,
    /// The parts that are built, and the rest of the last one's snapshot.
    parts: VecDeque<SlotSnapshot>,
    snapshot: Option<SnapshotParts>,
    sent: u64,
    /// The sizes of the unacknowledged parts, oldest first.
    unacknowledged: VecDeque<usize>,
    /// The receiver can decode what this version has.
    protocol_version: u16,
    /// Whether the last part was sent.
    all_sent: bool,
    /// The timer for the next acknowledgement.
    timer: ResponseTimer,
}

impl ServedPull {
    fn in_flight(&self) -> u64 {
        self.unacknowledged.len() as u64
    }

    /// Builds the next part for the node `to`. Returns its size, or `None` if no slot is left.
    fn load_next_part(
        &mut self,
        to: Incarnation,
        slot_table: &Slots,
        now: Millis,
    ) -> Option<usize> {
        if self.snapshot.is_none() {
            let SlotPositions { slot, streams, table } = self.remaining_slots.pop_front()?;
            self.snapshot = slot_table.data(slot).map(|data| {
                let changes = table.and_then(|known| data.values.changes_after(&known, to, now));
                let changes = changes.filter(|changes| {
                    self.protocol_version >= PROTOCOL_OF_PATCHES || !changes.iter().any(has_patches)
                });
                data.start_snapshot(slot, &streams, changes, now)
            });
        }
        let mut part = self.snapshot.as_mut().and_then(|snapshot| snapshot.next(now));
        if let Some(part) = &mut part
            && self.protocol_version < PROTOCOL_OF_ARCHIVE
        {
            part.set_archive(Vec::new());
        }
        self.snapshot.take_if(|snapshot| snapshot.is_empty());
        let bytes = part.as_ref().map_or(0, snapshot_bytes);
        self.parts.extend(part);
        Some(bytes)
    }

    /// Whether all its snapshots together are smaller than a full part. Builds them until that is known.
    fn fits_one_part(&mut self, to: Incarnation, slot_table: &Slots, now: Millis) -> bool {
        let mut total = 0;
        while total < SNAPSHOT_PART_BYTES {
            let Some(bytes) = self.load_next_part(to, slot_table, now) else { return true };
            total += bytes + ENTRY_OVERHEAD_BYTES;
        }
        false
    }

    /// Sends the next part, and returns its size.
    fn send_part(
        &mut self,
        to: Incarnation,
        slot_table: &Slots,
        now: Millis,
        out: &mut Output,
    ) -> usize {
        while self.parts.is_empty() && self.load_next_part(to, slot_table, now).is_some() {}
        // There is no snapshot if this node has no data left for the last requested slots.
        let snapshots: Vec<SlotSnapshot> = self.parts.pop_front().into_iter().collect();
        let bytes = snapshots.iter().map(snapshot_bytes).sum();
        self.sent += 1;
        self.unacknowledged.push_back(bytes);
        self.all_sent =
            self.parts.is_empty() && self.snapshot.is_none() && self.remaining_slots.is_empty();
        let (PullId { claim, pull }, number, last) = (self.id, self.sent, self.all_sent);
        out.send(to, self.lane, PeerFrame::Pulled { claim, pull, number, snapshots, last });
        self.timer = ResponseTimer::start(now);
        bytes
    }

    fn is_progressing(&self, now: Millis) -> bool {
        self.timer.elapsed_ms(now) < FIRST_PART_TIMEOUT_MS
    }
}

/// The pulls of other nodes.
#[derive(Debug, Default)]
pub(crate) struct ServedPulls {
    /// By node and pull number.
    open: BTreeMap<(Incarnation, u64), ServedPull>,
    /// The latest pulls that were started, newest first. Their receivers may still wait for one that was dropped here.
    recent: VecDeque<(Incarnation, u64)>,
}

impl ServedPulls {
    /// Starts to send the data that a node is missing. A duplicate request is ignored: the node would join the parts of
    /// two different snapshots.
    pub(crate) fn start(
        &mut self,
        to: Incarnation,
        id: PullId,
        slots: Vec<SlotPositions>,
        slot_table: &Slots,
        cx: &mut SlotContext<'_>,
    ) {
        let SlotContext { now, ref node, ref mut out } = *cx;
        let key = (to, id.pull);
        if self.open.len() >= PULLS_MAX
            || self.open.contains_key(&key)
            || self.recent.contains(&key)
        {
            return;
        }
        self.recent.truncate(PULLS_MAX - 1);
        self.recent.push_front(key);
        let all_slots = slots.iter().map(|positions| positions.slot).collect();
        let (slots, parts) = (slots.into(), VecDeque::new());
        let (sent, unacknowledged, all_sent) = (0, VecDeque::new(), false);
        let mut new = ServedPull {
            id,
            lane: Lane::Bulk,
            all_slots,
            remaining_slots: slots,
            parts,
            snapshot: None,
            sent,
            unacknowledged,
            protocol_version: node.cluster.protocol_version,
            all_sent,
            timer: ResponseTimer::start(now),
        };
        // A claim often lacks only the last few changes. They must not wait behind the copies of other slots.
        if id.claim != NO_CLAIM && new.fits_one_part(to, slot_table, now) {
            new.lane = Lane::Data;
        }
        self.open.insert(key, new);
        self.send_parts(to, slot_table, now, out);
    }

    /// Records the acknowledgement of a part, and sends more.
    pub(crate) fn acknowledge(
        &mut self,
        to: Incarnation,
        PartId { pull, number }: PartId,
        slot_table: &Slots,
        now: Millis,
        out: &mut Output,
    ) {
        let Some(served) = self.open.get_mut(&(to, pull)) else { return };
        let acknowledged = served.sent - served.in_flight();
        if number == CANCEL_PULL {
            self.open.remove(&(to, pull));
        } else if number > acknowledged && number <= served.sent {
            served.unacknowledged.drain(..(number - acknowledged) as usize);
            served.timer = ResponseTimer::start(now);
            if served.all_sent && served.in_flight() == 0 {
                self.open.remove(&(to, pull));
            }
        } else {
            return;
        }
        // The node's other pulls were queued behind this one, so their timeouts restart.
        for waiting in self.pulls_of(to).filter(|served| served.in_flight() == 0) {
            waiting.timer = ResponseTimer::start(now);
        }
        self.send_parts(to, slot_table, now, out);
    }

    fn pulls_of(&mut self, node: Incarnation) -> impl Iterator<Item = &mut ServedPull> {
        self.open.range_mut((node, 0)..=(node, u64::MAX)).map(|(_, served)| served)
    }

    /// Sends a node the next parts of its pulls, as far as the budget allows.
    fn send_parts(&mut self, to: Incarnation, slot_table: &Slots, now: Millis, out: &mut Output) {
        let mut in_flight: u64 = self.pulls_of(to).map(|served| served.in_flight()).sum();
        let mut bytes: usize = self.pulls_of(to).flat_map(|served| &served.unacknowledged).sum();
        let mut pulls: Vec<_> = self.pulls_of(to).filter(|served| !served.all_sent).collect();
        pulls.sort_by_key(|it| rank_of(it.id.claim == NO_CLAIM, it.sent, it.id.pull));
        for served in pulls {
            let is_background = served.id.claim == NO_CLAIM;
            let limit = if is_background { BACKGROUND_PARTS_IN_FLIGHT } else { PARTS_IN_FLIGHT };
            while !served.all_sent
                && in_flight < limit
                && (bytes < BYTES_IN_FLIGHT || served.lane != Lane::Bulk)
            {
                bytes += served.send_part(to, slot_table, now, out);
                in_flight += 1;
            }
        }
    }

    /// The slots that are being sent, with their receivers.
    pub(crate) fn slots_in_flight(&self, now: Millis) -> BTreeSet<(Incarnation, Slot)> {
        let pulls = self.open.iter().filter(|(_, pull)| pull.is_progressing(now));
        pulls.flat_map(|((to, _), pull)| pull.all_slots.iter().map(|slot| (*to, *slot))).collect()
    }

    /// Whether a slot is being sent to a node.
    pub(crate) fn is_sending(&self, to: Incarnation, slot: Slot, now: Millis) -> bool {
        let mut pulls =
            self.open.range((to, 0)..=(to, u64::MAX)).filter(|(_, pull)| pull.is_progressing(now));
        pulls.any(|(_, pull)| pull.all_slots.contains(&slot))
    }

    /// Aborts a node's pulls, because parts on the old link are lost, and notifies the node.
    pub(super) fn abort_pulls(&mut self, node: Incarnation, out: &mut Output) {
        for (_, served) in self.open.extract_if((node, 0)..=(node, u64::MAX), |_, _| true) {
            let ServedPull { id: PullId { claim, pull }, sent, .. } = served;
            // This skips a number, so that the node detects a missing part.
            let (number, snapshots, last) = (sent + 2, vec![], true);
            out.send(node, Lane::Bulk, PeerFrame::Pulled { claim, pull, number, snapshots, last });
        }
    }

    /// Drops pulls whose parts aren't acknowledged in time, and sends parts of other pulls instead.
    pub(super) fn expire(
        &mut self,
        slot_table: &Slots,
        transit: &mut Transit,
        now: Millis,
        out: &mut Output,
    ) {
        let mut unblocked = BTreeSet::new();
        self.open.retain(|(node, _), pull| {
            let timed_out = has_expired(&mut pull.timer, *node, transit, now);
            unblocked.extend(timed_out.then_some(*node));
            !timed_out
        });
        for node in unblocked {
            self.send_parts(node, slot_table, now, out);
        }
    }
}
