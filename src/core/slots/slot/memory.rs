//! The memory accounting: what the slots of this node use, the limits, and the headroom of its peers.
use std::collections::BTreeMap;

use crate::data::slot_data::{DataCounts, DataSize};
use orbweb_members::state::ClusterState;
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::headroom::Headroom;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::time::Millis;
use orbweb_protocol::value::{ValueCounts, ValueSettings};
use orbweb_replication::DiskRule;

/// The default share of values, in quarters of the memory for data. The rest stays for streams and users.
const VALUES_SHARE: u64 = 3;

/// The memory that a node uses for slots, and its limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MemoryUsage {
    /// Streams, values, user records with their metadata, and the clients in presence.
    pub stored_bytes: u64,
    /// The largest kinds of stored data. The scan of the slots measures all but the values.
    pub breakdown: MemoryBreakdown,
    /// The number of streams that the scan has found.
    pub streams: u64,
    /// The values that the scan has found.
    pub value_counts: ValueCounts,
    /// The replication logs of this node's slots, including committed changes that followers still need, and the parked
    /// requests.
    pub queued_bytes: u64,
    /// The limit for stored and queued bytes together.
    pub max_bytes: u64,
    /// The limit for values and jobs.
    pub values_max_bytes: u64,
    /// Whether there is capacity for more.
    pub headroom: Headroom,
    /// The largest whole database on this node that has no cache, and the size of its slot's values.
    pub largest_database: Option<(u8, u64)>,
    /// The values of which this node is only a spare replica.
    pub(crate) spare_bytes: u64,
    /// Whether the data other than values uses over half of what the values leave.
    pub(crate) is_crowded: bool,
    pub(crate) measured_at: Millis,
}

/// Memory usage by kind of data, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MemoryBreakdown {
    /// Publications in the history of channels.
    pub streams: u64,
    /// Attributes and subscriptions of users.
    pub users: u64,
    /// Values and jobs.
    pub values: u64,
    /// Clients in presence.
    pub presence: u64,
}

impl Default for MemoryUsage {
    fn default() -> Self {
        let (stored_bytes, queued_bytes, headroom, measured_at) =
            (0, 0, Headroom::Enough, Millis(0));
        Self {
            stored_bytes,
            breakdown: MemoryBreakdown::default(),
            streams: 0,
            value_counts: ValueCounts::default(),
            queued_bytes,
            largest_database: None,
            spare_bytes: 0,
            is_crowded: false,
            max_bytes: u64::MAX,
            values_max_bytes: u64::MAX,
            headroom,
            measured_at,
        }
    }
}

impl MemoryUsage {
    /// Whether the stored data, and the values among it, use at most half of their limits.
    pub(crate) fn is_half_free(&self) -> bool {
        self.stored_bytes <= self.max_bytes / 2
            && self.breakdown.values <= self.values_max_bytes / 2
    }

    /// Accounts for slot data whose size has changed.
    pub(crate) fn record_resize(&mut self, before: DataSize, after: DataSize) {
        self.stored_bytes = self.stored_bytes + after.total as u64 - before.total as u64;
        self.breakdown.values = self.breakdown.values + after.values as u64 - before.values as u64;
    }

    /// Accounts for slot data that the scan has measured again.
    pub(crate) fn record_counts(&mut self, before: &DataCounts, after: &DataCounts) {
        let update = |total: &mut u64, count: &dyn Fn(&DataCounts) -> u64| {
            *total = *total + count(after) - count(before);
        };
        update(&mut self.streams, &|it| it.streams);
        update(&mut self.breakdown.streams, &|it| it.stream_bytes);
        update(&mut self.breakdown.users, &|it| it.user_bytes);
        update(&mut self.value_counts.all, &|it| it.values.all);
        for (kind, total) in self.value_counts.collections.iter_mut().enumerate() {
            update(&mut total.keys, &|it| it.values.collections[kind].keys);
            update(&mut total.members, &|it| it.values.collections[kind].members);
        }
    }

    /// Accounts for the clients in a slot's presence, whose size has changed.
    pub(crate) fn record_presence(&mut self, before: u64, after: u64) {
        self.stored_bytes = self.stored_bytes + after - before;
        self.breakdown.presence = self.breakdown.presence + after - before;
    }

