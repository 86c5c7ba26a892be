//! The periodic scan of the slots. A *visit* drops a slot's expired data and its cached digests, and
//! updates its share of the node's totals.
//!
//! The scan visits a slot only if it was accessed mutably since the last visit, or if the deadline that this visit
//! returned has passed. So an idle node does no work for its data. With debug assertions, the scan also visits the other
//! slots, and asserts that this changes nothing.
use super::Slots;
use crate::procedures::replication_report::ReplicationReport;
use crate::slot::node_state::{NodeState, SlotContext};
use crate::slot::state::SlotState;
use orbweb_protocol::ids::Slot;
use orbweb_protocol::slot_set::SlotSet;
use orbweb_protocol::time::Millis;
use orbweb_protocol::value::KeySpace;
use orbweb_users::subscribers::Subscribers;

/// A round over all slots takes this many ticks, unless too many of them need a visit.
const ROUND_TICKS: usize = 20;
/// The maximum number of slots with data or subscribers that one tick visits.
const VISITS_PER_TICK: usize = 160;
/// One tick checks up to this many slots for a due visit, or more if a round needs that.
const SLOTS_PER_TICK_MIN: usize = 256;

/// The progress of the scan, and what it has found.
#[derive(Debug)]
pub(super) struct Scan {
    /// The index of the slot at which the next tick starts.
    next: usize,
    /// The slots that may have changed since their last visit.
    changed: SlotSet,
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
    /// Before this time, a visit finds no work unless the slot changes.
    deadline: Millis,
    presence_bytes: u32,
    is_under_replicated: bool,
    needs_repair: bool,
    has_moves: bool,
}

impl Scan {
    pub(super) fn new(slots: u16) -> Self {
        let visit = LastVisit {
            deadline: Millis(0),
            presence_bytes: 0,
            is_under_replicated: false,
            needs_repair: false,
            has_moves: false,
        };
        let (changed, visits) = (SlotSet::default(), vec![visit; slots.into()]);
        Self {
            next: 0,
            changed,
            visits,
            under_replicated: 0,
            need_repair: 0,
            with_moves: SlotSet::default(),
        }
    }

    pub(super) fn mark_changed(&mut self, slot: Slot) {
        self.changed.insert(slot);
    }

    pub(super) fn mark_all_changed(&mut self) {
        self.changed.insert_all(self.visits.len());
    }

    /// Whether a slot may have changed since its last visit.
    pub(super) fn has_changed(&self, slot: Slot) -> bool {
        self.changed.contains(slot)
    }

    fn is_due(&self, slot: Slot, now: Millis) -> bool {
        self.has_changed(slot) || now >= self.visits[slot.index()].deadline
    }

    fn record(&mut self, slot: Slot, visit: LastVisit, node: &mut NodeState) {
        let before = std::mem::replace(&mut self.visits[slot.index()], visit);
        self.changed.remove(slot);
        match visit.has_moves {
            true => self.with_moves.insert(slot),
            false => self.with_moves.remove(slot),
        }
        self.under_replicated += u32::from(visit.is_under_replicated);
        self.under_replicated -= u32::from(before.is_under_replicated);
        self.need_repair += u32::from(visit.needs_repair);
        self.need_repair -= u32::from(before.needs_repair);
        node.memory
            .usage
            .record_presence(before.presence_bytes.into(), visit.presence_bytes.into());
    }
}

impl Slots {
    /// Continues the scan. Call this at each tick.
    pub(crate) fn scan(&mut self, cx: &mut SlotContext<'_>) {
        let in_use = cx.node.slots_with_data.len().max(cx.node.pending.with_subscribers.len());
        let mut visits_left = in_use.div_ceil(ROUND_TICKS).clamp(1, VISITS_PER_TICK);
        let len = self.states.len();
        for _ in 0..len.div_ceil(ROUND_TICKS).max(SLOTS_PER_TICK_MIN).min(len) {
            let state = &mut self.states[self.scan.next];
            let slot = Slot(self.scan.next as u16);
            self.scan.next = if self.scan.next + 1 < len { self.scan.next + 1 } else { 0 };
            if self.scan.is_due(slot, cx.now) {
                visits_left -= usize::from(state.data().is_some() || state.subscribers().is_some());
                if let Some(owner) = state.owner_mut() {
                    owner.cached_digests.clear();
                }
                self.scan.record(slot, visit(state, cx), cx.node);
            } else if cfg!(debug_assertions) {
                assert_nothing_is_due(state, self.scan.visits[slot.index()], cx);
            }
            if visits_left == 0 {
                return;
            }
        }
    }

