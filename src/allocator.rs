//! The allocator of the programs. That of the C library keeps what a crowd of clients took, in gaps that other data
//! doesn't fit into, so a node would outgrow `memory_max`. `.cargo/config.toml` sets how this one is compiled.
use std::time::Duration;

pub use rustfs_mimalloc::MiMalloc as Allocator;

/// How often freed pages go back to the system. If each went at once, long messages would take twice the CPU.
const PURGE_INTERVAL: Duration = Duration::from_millis(100);

/// Gives freed pages back to the system, and never returns. The allocator has no timer, so what one crowd has left would
/// add to what the next one takes. It needs a thread of its own: after a large crowd, it takes long.
pub(crate) fn purge_loop() {
    loop {
        std::thread::sleep(PURGE_INTERVAL);
        Allocator::arenas_purge();
    }
}
