//! Numbers for clients. Nodes at one address must not give two clients the same one, so each node takes whole blocks of
//! numbers that no other uses. It draws them at random: nodes that don't see each other then hardly ever take the same
//! block, and an id of long ago names nobody.
use std::collections::BTreeMap;

/// The block of a number.
pub(in crate::gatewayworker) fn block_of(id: u32) -> u16 {
    (id >> 16) as u16
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct IdAllocator {
    /// The block from which new clients get numbers, and how many it has given.
    current: Option<(u16, u32)>,
    /// The block that comes next. Others hear of it long before a client has a number of it.
    reserved: Option<u16>,
    /// How many clients have numbers of each block.
    blocks: BTreeMap<u16, u32>,
}

impl IdAllocator {
    /// For tests: begins with this block, and goes on with the next one.
    #[cfg(test)]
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

    /// The number of a new client.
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

    /// Draws the block that comes next, if that isn't done. Returns what others must hear of.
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
        // PHP takes the number 0 for none.
        let free = candidates.find(|block| *block != 0 && !self.owns(*block) && !is_taken(*block));
        free.unwrap_or(first)
    }

    /// A client has gone. Returns whether this node uses its block no more.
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

    /// Gives no more numbers of a block. Returns whether clients have some of it.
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
                assert!(seen.iter().all(|id| block_of(*id) != block), "it comes later");
            }
        }
        assert_eq!(allocator.blocks().len(), 5, "one of them is spare");
        let released = seen.iter().filter(|id| allocator.release(**id));
        assert_eq!(released.count(), 3, "one block is open");
        assert_eq!(allocator.blocks().len(), 2);
    }
}
