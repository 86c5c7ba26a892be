//! Subscribers of large channels, to which the shard writes a few at a time. They are sorted by the size of
//! the channel, so that a channel waits for others of about its size and not for a far larger one.
use std::collections::VecDeque;

use crate::gateway::connection::ConnectionKey;

/// Subscribers that the shard writes to before others have their turn: some 0.2 ms. A channel with more
/// subscribers on a shard is large.
pub(super) const WRITES_A_TURN: usize = 16;
/// The number of sizes. Each is twice the one before it, and the last has no limit. A connection has a bit
/// for each.
pub(super) const SIZES: usize = u16::BITS as usize;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Crowds {
    by_size: [VecDeque<ConnectionKey>; SIZES],
    /// How many connections were ever listed under each size.
    listed: [u64; SIZES],
    /// The sizes for which connections wait, a bit each.
    waiting: u16,
    /// The size that has its turn, and how many more connections the shard writes to in this turn.
    turn: u32,
    left: usize,
    /// The size that last had one of the turns that aren't for the smallest.
    last: u32,
    smallest: bool,
}

/// The size of a channel with so many subscribers on this shard; `None` if it isn't large.
pub(super) fn size(subscribers: usize) -> Option<usize> {
    let size = (subscribers / (WRITES_A_TURN + 1)).checked_ilog2()? as usize;
    Some(size.min(SIZES - 1))
}

impl Crowds {
    /// Lists a connection under a size, unless its bits say that it is there.
    pub(super) fn push(&mut self, size: usize, key: ConnectionKey, listed: &mut u16) {
        if *listed & (1 << size) == 0 {
            *listed |= 1 << size;
            self.waiting |= 1 << size;
            self.by_size[size].push_back(key);
            self.listed[size] += 1;
        }
    }

    /// The next connection to write to, and the size under which it was listed.
    pub(super) fn pop(&mut self) -> Option<(ConnectionKey, usize)> {
        if self.left == 0 || self.waiting & (1 << self.turn) == 0 {
            self.next_turn();
        }
        self.left -= 1;
        let size = self.turn as usize;
        let crowd = &mut self.by_size[size];
        let key = crowd.pop_front()?;
        if crowd.is_empty() {
            self.waiting &= !(1 << size);
        }
        Some((key, size))
    }

    /// Chooses the next size. Every other turn is for the smallest that waits. The others share the rest, so
    /// that none waits for ever.
    fn next_turn(&mut self) {
        self.left = WRITES_A_TURN;
        self.smallest = !self.smallest;
        let others = self.waiting & !(1 << self.turn);
        if self.smallest || others == 0 {
            self.turn = self.waiting.trailing_zeros() % u16::BITS;
        } else {
            let next = self.last + 1;
            self.last = (next + others.rotate_right(next).trailing_zeros()) % u16::BITS;
            self.turn = self.last;
        }
    }

    /// How many connections were ever listed under a size.
    pub(super) fn listed(&self, size: usize) -> u64 {
        self.listed[size]
    }

    /// How many of them had their turn. Each size keeps its order.
    pub(super) fn written(&self, size: usize) -> u64 {
        self.listed[size] - self.by_size[size].len() as u64
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push(crowds: &mut Crowds, subscribers: usize, first: usize, listed: &mut [u16]) {
        let size = size(subscribers).expect("a large one");
        for (n, listed) in listed.iter_mut().enumerate() {
            crowds.push(size, ConnectionKey { index: first + n, generation: 0 }, listed);
        }
    }

    #[test]
    fn a_channel_does_not_wait_for_a_much_larger_one_nor_that_forever() {
        let mut crowds = Crowds::default();
        push(&mut crowds, 1_000, 0, &mut [0; 1_000]);
        let (mut large, mut small) = (0, 0);
        for _ in 0..50 {
            // The small channel gets as much as can be written meanwhile.
            push(&mut crowds, 20, 5_000, &mut [0; 20]);
            for _ in 0..20 {
                let (key, _) = crowds.pop().expect("both wait still");
                *if key.index < 1_000 { &mut large } else { &mut small } += 1;
            }
        }
        assert!(small >= 480 && large >= 480, "{small} of the small one, {large} of the large one");
    }

    #[test]
    fn none_is_forgotten_whenever_smaller_ones_come() {
        let mut crowds = Crowds::default();
        for (n, subscribers) in [40, 80, 160].into_iter().enumerate() {
            push(&mut crowds, subscribers, n * 1_000, &mut [0; 1_000]);
        }
        let mut had = [0; 6];
        for _ in 0..20 {
            push(&mut crowds, 20, 5_000, &mut [0; 2 * WRITES_A_TURN]);
            for _ in 0..4 * WRITES_A_TURN {
                let (key, _) = crowds.pop().expect("all wait still");
                had[key.index / 1_000] += 1;
            }
        }
        assert!(had[..3].iter().all(|&had| had >= 10 * WRITES_A_TURN), "{had:?}");
    }

    #[test]
    fn each_waits_once_with_each_size_and_those_of_a_size_keep_their_order() {
        let mut crowds = Crowds::default();
        let mut listed = [0; 40];
        for subscribers in [40, 40, 1_000, 45] {
            push(&mut crowds, subscribers, 0, &mut listed);
        }
        let mut order = [const { Vec::new() }; SIZES];
        while let Some((key, size)) = crowds.pop() {
            order[size].push(key.index);
        }
        assert!(crowds.is_empty());
        let listed: Vec<_> = order.iter().filter(|order| !order.is_empty()).collect();
        assert_eq!(listed, [&Vec::from_iter(0..40); 2]);
    }

    #[test]
    fn sizes_double() {
        let large = WRITES_A_TURN + 1;
        let sizes =
            [WRITES_A_TURN, large, 2 * large - 1, 2 * large, 4 * large, usize::MAX].map(size);
        assert_eq!(sizes, [None, Some(0), Some(0), Some(1), Some(2), Some(SIZES - 1)]);
    }
}
