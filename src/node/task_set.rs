//! The tasks of a node, which are aborted when it stops.
use tokio::task::JoinHandle;

use orbweb_runtime::tasks::Spawner;

/// Spawns tasks and keeps their handles.
pub(super) struct TaskSet {
    /// Spawns the tasks.
    pub(super) spawner: Spawner,
    handles: Vec<JoinHandle<()>>,
}

impl TaskSet {
    pub(super) fn new(spawner: Spawner) -> Self {
        Self { spawner, handles: Vec::new() }
    }

    /// Spawns a critical task: the node can't continue without it.
    pub(super) fn spawn_critical(
        &mut self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        self.handles.push(self.spawner.spawn_critical(name, task));
    }

    /// Spawns a background task, which may finish on its own.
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
