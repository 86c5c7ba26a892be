//! Starts the tasks and threads of a node, so that none ends unnoticed. Lints forbid to start them in another way.
//!
//! - A *part* never ends. If it does, the node can't go on: [`broken`] tells it, and the process ends.
//! - An *errand* ends by itself. If it panics, that counts as the end of a part.
//! - What serves a *single* client or call may fail alone. The log tells of its panic.
#![forbid(unsafe_code)]
pub mod local;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::VecDeque;
use std::fmt;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;

use thiserror::Error;
use tokio::sync::Notify;
use tokio::task::{AbortHandle, JoinHandle};

/// Most ends that wait to be told. The first one matters.
const EXITS_MAX: usize = 1_000;

/// The parts that have ended. A process has one node, except in tests.
static EXITS: Mutex<VecDeque<TaskExit>> = Mutex::new(VecDeque::new());
/// Wakes the caller of [`broken`].
static EXIT_NOTIFY: Notify = Notify::const_new();
/// The tasks that are parts.
static CRITICAL_TASKS: Mutex<Vec<(&'static str, AbortHandle)>> = Mutex::new(Vec::new());

/// A part of the node has ended, without which it can't go on.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error("its part {name:?} has {}", if *panicked { "panicked" } else { "ended" })]
pub struct TaskExit {
    /// The name of the part.
    pub name: String,
    /// Whether it has panicked.
    pub panicked: bool,
}

/// Waits until a part has ended. Each is told once.
pub async fn next_exit() -> TaskExit {
    loop {
        if let Some(exit) = lock(&EXITS).pop_front() {
            return exit;
        }
        EXIT_NOTIFY.notified().await;
    }
}

/// The first panic that wasn't told yet. While a node stops, its parts end, and only panics are faults.
pub fn take_panic() -> Option<TaskExit> {
    lock(&EXITS).drain(..).find(|exit| exit.panicked)
}

/// The parts that run now. Tests end them.
pub fn critical_tasks() -> Vec<(&'static str, AbortHandle)> {
    let mut tasks = lock(&CRITICAL_TASKS);
    tasks.retain(|(_, task)| !task.is_finished());
    tasks.clone()
}

/// Starts a part.
pub fn spawn_critical(
    name: &'static str,
    task: impl Future<Output = ()> + Send + 'static,
) -> JoinHandle<()> {
    register(name, tokio::spawn(supervised(name, true, task)))
}

/// Starts an errand.
pub fn spawn_background(
    name: &'static str,
    task: impl Future<Output = ()> + Send + 'static,
) -> JoinHandle<()> {
    tokio::spawn(supervised(name, false, task))
}

/// Starts what serves a single client or call.
pub fn spawn_isolated<T: Send + 'static>(
    task: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    tokio::spawn(task)
}

/// Starts a part that has a thread of its own.
pub fn spawn_critical_thread(name: String, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let guard = ExitGuard { name: name.clone().into(), is_critical: true };
    spawn_optional_thread(&name, move || {
        let _guard = guard;
        work();
    })
}

/// Starts a thread that the node can do without.
pub fn spawn_optional_thread(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    thread::Builder::new().name(name.to_owned()).spawn(work).map(drop)
}

/// A task that isn't running yet.
pub type BoxedTask = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Starts the tasks in which a node decides: its cores and its membership. A simulation passes its own function, which
/// can make all of a node stand still.
#[derive(Clone)]
pub struct Spawner(Arc<dyn Fn(BoxedTask) -> JoinHandle<()> + Send + Sync>);

impl Spawner {
    /// Starts each task with this function.
    pub fn new(spawn: impl Fn(BoxedTask) -> JoinHandle<()> + Send + Sync + 'static) -> Self {
        Self(Arc::new(spawn))
    }

    /// Starts a part; must be called on a runtime.
    pub fn spawn_critical(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> JoinHandle<()> {
        register(name, self.spawn_isolated(supervised(name, true, task)))
    }

    /// Starts an errand; must be called on a runtime.
    pub fn spawn_background(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> JoinHandle<()> {
        self.spawn_isolated(supervised(name, false, task))
    }

    /// Starts a task that may fail alone; must be called on a runtime.
    pub fn spawn_isolated(
        &self,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> JoinHandle<()> {
        (self.0)(Box::pin(task))
    }
}

impl Default for Spawner {
    /// Starts tasks on the tokio runtime of the caller.
    fn default() -> Self {
        Self::new(tokio::spawn)
    }
}

impl fmt::Debug for Spawner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Tasks")
    }
}

/// Belongs to a task or thread, and tells of its end.
struct ExitGuard {
    name: Cow<'static, str>,
    /// Whether it may end only by a panic.
    is_critical: bool,
}

impl Drop for ExitGuard {
    fn drop(&mut self) {
        let panicked = thread::panicking();
        if panicked || self.is_critical {
            let mut exits = lock(&EXITS);
            if exits.len() < EXITS_MAX {
                exits.push_back(TaskExit { name: self.name.to_string(), panicked });
            }
            EXIT_NOTIFY.notify_one();
        }
    }
}

/// A task that is watched from here on, even if it never runs.
fn supervised(
    name: &'static str,
    is_critical: bool,
    task: impl Future<Output = ()>,
) -> impl Future<Output = ()> {
    let guard = ExitGuard { name: name.into(), is_critical };
    // Without the box, the block would have room for it twice: before its first poll, and after.
    let task = Box::pin(task);
    async move {
        let _guard = guard;
        task.await;
    }
}

fn register(name: &'static str, task: JoinHandle<()>) -> JoinHandle<()> {
    let mut tasks = lock(&CRITICAL_TASKS);
    tasks.retain(|(_, task)| !task.is_finished());
    tasks.push((name, task.abort_handle()));
    task
}

/// Takes a lock, even if a task has panicked while it held it. What the lock guards is sound after every step.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
