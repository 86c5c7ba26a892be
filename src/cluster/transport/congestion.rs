//! BBR with a ceiling on its window, like `inflight_hi` of BBR version 2.
//!
//! Quinn's BBR can send far more than a path carries. Its window grows with every acknowledgement until it first
//! measures the full bandwidth, which an idle link never does, and its estimate of that bandwidth never falls. The queue
//! of a narrow link drops the excess, which is then sent again.
use std::any::Any;
use std::sync::Arc;
use std::time::Instant;

use quinn::congestion::{BbrConfig, Controller, ControllerFactory};
use quinn_proto::RttEstimator;

/// A queue has overflowed if a round trip loses more than one in this many bytes. BBR is there to ignore lower rates.
const OVERFLOW_ONE_IN: u64 = 8;
/// Less than this, about eight packets, is chance at any rate.
const OVERFLOW_BYTES_MIN: u64 = 10_000;
/// The lowest ceiling: the initial window of the other algorithms.
const CEILING_MIN: u64 = 14_720;
/// For how many round trips the ceiling stays after an overflow. Each attempt to raise it may lose a fifth of one.
const HOLD_ROUNDS: u32 = 4;

/// Builds the controller of each path.
pub(super) struct BoundedBbrFactory;

impl ControllerFactory for BoundedBbrFactory {
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        let bbr = Arc::new(BbrConfig::default()).build(now, mtu);
        let ceiling = Ceiling::new(bbr.initial_window(), now);
        Box::new(BoundedBbr { bbr, ceiling })
    }
}

struct BoundedBbr {
    bbr: Box<dyn Controller>,
    ceiling: Ceiling,
}

/// Limits the bytes in flight by those that the path has delivered in one round trip.
#[derive(Clone, Copy)]
struct Ceiling {
    bytes: u64,
    /// The number of round trips since the last overflow; `None` before the first.
    rounds_since_overflow: Option<u32>,
    round: Round,
}

/// A round trip. It ends when a packet that was sent in it is acknowledged.
#[derive(Clone, Copy)]
struct Round {
    started_at: Instant,
    delivered: u64,
    lost: u64,
}

impl Ceiling {
    fn new(bytes: u64, now: Instant) -> Self {
        let round = Round { started_at: now, delivered: 0, lost: 0 };
        Self { bytes, rounds_since_overflow: None, round }
    }

    fn record_ack(&mut self, now: Instant, sent_at: Instant, bytes: u64) {
        if sent_at >= self.round.started_at {
            self.end_round();
            self.round = Round { started_at: now, delivered: 0, lost: 0 };
        }
        self.round.delivered += bytes;
    }

    fn end_round(&mut self) {
        let Round { delivered, lost, .. } = self.round;
        if lost >= OVERFLOW_BYTES_MIN && lost * OVERFLOW_ONE_IN > delivered + lost {
            // A short outage delivers nothing, and says little about the path.
            self.bytes = delivered.clamp(self.bytes / 2, self.bytes).max(CEILING_MIN);
            self.rounds_since_overflow = Some(0);
            return;
        }

        let raised = match self.rounds_since_overflow {
            None => 2 * delivered,
            Some(..HOLD_ROUNDS) => delivered,
            Some(_) => delivered + delivered / 4,
        };
        self.bytes = self.bytes.max(raised);
        self.rounds_since_overflow = self.rounds_since_overflow.map(|it| it.saturating_add(1));
    }
}

impl Controller for BoundedBbr {
    fn on_sent(&mut self, now: Instant, bytes: u64, last_packet_number: u64) {
        self.bbr.on_sent(now, bytes, last_packet_number);
    }

    fn on_ack(
        &mut self,
        now: Instant,
        sent: Instant,
        bytes: u64,
        app_limited: bool,
        rtt: &RttEstimator,
    ) {
        self.ceiling.record_ack(now, sent, bytes);
        self.bbr.on_ack(now, sent, bytes, app_limited, rtt);
    }

    fn on_end_acks(
        &mut self,
        now: Instant,
        in_flight: u64,
        app_limited: bool,
        largest_acked: Option<u64>,
    ) {
        self.bbr.on_end_acks(now, in_flight, app_limited, largest_acked);
    }

    fn on_congestion_event(
        &mut self,
        now: Instant,
        sent: Instant,
        is_persistent: bool,
        lost_bytes: u64,
    ) {
        self.ceiling.round.lost += lost_bytes;
        self.bbr.on_congestion_event(now, sent, is_persistent, lost_bytes);
    }

    fn on_mtu_update(&mut self, mtu: u16) {
        self.bbr.on_mtu_update(mtu);
    }

    fn window(&self) -> u64 {
        self.bbr.window().min(self.ceiling.bytes)
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(Self { bbr: self.bbr.clone_box(), ceiling: self.ceiling })
    }

    fn initial_window(&self) -> u64 {
        self.bbr.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}
