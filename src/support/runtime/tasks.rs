//! Spawns and supervises the tasks and threads of a node, so that none exits unnoticed. Lints forbid spawning them in
//! any other way.
//!
//! - A *critical* task never exits. If it does, the node can't continue: [`next_exit`] reports it, and the process exits.
//! - A *background* task may finish on its own. If it panics, that counts as the exit of a critical task.
//! - An *isolated* task serves a single client or call and may fail alone. Its panic is logged.
#![cfg_attr(not(test), expect(clippy::disallowed_methods, reason = "this module wraps them"))]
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

/// Maximum number of queued exits. Only the first one matters.
const EXITS_MAX: usize = 1_000;

/// The exits that haven't been reported yet. A process runs one node, except in tests.
static EXITS: Mutex<VecDeque<TaskExit>> = Mutex::new(VecDeque::new());
/// Wakes the caller of [`next_exit`].
static EXIT_NOTIFY: Notify = Notify::const_new();
static CRITICAL_TASKS: Mutex<Vec<(&'static str, AbortHandle)>> = Mutex::new(Vec::new());

/// A critical task has exited, or a background task has panicked. The node can't continue.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error("its task {name:?} has {}", if *panicked { "panicked" } else { "exited" })]
pub struct TaskExit {
    /// The name of the task.
    pub name: String,
    /// Whether it has panicked.
    pub panicked: bool,
}

/// Waits for the next fatal exit of a task. Each exit is reported once.
pub async fn next_exit() -> TaskExit {
    loop {
        if let Some(exit) = lock(&EXITS).pop_front() {
            return exit;
        }
        EXIT_NOTIFY.notified().await;
    }
}

/// Drains the unreported exits and returns the first panic among them. During shutdown, critical tasks exit normally,
/// so only panics are errors.
pub fn take_panic() -> Option<TaskExit> {
    lock(&EXITS).drain(..).find(|exit| exit.panicked)
}

/// The critical tasks that are running. Tests abort them.
pub fn critical_tasks() -> Vec<(&'static str, AbortHandle)> {
    let mut tasks = lock(&CRITICAL_TASKS);
    tasks.retain(|(_, task)| !task.is_finished());
    tasks.clone()
}

/// Spawns a critical task.
pub fn spawn_critical(
    name: &'static str,
    task: impl Future<Output = ()> + Send + 'static,
) -> JoinHandle<()> {
    register(name, spawn_boxed(Box::pin(supervised(name, true, task))))
}

/// Spawns a background task.
pub fn spawn_background(
    name: &'static str,
    task: impl Future<Output = ()> + Send + 'static,
) -> JoinHandle<()> {
    spawn_boxed(Box::pin(supervised(name, false, task)))
}

/// The compiler copies tokio's code for tasks for each type of future. A long-lived task can afford a box instead.
fn spawn_boxed(task: BoxedTask) -> JoinHandle<()> {
    tokio::spawn(task)
}

/// Spawns an isolated task, which serves a single client or call.
pub fn spawn_isolated<T: Send + 'static>(
    task: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    tokio::spawn(task)
}

/// Spawns a critical thread: the node can't continue without it.
pub fn spawn_critical_thread(name: String, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let guard = ExitGuard { name: name.clone().into(), is_critical: true };
    spawn_optional_thread(&name, move || {
        let _guard = guard;
        work();
    })
}

/// Spawns a thread that the node can do without.
pub fn spawn_optional_thread(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    thread::Builder::new().name(name.to_owned()).spawn(work).map(drop)
}

/// A task that hasn't been spawned yet.
pub type BoxedTask = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Spawns the tasks that make a node's decisions: its state machines and its membership. A simulation passes its own
/// spawn function, which can pause a whole node, or slow down one task.
#[derive(Clone)]
pub struct Spawner(Arc<SpawnFn>);

/// Takes a task and its name, unless it is isolated.
type SpawnFn = dyn Fn(Option<&str>, BoxedTask) -> JoinHandle<()> + Send + Sync;

impl Spawner {
    /// Creates a spawner that spawns each task with this function.
    pub fn new(
        spawn: impl Fn(Option<&str>, BoxedTask) -> JoinHandle<()> + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(spawn))
    }

    /// Spawns a critical task. Must be called within a tokio runtime.
    pub fn spawn_critical(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> JoinHandle<()> {
        register(name, (self.0)(Some(name), Box::pin(supervised(name, true, task))))
    }

    /// Spawns a background task. Must be called within a tokio runtime.
    pub fn spawn_background(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> JoinHandle<()> {
        (self.0)(Some(name), Box::pin(supervised(name, false, task)))
    }

    /// Spawns an isolated task, which may fail alone. Must be called within a tokio runtime.
    pub fn spawn_isolated(
        &self,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> JoinHandle<()> {
        (self.0)(None, Box::pin(task))
    }
}

impl Default for Spawner {
    /// Spawns tasks on the caller's tokio runtime.
    fn default() -> Self {
        Self::new(|_, task| spawn_boxed(task))
    }
}

impl fmt::Debug for Spawner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Spawner")
    }
}

/// Owned by a task or thread, and reports its exit when dropped.
struct ExitGuard {
    name: Cow<'static, str>,
    /// Whether every exit is reported. Otherwise only a panic is.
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

/// Wraps a task so that its exit is reported, even if it is never polled.
fn supervised(
    name: &'static str,
    is_critical: bool,
    task: impl Future<Output = ()>,
) -> impl Future<Output = ()> {
    let guard = ExitGuard { name: name.into(), is_critical };
    // Without the box, the async block would store the future twice: before its first poll, and after.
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

/// Locks a mutex and ignores poisoning. The guarded data is consistent after every step.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
