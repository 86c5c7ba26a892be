//! The gateway's counters for metrics: plain atomics that shards update once per batch.
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::refusals::Refusals;
use orbweb_runtime::latency::LatencyHistogram;

/// A monotonic counter or a gauge.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// The current value.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub(super) fn add(&self, n: u64) {
        self.0.fetch_add(n, Ordering::Relaxed);
    }

    pub(super) fn sub(&self, n: u64) {
        self.0.fetch_sub(n, Ordering::Relaxed);
    }
}

/// The counters of a gateway.
#[derive(Debug, Default)]
pub struct GatewayStats {
    /// Open connections (a gauge).
    pub connections: Counter,
    /// Connections opened.
    pub connections_opened: Counter,
    /// Handshakes refused: limit, origin, protocol.
    pub handshakes_refused: Counter,
    /// Commands read.
    pub commands: Counter,
    /// Frames queued for connections by deliveries.
    pub deliveries: Counter,
    /// Bytes read from clients.
    pub bytes_in: Counter,
    /// Bytes written to clients.
    pub bytes_out: Counter,
    /// Connections closed because they read too slowly (3008).
    pub closed_slow: Counter,
    /// Publications dropped for slow consumers, oldest first.
    pub dropped_oldest: Counter,
    /// Publications dropped because a newer one in the channel superseded them before the client had read them.
    pub dropped_replaced: Counter,
    /// History or presence requests that were delayed until the client had read earlier replies.
    pub reads_delayed: Counter,
    /// Times that a shard paused reading from a client until the client had read its replies.
    pub held_back: Counter,
    /// Connections closed for violating the protocol or a limit (3501, 3013, framing).
    pub closed_bad: Counter,
    /// Connections closed after a pong timeout (3012).
    pub closed_silent: Counter,
    /// Times that a shard lost messages and closed its connections.
    pub overflows: Counter,
    /// Clients asked to reconnect, possibly to another node, because this one had too many (3011).
    pub moved: Counter,
    /// Subscriptions closed with 2500, so that the client learns a new epoch.
    pub resubscribes: Counter,
    /// The latency from a client's publish command to its reply.
    pub publish_latency: LatencyHistogram,
    /// The latency until a publication was written to all subscribers on a thread.
    pub delivery_latency: LatencyHistogram,
    /// Refusals of clients by cause.
    pub refusals: Arc<Refusals>,
}

impl GatewayStats {
    /// Creates zeroed counters. `refusals` is shared with other components.
    pub(super) fn new(refusals: Arc<Refusals>) -> Self {
        Self { refusals, ..Self::default() }
    }

    /// Every counter: its metric name, whether it is a gauge, and its value.
    pub fn all(&self) -> Vec<(&'static str, bool, u64)> {
        let counters = [
            ("connections", true, self.connections.get()),
            ("connections_opened", false, self.connections_opened.get()),
            ("handshakes_refused", false, self.handshakes_refused.get()),
            ("commands", false, self.commands.get()),
            ("deliveries", false, self.deliveries.get()),
            ("bytes_in", false, self.bytes_in.get()),
            ("bytes_out", false, self.bytes_out.get()),
            ("closed_slow", false, self.closed_slow.get()),
            ("dropped_oldest", false, self.dropped_oldest.get()),
            ("dropped_replaced", false, self.dropped_replaced.get()),
            ("reads_delayed", false, self.reads_delayed.get()),
            ("held_back", false, self.held_back.get()),
            ("closed_bad", false, self.closed_bad.get()),
            ("closed_silent", false, self.closed_silent.get()),
            ("overflows", false, self.overflows.get()),
            ("moved", false, self.moved.get()),
            ("resubscribes", false, self.resubscribes.get()),
        ];
        let refusals = self.refusals.counts().map(|(name, count)| (name, false, count));
        counters.into_iter().chain(refusals).collect()
    }
}
