//! Simulates CPU time. A node's engine sleeps in proportion to the bytes that the node sends to its peers. Links and gossip
//! go on meanwhile, as they do between the time slices of a real engine.
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::ready;
use std::time::Duration;

use orbweb_runtime::tasks::BoxedTask;
use tokio::time::{Sleep, sleep};

/// The time that a machine's engine owes for its work, in microseconds.
#[derive(Clone, Debug, Default)]
pub(super) struct WorkDebt(Arc<AtomicU64>);

impl WorkDebt {
    pub(super) fn add(&self, micros: u64) {
        self.0.fetch_add(micros, Ordering::Relaxed);
    }

    /// Takes the whole milliseconds, which is all that a timer can wait for.
    fn take_millis(&self) -> u64 {
        let millis = self.0.load(Ordering::Relaxed) / 1_000;
        self.0.fetch_sub(millis * 1_000, Ordering::Relaxed);
        millis
    }

    /// Wraps the task of the engine.
    pub(super) fn charge(self, mut engine: BoxedTask) -> BoxedTask {
        let mut payment: Option<Pin<Box<Sleep>>> = None;
        Box::pin(poll_fn(move |context| {
            if payment.is_none() {
                let millis = self.take_millis();
                payment = (millis > 0).then(|| Box::pin(sleep(Duration::from_millis(millis))));
            }
            if let Some(timer) = &mut payment {
                ready!(timer.as_mut().poll(context));
                payment = None;
            }
            engine.as_mut().poll(context)
        }))
    }
}
