//! The tasks of a node, which end with it.
use tokio::task::JoinHandle;

use crate::tasks::Spawner;

/// Starts tasks, and keeps what ends them.
pub(super) struct TaskSet {
    /// The function that starts them.
    pub(super) spawner: Spawner,
    handles: Vec<JoinHandle<()>>,
}

impl TaskSet {
    pub(super) fn new(spawner: Spawner) -> Self {
        Self { spawner, handles: Vec::new() }
    }

    /// Starts a task without which the node can't go on.
    pub(super) fn spawn_critical(
        &mut self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        self.handles.push(self.spawner.spawn_critical(name, task));
    }

    /// Starts a task that ends by itself.
    pub(super) fn spawn_background(
        &mut self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        self.handles.push(self.spawner.spawn_background(name, task));
    }

    pub(super) fn abort_all(self) {
        for task in self.handles {
            task.abort();
        }
    }
}
