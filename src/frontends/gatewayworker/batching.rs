//! Decides when the thread lingers, which means that it waits briefly for more input; see [`orbweb_runtime::linger`].
//! The thread then reads, forwards and writes in batches: many messages for a client, or for another node, cost little
//! more than one.
use std::time::Duration;

use orbweb_runtime::linger;

/// How long the thread lingers, unless the operator configures more. At 3,000 messages a second, a batch then has three
/// or four.
pub(super) const LINGER: Duration = Duration::from_millis(1);
/// With more than one query per this many inputs, the thread doesn't linger. A PHP process blocks until it has its
/// response.
const INPUTS_PER_QUERY: u32 = 100;

/// Counts inputs towards lingering, except shortly after a query.
#[derive(Debug, Default)]
pub(super) struct BatchingPolicy {
    /// How many inputs must arrive before inputs count again.
    inputs_to_skip: u32,
}

impl BatchingPolicy {
    /// Records an input that can wait.
    pub(super) fn record_input(&mut self) {
        linger::record_arrivals(u32::from(self.count_input()));
    }

    fn count_input(&mut self) -> bool {
        let is_counted = self.inputs_to_skip == 0;
        self.inputs_to_skip = self.inputs_to_skip.saturating_sub(1);
        is_counted
    }

    /// Records a query, whose sender is blocked until the response arrives.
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
