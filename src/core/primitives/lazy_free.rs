//! Lets a background thread free large containers, so that the thread that drops one doesn't pause.
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

/// Freeing a container with more entries takes milliseconds.
pub const FREED_INLINE_MAX: usize = 16_384;

static DEFERS_FREEING: AtomicBool = AtomicBool::new(false);
static DROPPED: Mutex<Vec<Box<dyn Send>>> = Mutex::new(Vec::new());

/// Leaves a container to [`free_dropped`]. In a process that has never called that, frees it at once.
pub fn free_later(container: impl Send + 'static) {
    if DEFERS_FREEING.load(Ordering::Relaxed) {
        DROPPED.lock().unwrap_or_else(PoisonError::into_inner).push(Box::new(container));
    }
}

/// Frees the containers that were dropped since the last call. From the first call on, no other thread frees one. So a
/// process that calls this must do so periodically.
pub fn free_dropped() {
    DEFERS_FREEING.store(true, Ordering::Relaxed);
    let dropped = std::mem::take(&mut *DROPPED.lock().unwrap_or_else(PoisonError::into_inner));
    drop(dropped);
}
