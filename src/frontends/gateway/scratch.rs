//! A reusable buffer for messages that are encoded, and then copied into a frame of the exact size.
use std::cell::Cell;
use std::ops::{Deref, DerefMut};

/// A larger buffer is freed after its use: few messages need it.
const KEPT_BYTES_MAX: usize = 16 << 10;

thread_local! {
    static SPARE: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// A buffer that starts empty, with the capacity of an earlier one on this thread.
#[derive(Debug)]
pub(crate) struct ScratchBuffer(Vec<u8>);

impl Default for ScratchBuffer {
    fn default() -> Self {
        Self(SPARE.take())
    }
}

impl Drop for ScratchBuffer {
    fn drop(&mut self) {
        if (1..=KEPT_BYTES_MAX).contains(&self.0.capacity()) {
            self.0.clear();
            // This fails only while the thread exits.
            _ = SPARE.try_with(|spare| spare.set(std::mem::take(&mut self.0)));
        }
    }
}

impl Deref for ScratchBuffer {
    type Target = Vec<u8>;

    fn deref(&self) -> &Vec<u8> {
        &self.0
    }
}

impl DerefMut for ScratchBuffer {
    fn deref_mut(&mut self) -> &mut Vec<u8> {
        &mut self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_buffer_is_empty_and_keeps_only_a_small_capacity() {
        ScratchBuffer::default().extend_from_slice(&[7; 100]);
        let (mut reused, other) = (ScratchBuffer::default(), ScratchBuffer::default());
        assert!(reused.is_empty() && reused.capacity() >= 100 && other.capacity() == 0);
        reused.resize(KEPT_BYTES_MAX + 1, 7);
        drop((reused, other));
        assert_eq!(ScratchBuffer::default().capacity(), 0);
    }
}