    /// Recomputes the headroom.
    pub(crate) fn update_headroom(&mut self, cluster: &ClusterState, values_max: Option<u64>) {
        let size = ClusterSize {
            members: cluster.view.storing_len(),
            standby: cluster.view.standby().len(),
        };
        let max = match size.members - size.standby > usize::from(cluster.copies) {
            // Spare replicas are what this node would take over, so they use the reserve.
            true => without_reserve(self.max_bytes, size, cluster.failure_domain_len())
                .saturating_add(self.spare_bytes)
                .min(self.max_bytes),
            false => self.max_bytes,
        };
        self.is_crowded =
            self.stored_bytes - self.breakdown.values > max.saturating_sub(self.stored_bytes);
        self.values_max_bytes = values_max.unwrap_or(max / 4 * VALUES_SHARE).min(max);
        let of_values =
            self.headroom.updated_for_values(self.breakdown.values, self.values_max_bytes);
        self.headroom =
            self.headroom.updated(self.stored_bytes + self.queued_bytes, max).max(of_values);
    }
}

/// The number of members, and how many of them are on standby.
struct ClusterSize {
    members: usize,
    standby: usize,
}

/// If some members fail together, the others take over their replicas, so memory is reserved for that: at most half.
/// The replicas of members on standby use this reserve. Returns the rest of `bytes`.
fn without_reserve(
    bytes: u64,
    ClusterSize { members, standby }: ClusterSize,
    may_fail: usize,
) -> u64 {
    let survivors = members.saturating_sub(may_fail).max(members.div_ceil(2));
    let active = members - standby;
    bytes / active as u64 * survivors.min(active) as u64
}

/// The memory usage of this node, and the headroom of its peers.
#[derive(Debug, Default)]
pub(crate) struct SlotMemory {
    pub(crate) usage: MemoryUsage,
    pub(crate) value_settings: ValueSettings,
    /// Other nodes that have little or no headroom.
    pub(crate) peers: BTreeMap<Incarnation, Headroom>,
    /// How many requests were refused because this node, or a node that would have stored a replica, was out of memory.
    refused: u64,
}

impl SlotMemory {
    pub(crate) fn refused(&self) -> u64 {
        self.refused
    }

    /// Whether this node has no memory for one more client in presence.
    pub(crate) fn refuses_presence(&mut self) -> bool {
        self.refuse_if(self.usage.headroom == Headroom::Exhausted).is_some()
    }

    /// The least headroom of this node and the `replicas`. Their failed disks count only if the data needs all `disks`.
    pub(crate) fn least_headroom(
        &self,
        replicas: impl FnOnce() -> Vec<Incarnation>,
        disks: DiskRule,
    ) -> Headroom {
        let replicas = if self.peers.is_empty() { Vec::new() } else { replicas() };
        let others = replicas.into_iter().filter_map(|node| self.peers.get(&node).copied());
        let relevant =
            others.filter(|it| *it != Headroom::DiskFailed || disks == DiskRule::EveryDisk);
        relevant.fold(self.usage.headroom, Headroom::max)
    }

    /// Returns the error for new data if the headroom has reached the level `refused_at`.
    pub(super) fn check_headroom(
        &mut self,
        headroom: Headroom,
        refused_at: Headroom,
    ) -> Option<ErrorCode> {
        if headroom == Headroom::DiskFailed {
            return Some(ErrorCode::NoDisk);
        }
        self.refuse_if(headroom >= refused_at)
    }

    /// Counts a refusal for lack of memory, and returns its error.
    pub(super) fn refuse_if(&mut self, is_refused: bool) -> Option<ErrorCode> {
        self.refused += u64::from(is_refused);
        is_refused.then_some(ErrorCode::NoMemory)
    }
}

#[cfg(test)]
mod tests {
    use super::{ClusterSize, without_reserve};

    #[test]
    fn a_cluster_holds_as_much_data_while_a_member_is_on_standby() {
        for (members, may_fail, capacity) in [(4, 1, 1_800), (6, 2, 2_400), (6, 4, 1_800)] {
            for standby in [0, 1] {
                let of_each = without_reserve(600, ClusterSize { members, standby }, may_fail);
                assert_eq!(of_each * (members - standby) as u64, capacity);
            }
        }
    }
}
