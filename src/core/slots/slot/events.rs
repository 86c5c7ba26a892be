//! Builds the batches of webhook events that a slot's owner dispatches. Only committed events are dispatched, and all
//! replicas delete them when the backend has acknowledged them.
use super::node_state::NodeState;
use super::owned::OwnedSlot;
use orbweb_protocol::backend::{BackendEvent, EventKind, event_id};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::peer::{EventWatermark, PendingEvent};
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::Stamp;

/// The maximum number of events in a batch.
const BATCH_MAX: usize = 256;
/// A batch is closed once it has this many bytes. Several batches may go into one request, and PHP accepts 8 MB by
/// default.
const BATCH_BYTES: usize = 32 << 10;

/// The events to dispatch next.
pub(crate) struct NextBatch {
    pub(crate) events: Vec<BackendEvent>,
    /// The events that all replicas delete once the backend has acknowledged this batch.
    pub(crate) watermarks: Vec<EventWatermark>,
    /// The user or channel of the last event.
    pub(crate) subject: Channel,
}

impl OwnedSlot<'_> {
    /// Schedules a dispatch if the slot has events.
    pub(crate) fn schedule_events(&self, node: &mut NodeState) {
        if self.data().is_some_and(|data| !data.events().is_empty()) {
            node.app.pending.with_events.insert(self.id);
        }
    }

    /// The next batch to dispatch, if there is one.
    pub(crate) fn next_batch(&mut self, now: Millis, node: &mut NodeState) -> Option<NextBatch> {
        // Missing nodes may have earlier events that no live node has. Once later ones are acknowledged, those would
        // never be dispatched.
        if self.owner.may_miss_data(now) {
            return None;
        }
        let (log, events) = (self.owner.log(), self.data().map(|it| it.events()));
        let Some((log, events)) = log.zip(events).filter(|(_, events)| !events.is_empty()) else {
            node.app.pending.with_events.remove(&self.id);
            return None;
        };
        // If this owner dies, the next one may not have the uncommitted changes.
        let committed = |stamp: Stamp| stamp.epoch != self.epoch || stamp.index <= log.committed();
        let waiting = events.pending(now).take_while(|event| committed(event.stamp));
        let mut bytes = 0;
        let waiting = waiting.take(BATCH_MAX).take_while(|event| {
            let fits = bytes < BATCH_BYTES;
            bytes += event.size_bytes();
            fits
        });
        let waiting: Vec<PendingEvent> = waiting.collect();
        let last = waiting.last().filter(|_| log.has_committed_inherited())?;
        let (watermarks, subject) = (events.progress_after(&waiting), last.subject.clone());
        let dropped = Some(events.unreported_drops()).filter(|count| *count > 0).map(|count| {
            let id = format!("{}-dropped", event_id(waiting[0].stamp, self.id));
            BackendEvent { id, kind: EventKind::Dropped { count }, ago_ms: 0 }
        });
        let converted = waiting.into_iter().map(|event| BackendEvent {
            id: event_id(event.stamp, self.id),
            ago_ms: event.ago_ms,
            kind: EventKind::from_pending(event),
        });
        Some(NextBatch {
            events: dropped.into_iter().chain(converted).collect(),
            watermarks,
            subject,
        })
    }
}
