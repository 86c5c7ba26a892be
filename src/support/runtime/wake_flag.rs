//! Lets a task with several sources of events poll only those that have woken it. Polling an idle channel or timer costs
//! some hundred instructions, and an event loop would do that twice for each event.
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

/// Remembers whether one source has woken the task since it was last found idle.
pub struct WakeFlag {
    state: Arc<State>,
    /// The source gets this waker instead of the task's.
    waker: Waker,
}

struct State {
    is_woken: AtomicBool,
    task: Waker,
}

impl WakeFlag {
    /// Creates a flag for a source that only the calling task will poll.
    pub async fn for_this_task() -> Self {
        poll_fn(|context| Poll::Ready(Self::new(context.waker()))).await
    }

    fn new(task: &Waker) -> Self {
        let state = Arc::new(State { is_woken: AtomicBool::new(true), task: task.clone() });
        Self { waker: Waker::from(state.clone()), state }
    }

    /// Polls the source, unless it was pending and hasn't woken the task since.
    pub fn poll<T>(&self, source: impl FnOnce(&mut Context<'_>) -> Poll<T>) -> Poll<T> {
        // The flag is cleared before the poll, so that a wake-up during the poll isn't lost.
        if !self.state.is_woken.swap(false, Ordering::AcqRel) {
            return Poll::Pending;
        }

        let poll = source(&mut Context::from_waker(&self.waker));
        if poll.is_ready() {
            // A ready source hasn't registered the waker.
            self.state.is_woken.store(true, Ordering::Release);
        }
        poll
    }

    /// Waits for the source's next event. Cancel safe.
    pub fn next<T>(
        &self,
        mut source: impl FnMut(&mut Context<'_>) -> Poll<T>,
    ) -> impl Future<Output = T> {
        poll_fn(move |_| self.poll(&mut source))
    }
}

impl Wake for State {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;

    #[test]
    fn a_source_is_polled_until_it_is_idle_and_again_when_it_wakes_the_task() {
        let task = WakeFlag::new(Waker::noop());
        assert_eq!(task.poll(|_| Poll::<()>::Pending), Poll::Pending);
        let flag = WakeFlag::new(&task.waker);
        let (sender, mut receiver) = mpsc::unbounded_channel();

        assert_eq!(flag.poll(|context| receiver.poll_recv(context)), Poll::Pending);
        assert_eq!(flag.poll(|_| Poll::Ready(())), Poll::Pending, "an idle source is skipped");

        sender.send(1).unwrap();
        sender.send(2).unwrap();
        assert!(task.state.is_woken.load(Ordering::Acquire));
        let polls = [(); 3].map(|()| flag.poll(|context| receiver.poll_recv(context)));
        assert_eq!(polls, [Poll::Ready(Some(1)), Poll::Ready(Some(2)), Poll::Pending]);
    }
}