    /// The slots that the scan will visit, in order. The others have the role that the ring assigns to this node.
    pub(crate) fn active(&self, now: Millis) -> impl Iterator<Item = &SlotState> {
        let states = (0..=u16::MAX).map(Slot).zip(&self.states);
        states.filter(move |(slot, _)| self.scan.is_due(*slot, now)).map(|(_, state)| state)
    }

    /// The slots in which the last visit has found keys of [`KeySpace::MOVES`].
    pub(crate) fn with_moves(&self) -> impl Iterator<Item = Slot> {
        self.scan.with_moves.iter()
    }

    /// Whether the last visits found as many under-replicated slots as this report, and no slot needs a repair or a
    /// handoff.
    pub(crate) fn confirms(&self, report: &ReplicationReport) -> bool {
        self.scan.under_replicated == report.under_replicated
            && self.scan.need_repair + report.repairable + report.pending_handoff == 0
    }
}

fn visit(state: &mut SlotState, cx: &mut SlotContext<'_>) -> LastVisit {
    let deadline = if state.data().is_some() { state.expire(cx) } else { Millis::NEVER };
    state.measure_data(&mut cx.node.memory.usage);
    if state.subscribers().is_none() {
        cx.node.pending.with_subscribers.remove(&state.id);
    }
    let mut report = ReplicationReport::default();
    report.add_slot(state, cx.node);
    let needs_repair = report.repairable + report.pending_handoff > 0;
    let is_preferred = state.owner().is_none() || state.remote_preferred_owner(cx.node).is_none();
    LastVisit {
        deadline: if needs_repair || !is_preferred { Millis(0) } else { deadline },
        presence_bytes: state.subscribers().map_or(0, Subscribers::bytes).min(u32::MAX as usize)
            as u32,
        is_under_replicated: report.under_replicated > 0,
        needs_repair,
        has_moves: (state.data().and_then(|data| data.values.counts().get(&KeySpace::MOVES)))
            .is_some_and(|count| count.keys > 0),
    }
}

/// Not inlined, so that `.ci/instructions` can subtract it.
#[inline(never)]
fn assert_nothing_is_due(state: &mut SlotState, last: LastVisit, cx: &mut SlotContext<'_>) {
    let observe = |state: &SlotState, node: &NodeState| {
        let (pending, usage) = (&node.pending, node.memory.usage);
        let timers = (pending.offline_timers.len(), pending.due_values.len());
        (state.digest(), state.log_position(), timers, usage)
    };
    let before = observe(state, cx.node);
    let found = LastVisit { deadline: last.deadline, ..visit(state, cx) };
    assert_eq!((last, before), (found, observe(state, cx.node)), "{:?} has work", state.id);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::slot_data::SlotData;
    use crate::slot::output::Output;
    use crate::slot::presence::SessionSettings;
    use orbweb_protocol::ids::Incarnation;

    #[test]
    fn the_scan_wraps_around() {
        let (mut slots, mut out) = (Slots::new(8), Output::default());
        let mut node = NodeState::new(Incarnation(1), SessionSettings::default());
        let with_data = [1, 3, 6].map(Slot);
        let mut visited = Vec::new();
        for _ in 0..4 {
            for slot in with_data {
                if slots.data(slot).is_none() {
                    slots[slot].restore_data(SlotData::default(), &mut node);
                }
            }
            slots.scan(&mut node.context(Millis(1), &mut out));
            visited
                .extend(with_data.into_iter().filter(|slot| !node.slots_with_data.contains(slot)));
        }
        assert_eq!(visited, [1, 3, 6, 1].map(Slot), "the scan drops empty slot data");
    }
}
