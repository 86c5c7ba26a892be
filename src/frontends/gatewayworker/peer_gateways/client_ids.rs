//! Allocates client IDs. Nodes that share an address must not give two clients the same ID, so each node takes whole
//! blocks of IDs that no other node uses. Blocks are chosen at random: partitioned nodes then rarely take the same
//! block, and a stale ID refers to no client.
use std::collections::BTreeMap;

/// The block that an ID belongs to.
pub(crate) fn block_of(id: u32) -> u16 {
    (id >> 16) as u16
}

/// Allocates client IDs from the blocks that this node owns.
#[derive(Debug, Default)]
pub(super) struct IdAllocator {
    /// The block from which new IDs are allocated, and how many it has supplied.
    current: Option<(u16, u32)>,
    /// The next block. Peers learn of it long before a client gets an ID from it.
    reserved: Option<u16>,
    /// The number of clients in each block.
    blocks: BTreeMap<u16, u32>,
}

impl IdAllocator {
    /// For tests and simulations: starts with this block, and continues with the next one.
    pub(super) fn starting_at(block: u16) -> Self {
        let blocks = [block, block + 1].map(|block| (block, 0)).into();
        Self { current: Some((block, 0)), reserved: Some(block + 1), blocks }
    }

    /// Whether this node uses a block.
    pub(super) fn owns(&self, block: u16) -> bool {
        self.blocks.contains_key(&block)
    }

    pub(super) fn blocks(&self) -> Vec<u16> {
        self.blocks.keys().copied().collect()
    }

    /// Allocates the ID of a new client.
    pub(super) fn allocate(&mut self, is_taken: impl Fn(u16) -> bool) -> u32 {
        let (block, allocated) = self.current.unwrap_or_else(|| {
            let block = self.reserved.take().unwrap_or_else(|| self.random_free_block(is_taken));
            (block, 0)
        });
        self.current =
            Some((block, allocated + 1)).filter(|(_, allocated)| *allocated <= u32::from(u16::MAX));
        *self.blocks.entry(block).or_default() += 1;
        u32::from(block) << 16 | allocated
    }

    /// Reserves the next block, unless one is reserved. Returns the block to advertise to peers.
    pub(super) fn reserve_block(&mut self, is_taken: impl Fn(u16) -> bool) -> Option<u16> {
        if self.reserved.is_some() {
            return None;
        }
        let block = self.random_free_block(is_taken);
        self.blocks.insert(block, 0);
        self.reserved = Some(block);
        self.reserved
    }

    fn random_free_block(&self, is_taken: impl Fn(u16) -> bool) -> u16 {
        let first = rand::random::<u16>();
        let mut candidates = (0..=u16::MAX).map(|step| first.wrapping_add(step));
        // PHP treats the ID 0 as no client.
        let free = candidates.find(|block| *block != 0 && !self.owns(*block) && !is_taken(*block));
        free.unwrap_or(first)
    }

    /// Releases an ID. Returns whether this also released its block.
    pub(super) fn release(&mut self, id: u32) -> bool {
        let block = block_of(id);
        let Some(clients) = self.blocks.get_mut(&block) else { return false };
        *clients -= 1;
        let is_unused = *clients == 0 && self.current.is_none_or(|(current, _)| current != block);
        if is_unused {
            self.blocks.remove(&block);
        }
        is_unused
    }

    /// Stops allocating from a block. Returns whether clients still have IDs from it.
    pub(super) fn retire_block(&mut self, block: u16) -> bool {
        self.current.take_if(|(current, _)| *current == block);
        self.reserved.take_if(|reserved| *reserved == block);
        if self.blocks.get(&block) == Some(&0) {
            self.blocks.remove(&block);
        }
        self.owns(block)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn ids_come_from_blocks_that_no_peer_uses() {
        let (mut allocator, mut seen) = (IdAllocator::default(), BTreeSet::new());
        let is_taken = |block: u16| !block.is_multiple_of(1_000);
        for _ in 0..200_000 {
            let id = allocator.allocate(is_taken);
            assert!(id > 0 && block_of(id).is_multiple_of(1_000) && seen.insert(id));
            if let Some(block) = allocator.reserve_block(is_taken) {
                assert!(
                    seen.iter().all(|id| block_of(*id) != block),
                    "the reserved block is unused"
                );
            }
        }
        assert_eq!(allocator.blocks().len(), 5, "one of them is reserved");
        let released = seen.iter().filter(|id| allocator.release(**id));
        assert_eq!(released.count(), 3, "the current block is kept");
        assert_eq!(allocator.blocks().len(), 2);
    }
}
