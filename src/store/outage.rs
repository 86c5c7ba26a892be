//! Tracks for how long this node hasn't been allowed to serve. After a while the store refuses requests at once, so
//! that callers know that they didn't run. A request that was sent would time out with an unknown outcome.
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::ownership::outlook::Outlook;
use crate::ownership::serving::DEGRADED_AFTER_MS;
use crate::protocol::ids::Incarnation;
use crate::protocol::time::{GIVEN_UP_MS, Millis};
use crate::tasks::lock;

const _: () = assert!(DEGRADED_AFTER_MS < GIVEN_UP_MS, "requests wait for a node to turn degraded");

/// See the module.
#[derive(Debug, Default)]
pub struct Outage {
    since: Mutex<Option<Millis>>,
    is_long: AtomicBool,
}

impl Outage {
    /// Takes the outlook of the node `me`. Call this several times a second.
    pub fn observe(&self, me: Incarnation, outlook: &Outlook, now: Millis) {
        // A node outside the view joins or drains, and passes its requests to the owners.
        let is_out = !outlook.serving.allowed() && outlook.view.contains(me);
        let mut since = lock(&self.since);
        *since = is_out.then(|| since.unwrap_or(now));
        let is_long = since.is_some_and(|since| now.since(since) >= GIVEN_UP_MS);
        self.is_long.store(is_long, Ordering::Relaxed);
    }

    /// Whether the node hasn't served for longer than a request would wait.
    pub(super) fn is_long(&self) -> bool {
        self.is_long.load(Ordering::Relaxed)
    }
}
