//! The pace of long answers about one channel: each is paid for with a pause that grows with its length.
use crate::protocol::time::Millis;

/// Bytes of answers about one channel that all gateways together may ask its owner for in a millisecond. To
/// build and send them takes about a tenth of the owner's time.
const BYTES_A_MS: u64 = 96 << 10;
/// Bytes that may be asked for without a pause, so that short pages of a history don't wait for each other.
const FREE_BYTES: u64 = 256 << 10;
/// The cost of an answer beside its content.
const ANSWER_BYTES: u64 = 1 << 10;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct ReadPace {
    /// Bytes that aren't paid for yet.
    owed: u64,
    paid: Millis,
    /// Answers that are awaited.
    awaited: u64,
    /// The longest answer since the last time when nothing was owed; 0 = none came yet.
    longest: u64,
}

impl ReadPace {
    /// Pays for the time that has passed; `nodes` share the owner's time.
    pub(super) fn pass(&mut self, now: Millis, nodes: usize) {
        let paid = now.since(self.paid) * BYTES_A_MS / nodes.max(1) as u64;
        if paid > 0 {
            self.owed = self.owed.saturating_sub(paid);
            self.paid = now;
        }
        if self.owed + self.awaited == 0 {
            self.longest = 0;
        }
    }

    /// Whether one more answer may be asked for. Until one has come, nobody knows how long they are.
    pub(super) fn allows(&self) -> bool {
        let expected = (self.awaited + 1) * self.longest;
        match self.awaited {
            0 => self.owed <= FREE_BYTES,
            _ => self.longest > 0 && self.owed + expected <= FREE_BYTES,
        }
    }

    /// An answer was asked for.
    pub(super) fn begin(&mut self) {
        self.awaited += 1;
    }

    /// An answer has come, or is awaited no longer.
    pub(super) fn end(&mut self, cost: usize) {
        let cost = cost as u64 + ANSWER_BYTES;
        self.awaited = self.awaited.saturating_sub(1);
        self.longest = self.longest.max(cost);
        self.owed += cost;
    }

    /// Whether all is paid for.
    pub(super) fn is_paid(&self) -> bool {
        self.owed == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many answers of this length come within a second, if each comes at once.
    fn in_a_second(bytes: usize, nodes: usize) -> u64 {
        let (mut pace, mut answers) = (ReadPace::default(), 0);
        for now in 0..1_000 {
            pace.pass(Millis(now), nodes);
            while pace.allows() {
                pace.begin();
                pace.end(bytes);
                answers += 1;
            }
        }
        answers
    }

    #[test]
    fn all_nodes_together_get_so_many_bytes_however_long_the_answers_are() {
        for bytes in [0, 40 << 10, 360 << 10, 22 << 20] {
            for nodes in [1, 3, 100] {
                let cost = bytes as u64 + ANSWER_BYTES;
                let most = 1_000 * BYTES_A_MS / nodes as u64 + FREE_BYTES + cost;
                let least = 999 * BYTES_A_MS / nodes as u64;
                let got = in_a_second(bytes, nodes) * cost;
                assert!((least..=most).contains(&got), "{bytes} bytes, {nodes} nodes: {got}");
            }
        }
    }

    #[test]
    fn the_first_answer_tells_how_many_may_be_awaited_at_once() {
        let mut pace = ReadPace::default();
        assert!(pace.allows());
        pace.begin();
        assert!(!pace.allows());
        pace.end(40 << 10);
        let mut awaited = 0;
        while pace.allows() {
            pace.begin();
            awaited += 1;
        }
        assert_eq!(awaited, 5);
    }
}
