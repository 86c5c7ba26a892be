//! Starts the tasks and threads of a node, so that none ends unnoticed. Lints forbid to start them in another way.
//!
//! - A *part* never ends. If it does, the node can't go on: [`broken`] tells it, and the process ends.
//! - An *errand* ends by itself. If it panics, that counts as the end of a part.
//! - What serves a *single* client or call may fail alone. The log tells of its panic.
#![forbid(unsafe_code)]
pub mod here;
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
const BROKEN_MAX: usize = 1_000;

/// The parts that have ended. A process has one node, except in tests.
static BROKEN: Mutex<VecDeque<Broken>> = Mutex::new(VecDeque::new());
/// Wakes the caller of [`broken`].
static NEWS: Notify = Notify::const_new();
/// The tasks that are parts.
static PARTS: Mutex<Vec<(&'static str, AbortHandle)>> = Mutex::new(Vec::new());

/// A part of the node has ended, without which it can't go on.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error("its part {part:?} has {}", if *panicked { "panicked" } else { "ended" })]
pub struct Broken {
    /// The name of the part.
    pub part: String,
    /// Whether it has panicked.
    pub panicked: bool,
}

/// Waits until a part has ended. Each is told once.
pub async fn broken() -> Broken {
    loop {
        if let Some(broken) = lock(&BROKEN).pop_front() {
            return broken;
        }
        NEWS.notified().await;
    }
}

/// The first panic that wasn't told yet. While a node stops, its parts end, and only panics are faults.
pub fn panicked() -> Option<Broken> {
    lock(&BROKEN).drain(..).find(|broken| broken.panicked)
}

/// The parts that run now. Tests end them.
pub fn parts() -> Vec<(&'static str, AbortHandle)> {
    let mut parts = lock(&PARTS);
    parts.retain(|(_, task)| !task.is_finished());
    parts.clone()
}

/// Starts a part.
pub fn part(name: &'static str, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    enter(name, tokio::spawn(watched(name, true, task)))
}

/// Starts an errand.
pub fn errand(
    name: &'static str,
    task: impl Future<Output = ()> + Send + 'static,
) -> JoinHandle<()> {
    tokio::spawn(watched(name, false, task))
}

/// Starts what serves a single client or call.
pub fn single<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(task)
}

/// Starts a part that has a thread of its own.
pub fn thread(name: String, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let watch = Watch { part: name.clone().into(), lasts: true };
    side_thread(&name, move || {
        let _watch = watch;
        work();
    })
}

/// Starts a thread that the node can do without.
pub fn side_thread(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    thread::Builder::new().name(name.to_owned()).spawn(work).map(drop)
}

/// A task that isn't running yet.
pub type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Starts the tasks in which a node decides: its cores and its membership. A simulation passes its own function, which
/// can make all of a node stand still.
#[derive(Clone)]
pub struct Tasks(Arc<dyn Fn(Task) -> JoinHandle<()> + Send + Sync>);

impl Tasks {
    /// Starts each task with this function.
    pub fn run_by(run: impl Fn(Task) -> JoinHandle<()> + Send + Sync + 'static) -> Self {
        Self(Arc::new(run))
    }

    /// Starts a part; must be called on a runtime.
    pub fn part(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> JoinHandle<()> {
        enter(name, self.single(watched(name, true, task)))
    }

    /// Starts an errand; must be called on a runtime.
    pub fn errand(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> JoinHandle<()> {
        self.single(watched(name, false, task))
    }

    /// Starts a task that may fail alone; must be called on a runtime.
    pub fn single(&self, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        (self.0)(Box::pin(task))
    }
}

impl Default for Tasks {
    /// Starts tasks on the tokio runtime of the caller.
    fn default() -> Self {
        Self::run_by(tokio::spawn)
    }
}

impl fmt::Debug for Tasks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Tasks")
    }
}

/// Belongs to a task or thread, and tells of its end.
struct Watch {
    part: Cow<'static, str>,
    /// Whether it may end only by a panic.
    lasts: bool,
}

impl Drop for Watch {
    fn drop(&mut self) {
        let panicked = thread::panicking();
        if panicked || self.lasts {
            let mut broken = lock(&BROKEN);
            if broken.len() < BROKEN_MAX {
                broken.push_back(Broken { part: self.part.to_string(), panicked });
            }
            NEWS.notify_one();
        }
    }
}

/// A task that is watched from here on, even if it never runs.
fn watched(
    part: &'static str,
    lasts: bool,
    task: impl Future<Output = ()>,
) -> impl Future<Output = ()> {
    let watch = Watch { part: part.into(), lasts };
    // Without the box, the block would have room for it twice: before its first poll, and after.
    let task = Box::pin(task);
    async move {
        let _watch = watch;
        task.await;
    }
}

fn enter(name: &'static str, task: JoinHandle<()>) -> JoinHandle<()> {
    let mut parts = lock(&PARTS);
    parts.retain(|(_, task)| !task.is_finished());
    parts.push((name, task.abort_handle()));
    task
}

/// Takes a lock, even if a task has panicked while it held it. What the lock guards is sound after every step.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
