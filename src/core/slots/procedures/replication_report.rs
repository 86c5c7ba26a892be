//! Reports how well the slots are replicated, for the status and for the checkers of simulations. It changes nothing.
use crate::owner::Ownership;
use crate::slot::node_state::NodeState;
use crate::slot::state::SlotState;
use orbweb_protocol::ids::{Incarnation, Slot};

/// With at most this many slots with data, each report is computed anew.
const FEW_SLOTS: usize = 256;

/// Whether the slots that a node owns have enough replicas, and whether other nodes may need its data.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ReplicationReport {
    /// How many nodes must currently store a change before it is acknowledged; 0 = nothing is acknowledged.
    pub required: u32,
    /// The replication factor in effect: the smallest `copies` setting of any live node.
    pub replication_factor: u32,
    /// This node's `copies` setting.
    pub configured: u32,
    /// Owned slots with fewer replicas than the replication factor, or with none in a second zone.
    pub under_replicated: u32,
    /// Under-replicated slots that could have more replicas, because the view has more nodes.
    pub repairable: u32,
    /// Owned slots whose values would have to wait after one more failure, and that are about to get a new replica set.
    pub unregistered: u32,
    /// Changes that aren't committed.
    pub uncommitted: u64,
    /// Slots that need a handoff from this node: see `procedures/orphans.rs`.
    pub pending_handoff: u32,
    /// While this node is leaving: the slots of which it may have the only replica.
    pub only_replicas: u32,
    /// Slots of which this node has yet to pull a snapshot.
    pub pending_snapshots: u32,
}

impl ReplicationReport {
    /// Whether the owned slots have all their replicas, and no slot needs a handoff.
    pub fn is_fully_replicated(&self) -> bool {
        self.under_replicated == 0 && self.pending_handoff == 0
    }

    /// The owned slots that must be repaired before another node may stop.
    pub fn unrepaired(&self) -> u32 {
        self.repairable.max(self.unregistered)
    }

    /// Counts the missing replicas of a slot, and its handoff.
    pub(crate) fn add_slot(&mut self, slot: &SlotState, node: &NodeState) {
        self.pending_handoff += u32::from(slot.has_data() && slot.needs_handoff(node));
        let Some(log) = slot.log() else { return };
        let (replicas, wanted) = (log.committed_replicas(), node.cluster.replication_factor());
        let awaits_replicas = slot.owner().is_some_and(|it| it.awaits_replicas(node));
        let lacks_zone = !log.is_committed_in_zones(node);
        self.under_replicated += u32::from(replicas < wanted || lacks_zone || awaits_replicas);
        self.repairable += u32::from(replicas < node.cluster.view.len().min(wanted) || lacks_zone);
    }
}

impl Ownership {
    /// Counts the replicas of this node's slots, and the slots that need a handoff.
    pub fn replication_report(&self) -> ReplicationReport {
        let mut report = self.report_without_slots();
        for slot in self.node.slots_with_data.iter().filter_map(|slot| self.slots.get(*slot)) {
            report.add_slot(slot, &self.node);
            report.only_replicas +=
                u32::from(self.orphans.is_leaving() && slot.may_be_only_replica(&self.node));
        }
        report
    }

    /// Like [`Self::replication_report`], but reuses the counts of the previous report while the scan of the slots
    /// confirms them. The roles and the view must not have changed since.
    pub fn update_replication_report(&self, previous: &ReplicationReport) -> ReplicationReport {
        // Drains and readiness need a current report.
        let is_moving_replicas = self.orphans.is_leaving()
            || !self.node.pending.needs_snapshot.is_empty()
            || self.pending_snapshots.len() > 0;
        if is_moving_replicas
            || self.node.slots_with_data.len() <= FEW_SLOTS
            || !self.slots.confirms(previous)
        {
            return self.replication_report();
        }
        ReplicationReport {
            under_replicated: previous.under_replicated,
            ..self.report_without_slots()
        }
    }

    fn report_without_slots(&self) -> ReplicationReport {
        let NodeState { cluster, pending, .. } = &self.node;
        let logs = pending.unacked.iter().filter_map(|slot| self.slots.get(slot)?.log());
        ReplicationReport {
            required: cluster.required_replicas() as u32,
            replication_factor: cluster.replication_factor() as u32,
            configured: self.configured_replication_factor.into(),
            unregistered: self.unregistered_slots() as u32,
            uncommitted: logs.map(|log| log.uncommitted_len() as u64).sum(),
            pending_snapshots: self.pending_snapshots.len() as u32,
            ..ReplicationReport::default()
        }
    }

    /// Describes the replicas of an owned slot, for debugging.
    pub fn describe_replicas(&self, slot: Slot) -> String {
        let Some(log) = self.slots.get(slot).and_then(SlotState::log) else {
            return "no log".to_owned();
        };
        let (last, committed) = (log.last(), log.committed());
        format!("changes {committed}/{last}, followers {:?}", log.followers)
    }

    /// The followers that count as full replicas of an owned slot, and have acknowledged all committed changes.
    pub fn current_replicas(&self, slot: Slot) -> impl Iterator<Item = Incarnation> {
        self.slots.get(slot).and_then(SlotState::log).into_iter().flat_map(|log| {
            let followers = log.followers.iter();
            followers
                .filter(|(_, it)| it.is_full_replica() && it.acked >= log.committed())
                .map(|(node, _)| *node)
        })
    }

    /// The largest number of uncommitted changes in any one slot.
    pub fn max_uncommitted(&self) -> usize {
        self.slots.logs(&self.node).map(|(_, log)| log.uncommitted_len()).max().unwrap_or(0)
    }
}
