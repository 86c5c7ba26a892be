//! The pace of long answers about one channel: each is paid for with a pause that grows with its length.
use crate::protocol::time::Millis;

/// Bytes of answers about one channel that all gateways together may ask its owner for in a millisecond. To
/// build and send them takes about a tenth of the owner's time.
const BYTES_PER_MS: u64 = 96 << 10;
/// Bytes that may be asked for without a pause, so that short pages of a history don't wait for each other.
const BURST_BYTES: u64 = 256 << 10;
/// The cost of an answer beside its content.
const RESPONSE_OVERHEAD_BYTES: u64 = 1 << 10;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct ReadThrottle {
    /// Bytes that aren't paid for yet.
    debt: u64,
    drained_at: Millis,
    /// Answers that are awaited.
    in_flight: u64,
    /// The longest answer since the last time when nothing was owed; 0 = none came yet.
    largest_response: u64,
}

impl ReadThrottle {
    /// Pays for the time that has passed; `nodes` share the owner's time.
    pub(super) fn advance(&mut self, now: Millis, nodes: usize) {
        let drained = now.since(self.drained_at) * BYTES_PER_MS / nodes.max(1) as u64;
        if drained > 0 {
            self.debt = self.debt.saturating_sub(drained);
            self.drained_at = now;
        }
        if self.debt + self.in_flight == 0 {
            self.largest_response = 0;
        }
    }

    /// Whether one more answer may be asked for. Until one has come, nobody knows how long they are.
    pub(super) fn allows(&self) -> bool {
        let expected = (self.in_flight + 1) * self.largest_response;
        match self.in_flight {
            0 => self.debt <= BURST_BYTES,
            _ => self.largest_response > 0 && self.debt + expected <= BURST_BYTES,
        }
    }

    /// An answer was asked for.
    pub(super) fn on_request(&mut self) {
        self.in_flight += 1;
    }

    /// An answer has come, or is awaited no longer.
    pub(super) fn on_response(&mut self, cost: usize) {
        let cost = cost as u64 + RESPONSE_OVERHEAD_BYTES;
        self.in_flight = self.in_flight.saturating_sub(1);
        self.largest_response = self.largest_response.max(cost);
        self.debt += cost;
    }

    /// Whether all is paid for.
    pub(super) fn has_no_debt(&self) -> bool {
        self.debt == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many answers of this length come within a second, if each comes at once.
    fn responses_per_second(bytes: usize, nodes: usize) -> u64 {
        let (mut throttle, mut responses) = (ReadThrottle::default(), 0);
        for now in 0..1_000 {
            throttle.advance(Millis(now), nodes);
            while throttle.allows() {
                throttle.on_request();
                throttle.on_response(bytes);
                responses += 1;
            }
        }
        responses
    }

    #[test]
    fn the_total_byte_rate_is_independent_of_the_response_size() {
        for bytes in [0, 40 << 10, 360 << 10, 22 << 20] {
            for nodes in [1, 3, 100] {
                let cost = bytes as u64 + RESPONSE_OVERHEAD_BYTES;
                let max = 1_000 * BYTES_PER_MS / nodes as u64 + BURST_BYTES + cost;
                let min = 999 * BYTES_PER_MS / nodes as u64;
                let got = responses_per_second(bytes, nodes) * cost;
                assert!((min..=max).contains(&got), "{bytes} bytes, {nodes} nodes: {got}");
            }
        }
    }

    #[test]
    fn the_first_response_determines_how_many_queries_may_be_in_flight() {
        let mut throttle = ReadThrottle::default();
        assert!(throttle.allows());
        throttle.on_request();
        assert!(!throttle.allows());
        throttle.on_response(40 << 10);
        let mut in_flight = 0;
        while throttle.allows() {
            throttle.on_request();
            in_flight += 1;
        }
        assert_eq!(in_flight, 5);
    }
}
