//! Bounds the time for which a connection occupies its thread, which also runs the engine, gossip and WebSockets.
//! Tokio's own budget counts operations, and the cost of one command varies by orders of magnitude.
use std::cell::Cell;
use std::future::poll_fn;
use std::pin::Pin;
use std::time::Duration;

use tokio::task::yield_now;
use tokio::time::Instant;

/// How long a connection may run before it lets other tasks run.
const TIME_SLICE: Duration = Duration::from_millis(2);

thread_local! {
    /// When the time slice of the connection that this thread is polling ends.
    static SLICE_END: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Runs the task of a connection. Each poll starts a new time slice.
pub(super) async fn with_time_slices<F: Future>(mut task: Pin<&mut F>) -> F::Output {
    poll_fn(|cx| {
        SLICE_END.set(Some(Instant::now() + TIME_SLICE));
        let poll = task.as_mut().poll(cx);
        SLICE_END.set(None);
        poll
    })
    .await
}

/// Yields if the connection has used up its time slice. Call it in each loop whose length a client determines.
pub async fn yield_if_due() {
    if SLICE_END.get().is_some_and(|end| Instant::now() >= end) {
        yield_now().await;
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_connection_yields_only_after_its_time_slice() {
        let yields_after = |busy| {
            let task = pin!(async {
                // The paused clock advances in the first poll.
                let _pending = tokio::time::advance(busy).now_or_never();
                yield_if_due().await;
            });
            with_time_slices(task).now_or_never().is_none()
        };
        assert_eq!([TIME_SLICE / 2, TIME_SLICE].map(yields_after), [false, true]);
    }
}
