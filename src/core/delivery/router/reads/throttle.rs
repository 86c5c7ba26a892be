//! A leaky-bucket rate limiter for the expensive reads of one channel. Each response adds its size to a debt that
//! drains over time, so a larger response causes a longer delay.
use orbweb_protocol::time::Millis;

/// The response bytes per millisecond that all requesters together may request for one channel. Building and sending them
/// takes about a tenth of the owner's time.
const BYTES_PER_MS: u64 = 96 << 10;
/// The bytes that may be requested without a delay, so that small pages of a history don't wait for each other.
const BURST_BYTES: u64 = 256 << 10;
/// The fixed cost of a response, in addition to its content.
const RESPONSE_OVERHEAD_BYTES: u64 = 1 << 10;

/// The rate limiter of one channel.
#[derive(Debug, Default)]
pub(super) struct ReadThrottle {
    /// The bytes that haven't drained yet.
    debt: u64,
    drained_at: Millis,
    /// The number of queries in flight.
    in_flight: u64,
    /// The largest response since the throttle was last idle; 0 if there was none.
    largest_response: u64,
}

impl ReadThrottle {
    /// Drains the debt for the elapsed time. `nodes` is the number of nodes that share the owner's time.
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

    /// Whether another query may be sent. The response size is unknown until the first response arrives.
    pub(super) fn allows(&self) -> bool {
        let expected = (self.in_flight + 1) * self.largest_response;
        match self.in_flight {
            0 => self.debt <= BURST_BYTES,
            _ => self.largest_response > 0 && self.debt + expected <= BURST_BYTES,
        }
    }

    /// Records that a query was sent.
    pub(super) fn on_request(&mut self) {
        self.in_flight += 1;
    }

    /// Records that a response has arrived, or that its query has failed.
    pub(super) fn on_response(&mut self, cost: usize) {
        let cost = cost as u64 + RESPONSE_OVERHEAD_BYTES;
        self.in_flight = self.in_flight.saturating_sub(1);
        self.largest_response = self.largest_response.max(cost);
        self.debt += cost;
    }

    /// Whether the debt has fully drained.
    pub(super) fn has_no_debt(&self) -> bool {
        self.debt == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many responses of this size are allowed in one second, with zero latency.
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
