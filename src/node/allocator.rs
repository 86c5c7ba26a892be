//! The global allocator of the binaries. The C library's allocator fragments after a burst of clients and keeps their
//! memory, so a node would exceed `memory_max`. `.cargo/config.toml` sets how this allocator is compiled.
use std::time::Duration;

pub use rustfs_mimalloc::MiMalloc as Allocator;

/// How often freed pages are returned to the OS. Returning each page immediately would double the CPU cost of large
/// messages.
const PURGE_INTERVAL: Duration = Duration::from_millis(100);

/// Periodically returns freed pages to the OS. It never returns. The allocator has no timer, so the memory left by one
/// burst of clients would add to that of the next. This needs its own thread, because a purge after a large burst is
/// slow. So is freeing the values of a large slot, which this thread does, too.
pub(crate) fn purge_loop() {
    loop {
        std::thread::sleep(PURGE_INTERVAL);
        orbweb_protocol::lazy_free::free_dropped();
        Allocator::arenas_purge();
    }
}

#[cfg(test)]
mod tests {
    use orbweb_runtime::memory::allocated_bytes;

    use super::*;

    #[test]
    fn the_memory_budget_knows_the_size_classes() {
        for len in 64..=64 << 10 {
            assert_eq!(allocated_bytes(len), Allocator::good_size(len), "{len}");
        }
        for len in (1..10 << 20).step_by(1_021) {
            assert!(allocated_bytes(len) >= Allocator::good_size(len), "{len}");
        }
    }
}
