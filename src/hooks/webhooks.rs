//! Tells backends what has happened. The cores keep each event until all backends that want it have confirmed it.
//!
//! - [`WebhookFormat`] writes events as a backend wants them, and `plain` as hooks do.
//! - `dispatcher` gives each backend its part of what the cores tell.
//! - `sender` sends one backend what it hasn't taken yet, and `backlog` has that.
//! - [`LocalEvents`] are events that only this node knows.
mod backlog;
mod dispatcher;
mod local_events;
mod native;
mod sender;

use std::fmt;
use std::sync::Arc;

use axum::http::HeaderMap;
use bytes::Bytes;
use futures_util::future::join_all;
use tokio::sync::mpsc;

use super::Backend;
use crate::mailbox::EngineSender;
use crate::protocol::backend::{BackendEvent, EventBatch};
use crate::protocol::time::WallClock;

use dispatcher::{Dispatcher, SenderHandle};
use sender::WebhookSender;

pub use backlog::BATCHES_MAX;
pub use local_events::{LocalEvent, LocalEvents};
pub use native::NativeFormat;

/// The form in which a backend wants events.
pub trait WebhookFormat: fmt::Debug + Send + Sync {
    /// An event in JSON; `None` if this backend isn't told of it.
    fn encode_event(&self, event: &BackendEvent, time_ms: u64) -> Option<String>;

    /// Whether the backend is told that events are missing.
    fn reports_dropped(&self) -> bool;

    /// The body of a request and its own headers. `events` is an object that has only the list `events`.
    fn build_request(&self, events: &Bytes, _now_ms: u64) -> (Bytes, HeaderMap) {
        (events.clone(), HeaderMap::new())
    }
}

/// A backend that is told something.
#[derive(Debug)]
pub struct WebhookEndpoint {
    /// The backend.
    pub backend: Arc<Backend>,
    /// The form of its events.
    pub format: Arc<dyn WebhookFormat>,
    /// The name of the reports that it gets, if it gets any.
    pub local_queue: Option<Arc<str>>,
}

/// Sends each backend what concerns it, one request after the other. Runs until the cores end.
pub async fn dispatch(
    batches: mpsc::Receiver<EventBatch>,
    endpoints: Vec<WebhookEndpoint>,
    local_events: LocalEvents,
    core: EngineSender,
    wall_clock: WallClock,
) {
    let (ack_tx, ack_rx) = mpsc::channel(endpoints.len() * BATCHES_MAX + 1);
    let (mut handles, mut senders) = (Vec::new(), Vec::new());
    for (index, WebhookEndpoint { backend, format, local_queue: local_events }) in
        endpoints.into_iter().enumerate()
    {
        let (batch_tx, batch_rx) = mpsc::channel(2 * BATCHES_MAX);
        handles.push(SenderHandle::new(batch_tx, format.clone(), backend.clone(), local_events));
        senders.push(
            WebhookSender::new(index, batch_rx, backend, format, ack_tx.clone(), wall_clock).run(),
        );
    }
    tokio::select! {
        // So a desk has all that is there before it sends the first request.
        biased;
        () = Dispatcher::new(batches, handles, ack_rx, local_events, core, wall_clock).run() => {}
        _ = join_all(senders) => {}
    }
}

/// Milliseconds of the Unix epoch.
fn now_ms(wall_clock: WallClock) -> u64 {
    u64::try_from(wall_clock().as_millis()).unwrap_or(u64::MAX)
}
