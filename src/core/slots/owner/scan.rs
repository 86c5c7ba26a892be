//! The periodic scan of the slots. A *visit* drops a slot's expired data and its cached digests, and
//! updates its share of the node's totals.
//!
//! The scan visits a slot only if it was accessed mutably since the last visit, or if the deadline that this visit
//! returned has passed. So an idle node does no work for its data. With debug assertions, the scan also visits the other
//! slots, and asserts that this changes nothing.
use crate::slot::node_state::{NodeState, SlotContext, SlotState, Slots};
use crate::slot::replica::AnySlot;
use orbweb_protocol::ids::Slot;
use orbweb_protocol::slot_set::SlotSet;
use orbweb_protocol::time::Millis;
use orbweb_protocol::value::KeySpace;
use orbweb_replication::ReplicationReport;
use orbweb_users::subscribers::Subscribers;

/// A round over all slots takes this many ticks, unless too many of them need a visit.
const ROUND_TICKS: usize = 20;
/// The maximum number of slots with data or subscribers that one tick visits.
const VISITS_PER_TICK: usize = 160;
/// One tick checks up to this many slots for a due visit, or more if a round needs that.
const SLOTS_PER_TICK_MIN: usize = 256;

/// The progress of the scan, and what it has found.
#[derive(Debug)]
pub(crate) struct Scan {
    /// The index of the slot at which the next tick starts.
    next: usize,
    visits: Vec<LastVisit>,
    /// The slots that were under-replicated at their last visit.
    under_replicated: u32,
    /// The slots that needed a handoff or a repair at their last visit.
    need_repair: u32,
    /// The slots that held members which are being moved to other slots.
    with_moves: SlotSet,
}

/// The result of a slot's last visit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct LastVisit {
    presence_bytes: u32,
    is_under_replicated: bool,
    needs_repair: bool,
    has_moves: bool,
}

impl Scan {
    pub(super) fn new(slots: u16) -> Self {
        let visit = LastVisit {
            presence_bytes: 0,
            is_under_replicated: false,
            needs_repair: false,
            has_moves: false,
        };
        let visits = vec![visit; slots.into()];
        Self {
            next: 0,
            visits,
            under_replicated: 0,
            need_repair: 0,
            with_moves: SlotSet::default(),
        }
    }

    fn record(&mut self, slot: Slot, visit: LastVisit, node: &mut NodeState) {
        let before = std::mem::replace(&mut self.visits[slot.index()], visit);
        match visit.has_moves {
            true => self.with_moves.insert(slot),
            false => self.with_moves.remove(slot),
        }
        self.under_replicated += u32::from(visit.is_under_replicated);
        self.under_replicated -= u32::from(before.is_under_replicated);
        self.need_repair += u32::from(visit.needs_repair);
        self.need_repair -= u32::from(before.needs_repair);
        node.app
            .memory
            .usage
            .record_presence(before.presence_bytes.into(), visit.presence_bytes.into());
    }

    /// Continues the scan. Call this at each tick.
    pub(super) fn tick(&mut self, slots: &mut Slots, cx: &mut SlotContext<'_>) {
        let in_use =
            cx.node.slots_with_data().len().max(cx.node.app.pending.with_subscribers.len());
        let mut visits_left = in_use.div_ceil(ROUND_TICKS).clamp(1, VISITS_PER_TICK);
        let len = self.visits.len();

        for _ in 0..len.div_ceil(ROUND_TICKS).max(SLOTS_PER_TICK_MIN).min(len) {
            let slot = Slot(self.next as u16);
            self.next = if self.next + 1 < len { self.next + 1 } else { 0 };
            let is_due = slots.is_active(slot, cx.now);
            let state = slots.get_unmarked(slot).expect("the scan has the node's slots");

            if is_due {
                visits_left -= usize::from(state.data().is_some() || subscribers(state).is_some());
                if let Some(owned) = state.owned() {
                    owned.app.cached_digests.clear();
                }
                let (found, deadline) = visit(state, cx);
                slots.set_idle_until(slot, deadline);
                self.record(slot, found, cx.node);
            } else if cfg!(debug_assertions) {
                assert_nothing_is_due(state, self.visits[slot.index()], cx);
            }

            if visits_left == 0 {
                return;
            }
        }
    }

