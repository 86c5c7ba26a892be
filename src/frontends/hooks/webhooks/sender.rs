//! The task that posts events to one backend, with retries and backoff.
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};

use super::backlog::{Backlog, CompletedBatch, EncodedEvent};
use super::{WebhookFormat, now_ms};
use crate::{Backend, HookError};
use orbweb_protocol::ids::Slot;
use orbweb_protocol::time::WallClock;

/// The delay after a failed request. While the backend is unavailable, it doubles up to the maximum.
const BACKOFF: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// The events of a slot for one backend. The next batch follows when this one is acknowledged.
#[derive(Debug)]
pub(super) struct WebhookBatch {
    pub(super) slot: Slot,
    pub(super) number: u64,
    pub(super) events: Vec<EncodedEvent>,
}

/// Acknowledges that a backend has accepted a batch.
#[derive(Debug)]
pub(super) struct BatchAck {
    /// The index of the sender.
    pub(super) sender: usize,
    pub(super) batch: CompletedBatch,
}

/// The dispatcher has stopped.
struct Stopped;

/// Sends the backlog of one backend, one request at a time.
pub(super) struct WebhookSender {
    index: usize,
    batches: mpsc::Receiver<WebhookBatch>,
    backlog: Backlog,
    backend: Arc<Backend>,
    format: Arc<dyn WebhookFormat>,
    ack_tx: mpsc::Sender<BatchAck>,
    wall_clock: WallClock,
}

impl WebhookSender {
    pub(super) fn new(
        index: usize,
        batches: mpsc::Receiver<WebhookBatch>,
        backend: Arc<Backend>,
        format: Arc<dyn WebhookFormat>,
        ack_tx: mpsc::Sender<BatchAck>,
        wall_clock: WallClock,
    ) -> Self {
        let backlog = Backlog::new(backend.timeout(), format.reports_dropped());
        Self { index, batches, backlog, backend, format, ack_tx, wall_clock }
    }

    /// Runs until the dispatcher stops.
    pub(super) async fn run(self) {
        let _stopped = self.send_loop().await;
    }

    async fn send_loop(mut self) -> Result<(), Stopped> {
        let mut backoff = BACKOFF;
        loop {
            while let Ok(batch) = self.batches.try_recv() {
                self.enqueue(batch).await?;
            }
            let Some(chunk) = self.backlog.next_chunk() else {
                self.wait().await?;
                continue;
            };
            let (backend, started) = (self.backend.clone(), Instant::now());
            let (body, headers) = self.format.build_request(&chunk.body, now_ms(self.wall_clock));
            let mut result = pin!(backend.post_webhook(&body, headers));
            // Keep receiving during the request: the state machines resend slow batches, and completed ones are
            // acknowledged at once.
            let result = loop {
                tokio::select! {
                    result = &mut result => break result,
                    Some(batch) = self.batches.recv() => self.enqueue(batch).await?,
                }
            };
            let Err(error) = result else {
                for completed in self.backlog.record_accepted(&chunk, started.elapsed()) {
                    self.acknowledge(completed).await?;
                }
                backoff = BACKOFF;
                continue;
            };
            if is_unavailable(&error) {
                sleep(backoff).await;
                backoff = (2 * backoff).min(BACKOFF_MAX);
                continue;
            }
            if let Some((slot, event)) = self.backlog.record_refused(&chunk) {
                self.backend.log_ignored(&drop_message(&event, &error));
                if let Some(completed) = self.backlog.complete(slot) {
                    self.acknowledge(completed).await?;
                }
            }
            backoff = BACKOFF;
            sleep(backoff).await;
        }
    }

    /// Waits until there may be something to send.
    async fn wait(&mut self) -> Result<(), Stopped> {
        let due = self.backlog.next_retry_at();
        let due = async {
            match due {
                Some(at) => sleep_until(at).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            batch = self.batches.recv() => self.enqueue(batch.ok_or(Stopped)?).await,
            () = due => Ok(()),
        }
    }

    async fn enqueue(
        &mut self,
        WebhookBatch { slot, number, events }: WebhookBatch,
    ) -> Result<(), Stopped> {
        match self.backlog.insert(slot, number, events) {
            Some(completed) => self.acknowledge(completed).await,
            None => Ok(()),
        }
    }

    async fn acknowledge(&self, batch: CompletedBatch) -> Result<(), Stopped> {
        self.ack_tx.send(BatchAck { sender: self.index, batch }).await.map_err(|_| Stopped)
    }
}

/// The log message for a dropped event. It is the same for all events of a kind, because each distinct message is
/// logged once a minute.
fn drop_message(event: &EncodedEvent, error: &HookError) -> String {
    format!("an event of type {} was dropped: {error}", event.kind)
}

/// Whether the backend currently accepts nothing, whatever the request contains.
fn is_unavailable(error: &HookError) -> bool {
    matches!(error, HookError::Unreachable(_) | HookError::Status(429 | 502 | 503))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_dropped_for_the_same_reason_have_the_same_log_message() {
        let message = |id: &str| {
            let event =
                EncodedEvent { id: id.into(), kind: "online", time_ms: 1, json: id.to_owned() };
            drop_message(&event, &HookError::Status(400))
        };
        assert_eq!(message("1"), message("2"));
    }
}
