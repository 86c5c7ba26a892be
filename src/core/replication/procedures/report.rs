//! Reports how well the slots are replicated, for the status and for the checkers of simulations. It changes nothing.
use crate::application::Application;
use crate::claims::Claim;
use crate::mutant::{Rule, is_disabled};
use crate::node::Node;
use crate::replicated::Replicated;
use crate::replication::Replication;
use crate::slot::SlotState;

/// Whether the slots that a node owns have enough replicas, and whether other nodes may need its data.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ReplicationReport {
    /// How many nodes must currently store a change before it is acknowledged; 0 = nothing is acknowledged.
    pub required: u32,
    /// The replication factor in effect: the smallest setting of any live node.
    pub replication_factor: u32,
    /// This node's own setting. The application fills it in.
    pub configured: u32,
    /// Owned slots with fewer replicas than the replication factor, or with none in a second zone.
    pub under_replicated: u32,
    /// Under-replicated slots that could have more replicas, because the view has more nodes.
    pub repairable: u32,
    /// Owned slots whose registered data would have to wait after one more failure, and that are about to get a new replica set.
    pub unregistered: u32,
    /// Changes that aren't committed.
    pub uncommitted: u64,
    /// Slots that need a handoff from this node.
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
    pub fn add_slot<A: Replicated>(&mut self, slot: &SlotState<A>, node: &Node<A>) {
        self.pending_handoff += u32::from(slot.has_data() && slot.needs_handoff(node));
        let Some((owner, log)) = slot.owner().zip(slot.log()) else { return };

        let replicas = log.committed_replicas();
        let wanted = node.cluster.replication_factor();
        let lacks_zone = !log.is_committed_in_zones(node.me, &node.cluster);
        self.under_replicated +=
            u32::from(replicas < wanted || lacks_zone || owner.awaits_replicas(node));
        self.repairable +=
            u32::from(replicas < node.cluster.view.storing_len().min(wanted) || lacks_zone);
    }
}

impl<A: Application> Replication<A> {
    /// Counts the replicas of this node's slots, and the slots that need a handoff.
    pub fn report(&self, node: &Node<A>) -> ReplicationReport {
        let mut report = self.report_without_slots(node);
        for slot in node.slots_with_data.iter().map(|slot| &self.slots[*slot]) {
            report.add_slot(slot, node);
            report.only_replicas += u32::from(self.is_leaving && slot.may_be_only_replica(node));
        }
        report
    }

    /// The parts of a report that need no pass over all slots.
    pub fn report_without_slots(&self, node: &Node<A>) -> ReplicationReport {
        let logs = node.pending.unacked.iter().filter_map(|slot| self.slots[slot].log());
        ReplicationReport {
            required: node.cluster.required_replicas() as u32,
            replication_factor: node.cluster.replication_factor() as u32,
            unregistered: self.unregistered_slots(node) as u32,
            uncommitted: logs.map(|log| log.last() - log.committed()).sum(),
            pending_snapshots: self.snapshots.len() as u32,
            ..ReplicationReport::default()
        }
    }

    /// Whether replicas are moving to or from this node, so that an earlier report is outdated.
    pub fn is_moving_replicas(&self, node: &Node<A>) -> bool {
        self.is_leaving || !node.pending.needs_snapshot.is_empty() || self.snapshots.len() > 0
    }

    /// About how many owned slots are yet to get a set of live replicas that all members have registered. It is 0 only
    /// if there are none.
    fn unregistered_slots(&self, node: &Node<A>) -> usize {
        let Node { me, cluster, registry, pending, disk, .. } = node;
        if !cluster.has_quorum
            || cluster.required_replicas() == 0
            || is_disabled(Rule::ReadyAfterRegistration)
        {
            return 0;
        }

        let owners = pending.awaiting_replicas.iter().filter_map(|slot| self.slots[*slot].owner());
        let without_set = owners
            .filter(|owner| owner.awaits_replicas(node))
            .count()
            .max(self.reconcile_pacer.postponed_len());

        // A majority isn't enough: without the next node that stops, the others must still be one.
        let members = cluster.view.members().iter().map(|member| member.id.incarnation);
        let voters = members.filter(|it| it != me || disk.votes.must_sync());
        let unknown = match voters.map(|it| self.registrations.last_registered_by(it)).min() {
            Some(registered) if registered < registry.last_closed() => {
                registry.slots_after(registered).count()
            }
            _ => 0,
        };

        // Slots that wait for lost replicas must not keep new nodes from getting clients.
        let undecided = self.claims.iter().map(Claim::recently_undecided).sum();
        without_set.max(unknown).max(undecided)
    }
}
