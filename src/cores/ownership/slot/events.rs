//! Events for the operator's backend, as the owner of a slot tells them. Only committed events are told, and all that
//! hold the slot forget them when the backend has confirmed them.
use super::node_state::NodeState;
use super::owned::OwnedSlot;
use crate::protocol::backend::{BackendEvent, EventKind, event_id};
use crate::protocol::channel::Channel;
use crate::protocol::peer::{EventWatermark, PendingEvent};
use crate::protocol::time::Millis;
use crate::protocol::user::Stamp;

/// Most events in a batch.
const BATCH_MAX: usize = 256;
/// A batch takes no further event after so many bytes. Several batches may go into one request, and PHP takes
/// 8 MB by default.
const BATCH_BYTES: usize = 32 << 10;

/// The events that are told next.
pub(crate) struct NextBatch {
    pub(crate) events: Vec<BackendEvent>,
    /// The events that all holders forget once the backend has confirmed these.
    pub(crate) watermarks: Vec<EventWatermark>,
    /// The user or channel of the last event.
    pub(crate) subject: Channel,
}

impl OwnedSlot<'_> {
    /// Notes that there may be something to tell.
    pub(crate) fn schedule_events(&self, node: &mut NodeState) {
        if self.data().is_some_and(|data| !data.events().is_empty()) {
            node.pending.with_events.insert(self.id);
        }
    }

    /// The events to tell now.
    pub(crate) fn next_batch(&mut self, now: Millis, node: &mut NodeState) -> Option<NextBatch> {
        // Missing nodes may hold earlier events that nobody here has. Once later ones are confirmed, nobody would tell
        // those any more.
        if self.state.may_miss_data(now) {
            return None;
        }
        let (log, events) = (self.state.log.as_deref(), self.data().map(|it| it.events()));
        let Some((log, events)) = log.zip(events).filter(|(_, events)| !events.is_empty()) else {
            node.pending.with_events.remove(&self.id);
            return None;
        };
        // If this owner dies, the next one may lack changes that aren't committed.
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
