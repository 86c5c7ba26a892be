//! The gateway's metrics: plain atomics that shards update once per batch.
use std::sync::Arc;

use super::refusals::Refusals;
use orbweb_runtime::latency::LatencyHistogram;
use orbweb_runtime::metrics::{Counter, Gauge};

orbweb_runtime::metrics! {
    /// The metrics of a gateway.
    #[derive(Debug, Default)]
    pub struct GatewayStats {
        /// Clients currently connected to this node. A sudden drop on all nodes: clients can't reach the cluster
        "orbweb_gateway_connections" => pub connections: Gauge,
        /// Connections opened. Many more than there are clients: clients are disconnected repeatedly
        "orbweb_gateway_connections_opened" => pub connections_opened: Counter,
        /// Connections refused during the handshake. More than a few per minute: see orbweb_gateway_refused_... for the
        /// cause
        "orbweb_gateway_handshakes_refused" => pub handshakes_refused: Counter,
        /// Commands received from clients: publications, subscriptions, requests. Twice the usual rate: an application
        /// is repeating commands
        "orbweb_gateway_commands" => pub commands: Counter,
        /// Messages delivered to clients, which is most of this node's work. 0 while clients publish: check
        /// orbweb_slot_claiming
        "orbweb_gateway_deliveries" => pub deliveries: Counter,
        /// Bytes received from clients. Near the network bandwidth: add nodes
        "orbweb_gateway_bytes_in" => pub bytes_in: Counter,
        /// Bytes sent to clients. Near the network bandwidth: add nodes, or enable client.compression
        "orbweb_gateway_bytes_out" => pub bytes_out: Counter,
        /// Connections closed because the client read too slowly. Many: too much data is sent over slow networks
        "orbweb_gateway_closed_slow" => pub closed_slow: Counter,
        /// Publications dropped for slow consumers, as the channel's slow_reader allows. Many: publish less often
        "orbweb_gateway_dropped_oldest" => pub dropped_oldest: Counter,
        /// Publications dropped for slow consumers because a newer one replaced them, as slow_reader allows. Harmless:
        /// the clients get the latest one
        "orbweb_gateway_dropped_replaced" => pub dropped_replaced: Counter,
        /// History or presence requests delayed until the client had read earlier replies. Many: an application
        /// requests too much at once
        "orbweb_gateway_reads_delayed" => pub reads_delayed: Counter,
        /// Times that a client's commands were delayed, because it had unread replies or had sent a large burst. Many:
        /// an application retries without backoff, or sends requests faster than it reads replies
        "orbweb_gateway_held_back" => pub held_back: Counter,
        /// Connections closed because the client violated the protocol or a limit. Many: see client.refused in the log
        "orbweb_gateway_closed_bad" => pub closed_bad: Counter,
        /// Connections closed because the client didn't answer a ping. Normal for phones that lose their network; all
        /// at once: a network outage
        "orbweb_gateway_closed_silent" => pub closed_silent: Counter,
        /// Times that a client thread fell behind and closed its connections. Any: add nodes or CPU cores
        "orbweb_gateway_overflows" => pub overflows: Counter,
        /// Clients moved to other nodes because this node had too many. Some are normal after a node starts; steady
        /// growth: a load balancer prefers this node
        "orbweb_gateway_moved" => pub moved: Counter,
        /// Subscriptions that clients had to renew after an owner change. Steady growth: nodes join and leave
        /// constantly
        "orbweb_gateway_resubscribes" => pub resubscribes: Counter,
        /// Seconds from a client's publish command to its reply. Usually below 0.005; several seconds while a dead
        /// node's channels get a new owner
        "orbweb_gateway_publish_seconds" => pub publish_latency: LatencyHistogram,
        /// Seconds from a publication at any node until this node has written it to its subscribers. Usually below
        /// 0.01. Clock skew between nodes distorts it
        "orbweb_gateway_delivery_seconds" => pub delivery_latency: LatencyHistogram,
    } and {
        /// Refusals of clients by cause. They have their own metrics.
        pub refusals: Arc<Refusals>,
    }
}

impl GatewayStats {
    /// Creates zeroed counters. `refusals` is shared with other components.
    pub(super) fn new(refusals: Arc<Refusals>) -> Self {
        Self { refusals, ..Self::default() }
    }
}
