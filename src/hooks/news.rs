//! Tells backends what has happened. The cores keep each event until all backends that want it have confirmed it.
//!
//! - [`NewsForm`] writes events as a backend wants them, and `plain` as hooks do.
//! - `distributor` gives each backend its part of what the cores tell.
//! - `desk` sends one backend what it hasn't taken yet, and `backlog` has that.
//! - [`Reports`] are events that only this node knows.
mod backlog;
mod desk;
mod distributor;
mod plain;
mod reports;

use std::fmt;
use std::sync::Arc;

use axum::http::HeaderMap;
use bytes::Bytes;
use futures_util::future::join_all;
use tokio::sync::mpsc;

use super::Backend;
use crate::mailbox::CoreSender;
use crate::protocol::backend::{BackendEvent, EventBatch};
use crate::protocol::time::WallClock;

use desk::NewsDesk;
use distributor::{Distributor, Outbox};

pub use backlog::BATCHES_MAX;
pub use plain::PlainForm;
pub use reports::{NodeReport, Reports};

/// The form in which a backend wants events.
pub trait NewsForm: fmt::Debug + Send + Sync {
    /// An event in JSON; `None` if this backend isn't told of it.
    fn event(&self, event: &BackendEvent, time_ms: u64) -> Option<String>;

    /// Whether the backend is told that events are missing.
    fn tells_dropped(&self) -> bool;

    /// The body of a request and its own headers. `events` is an object that has only the list `events`.
    fn request(&self, events: &Bytes, _now_ms: u64) -> (Bytes, HeaderMap) {
        (events.clone(), HeaderMap::new())
    }
}

/// A backend that is told something.
#[derive(Debug)]
pub struct Recipient {
    /// The backend.
    pub backend: Arc<Backend>,
    /// The form of its events.
    pub form: Arc<dyn NewsForm>,
    /// The name of the reports that it gets, if it gets any.
    pub reports: Option<Arc<str>>,
}

/// Sends each backend what concerns it, one request after the other. Runs until the cores end.
pub async fn tell(
    batches: mpsc::Receiver<EventBatch>,
    recipients: Vec<Recipient>,
    reports: Reports,
    core: CoreSender,
    wall: WallClock,
) {
    let (done, taken) = mpsc::channel(recipients.len() * BATCHES_MAX + 1);
    let (mut outboxes, mut desks) = (Vec::new(), Vec::new());
    for (number, Recipient { backend, form, reports }) in recipients.into_iter().enumerate() {
        let (outbox, news) = mpsc::channel(2 * BATCHES_MAX);
        outboxes.push(Outbox::new(outbox, form.clone(), backend.clone(), reports));
        desks.push(NewsDesk::new(number, news, backend, form, done.clone(), wall).serve());
    }
    tokio::select! {
        // So a desk has all that is there before it sends the first request.
        biased;
        () = Distributor::new(batches, outboxes, taken, reports, core, wall).serve() => {}
        _ = join_all(desks) => {}
    }
}

/// Milliseconds of the Unix epoch.
fn now_ms(wall: WallClock) -> u64 {
    u64::try_from(wall().as_millis()).unwrap_or(u64::MAX)
}
