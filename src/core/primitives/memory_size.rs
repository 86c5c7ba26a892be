//! Estimates of the memory that stored data uses.

/// Bytes that the allocator adds to each allocation for its header and for rounding.
pub const ALLOC_OVERHEAD: usize = 16;

/// A value that can report its memory usage, including its own size.
pub trait MemorySize {
    /// The current size in bytes. This runs on every change, so it must be fast.
    fn memory_size(&self) -> usize;
}
