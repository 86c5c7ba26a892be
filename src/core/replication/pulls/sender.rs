//! The sender's side of a pull. It sends snapshots of slots in parts, and sends more as the receiver acknowledges them.
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{CANCEL_PULL, NO_CLAIM, PartId, PullId, has_expired, rank_of};
use crate::message::{ForSlot, Measured, Message};
use crate::mutant::{Rule, is_disabled};
use crate::node::Context;
use crate::replicated::{NextPart, Replicated};
use crate::slots::Slots;
use crate::timeouts::FIRST_PART_TIMEOUT_MS;
use crate::transit::ResponseTimer;
use orbweb_primitives::frames::{ENTRY_OVERHEAD_BYTES, FRAME_BYTES_MAX, Lane, SNAPSHOT_PART_BYTES};
use orbweb_primitives::ids::{Incarnation, Slot};
use orbweb_primitives::time::Millis;

/// The maximum number of unacknowledged parts per node.
pub const PARTS_IN_FLIGHT: u64 = 16;
/// The smaller maximum for background pulls, which no claim waits for. It leaves capacity for the snapshots that a
/// claim waits for.
const BACKGROUND_PARTS_IN_FLIGHT: u64 = 4;
/// No part is sent on the bulk lane while this many bytes are unacknowledged. One part may fill a
/// frame, and the lane drops what exceeds two of these.
const BYTES_IN_FLIGHT: usize = FRAME_BYTES_MAX / 2;
/// The maximum number of pulls served at once. A node whose pull isn't served retries.
const PULLS_MAX: usize = 1_024;

/// The pulls of other nodes.
#[derive(Debug)]
pub(crate) struct ServedPulls<A: Replicated> {
    /// By node and pull number.
    open: BTreeMap<(Incarnation, u64), ServedPull<A>>,
    /// The latest pulls that were started, newest first. Their receivers may still wait for one that was dropped here.
    recent: VecDeque<(Incarnation, u64)>,
}

/// One pull of another node.
#[derive(Debug)]
struct ServedPull<A: Replicated> {
    id: PullId,
    to: Incarnation,
    /// The lane of all its parts.
    lane: Lane,
    all_slots: Vec<Slot>,
    remaining_slots: VecDeque<ForSlot<A::Summary>>,
    /// The parts that are built, and the rest of the last one's snapshot.
    parts: VecDeque<Measured<ForSlot<A::Part>>>,
    snapshot: Option<ForSlot<A::Snapshot>>,
    sent: u64,
    /// The sizes of the unacknowledged parts, oldest first.
    unacknowledged: VecDeque<usize>,
    /// Whether the last part was sent.
    all_sent: bool,
    /// The timer for the next acknowledgement.
    timer: ResponseTimer,
}

impl<A: Replicated> ServedPulls<A> {
    pub(crate) fn new() -> Self {
        Self { open: BTreeMap::new(), recent: VecDeque::new() }
    }

    /// Starts to send the data that a node lacks.
    pub(crate) fn start(
        &mut self,
        to: Incarnation,
        id: PullId,
        summaries: Vec<ForSlot<A::Summary>>,
        slots: &Slots<A>,
        cx: &mut Context<'_, A>,
    ) {
        // After a duplicate request, the node would join the parts of two different snapshots.
        let key = (to, id.pull);
        if self.open.len() >= PULLS_MAX
            || self.open.contains_key(&key)
            || self.recent.contains(&key)
        {
            return;
        }
        self.recent.truncate(PULLS_MAX - 1);
        self.recent.push_front(key);

        let mut new = ServedPull {
            id,
            to,
            lane: Lane::Bulk,
            all_slots: summaries.iter().map(|summary| summary.slot).collect(),
            remaining_slots: summaries.into(),
            parts: VecDeque::new(),
            snapshot: None,
            sent: 0,
            unacknowledged: VecDeque::new(),
            all_sent: false,
            timer: ResponseTimer::start(cx.now),
        };

        // A claim often lacks only the last few changes. They must not wait behind the copies of other slots.
        if id.claim != NO_CLAIM && new.fits_one_part(slots, cx.now) {
            new.lane = Lane::Data;
        }
        self.drop_superseded(&new);
        self.open.insert(key, new);
        self.send_parts(to, slots, cx);
    }

    /// Drops the queued pulls of earlier claims of the same node and slots. A claimant that loses again and again would
    /// otherwise wait for a copy for each of its attempts.
    fn drop_superseded(&mut self, new: &ServedPull<A>) {
        if is_disabled(Rule::SupersedePulls) {
            return;
        }

        let (node, slots) = (new.to, BTreeSet::from_iter(&new.all_slots));
        let is_superseded = |_: &_, old: &mut ServedPull<A>| {
            let is_earlier_claim = old.id.claim != NO_CLAIM && old.id.claim < new.id.claim;
            is_earlier_claim
                && old.sent == 0
                && old.all_slots.iter().all(|slot| slots.contains(slot))
        };
        self.open.extract_if((node, 0)..=(node, u64::MAX), is_superseded).for_each(drop);
    }

    /// Records the acknowledgement of a part, and sends more.
    pub(crate) fn acknowledge(
        &mut self,
        to: Incarnation,
        id: PartId,
        slots: &Slots<A>,
        cx: &mut Context<'_, A>,
    ) {
        let Some(served) = self.open.get_mut(&(to, id.pull)) else { return };
        let acknowledged = served.sent - served.in_flight();
        if id.number == CANCEL_PULL {
            self.open.remove(&(to, id.pull));
        } else if (acknowledged + 1..=served.sent).contains(&id.number) {
            served.unacknowledged.drain(..(id.number - acknowledged) as usize);
            served.timer = ResponseTimer::start(cx.now);
            if served.all_sent && served.in_flight() == 0 {
                self.open.remove(&(to, id.pull));
            }
        } else {
            return;
        }

        // The node's other pulls were queued behind this one, so their timeouts restart.
        for waiting in self.pulls_of(to).filter(|served| served.in_flight() == 0) {
            waiting.timer = ResponseTimer::start(cx.now);
        }
        self.send_parts(to, slots, cx);
    }

