//! `SCRIPT KILL`. Scripts run on threads of the process, so the process has the list of the long ones.
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use orbweb_runtime::tasks::lock;

/// A script can be killed after this time, so that the command hits no bystander.
pub(super) const KILLABLE_AFTER: Duration = Duration::from_millis(500);

static LONG_SCRIPTS: Mutex<Vec<Weak<AtomicBool>>> = Mutex::new(Vec::new());

/// Lists a long script for as long as it exists.
pub(super) struct KillFlag(Arc<AtomicBool>);

impl KillFlag {
    pub(super) fn register() -> Self {
        let flag = Arc::default();
        let mut scripts = lock(&LONG_SCRIPTS);
        scripts.retain(|script| script.strong_count() > 0);
        scripts.push(Arc::downgrade(&flag));
        Self(flag)
    }

    pub(super) fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// Aborts the long scripts of this node; they have written nothing yet. Returns whether there were any.
pub fn kill_long_scripts() -> bool {
    let flags: Vec<_> = lock(&LONG_SCRIPTS).iter().filter_map(Weak::upgrade).collect();
    for flag in &flags {
        flag.store(true, Ordering::Relaxed);
    }
    !flags.is_empty()
}
