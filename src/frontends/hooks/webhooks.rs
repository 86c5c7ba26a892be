//! Webhooks: sends events to backends. The state machines keep each event until every backend that wants it has
//! acknowledged it.
//!
//! - A [`WebhookFormat`] encodes events for a backend. `native` is Orbweb's own format.
//! - `dispatcher` fans the state machines' events out to the backends.
//! - `sender` posts events to one backend, and `backlog` stores those that it hasn't accepted yet.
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
use tokio::sync::{mpsc, watch};

use super::Backend;
use orbweb_client::mailbox::EngineSender;
use orbweb_protocol::backend::{BackendEvent, EventBatch};
use orbweb_protocol::time::WallClock;

use dispatcher::{Dispatcher, SenderHandle};
use sender::WebhookSender;

pub use backlog::BATCHES_MAX;
pub use local_events::{LocalEvent, LocalEvents};
pub use native::NativeFormat;

/// The format in which a backend receives events.
pub trait WebhookFormat: fmt::Debug + Send + Sync {
    /// Encodes an event as JSON; `None` if this backend doesn't receive it.
    fn encode_event(&self, event: &BackendEvent, time_ms: u64) -> Option<String>;

    /// Whether the backend is notified of dropped events.
    fn reports_dropped(&self) -> bool;

    /// Builds the body and the additional headers of a request. `events` is a JSON object whose only field is the array
    /// `events`.
    fn build_request(&self, events: &Bytes, _now_ms: u64) -> (Bytes, HeaderMap) {
        (events.clone(), HeaderMap::new())
    }
}

/// A backend that receives webhooks.
#[derive(Debug, Clone)]
pub struct WebhookEndpoint {
    /// Makes the HTTP calls.
    pub backend: Arc<Backend>,
    /// The format of its events.
    pub format: Arc<dyn WebhookFormat>,
    /// The name of its queue of local events, if it receives any.
    pub local_queue: Option<Arc<str>>,
}

/// Sends each backend its events, one request at a time. Runs until the state machines stop. When the endpoints change,
/// it starts over, and the state machines resend what wasn't acknowledged.
pub async fn dispatch(
    mut batches: mpsc::Receiver<EventBatch>,
    mut endpoints: watch::Receiver<Vec<WebhookEndpoint>>,
    local_events: LocalEvents,
    engine: EngineSender,
    wall_clock: WallClock,
) {
    loop {
        let current = endpoints.borrow_and_update().clone();
        tokio::select! {
            biased;
            Ok(()) = endpoints.changed() => {}
            () = dispatch_to(&mut batches, current, local_events.clone(), engine.clone(), wall_clock) => return,
        }
    }
}

async fn dispatch_to(
    batches: &mut mpsc::Receiver<EventBatch>,
    endpoints: Vec<WebhookEndpoint>,
    local_events: LocalEvents,
    engine: EngineSender,
    wall_clock: WallClock,
) {
    let (ack_tx, ack_rx) = mpsc::channel(endpoints.len() * BATCHES_MAX + 1);
    let (mut handles, mut senders) = (Vec::new(), Vec::new());
    for (index, WebhookEndpoint { backend, format, local_queue }) in
        endpoints.into_iter().enumerate()
    {
        let (batch_tx, batch_rx) = mpsc::channel(2 * BATCHES_MAX);
        handles.push(SenderHandle::new(batch_tx, format.clone(), backend.clone(), local_queue));
        senders.push(
            WebhookSender::new(index, batch_rx, backend, format, ack_tx.clone(), wall_clock).run(),
        );
    }
    let has_senders = !senders.is_empty();
    tokio::select! {
        // Poll the dispatcher first, so that a sender has all available events before its first request.
        biased;
        () = Dispatcher::new(batches, handles, ack_rx, local_events, engine, wall_clock).run() => {}
        _ = join_all(senders), if has_senders => {}
    }
}

/// The Unix time in milliseconds.
fn now_ms(wall_clock: WallClock) -> u64 {
    u64::try_from(wall_clock().as_millis()).unwrap_or(u64::MAX)
}