    fn pulls_of(&mut self, node: Incarnation) -> impl Iterator<Item = &mut ServedPull<A>> {
        self.open.range_mut((node, 0)..=(node, u64::MAX)).map(|(_, served)| served)
    }

    /// Sends a node the next parts of its pulls, as far as the budget allows.
    fn send_parts(&mut self, to: Incarnation, slots: &Slots<A>, cx: &mut Context<'_, A>) {
        let mut in_flight: u64 = self.pulls_of(to).map(|served| served.in_flight()).sum();
        let mut bytes: usize = self.pulls_of(to).flat_map(|served| &served.unacknowledged).sum();

        let mut pulls: Vec<_> = self.pulls_of(to).filter(|served| !served.all_sent).collect();
        pulls.sort_by_key(|it| rank_of(it.id.claim == NO_CLAIM, it.sent, it.id.pull));

        for served in pulls {
            let limit = if served.id.claim == NO_CLAIM {
                BACKGROUND_PARTS_IN_FLIGHT
            } else {
                PARTS_IN_FLIGHT
            };
            while !served.all_sent
                && in_flight < limit
                && (bytes < BYTES_IN_FLIGHT || served.lane != Lane::Bulk)
            {
                bytes += served.send_part(slots, cx);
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
    pub(crate) fn abort(&mut self, node: Incarnation, cx: &mut Context<'_, A>) {
        for (_, served) in self.open.extract_if((node, 0)..=(node, u64::MAX), |_, _| true) {
            // This skips a number, so that the node detects a missing part.
            let PullId { claim, pull } = served.id;
            let number = served.sent + 2;
            cx.send(
                node,
                Lane::Bulk,
                Message::Pulled { claim, pull, number, parts: Vec::new(), last: true },
            );
        }
    }

    /// Drops pulls whose parts aren't acknowledged in time, and sends parts of other pulls instead.
    pub(crate) fn expire(&mut self, slots: &Slots<A>, cx: &mut Context<'_, A>) {
        let expired = self.open.extract_if(.., |(node, _), pull| {
            has_expired(&mut pull.timer, *node, &mut cx.node.transit, cx.now)
        });
        let unblocked: BTreeSet<Incarnation> = expired.map(|((node, _), _)| node).collect();
        for node in unblocked {
            self.send_parts(node, slots, cx);
        }
    }
}

impl<A: Replicated> ServedPull<A> {
    fn in_flight(&self) -> u64 {
        self.unacknowledged.len() as u64
    }

    fn is_progressing(&self, now: Millis) -> bool {
        self.timer.elapsed_ms(now) < FIRST_PART_TIMEOUT_MS
    }

    /// Builds the next part, or skips a slot without data. Returns the part's size, or `None` if no slot is left.
    fn load_next_part(&mut self, slots: &Slots<A>, now: Millis) -> Option<usize> {
        if self.snapshot.is_none() {
            let ForSlot { slot, value: known } = self.remaining_slots.pop_front()?;
            self.snapshot = slots
                .data(slot)
                .map(|data| ForSlot { slot, value: A::snapshot(data, known, self.to, now) });
        }
        let Some(ForSlot { slot, value: snapshot }) = &mut self.snapshot else { return Some(0) };

        let NextPart { part, bytes, is_last } = A::next_part(snapshot, now);
        self.parts.push_back(Measured { value: ForSlot { slot: *slot, value: part }, size: bytes });
        if is_last {
            self.snapshot = None;
        }
        Some(bytes)
    }

    /// Whether all its snapshots together are smaller than a full part. Builds them until that is known.
    fn fits_one_part(&mut self, slots: &Slots<A>, now: Millis) -> bool {
        let mut total = 0;
        while total < SNAPSHOT_PART_BYTES {
            let Some(bytes) = self.load_next_part(slots, now) else { return true };
            total += bytes + ENTRY_OVERHEAD_BYTES;
        }
        false
    }

    /// Sends the next part, and returns its size.
    fn send_part(&mut self, slots: &Slots<A>, cx: &mut Context<'_, A>) -> usize {
        debug_assert!(!self.all_sent, "{:?} continues after its last part", self.id);

        // Small slots share a message, so that a pull takes no round trip for each. There is no part at all if this node
        // has no data left for the last requested slots.
        let mut parts = Vec::new();
        let mut bytes = 0;
        while bytes < SNAPSHOT_PART_BYTES {
            while self.parts.is_empty() && self.load_next_part(slots, cx.now).is_some() {}
            let fits =
                |next: &mut Measured<_>| bytes == 0 || bytes + next.size <= SNAPSHOT_PART_BYTES;
            let Some(next) = self.parts.pop_front_if(fits) else { break };
            bytes += next.size + ENTRY_OVERHEAD_BYTES;
            parts.push(next.value);
        }

        self.sent += 1;
        self.unacknowledged.push_back(bytes);
        self.all_sent =
            self.parts.is_empty() && self.snapshot.is_none() && self.remaining_slots.is_empty();
        self.timer = ResponseTimer::start(cx.now);

        let PullId { claim, pull } = self.id;
        cx.send(
            self.to,
            self.lane,
            Message::Pulled { claim, pull, number: self.sent, parts, last: self.all_sent },
        );
        bytes
    }
}