    /// The slots in which the last visit has found keys of [`KeySpace::MOVES`].
    pub(crate) fn with_moves(&self) -> impl Iterator<Item = Slot> {
        self.with_moves.iter()
    }

    /// Whether the last visits found as many under-replicated slots as this report, and no slot needs a repair or a
    /// handoff.
    pub(crate) fn confirms(&self, report: &ReplicationReport) -> bool {
        self.under_replicated == report.under_replicated
            && self.need_repair + report.repairable + report.pending_handoff == 0
    }
}

/// Returns what it has found, and a time before which the next visit finds no work unless the slot changes.
fn visit(state: &mut SlotState, cx: &mut SlotContext<'_>) -> (LastVisit, Millis) {
    let deadline = if state.data().is_some() { AnySlot(state).expire(cx) } else { Millis::NEVER };
    AnySlot(state).measure_data(&mut cx.node.app.memory.usage);
    if subscribers(state).is_none() {
        cx.node.app.pending.with_subscribers.remove(&state.id);
    }
    let mut report = ReplicationReport::default();
    report.add_slot(state, cx.node);
    let needs_repair = report.repairable + report.pending_handoff > 0;
    let is_preferred =
        state.owner().is_none() || cx.node.remote_preferred_owner(state.id).is_none();
    let found = LastVisit {
        presence_bytes: subscribers(state).map_or(0, Subscribers::bytes).min(u32::MAX as usize)
            as u32,
        is_under_replicated: report.under_replicated > 0,
        needs_repair,
        has_moves: (state.data().and_then(|data| data.values.counts().get(&KeySpace::MOVES)))
            .is_some_and(|count| count.keys > 0),
    };
    (found, if needs_repair || !is_preferred { Millis(0) } else { deadline })
}

pub(super) fn subscribers(state: &SlotState) -> Option<&Subscribers> {
    state.as_owner()?.1.subscribers.as_deref()
}

/// Not inlined, so that `.ci/instructions` can subtract it.
#[inline(never)]
fn assert_nothing_is_due(state: &mut SlotState, last: LastVisit, cx: &mut SlotContext<'_>) {
    let observe = |state: &SlotState, node: &NodeState| {
        let (pending, usage) = (&node.app.pending, node.app.memory.usage);
        let timers = (pending.offline_timers.len(), pending.due_values.len());
        (state.digest(), state.log_position(), timers, usage)
    };
    let before = observe(state, cx.node);
    let (found, _) = visit(state, cx);
    assert_eq!((last, before), (found, observe(state, cx.node)), "{:?} has work", state.id);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::slot_data::SlotData;
    use crate::owner::Ownership;
    use crate::slot::output::Output;
    use crate::slot::sessions::SessionSettings;
    use orbweb_protocol::ids::Incarnation;

    #[test]
    fn the_scan_wraps_around() {
        let Ownership { mut replication, mut node, mut scan, .. } =
            Ownership::new(Incarnation(1), 8, 2, SessionSettings::default(), 0);
        let (slots, mut out) = (&mut replication.slots, Output::default());
        let with_data = [1, 3, 6].map(Slot);
        let mut visited = Vec::new();
        for _ in 0..4 {
            for slot in with_data {
                if slots.data(slot).is_none() {
                    AnySlot(&mut slots[slot]).restore_data(SlotData::default(), &mut node);
                }
            }
            scan.tick(slots, &mut node.context(Millis(1), &mut out));
            visited.extend(
                with_data.into_iter().filter(|slot| !node.slots_with_data().contains(slot)),
            );
        }
        assert_eq!(visited, [1, 3, 6, 1].map(Slot), "the scan drops empty slot data");
    }
}
