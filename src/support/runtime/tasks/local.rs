//! The same spawn functions for `!Send` tasks, which stay on the caller's thread.
use std::future::Future;
use std::pin::Pin;

use tokio::task::{JoinHandle, spawn_local};

use crate::tasks::{register, supervised};

/// Spawns a critical task.
pub fn spawn_critical(
    name: &'static str,
    task: impl Future<Output = ()> + 'static,
) -> JoinHandle<()> {
    register(name, spawn_boxed(Box::pin(supervised(name, true, task))))
}

/// Spawns a background task.
pub fn spawn_background(
    name: &'static str,
    task: impl Future<Output = ()> + 'static,
) -> JoinHandle<()> {
    spawn_boxed(Box::pin(supervised(name, false, task)))
}

fn spawn_boxed(task: Pin<Box<dyn Future<Output = ()>>>) -> JoinHandle<()> {
    spawn_local(task)
}

/// Spawns an isolated task, which serves a single client or call.
pub fn spawn_isolated<T: 'static>(task: impl Future<Output = T> + 'static) -> JoinHandle<T> {
    spawn_local(task)
}
