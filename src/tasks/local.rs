//! The same for tasks that stay on the thread of their caller.
use std::future::Future;

use tokio::task::{JoinHandle, spawn_local};

use crate::{register, supervised};

/// Starts a part.
pub fn spawn_critical(
    name: &'static str,
    task: impl Future<Output = ()> + 'static,
) -> JoinHandle<()> {
    register(name, spawn_local(supervised(name, true, task)))
}

/// Starts an errand.
pub fn spawn_background(
    name: &'static str,
    task: impl Future<Output = ()> + 'static,
) -> JoinHandle<()> {
    spawn_local(supervised(name, false, task))
}

/// Starts what serves a single client or call.
pub fn spawn_isolated<T: 'static>(task: impl Future<Output = T> + 'static) -> JoinHandle<T> {
    spawn_local(task)
}
