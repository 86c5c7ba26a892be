//! The help texts of a node's metrics: what a value means, and when to worry. Dashboards and Prometheus show them.
use std::borrow::Cow;

use crate::gateway::Refusals;

/// The help text of a metric, by its name without `orbweb_` and `_total`. Empty if it has none, which a test forbids.
pub(super) fn help(name: &str) -> Cow<'static, str> {
    match name.strip_prefix("gateway_").and_then(Refusals::help) {
        Some(refusal_help) => refusal_help.into(),
        None => {
            let mut lines = HELP_TEXTS.lines().filter_map(|line| line.split_once(": "));
            lines.find(|(metric, _)| *metric == name).map_or("", |(_, text)| text).into()
        }
    }
}

/// The texts, by those names.
const HELP_TEXTS: &str = "
gateway_connections: Clients connected to this node now. A sudden fall on all nodes: the way to them is broken
gateway_connections_opened: Connections opened. Many more than there are clients: they are cut off again and again
gateway_handshakes_refused: Connections refused before they began. More than a few a minute: orbweb_gateway_refused_... say why
gateway_commands: Commands read from clients: publications, subscriptions, requests. Twice the usual: an application repeats something
gateway_deliveries: Messages handed to clients: most of this node's work. 0 while clients publish: look at orbweb_slot_claiming
gateway_bytes_in: Bytes read from clients. Near what the network carries: add nodes
gateway_bytes_out: Bytes written to clients. Near what the network carries: add nodes, or switch client.compression on
gateway_closed_slow: Connections closed because the client read too slowly. Many: too much is sent to weak networks
gateway_dropped_oldest: Publications that slow clients missed, as slow_reader of the channel allows. Many: publish less often
gateway_dropped_replaced: Publications that slow clients missed because a later one replaced them, as slow_reader allows. No worry: they have the latest
gateway_reads_delayed: Requests for history or presence that waited until the client had read earlier answers. Many: an application asks for too much at once
gateway_held_back: Times that a client's commands waited, because it had to read its answers first or had sent very many at once. Many: an application repeats something without a pause, or asks faster than it reads
gateway_closed_bad: Connections closed because the client broke a rule or a limit. Many: client.refused in the log names it
gateway_closed_silent: Connections closed because the client didn't answer a ping. Normal for phones that lose their network; all at once: the network is broken
gateway_overflows: Times that a client thread fell behind and closed its connections. Any: add nodes or cores
gateway_moved: Clients moved to other nodes because this one had too many. Some after each start of a node; steady growth: a balancer prefers this node
gateway_resubscribes: Subscriptions that clients had to renew after a change of owner. Steady growth: nodes come and go all the time
hub_channels: Channels with subscribers on this node. Steady growth with as many clients: an application doesn't unsubscribe
request_pending: Requests of this node's clients that wait for an owner. Above some thousand for long: owners are too slow
request_parked: Requests that wait here until this node has claimed their slots. Above 0 for more than seconds: other nodes don't answer
operation_repeated: Operations that came again and were applied once. Some after each death of a node; steady growth: links break
serving_full: 1 while the node acknowledges with all copies. 0 for long: nodes are missing
serving_standalone: 1 while the node serves alone, without copies. If it should have others: its death loses data
serving_degraded: 1 while the node acknowledges with fewer copies than configured: start the missing nodes
serving_copies: How many nodes hold what this node acknowledges, at least. Less than orbweb_serving_copies_set for long: nodes are missing
serving_copies_set: copies in this node's configuration. Different between nodes for long: finish the change
slot_owned: Slots that this node owns. All nodes together own all slots; else some channels have no owner
slot_claiming: Slots that this node is taking over. Above 0 for more than seconds: other nodes don't answer
slot_won: Slots won by a claim. Growth while no node comes or goes: nodes lose sight of each other
slot_rejected: Slots lost to a later claim of another node. Steady growth: nodes disagree on who lives
slot_incomplete: Slots won while a living node was silent. Any: it may have held something newer, so look why it was silent
claim_begun: Claims begun, each of many slots. Steady growth: nodes come and go all the time
slot_under_replicated: Owned slots with too few copies. Above 0 for minutes: a further death loses data
slot_unrepaired: Slots whose missing copies are being made, because there are enough nodes. Above 0 for minutes: nodes are overloaded
slot_astray: Slots of others whose latest data may be here alone. Above 0: don't stop this node
slot_values_waiting: Owned slots whose values are refused because their replicas are missing. Above 0 for long: start the nodes that orbweb status names, or run orbweb give-up-values
slot_values_abandoned: Slots that have gone on without their latest values. Above 0: start the nodes that orbweb status names, or run orbweb give-up-values
copy_pulled: Whole copies of slots that this node has fetched. Growth while no node comes or goes: nodes lose sight of each other
copy_spares: Times that another node stood in for a silent follower. Growing: a node is overloaded
change_uncommitted: Changes that too few nodes hold yet. Growing: followers are slow or away
change_committed: Changes held by enough nodes: publications to channels with history, and users' data. 0 while clients publish there: too few nodes
change_fenced: Changes still open when their slot was lost; their senders tried again. Some after each death of a node; else nodes disagree on who lives
stream_held: Channels whose history this node holds, as owner or copy. Steady growth: an application makes channels without end
memory_max: Bytes that the node may use. Not what you expect: set memory_max
memory_held: Bytes of histories, users' data and presence. Near orbweb_memory_max: publications will be refused
memory_streams: Bytes of histories. Most of orbweb_memory_max: lower history_size or history_ttl
memory_users: Bytes of users' attributes and subscriptions. Steady growth: an application never deletes them
memory_values: Bytes of values and of jobs that wait. Steady growth: an application sets values without an end, or no worker takes its jobs
memory_presence: Bytes of the clients that presence shows. Much: shorten what tokens say in info
memory_waiting: Bytes of operations that wait for other nodes. Large for long: some node is slow
memory_unsent: Bytes that clients haven't read yet. Large: slow clients, or more than the network carries
memory_arriving: Bytes of messages and requests that clients haven't sent to the end. Large for long: clients that begin uploads and leave them
memory_strangers: Bytes of unfinished messages of clients that haven't connected yet. Large for long: somebody begins messages and never ends them
memory_messages: Bytes of unfinished messages and waiting commands of connected clients. Large for long: clients upload over weak networks
memory_clients: Bytes of what clients have the node keep: subscriptions, filters, what their tokens say. Much: too many clients for this node
memory_process: Bytes of the program and its connections, by estimate. Much: too many clients for this node
memory_resident: Bytes of memory that the system counts for the process. Above orbweb_memory_max: lower memory_max
memory_short: 1 while the node refuses what it would have to keep, with error 507: add memory or nodes
memory_refused: Operations refused with error 507, because this node or a copy has no memory. Any: add memory or nodes
member_missing: Nodes that are gone and haven't said that they leave. Any: start them again, under their names
link_up: Links to other nodes: one less than there are nodes. Fewer: the network between some is broken
link_refused: Connections that this node refused: another secret, cluster or setting. Any: link.refused in the log names it
link_refused_by_peers: Connections that other nodes refused. Any: link.refused in the log says why
link_turned_away: Connections of nodes turned away because too many were being made. Steady growth: something floods the mesh port
link_retries: First packets answered by a demand to prove the address: one for each new link. Many more: something floods the mesh port
link_dials: Connections begun to other nodes. Steady growth: some node can't be reached, see dial.failed in the log
link_frames_dropped: Frames that found the queue of a link full; they are sent again. Growing: a slow node or network
link_frames_unreachable: Frames for a node that couldn't be reached, directly or through another. Growth for more than seconds: run orbweb doctor
link_gossip_dropped: Gossip that found a queue full. Growing: nodes may take each other for dead
link_relay_dropped: Frames that this node couldn't pass on for others. Growing: it is overloaded, so repair the direct way between the others
lifeline_up: TCP lifelines to other nodes, which tell at once that a process has died. Fewer than orbweb_link_up: TCP is blocked
lifeline_cut: Lifelines that ended: a node stopped, died or lost its network. Steady growth: the network breaks again and again
lifeline_refused: TCP connections to the mesh port that proved nothing. Any: foreign programs, or a wrong secret
lifeline_turned_away: TCP connections to the mesh port turned away because there were too many. Any: something floods that port
shortcut_up: TCP connections that carry messages of GatewayWorker to other nodes with the same workers_advertise. Fewer than such nodes: TCP is blocked, and messages take more CPU
log_lines_lost: Lines that couldn't be written to the log. Any: its disk is full, or the program that reads it is gone or too slow
task_panics: Tasks that ended by a fault in Orbweb. Any: report thread.panicked in the log
traces_lost: Spans that the collector at traces.url didn't take. Growing: traces.not_sent in the log says why
files_open: Open files of the process: each client takes one. Near orbweb_files_max: raise the limit, or add nodes
files_max: Open files that the system allows the process. Less than clients you expect: raise the limit
";
