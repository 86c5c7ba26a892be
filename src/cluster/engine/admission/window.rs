//! The congestion window of a node's requests. Starting one takes a credit, and its reply returns more or less than
//! that, depending on how long it has queued on its way.
//!
//! Requests that wait for a failover return nothing for a while, but are no sign of overload. So without slow replies,
//! each tick refills the credits.
use std::collections::HashMap;

use orbweb_delivery::event::{RequestId, TICK_MS};
use orbweb_protocol::time::Millis;

/// The credits that a request takes. A slow reply returns half of that, and a fast one twice as much.
const COST: u32 = 2;
/// The limit of the credits, and so of the requests that start without a reply or a tick in between.
const CREDITS_MAX: u32 = 512 * COST;
/// This many requests may always be in flight. They hardly queue, so their latency is that of distance and disks.
const IN_FLIGHT_MIN: usize = 32;
/// Two limits of the queueing delay: a reply is fast below the first, and slow above the second.
const QUEUEING_MS: [f32; 2] = [100.0, 250.0];
/// The limit of the latency without queueing. A longer one comes from a failover.
const BASE_LATENCY_MS_MAX: f32 = 1_000.0;
/// After a tick in which most replies were slow, credits aren't refilled for this long.
const CONGESTED_MS: u64 = 1_000;

/// A request in flight.
#[derive(Debug)]
struct Started {
    at: Millis,
    /// Whether so few were in flight that it measures the base latency.
    is_probe: bool,
}

#[derive(Debug, Default)]
pub(super) struct Window {
    in_flight: HashMap<RequestId, Started>,
    /// The credits that were taken, and haven't come back.
    debt: u32,
    /// Moving averages of the latency: of the probes, and of all requests.
    base_latency_ms: f32,
    mean_latency_ms: f32,
    /// Since the last tick: the slow replies minus the others.
    slow_lead: i64,
    congested_until: Millis,
    /// Decays with each tick, so that it approximates the starts of the last second.
    recent_starts: usize,
}

impl Window {
    /// Records the start of a request, if it may start.
    pub(super) fn try_start(&mut self, id: RequestId, now: Millis) -> bool {
        let is_probe = self.in_flight.len() < IN_FLIGHT_MIN;
        if !is_probe && self.debt + COST > CREDITS_MAX {
            return false;
        }

        self.debt = (self.debt + COST).min(CREDITS_MAX);
        self.recent_starts += 1;
        self.in_flight.insert(id, Started { at: now, is_probe });
        true
    }

    pub(super) fn record_reply(&mut self, id: RequestId, now: Millis) {
        let Some(Started { at, is_probe }) = self.in_flight.remove(&id) else { return };
        let latency_ms = now.since(at) as f32;

        self.mean_latency_ms += (latency_ms - self.mean_latency_ms) / 8.0;
        if is_probe {
            self.base_latency_ms +=
                (latency_ms.min(BASE_LATENCY_MS_MAX) - self.base_latency_ms) / 8.0;
        }

        // The base is a mean over near and far owners, so it gets a margin.
        let queueing_ms = latency_ms - 1.5 * self.base_latency_ms;
        let [is_fast, is_slow] = [queueing_ms < QUEUEING_MS[0], queueing_ms > QUEUEING_MS[1]];
        let returned = match (is_fast, is_slow) {
            (true, _) => 2 * COST,
            (_, true) => COST / 2,
            _ => COST,
        };
        self.debt = self.debt.saturating_sub(returned);
        self.slow_lead += if is_slow { 1 } else { -1 };
    }

    /// `is_late`: the thread is so busy that new requests would only queue.
    pub(super) fn tick(&mut self, is_late: bool, now: Millis) {
        if std::mem::take(&mut self.slow_lead) > 0 {
            self.congested_until = now + CONGESTED_MS;
        }
        if !is_late && now >= self.congested_until {
            self.debt = 0;
        }

        // After a failover, there may be no more probes that correct the base.
        if self.mean_latency_ms < self.base_latency_ms {
            self.base_latency_ms += (self.mean_latency_ms - self.base_latency_ms) / 64.0;
        }

        self.recent_starts -= self.recent_starts.div_ceil((1_000 / TICK_MS) as usize);
        if self.in_flight.is_empty() {
            self.in_flight.shrink_to(IN_FLIGHT_MIN);
        }
    }

    pub(super) fn starts_per_second(&self) -> usize {
        self.recent_starts
    }
}
