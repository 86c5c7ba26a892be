//! Tells how many nodes hold the slots, for the status and for checkers. It changes nothing.
use crate::ownership::owner::Ownership;
use crate::ownership::slot::host::SlotHost;
use crate::ownership::slot::state::SlotState;
use crate::protocol::ids::Slot;

/// Whether the slots that a node owns have enough copies, and whether others may need its copies.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CopyReport {
    /// Nodes that must hold what is acknowledged now; 0 = nothing is acknowledged.
    pub required: u32,
    /// Nodes that are to hold each slot: the least number that a live node is set to.
    pub wanted: u32,
    /// The number that this node is set to.
    pub set: u32,
    /// Owned slots with fewer copies than wanted.
    pub under_replicated: u32,
    /// Under-replicated slots that could have more copies now, because the view has more nodes.
    pub unrepaired: u32,
    /// Changes that aren't committed.
    pub uncommitted: u64,
    /// Slots that are astray here: see `stray`.
    pub astray: u32,
}

impl CopyReport {
    /// Whether the owned slots have all wanted copies, and no slot is astray here.
    pub fn is_whole(&self) -> bool {
        self.under_replicated == 0 && self.astray == 0
    }
}

impl Ownership {
    /// Counts the copies of this node's slots, and the slots that are astray here.
    pub fn copy_report(&self) -> CopyReport {
        let SlotHost { outlook, held, .. } = &self.node;
        let wanted = outlook.copies_wanted();
        let held = held.iter().filter_map(|slot| self.slots.get(*slot));
        let mut copies = CopyReport {
            required: outlook.required() as u32,
            wanted: wanted as u32,
            set: self.copies_set.into(),
            ..CopyReport::default()
        };
        let reachable = outlook.view.len().min(wanted);
        for slot in held {
            copies.astray += u32::from(slot.is_astray(&self.node) && slot.holds());
            let Some(log) = slot.log() else { continue };
            let whole = log.committed_copies();
            let lacks_replicas = slot.owner().is_some_and(|it| it.awaits_replicas(&self.node));
            copies.under_replicated += u32::from(whole < wanted || lacks_replicas);
            copies.unrepaired += u32::from(whole < reachable);
            copies.uncommitted += log.uncommitted() as u64;
        }
        copies
    }

    /// Describes the holders of an owned slot, for debugging.
    pub fn describe_holders(&self, slot: Slot) -> String {
        let Some(log) = self.slots.get(slot).and_then(SlotState::log) else {
            return "no log".to_owned();
        };
        let (last, committed) = (log.last(), log.committed());
        format!("changes {committed}/{last}, followers {:?}", log.followers)
    }

    /// The most changes of one slot that wait to be committed.
    pub fn most_uncommitted(&self) -> usize {
        self.slots.logs(&self.node).map(|(_, log)| log.uncommitted()).max().unwrap_or(0)
    }
}
