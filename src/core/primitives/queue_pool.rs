//! Reusable allocations for the queues of slots. Most of these queues are empty most of the time. If each kept its
//! allocation, thousands of slots would hold megabytes; if each freed it, every operation would allocate.
use std::collections::VecDeque;

/// The maximum number of spare queues: about as many slots as have operations in flight on a busy node.
const QUEUES_MAX: usize = 1_024;
/// A queue that has grown beyond this capacity is freed.
const CAPACITY_MAX: usize = 4;

/// Empty queues that have an allocation.
#[derive(Debug)]
pub struct QueuePool<T>(Vec<VecDeque<T>>);

impl<T> Default for QueuePool<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T> QueuePool<T> {
    /// Gives a queue an allocation, unless it has one.
    pub fn provide(&mut self, queue: &mut VecDeque<T>) {
        if queue.capacity() == 0 {
            *queue = self.0.pop().unwrap_or_else(|| VecDeque::with_capacity(1));
        }
    }

    /// Takes the allocation of a queue, if it is empty.
    pub fn reclaim(&mut self, queue: &mut VecDeque<T>) {
        if queue.is_empty() {
            let spare = std::mem::take(queue);
            if (1..=CAPACITY_MAX).contains(&spare.capacity()) && self.0.len() < QUEUES_MAX {
                self.0.push(spare);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_small_and_empty_queues_are_reused() {
        let (mut pool, mut in_use) = (QueuePool::default(), VecDeque::from([7]));
        pool.reclaim(&mut VecDeque::with_capacity(CAPACITY_MAX));
        pool.reclaim(&mut VecDeque::with_capacity(CAPACITY_MAX + 1));
        pool.reclaim(&mut in_use);
        pool.provide(&mut in_use);
        assert_eq!(in_use, [7]);
        let mut new = [VecDeque::new(), VecDeque::new()];
        for queue in new.iter_mut() {
            pool.provide(queue);
        }
        assert_eq!(new.map(|queue| queue.capacity()), [CAPACITY_MAX, 1]);
    }
}
