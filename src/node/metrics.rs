//! The metrics of the node as a whole, and those of the state machines, whose crates only count. All other components
//! declare their own.
use std::sync::Arc;

use arc_swap::ArcSwap;
use prometheus_client::metrics::info::Info;
use tokio::sync::watch;

use orbweb_delivery::event::StateMachineStatus;
use orbweb_members::state::ClusterState;
use orbweb_membership::Snapshot;
use orbweb_protocol::collection::CollectionKind;
use orbweb_protocol::link::PROTOCOL_MAX;
use orbweb_protocol::status::Serving;
use orbweb_protocol::value::{CollectionCount, ValueCounts};
use orbweb_runtime::latency::LatencyHistogram;
use orbweb_runtime::metrics::{Encoder, Metrics, counter, gauge, labelled};
use prometheus_client::metrics::gauge::ConstGauge;

/// The sources of the node's metrics.
pub(super) struct NodeMetrics {
    pub(super) status: Arc<ArcSwap<StateMachineStatus>>,
    pub(super) cluster_state: Arc<ArcSwap<ClusterState>>,
    /// The membership, if the node has peers.
    pub(super) snapshots: Option<watch::Receiver<Arc<Snapshot>>>,
}

impl Metrics for NodeMetrics {
    fn encode(&self, encoder: &mut Encoder<'_>) {
        let (status, serving) = (self.status.load(), self.cluster_state.load().serving);
        let (counters, protocol) = (&status.counters, PROTOCOL_MAX.to_string());
        orbweb_runtime::metrics! { encoder,
            /// The program version and the peer protocol version. Several values in a cluster: an upgrade isn't
            /// finished
            "orbweb_build" => Info::new([("version", env!("CARGO_PKG_VERSION")), ("protocol", &protocol)]),
            /// The lowest peer protocol version of any member. Persistently below that in orbweb_build_info: finish the
            /// upgrade
            "orbweb_protocol_version" => gauge(u32::from(self.cluster_state.load().protocol_version)),
            /// 1 while the node acknowledges with the full replication factor. Persistently 0: nodes are missing
            "orbweb_serving_full" => gauge(serving == Serving::Full),
            /// 1 while the node serves alone, without replication. If it should have peers: its failure loses data
            "orbweb_serving_standalone" => gauge(serving == Serving::Standalone),
            /// 1 while the node acknowledges with fewer replicas than configured: start the missing nodes
            "orbweb_serving_degraded" => gauge(serving == Serving::Degraded),
            /// Minimum number of nodes that store what this node acknowledges. Persistently below
            /// orbweb_serving_copies_set: nodes are missing
            "orbweb_serving_copies" => gauge(status.replication.required),
            /// The replication factor (copies) in this node's configuration. Persistently different between nodes:
            /// finish the configuration change
            "orbweb_serving_copies_set" => gauge(status.replication.configured),
            /// Slots that this node owns. The sum over all nodes must be the total number of slots; otherwise some
            /// channels have no owner
            "orbweb_slot_owned" => gauge(status.slots_owned),
            /// Slots that this node is claiming. Above 0 for more than a few seconds: other nodes don't respond
            "orbweb_slot_claiming" => gauge(status.slots_claiming),
            /// Slots won by a claim. Growth while no node joins or leaves: nodes lose contact with each other
            "orbweb_slot_won" => counter(counters.replication.slots_won),
            /// Slots lost to a later claim of another node. Steady growth: nodes disagree on which nodes are alive
            "orbweb_slot_rejected" => counter(counters.replication.slots_rejected),
            /// Slots won while a live node didn't respond. Any: that node may have had newer data, so find out why it
            /// didn't respond
            "orbweb_slot_incomplete" => counter(counters.replication.slots_won_incomplete),
            /// Claims started, each for many slots. Steady growth: nodes join and leave constantly
            "orbweb_claim_begun" => counter(counters.replication.claims_started),
            /// Duration of slot claims in seconds. The channels of a dead node wait that long; usually below 0.5
            "orbweb_claim_seconds" => LatencyHistogram::from(counters.replication.claim_durations),
            /// Owned slots with too few replicas. Above 0 for minutes: another node failure loses data
            "orbweb_slot_under_replicated" => gauge(status.replication.under_replicated),
            /// Slots whose missing replicas are being created, because there are enough nodes. Above 0 for minutes:
            /// nodes are overloaded
            "orbweb_slot_unrepaired" => gauge(status.replication.unrepaired()),
            /// Slots of other owners whose latest data may exist only on this node. Above 0: don't stop this node
            "orbweb_slot_astray" => gauge(status.replication.pending_handoff),
            /// Owned slots whose values are unavailable because their replicas are missing. Persistently above 0: start
            /// the nodes that orbweb status lists, or run orbweb give-up-values
            "orbweb_slot_values_waiting" => gauge(status.missing_values.waiting),
            /// Slots that resumed without their latest values. Above 0: start the nodes that orbweb status lists, or
            /// run orbweb give-up-values
            "orbweb_slot_values_abandoned" => gauge(status.missing_values.abandoned),
            /// Full slot snapshots that this node has pulled. Growth while no node joins or leaves: nodes lose contact
            /// with each other
            "orbweb_copy_pulled" => counter(counters.replication.snapshots_pulled),
            /// Times that a substitute replaced an unresponsive follower. Growing: a node is overloaded
            "orbweb_copy_spares" => counter(counters.replication.substitutes_added),
            /// Times that a follower found its replica incomplete, and needed a new snapshot. Rare after a fault
            "orbweb_snapshots_revoked" => counter(counters.replication.snapshots_revoked),
            /// Changes that aren't yet replicated to enough nodes. Growing: followers are slow or down
            "orbweb_change_uncommitted" => gauge(status.replication.uncommitted),
            /// Changes replicated to enough nodes: publications to channels with history, and user data. 0 while
            /// clients publish to such channels: too few nodes
            "orbweb_change_committed" => counter(counters.replication.changes_committed),
            /// Changes still uncommitted when their slot was lost; their senders retried. Some are normal after a node
            /// failure; otherwise nodes disagree on which nodes are alive
            "orbweb_change_fenced" => counter(counters.replication.changes_fenced),
            /// Duplicate operations that were applied only once. Some are normal after a node failure; steady growth:
            /// links are failing
            "orbweb_operation_repeated" => counter(counters.duplicate_operations),
            /// Acknowledged publications without history that may have missed a node's subscribers. Above 0: a node was
            /// stalled or cut off for too long, or is overloaded
            "orbweb_publication_dropped" => counter(status.publications_dropped),
            /// Channels whose history this node stores, as owner or replica. Steady growth: an application creates
            /// channels without limit
            "orbweb_stream_held" => gauge(status.streams),
            /// Requests of this node's clients that are waiting for an owner. Persistently above a few thousand: owners
            /// are too slow
            "orbweb_request_pending" => gauge(status.pending),
            /// Requests parked until this node has claimed their slots. Above 0 for more than a few seconds: other
            /// nodes don't respond
            "orbweb_request_parked" => gauge(status.parked),
            /// Channels with subscribers on this node. Steady growth with a constant number of clients: an application
            /// doesn't unsubscribe
            "orbweb_hub_channels" => gauge(status.channels),
            /// Bytes of histories. Most of orbweb_memory_max: lower history_size or history_ttl
            "orbweb_memory_streams" => gauge(status.stored_bytes.streams),
            /// Bytes of user attributes and subscriptions. Steady growth: an application never deletes them
            "orbweb_memory_users" => gauge(status.stored_bytes.users),
            /// Bytes of values and queued jobs. Steady growth: an application sets values without a TTL, or no worker
            /// consumes its jobs
            "orbweb_memory_values" => gauge(status.stored_bytes.values),
            /// The limit for orbweb_memory_values. Near it: declare `values.caches`, raise `values.memory_max`, or add
            /// nodes
            "orbweb_memory_values_max" => gauge(status.values_max_bytes),
            /// Keys that this node stores, including replicas, by type. Jobs count as strings
            "orbweb_values_keys" => labelled(keys_by_type(&status.value_counts)),
            /// Members of the collections that this node stores, by type. Steady growth of lists: workers don't keep up
            "orbweb_values_members" => labelled(by_type(&status.value_counts, |count| count.members)),
            /// Values that expired on this node as their owner
            "orbweb_values_expired" => counter(counters.values_expired),
            /// Cached values that this node has evicted. Growing while the hit rate falls: raise `values.memory_max`
            "orbweb_values_evicted" => counter(counters.values_evicted),
            /// Merges of two replicas of a slot's values that had diverged. Any: after a partition or a restart, some keys may have
            /// lost a write to a later one
            "orbweb_values_merged" => counter(counters.values_merged),
            /// Keys that both replicas of such a merge had written, or that it has rolled back. Any: some writes
            /// were lost
            "orbweb_values_conflicts" => counter(counters.value_conflicts),
            /// Bytes of presence entries. Large: shorten the info claim in tokens
            "orbweb_memory_presence" => gauge(status.stored_bytes.presence),
            /// Operations refused with error 507, because this node or a replica is out of memory. Any: add memory or
            /// nodes
            "orbweb_memory_refused" => counter(counters.refused_for_memory),
        }
        if let Some(snapshots) = &self.snapshots {
            orbweb_runtime::metrics! { encoder,
                /// Nodes that disappeared without leaving gracefully. Any: restart them under the same names
                "orbweb_member_missing" => gauge(snapshots.borrow().missing().len()),
            }
        }
    }
}

type ByType = Vec<([(&'static str, &'static str); 1], ConstGauge)>;

fn by_type(counts: &ValueCounts, number: impl Fn(CollectionCount) -> u64) -> ByType {
    let kinds = CollectionKind::ALL.into_iter().zip(counts.collections);
    kinds.map(|(kind, count)| ([("type", kind.name())], gauge(number(count)))).collect()
}

fn keys_by_type(counts: &ValueCounts) -> ByType {
    let strings =
        counts.all.saturating_sub(counts.collections.iter().map(|count| count.keys).sum());
    let mut all = by_type(counts, |count| count.keys);
    all.push(([("type", "string")], gauge(strings)));
    all
}
