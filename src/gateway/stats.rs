//! Counters of a gateway, for metrics: plain atomics that shards add to once a batch.
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::refusals::Refusals;
use crate::latency::LatencyHistogram;

/// A value that only grows, or a level.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// The value now.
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
    /// Connections now (a level).
    pub connections: Counter,
    /// Connections opened.
    pub connections_opened: Counter,
    /// Handshakes refused: limit, origin, protocol.
    pub handshakes_refused: Counter,
    /// Commands read.
    pub commands: Counter,
    /// Frames handed to connections because of a delivery.
    pub deliveries: Counter,
    /// Bytes read from clients.
    pub bytes_in: Counter,
    /// Bytes written to clients.
    pub bytes_out: Counter,
    /// Connections closed because they read too slowly (3008).
    pub closed_slow: Counter,
    /// Publications that clients missed because the oldest are dropped for those that read too slowly.
    pub dropped_oldest: Counter,
    /// Publications that clients missed because a later one of the channel came before they had read.
    pub dropped_replaced: Counter,
    /// Requests for history or presence that waited until the client had read earlier answers.
    pub reads_delayed: Counter,
    /// Times that a shard stopped reading from a client until the client had read its answers.
    pub held_back: Counter,
    /// Connections closed because they broke a rule or limit (3501, 3013, framing).
    pub closed_bad: Counter,
    /// Connections closed because no pong came (3012).
    pub closed_silent: Counter,
    /// Times that a shard lost messages and closed its connections.
    pub overflows: Counter,
    /// Clients told to connect again, perhaps to another node, because this one had too many (3011).
    pub moved: Counter,
    /// Subscriptions ended with 2500, so that the client learns a new epoch.
    pub resubscribes: Counter,
    /// How long publications of clients took until they were answered.
    pub publish_latency: LatencyHistogram,
    /// How long publications took until all subscribers on a thread were written to.
    pub delivery_latency: LatencyHistogram,
    /// Refusals of clients by cause.
    pub refusals: Arc<Refusals>,
}

impl GatewayStats {
    /// All counters are 0, except `refusals`, which other parts count.
    pub(super) fn new(refusals: Arc<Refusals>) -> Self {
        Self { refusals, ..Self::default() }
    }

    /// Every counter with the name that metrics give it, and whether it is a level.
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
