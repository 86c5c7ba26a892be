//! Tells the thread when waiting a moment pays; see [`crate::linger`]. Then it reads, hands on and writes together what
//! came meanwhile: many messages for a client, or for another node, cost little more than one.
use std::time::Duration;

use crate::linger;

/// How long the thread waits, unless the operator wants it longer. At 3,000 messages a second, it then finds three or four at once.
pub(super) const LINGER: Duration = Duration::from_millis(1);
/// With more than one question among so many things that come, the thread doesn't wait. A PHP process does nothing
/// else until it has its answer.
const INPUTS_PER_QUERY: u32 = 100;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct BatchingPolicy {
    /// So many things must come before they count again.
    inputs_to_skip: u32,
}

impl BatchingPolicy {
    /// Something has come that can wait.
    pub(super) fn record_input(&mut self) {
        linger::record_arrivals(u32::from(self.count_input()));
    }

    fn count_input(&mut self) -> bool {
        let is_counted = self.inputs_to_skip == 0;
        self.inputs_to_skip = self.inputs_to_skip.saturating_sub(1);
        is_counted
    }

    /// Somebody waits for an answer.
    pub(super) fn record_query(&mut self) {
        self.inputs_to_skip = INPUTS_PER_QUERY;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frequent_queries_prevent_lingering() {
        let mut policy = BatchingPolicy::default();
        let mut counted = |between: u32| {
            let each = |_| {
                policy.record_query();
                (0..between).filter(|_| policy.count_input()).count()
            };
            (0..10).map(each).sum::<usize>()
        };
        assert_eq!(counted(INPUTS_PER_QUERY), 0);
        assert_eq!(counted(10 * INPUTS_PER_QUERY), 10 * 9 * INPUTS_PER_QUERY as usize);
    }
}
