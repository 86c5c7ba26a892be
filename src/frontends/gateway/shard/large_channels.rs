//! A fair write queue for the subscribers of large channels, which the shard writes to in time slices. Channels are
//! grouped in size classes, so that a channel waits for others of similar size and not for a far larger one.
use std::collections::VecDeque;

use crate::connection::ConnectionKey;

/// The number of subscribers that the shard writes to before it yields: about 0.2 ms. A channel with more subscribers
/// on one shard is large.
pub(super) const WRITES_PER_SLICE: usize = 16;
/// The number of size classes. Each is twice as large as the previous one, and the last is unbounded. A connection has
/// one flag bit for each.
pub(super) const SIZE_CLASSES: usize = u16::BITS as usize;

/// One FIFO queue of connections for each size class.
#[derive(Debug, Default)]
pub(super) struct LargeChannelQueue {
    by_class: [VecDeque<ConnectionKey>; SIZE_CLASSES],
    /// The total number of connections ever queued in each class.
    enqueued: [u64; SIZE_CLASSES],
    /// A bitmask of the classes that have queued connections.
    non_empty_classes: u16,
    /// The class of the current time slice, and the number of writes left in it.
    current_class: u32,
    writes_left: usize,
    /// The class that last got a round-robin slice.
    round_robin_class: u32,
    /// Whether the current time slice goes to the smallest non-empty class. It alternates.
    serves_smallest: bool,
}

/// The size class of a channel with this many subscribers on this shard; `None` if the channel isn't large.
pub(super) fn size_class_of(subscribers: usize) -> Option<usize> {
    let size_class = (subscribers / (WRITES_PER_SLICE + 1)).checked_ilog2()? as usize;
    Some(size_class.min(SIZE_CLASSES - 1))
}

impl LargeChannelQueue {
    /// Queues a connection in a size class, unless its flags show that it is already queued there.
    pub(super) fn push(&mut self, size_class: usize, key: ConnectionKey, flags: &mut u16) {
        if *flags & (1 << size_class) == 0 {
            *flags |= 1 << size_class;
            self.non_empty_classes |= 1 << size_class;
            self.by_class[size_class].push_back(key);
            self.enqueued[size_class] += 1;
        }
    }

    /// The next connection to write to, and its size class.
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

    /// Selects the next size class. Every other slice goes to the smallest non-empty class. The other classes share the
    /// remaining slices round-robin, so that none starves.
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

    /// The total number of connections ever queued in a size class.
    pub(super) fn enqueued(&self, size_class: usize) -> u64 {
        self.enqueued[size_class]
    }

    /// The total number of connections ever popped from a size class. Each class is FIFO.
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
        let size_class = size_class_of(subscribers).expect("a large channel");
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
            // Refill the small channel as fast as the shard can write.
            push(&mut queue, 20, 5_000, &mut [0; 20]);
            for _ in 0..20 {
                let (key, _) = queue.pop().expect("both channels are still queued");
                *if key.index < 1_000 { &mut large } else { &mut small } += 1;
            }
        }
        assert!(
            small >= 480 && large >= 480,
            "writes: {small} small channel, {large} large channel"
        );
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
                let (key, _) = queue.pop().expect("all channels are still queued");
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
