//! Reads the state of the slots, for the other state machine, the status and the checkers of simulations.
use std::ops::Deref;

use super::Ownership;
use crate::data::slot_data::SlotData;
use crate::slot::counters::SlotCounters;
use crate::slot::memory::MemoryUsage;
use crate::slot::node_state::{Log, SlotState};
use orbweb_members::state::ClusterState;
use orbweb_protocol::headroom::Headroom;
use orbweb_protocol::ids::{Epoch, Incarnation, Slot};
use orbweb_protocol::status::MissingValues;
use orbweb_protocol::time::Millis;
use orbweb_replication::{MissingData, ReplicationReport, Roles};

/// With at most this many slots with data, each report is computed anew.
const FEW_SLOTS: usize = 256;

impl Ownership {
    /// The highest epoch that this node has promised for a slot.
    pub fn promised(&self, slot: Slot) -> Epoch {
        self.replication.slots.promised(slot)
    }

    /// Whether this node owns a slot.
    pub fn owns(&self, slot: Slot) -> bool {
        self.replication.slots.owns(slot)
    }

    /// This node's data for a slot, if it has any.
    pub fn slot_data(&self, slot: Slot) -> Option<&SlotData> {
        self.replication.slots.data(slot).map(Deref::deref)
    }

    /// Whether an owned slot may be missing data: it was claimed recently, while a node was unreachable.
    pub fn is_incomplete(&self, slot: Slot, now: Millis) -> bool {
        let owned = self.replication.slots.get(slot).and_then(SlotState::owner);
        owned.is_some_and(|owned| owned.is_incomplete(now))
    }

    /// Whether members became unreachable recently without a graceful leave.
    pub fn has_missing_members(&self, now: Millis) -> bool {
        self.node.departures.has_recent_failures(now)
    }

    /// Whether this node is about to get slots, and doesn't have replicas of all of them yet.
    pub fn is_catching_up(&self) -> bool {
        self.replication.is_catching_up(&self.node)
    }

    /// The latest cluster state.
    pub fn cluster_state(&self) -> &ClusterState {
        &self.node.cluster
    }

    /// The slots that this node owns, and how many it is claiming.
    pub fn roles(&self) -> Roles {
        self.replication.slots.roles(&self.node)
    }

    /// The number of requests that are parked (queued) until a claim finishes.
    pub fn parked_len(&self) -> u64 {
        self.node.app.parked.len() as u64
    }

    /// The number of slots that the periodic scan has yet to visit.
    pub fn active_slots(&self, now: Millis) -> usize {
        self.replication.slots.active(now).count()
    }

    /// The counters of this node's slots since it started.
    pub fn counters(&self) -> SlotCounters {
        SlotCounters {
            replication: *self.node.counters(),
            refused_for_memory: self.node.app.memory.refused(),
            ..self.node.app.counters
        }
    }

    /// The memory usage. The headroom also shows whether the disk has failed.
    pub fn usage(&self) -> MemoryUsage {
        let usage = self.node.app.memory.usage;
        let is_disk_failing = self.node.disk.is_failing();
        MemoryUsage {
            headroom: if is_disk_failing { Headroom::DiskFailed } else { usage.headroom },
            ..usage
        }
    }

    /// Whether the backend gets an event for each connection.
    pub fn reports_connections(&self) -> bool {
        self.node.app.webhook_filter.connections
    }

    /// The owner that holds a slot during a handover, if there is one. Requests go to it instead of the preferred owner.
    pub fn holder(&self, slot: Slot) -> Option<Incarnation> {
        self.replication.holder(slot, &self.node)
    }

    /// Whether other nodes have all of this node's data, and no longer need this node.
    pub fn is_handoff_complete(&self) -> bool {
        self.replication.is_handoff_complete(&self.node)
    }

    /// The slots whose latest values are on missing nodes.
    pub fn missing_values(&self) -> MissingValues {
        let MissingData { waiting, abandoned, nodes } = self.replication.missing_data(&self.node);
        MissingValues { waiting, abandoned, nodes }
    }

    /// Counts the replicas of this node's slots, and the slots that need a handoff.
    pub fn replication_report(&self) -> ReplicationReport {
        ReplicationReport {
            configured: self.configured_replication_factor.into(),
            ..self.replication.report(&self.node)
        }
    }

    /// Like [`Self::replication_report`], but reuses the counts of the previous report while the scan of the slots
    /// confirms them. The roles and the view must not have changed since.
    pub fn update_replication_report(&self, previous: &ReplicationReport) -> ReplicationReport {
        // Drains and readiness need a current report.
        let has_few_slots = self.node.slots_with_data().len() <= FEW_SLOTS;
        if has_few_slots
            || self.replication.is_moving_replicas(&self.node)
            || !self.scan.confirms(previous)
        {
            return self.replication_report();
        }

        ReplicationReport {
            configured: self.configured_replication_factor.into(),
            under_replicated: previous.under_replicated,
            ..self.replication.report_without_slots(&self.node)
        }
    }

    /// Describes the replicas of an owned slot, for debugging.
    pub fn describe_replicas(&self, slot: Slot) -> String {
        self.replication
            .slots
            .get(slot)
            .and_then(SlotState::log)
            .map_or_else(|| "no log".to_owned(), Log::describe)
    }

    /// The followers that count as full replicas of an owned slot, and have acknowledged all committed changes.
    pub fn current_replicas(&self, slot: Slot) -> impl Iterator<Item = Incarnation> {
        self.replication
            .slots
            .get(slot)
            .and_then(SlotState::log)
            .into_iter()
            .flat_map(Log::current_replicas)
    }

    /// The largest number of uncommitted changes in any one slot.
    pub fn max_uncommitted(&self) -> usize {
        self.replication
            .slots
            .logs(&self.node)
            .map(|(_, log)| log.uncommitted().len())
            .max()
            .unwrap_or(0)
    }

    /// The nodes whose leases cover an owned slot, each with the time at which the confirmed request was sent.
    pub fn node_leases(&self, slot: Slot) -> impl Iterator<Item = (Incarnation, Millis)> {
        self.replication.leases(slot, &self.node)
    }
}
