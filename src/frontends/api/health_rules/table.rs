//! The list of health rules. The commands, the admin page, the metric and the manual all follow from it.
use super::Condition::{Cluster, EachNode, Faults};
use super::*;

const fn rule(
    name: &'static str,
    severity: Severity,
    topic: Topic,
    title: &'static str,
    condition: Condition,
) -> Rule {
    Rule { name, severity, topic, title, condition }
}

/// All rules, the most severe first. Their names are labels of a metric, so they never change.
#[rustfmt::skip]
pub(crate) const RULES: &[Rule] = &[
    rule("unresponsive", Critical, topics::NODES, "A node doesn't respond", Cluster(unresponsive,
        "Its process hangs, or gets no CPU time. Check its machine and its log.")),
    rule("no_quorum", Critical, topics::QUORUM, "The cluster has no quorum", Cluster(members::no_quorum,
        "Too many members are missing. Start them, or [recover the \
         cluster](../recipes/recover.md#the-quorum-is-lost).")),
    rule("missing_nodes", Critical, topics::NODES, "A node is missing", Cluster(members::missing_nodes,
        "It has crashed, or its machine is gone. Restart, replace or [forget \
         it](../recipes/recover.md#a-node-is-gone-for-good).")),
    rule("missing_values", Critical, topics::VALUES, "Values are missing", Cluster(missing_values,
        "[All replicas of some slots](health.md#missing-values) are on missing nodes. Bring them back, or [accept the \
         loss](../recipes/recover.md#all-replicas-of-some-slots-are-lost).")),
    rule("not_serving", Critical, topics::NODES, "A node refuses its clients", EachNode(not_serving,
        "It sees too few others. Start the nodes that `/readyz` lists, or repair the network.")),
    rule("orphaned_replicas", Critical, topics::REPLICATION, "A node may have the only replica", EachNode(orphaned_replicas,
        "The new owner of some data doesn't have it yet. Don't stop the node; if this lasts, check its links.")),
    rule("disk_lag", Critical, topics::DISKS, "A disk is behind", EachNode(disk_lag,
        "It is [full, slow or broken](persistence.md#full-or-failed-disks), and has taken no write for 10 s. Free up \
         space, or replace it.")),
    rule("refusing", Critical, topics::CAPACITY, "Valid requests are refused", Faults(faults::REFUSING)),
    rule("outbox", Critical, topics::SERVICES, "The outbox stands still", Faults(faults::OUTBOX)),
    rule("reload", Critical, topics::SETTINGS, "A reload or restart was refused", Faults(faults::RELOAD)),
    rule("backup", Critical, topics::SERVICES, "A backup is missing", Cluster(backup,
        "The last [scheduled backup](../recipes/backup.md#scheduled-backups) has failed, or the next is overdue. \
         Remove the cause, and run the job again.")),
    rule("data_loss", Warning, topics::REPLICATION, "Data may have been lost", Faults(faults::DATA_LOSS)),
    rule("impaired", Warning, topics::NODES, "A node is impaired", EachNode(placement::impaired,
        "It [stalls or flaps, or its disk blocks](guarantees.md#slow-nodes). Repair its host, network or disk; if all \
         nodes stall, add nodes.")),
    rule("low_memory", Warning, topics::CAPACITY, "A node is almost out of memory", EachNode(low_memory,
        "It uses more than 90 % of `memory_max`. Add memory or nodes.")),
    rule("large_database", Warning, topics::LAYOUT, "A database outgrows its node", Cluster(layout::large_database,
        "A whole database without a cache uses 75 % of `values.memory_max`. Add memory, or [shard \
         it](../recipes/without-redis.md#shard-a-large-database); more nodes alone don't help.")),
    rule("degraded", Warning, topics::REPLICATION, "New data gets too few replicas", EachNode(|node| fewer_replicas(node, ServingState::Degraded),
        "Fewer nodes run than the replication factor. Start more.")),
    rule("under_replicated", Warning, topics::REPLICATION, "Data has too few replicas", EachNode(under_replicated,
        "One more failure may lose it. Wait for the repair, or start more nodes.")),
    rule("single_zone", Warning, topics::ZONES, "All data is in one zone", Cluster(placement::single_zone,
        "The other [zones](guarantees.md#zones) are down, or `zone` is the same everywhere. Start nodes in another \
         zone.")),
    rule("dial_failures", Warning, topics::LINKS, "A node can't reach an address", Cluster(dial_failures,
        "The finding names [the cause](health.md#a-node-cant-reach-its-peers). If that node is gone for good, take it \
         out of `join`, and reload.")),
    rule("certificates", Warning, topics::CERTIFICATES, "A certificate needs renewal", Cluster(certificates,
        "It has less than 7 days and less than a quarter of its lifetime left, or its file is unusable. [Replace \
         it](../recipes/secrets.md#certificates).")),
    rule("copies_mismatch", Warning, topics::REPLICATION, "The replication factor differs", Cluster(copies_mismatch,
        "The smallest `copies` applies to all nodes. Finish [the \
         change](../recipes/nodes.md#change-the-replication-factor).")),
    rule("settings_mismatch", Warning, topics::SETTINGS, "Settings differ between nodes", Cluster(settings_mismatch,
        "A node has missed a change. Correct its file, and reload or restart it.")),
    rule("view_mismatch", Warning, topics::LINKS, "Nodes disagree on the members", Cluster(view_mismatch,
        "Some have lost contact. If this lasts, check the network between them.")),
    rule("dependency", Warning, topics::SERVICES, "Another service fails", Faults(faults::DEPENDENCY)),
    rule("logged", Warning, topics::LOGS, "A node needs attention", Faults(faults::OTHER)),
    rule("cross_slot", Advice, topics::LAYOUT, "Scripts aren't atomic", Cluster(layout::cross_slot,
        "They have used [sharded keys](redis.md#sharded-keys) of several slots. Run `orbweb layout --whole DATABASE`.")),
    rule("uneven_zones", Advice, topics::ZONES, "The zones are uneven", Cluster(placement::uneven_zones,
        "One has more than two thirds of the nodes, so the rest store all data. Give each about the same number.")),
    rule("missing_zones", Advice, topics::ZONES, "Some nodes have no zone", Cluster(placement::missing_zones,
        "All replicas of a slot may share a zone. Set `zone` on every node.")),
    rule("missing_links", Advice, topics::LINKS, "Two nodes can't reach each other", Cluster(missing_links,
        "Others relay their traffic. Open UDP between them, in both directions.")),
    rule("liveness_connections", Advice, topics::LIVENESS, "Crashes are detected late", EachNode(liveness_connections,
        "TCP is blocked between nodes. Open the port of `mesh_listen` for it.")),
    rule("path_mtu", Advice, topics::PATH_MTU, "Only small packets get through", Cluster(path_mtu,
        "Links then use more CPU. Give the tunnel an MTU of at least 1280.")),
    rule("clock_skew", Advice, topics::CLOCKS, "Clocks differ", Cluster(clock_skew,
        "They are more than 2 s apart, so tokens expire early or late. Use NTP.")),
    rule("open_files", Advice, topics::OPEN_FILES, "The open file limit is too low", EachNode(open_files,
        "It allows fewer clients than `client.connections_max`. Raise it (`LimitNOFILE`, `--ulimit nofile`), or lower \
         the setting.")),
    rule("bootstrap_expect", Advice, topics::QUORUM, "Nodes expect too small a cluster", Cluster(members::bootstrap_expect,
        "Nodes that restart empty may serve without the others. Set `bootstrap_expect` to the number of nodes, and \
         reload.")),
    rule("version_mismatch", Advice, topics::VERSIONS, "Nodes run different versions", Cluster(version_mismatch,
        "New features need all nodes. Finish [the upgrade](../recipes/upgrade.md).")),
    rule("two_members", Info, topics::QUORUM, "Values depend on one of two machines", Cluster(members::two_members,
        "It has the casting vote. [Add a witness](../recipes/nodes.md#two-machines), or a third node.")),
    rule("joining_or_leaving", Info, topics::NODES, "A node joins or leaves", EachNode(joining_or_leaving,
        "Wait before you stop another one.")),
    rule("standalone", Info, topics::REPLICATION, "The node runs alone", EachNode(|node| fewer_replicas(node, ServingState::Standalone),
        "Its data has no second replica. Take backups, or [add a node](../recipes/nodes.md#add-a-node).")),
    rule("bad_requests", Info, topics::LOGS, "Bad requests were refused", Faults(faults::BAD_REQUESTS)),
];
