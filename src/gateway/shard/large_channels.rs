//! Subscribers of large channels, to which the shard writes a few at a time. They are sorted by the size of
//! the channel, so that a channel waits for others of about its size and not for a far larger one.
use std::collections::VecDeque;

use crate::gateway::connection::ConnectionKey;

/// Subscribers that the shard writes to before others have their turn: some 0.2 ms. A channel with more
/// subscribers on a shard is large.
pub(super) const WRITES_PER_SLICE: usize = 16;
/// The number of sizes. Each is twice the one before it, and the last has no limit. A connection has a bit
/// for each.
pub(super) const SIZE_CLASSES: usize = u16::BITS as usize;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct LargeChannelQueue {
    by_class: [VecDeque<ConnectionKey>; SIZE_CLASSES],
    /// How many connections were ever listed under each size.
    enqueued: [u64; SIZE_CLASSES],
    /// The sizes for which connections wait, a bit each.
    non_empty_classes: u16,
    /// The size that has its turn, and how many more connections the shard writes to in this turn.
    current_class: u32,
    writes_left: usize,
    /// The size that last had one of the turns that aren't for the smallest.
    round_robin_class: u32,
    serves_smallest: bool,
}

/// The size of a channel with so many subscribers on this shard; `None` if it isn't large.
pub(super) fn size_class_of(subscribers: usize) -> Option<usize> {
    let size_class = (subscribers / (WRITES_PER_SLICE + 1)).checked_ilog2()? as usize;
    Some(size_class.min(SIZE_CLASSES - 1))
}

impl LargeChannelQueue {
    /// Lists a connection under a size, unless its bits say that it is there.
    pub(super) fn push(&mut self, size_class: usize, key: ConnectionKey, flags: &mut u16) {
        if *flags & (1 << size_class) == 0 {
            *flags |= 1 << size_class;
            self.non_empty_classes |= 1 << size_class;
            self.by_class[size_class].push_back(key);
            self.enqueued[size_class] += 1;
        }
    }

    /// The next connection to write to, and the size under which it was listed.
    pub(super) fn pop(&mut self) -> Option<(ConnectionKey, usize)> {
        if self.writes_left == 0 || self.non_empty_classes & (1 << self.current_class) == 0 {
            self.next_slice();
        }
        self.writes_left -= 1;
        let size_class = self.current_class as usize;
        let class_queue = &mut self.by_class[size_class];
        let key = class_queue.pop_front()?;
        if class_queue.is_empty() {
            self.non_empty_classes &= !(1 << size_class);
        }
        Some((key, size_class))
    }

    /// Chooses the next size. Every other turn is for the smallest that waits. The others share the rest, so
    /// that none waits for ever.
    fn next_slice(&mut self) {
        self.writes_left = WRITES_PER_SLICE;
        self.serves_smallest = !self.serves_smallest;
        let others = self.non_empty_classes & !(1 << self.current_class);
        if self.serves_smallest || others == 0 {
            self.current_class = self.non_empty_classes.trailing_zeros() % u16::BITS;
        } else {
            let next = self.round_robin_class + 1;
            self.round_robin_class =
                (next + others.rotate_right(next).trailing_zeros()) % u16::BITS;
            self.current_class = self.round_robin_class;
        }
    }

    /// How many connections were ever listed under a size.
    pub(super) fn enqueued(&self, size_class: usize) -> u64 {
        self.enqueued[size_class]
    }

    /// How many of them had their turn. Each size keeps its order.
    pub(super) fn written(&self, size_class: usize) -> u64 {
        self.enqueued[size_class] - self.by_class[size_class].len() as u64
    }

    pub(super) fn is_empty(&self) -> bool {
        self.non_empty_classes == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push(queue: &mut LargeChannelQueue, subscribers: usize, first: usize, flags: &mut [u16]) {
        let size_class = size_class_of(subscribers).expect("a large one");
        for (n, flags) in flags.iter_mut().enumerate() {
            queue.push(size_class, ConnectionKey { index: first + n, generation: 0 }, flags);
        }
    }

    #[test]
    fn small_and_large_channels_do_not_starve_each_other() {
        let mut queue = LargeChannelQueue::default();
        push(&mut queue, 1_000, 0, &mut [0; 1_000]);
        let (mut large, mut small) = (0, 0);
        for _ in 0..50 {
            // The small channel gets as much as can be written meanwhile.
            push(&mut queue, 20, 5_000, &mut [0; 20]);
            for _ in 0..20 {
                let (key, _) = queue.pop().expect("both wait still");
                *if key.index < 1_000 { &mut large } else { &mut small } += 1;
            }
        }
        assert!(small >= 480 && large >= 480, "{small} of the small one, {large} of the large one");
    }

    #[test]
    fn no_size_class_starves_while_smaller_channels_keep_arriving() {
        let mut queue = LargeChannelQueue::default();
        for (n, subscribers) in [40, 80, 160].into_iter().enumerate() {
            push(&mut queue, subscribers, n * 1_000, &mut [0; 1_000]);
        }
        let mut writes = [0; 6];
        for _ in 0..20 {
            push(&mut queue, 20, 5_000, &mut [0; 2 * WRITES_PER_SLICE]);
            for _ in 0..4 * WRITES_PER_SLICE {
                let (key, _) = queue.pop().expect("all wait still");
                writes[key.index / 1_000] += 1;
            }
        }
        assert!(writes[..3].iter().all(|&writes| writes >= 10 * WRITES_PER_SLICE), "{writes:?}");
    }

    #[test]
    fn a_connection_is_queued_once_per_size_class_in_fifo_order() {
        let mut queue = LargeChannelQueue::default();
        let mut queued = [0; 40];
        for subscribers in [40, 40, 1_000, 45] {
            push(&mut queue, subscribers, 0, &mut queued);
        }
        let mut order = [const { Vec::new() }; SIZE_CLASSES];
        while let Some((key, size_class)) = queue.pop() {
            order[size_class].push(key.index);
        }
        assert!(queue.is_empty());
        let queued: Vec<_> = order.iter().filter(|order| !order.is_empty()).collect();
        assert_eq!(queued, [&Vec::from_iter(0..40); 2]);
    }

    #[test]
    fn size_classes_double() {
        let large = WRITES_PER_SLICE + 1;
        let size_classes =
            [WRITES_PER_SLICE, large, 2 * large - 1, 2 * large, 4 * large, usize::MAX]
                .map(size_class_of);
        assert_eq!(
            size_classes,
            [None, Some(0), Some(0), Some(1), Some(2), Some(SIZE_CLASSES - 1)]
        );
    }
}
