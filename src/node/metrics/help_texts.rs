//! The help texts of the metrics: what each value means, and when it indicates a problem. Prometheus and dashboards
//! display them.
use std::borrow::Cow;

use orbweb_gateway::Refusals;

/// Returns the help text for a metric name without `orbweb_` and `_total`. The text is empty if there is none, which a
/// test forbids.
pub(super) fn help(name: &str) -> Cow<'static, str> {
    match name.strip_prefix("gateway_").and_then(Refusals::help) {
        Some(refusal_help) => refusal_help.into(),
        None => {
            let mut lines = HELP_TEXTS.lines().filter_map(|line| line.split_once(": "));
            lines.find(|(metric, _)| *metric == name).map_or("", |(_, text)| text).into()
        }
    }
}

/// One `name: text` line per metric.
const HELP_TEXTS: &str = "
gateway_connections: Clients currently connected to this node. A sudden drop on all nodes: clients can't reach the cluster
gateway_connections_opened: Connections opened. Many more than there are clients: clients are disconnected repeatedly
gateway_handshakes_refused: Connections refused during the handshake. More than a few per minute: see orbweb_gateway_refused_... for the cause
gateway_commands: Commands received from clients: publications, subscriptions, requests. Twice the usual rate: an application is repeating commands
gateway_deliveries: Messages delivered to clients, which is most of this node's work. 0 while clients publish: check orbweb_slot_claiming
gateway_bytes_in: Bytes received from clients. Near the network bandwidth: add nodes
gateway_bytes_out: Bytes sent to clients. Near the network bandwidth: add nodes, or enable client.compression
gateway_closed_slow: Connections closed because the client read too slowly. Many: too much data is sent over slow networks
gateway_dropped_oldest: Publications dropped for slow consumers, as the channel's slow_reader allows. Many: publish less often
gateway_dropped_replaced: Publications dropped for slow consumers because a newer one replaced them, as slow_reader allows. Harmless: the clients get the latest one
gateway_reads_delayed: History or presence requests delayed until the client had read earlier replies. Many: an application requests too much at once
gateway_held_back: Times that a client's commands were delayed, because it had unread replies or had sent a large burst. Many: an application retries without backoff, or sends requests faster than it reads replies
gateway_closed_bad: Connections closed because the client violated the protocol or a limit. Many: see client.refused in the log
gateway_closed_silent: Connections closed because the client didn't answer a ping. Normal for phones that lose their network; all at once: a network outage
gateway_overflows: Times that a client thread fell behind and closed its connections. Any: add nodes or CPU cores
gateway_moved: Clients moved to other nodes because this node had too many. Some are normal after a node starts; steady growth: a load balancer prefers this node
gateway_resubscribes: Subscriptions that clients had to renew after an owner change. Steady growth: nodes join and leave constantly
hub_channels: Channels with subscribers on this node. Steady growth with a constant number of clients: an application doesn't unsubscribe
request_pending: Requests of this node's clients that are waiting for an owner. Persistently above a few thousand: owners are too slow
request_parked: Requests parked until this node has claimed their slots. Above 0 for more than a few seconds: other nodes don't respond
operation_repeated: Duplicate operations that were applied only once. Some are normal after a node failure; steady growth: links are failing
serving_full: 1 while the node acknowledges with the full replication factor. Persistently 0: nodes are missing
serving_standalone: 1 while the node serves alone, without replication. If it should have peers: its failure loses data
serving_degraded: 1 while the node acknowledges with fewer replicas than configured: start the missing nodes
serving_copies: Minimum number of nodes that store what this node acknowledges. Persistently below orbweb_serving_copies_set: nodes are missing
serving_copies_set: The replication factor (copies) in this node's configuration. Persistently different between nodes: finish the configuration change
slot_owned: Slots that this node owns. The sum over all nodes must be the total number of slots; otherwise some channels have no owner
slot_claiming: Slots that this node is claiming. Above 0 for more than a few seconds: other nodes don't respond
slot_won: Slots won by a claim. Growth while no node joins or leaves: nodes lose contact with each other
slot_rejected: Slots lost to a later claim of another node. Steady growth: nodes disagree on which nodes are alive
slot_incomplete: Slots won while a live node didn't respond. Any: that node may have had newer data, so find out why it didn't respond
claim_begun: Claims started, each for many slots. Steady growth: nodes join and leave constantly
slot_under_replicated: Owned slots with too few replicas. Above 0 for minutes: another node failure loses data
slot_unrepaired: Slots whose missing replicas are being created, because there are enough nodes. Above 0 for minutes: nodes are overloaded
slot_astray: Slots of other owners whose latest data may exist only on this node. Above 0: don't stop this node
slot_values_waiting: Owned slots whose values are unavailable because their replicas are missing. Persistently above 0: start the nodes that orbweb status lists, or run orbweb give-up-values
slot_values_abandoned: Slots that resumed without their latest values. Above 0: start the nodes that orbweb status lists, or run orbweb give-up-values
copy_pulled: Full slot snapshots that this node has pulled. Growth while no node joins or leaves: nodes lose contact with each other
copy_spares: Times that a substitute replaced an unresponsive follower. Growing: a node is overloaded
change_uncommitted: Changes that aren't yet replicated to enough nodes. Growing: followers are slow or down
change_committed: Changes replicated to enough nodes: publications to channels with history, and user data. 0 while clients publish to such channels: too few nodes
change_fenced: Changes still uncommitted when their slot was lost; their senders retried. Some are normal after a node failure; otherwise nodes disagree on which nodes are alive
stream_held: Channels whose history this node stores, as owner or replica. Steady growth: an application creates channels without limit
memory_max: Memory limit of the node in bytes. Not what you expect: set memory_max
memory_held: Bytes of histories, user data and presence. Near orbweb_memory_max: publications will be refused
memory_streams: Bytes of histories. Most of orbweb_memory_max: lower history_size or history_ttl
memory_users: Bytes of user attributes and subscriptions. Steady growth: an application never deletes them
memory_values: Bytes of values and queued jobs. Steady growth: an application sets values without a TTL, or no worker consumes its jobs
memory_presence: Bytes of presence entries. Large: shorten the info claim in tokens
memory_waiting: Bytes of operations that are waiting for other nodes. Persistently large: a node is slow
memory_unsent: Bytes that clients haven't read yet. Large: slow consumers, or more traffic than the network can carry
memory_arriving: Bytes of partially received messages and requests. Persistently large: clients start uploads and abandon them
memory_strangers: Bytes of partially received messages on unauthenticated connections. Persistently large: somebody starts messages and never finishes them
memory_messages: Bytes of partially received messages and queued commands of connected clients. Persistently large: clients upload over slow networks
memory_clients: Bytes of per-client state: subscriptions, filters, token claims. Large: too many clients for this node
memory_process: Estimated bytes of the program and its connections. Large: too many clients for this node
memory_resident: Resident memory of the process in bytes. Above orbweb_memory_max: lower memory_max
memory_short: 1 while the node is low on memory and refuses new data with error 507: add memory or nodes
memory_refused: Operations refused with error 507, because this node or a replica is out of memory. Any: add memory or nodes
member_missing: Nodes that disappeared without leaving gracefully. Any: restart them under the same names
link_up: Links to other nodes, normally the number of nodes minus one. Fewer: some nodes can't reach each other
link_refused: Peer connections that this node refused because of a different secret, cluster or setting. Any: see link.refused in the log
link_refused_by_peers: Connections that other nodes refused. Any: see link.refused in the log
link_turned_away: Peer connections rejected because too many handshakes were in progress. Steady growth: something floods the mesh port
link_retries: Initial packets answered with a QUIC Retry for address validation: one per new link. Many more: something floods the mesh port
link_dials: Connection attempts to other nodes. Steady growth: a node is unreachable, see dial.failed in the log
link_frames_dropped: Frames dropped because a link's queue was full; they are retransmitted. Growing: a slow node or network
link_frames_unreachable: Frames for a node that was unreachable, both directly and by relay. Growth for more than a few seconds: run orbweb doctor
link_gossip_dropped: Gossip messages dropped because a queue was full. Growing: nodes may consider each other dead
link_relay_dropped: Frames that this node couldn't relay for other nodes. Growing: it is overloaded, so repair the direct route between those nodes
lifeline_up: TCP liveness connections to other nodes, which detect a dead process immediately. Fewer than orbweb_link_up: TCP is blocked
lifeline_cut: Liveness connections that closed: a node stopped, crashed or lost its network. Steady growth: the network fails repeatedly
lifeline_refused: TCP connections to the mesh port that failed to authenticate. Any: unrelated programs, or a wrong secret
lifeline_turned_away: TCP connections to the mesh port rejected because there were too many. Any: something floods that port
shortcut_up: Direct TCP links that carry GatewayWorker messages to other nodes with the same workers_advertise. Fewer than such nodes: TCP is blocked, and messages use more CPU
log_lines_lost: Log lines that couldn't be written. Any: the log's disk is full, or the program that reads the log has exited or is too slow
task_panics: Tasks that panicked because of a bug in Orbweb. Any: report the thread.panicked event from the log
traces_lost: Spans that the collector at traces.url didn't accept. Growing: see traces.not_sent in the log
files_open: Open files of the process; each client uses one. Near orbweb_files_max: raise the limit, or add nodes
files_max: Open file limit of the process. Below the expected number of clients: raise the limit
";
