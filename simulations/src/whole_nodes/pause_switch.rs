//! Pauses a node like SIGSTOP: none of its tasks is polled, including those of QUIC. When the node resumes, all of its
//! timers fire late.
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use orbweb_runtime::tasks::{BoxedTask, Spawner};
use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};
use tokio::task::JoinHandle;

use super::slow_engine::WorkDebt;

/// The pause switch of one node, shared by all of its tasks.
#[derive(Clone, Default)]
pub(super) struct PauseSwitch(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    paused: bool,
    /// The wakers of tasks that were polled during the pause.
    wakers: Vec<Waker>,
}

impl PauseSwitch {
    pub(super) fn pause(&self) {
        self.lock().paused = true;
    }

    pub(super) fn resume(&self) {
        let mut state = self.lock();
        state.paused = false;
        let wakers = std::mem::take(&mut state.wakers);
        drop(state);
        for waker in wakers {
            waker.wake();
        }
    }

    /// A pausable spawner for the node's tasks. Its engine pays the `debt`.
    pub(super) fn tasks(&self, debt: WorkDebt) -> Spawner {
        let switch = self.clone();
        Spawner::new(move |name, task| {
            switch.spawn(if name == Some("engine") { debt.clone().charge(task) } else { task })
        })
    }

    fn spawn(&self, task: BoxedTask) -> JoinHandle<()> {
        tokio::spawn(PausableTask { switch: self.clone(), task })
    }

    /// A pausable runtime for QUIC's tasks.
    pub(super) fn runtime(&self) -> Arc<dyn Runtime> {
        Arc::new(PausableRuntime(self.clone()))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for PauseSwitch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PauseSwitch({})", self.lock().paused)
    }
}

struct PausableTask {
    switch: PauseSwitch,
    task: BoxedTask,
}

impl Future for PausableTask {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let mut state = self.switch.lock();
        if state.paused {
            state.wakers.push(context.waker().clone());
            return Poll::Pending;
        }
        drop(state);
        self.task.as_mut().poll(context)
    }
}

#[derive(Debug)]
struct PausableRuntime(PauseSwitch);

impl Runtime for PausableRuntime {
    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        TokioRuntime.new_timer(at)
    }

    fn spawn(&self, task: BoxedTask) {
        self.0.spawn(task);
    }

    fn wrap_udp_socket(
        &self,
        socket: std::net::UdpSocket,
    ) -> std::io::Result<Arc<dyn AsyncUdpSocket>> {
        TokioRuntime.wrap_udp_socket(socket)
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::sync::oneshot;
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_task_makes_no_progress_until_its_node_resumes() {
        let (switch, started_at) = (PauseSwitch::default(), Instant::now());
        let (sender, receiver) = oneshot::channel();
        switch.tasks(WorkDebt::default()).spawn_isolated(async move {
            sleep(Duration::from_secs(1)).await;
            let _result = sender.send(started_at.elapsed());
        });
        sleep(Duration::from_millis(500)).await;
        switch.pause();
        sleep(Duration::from_secs(5)).await;
        switch.resume();
        assert_eq!(receiver.await, Ok(Duration::from_millis(5_500)));
    }
}
