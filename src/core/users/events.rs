//! A slot's webhook events that the backend hasn't acknowledged. Every replica derives them from the owner's changes to
//! records and streams, so an event is as durable as its change.
use std::collections::BTreeMap;

use orbweb_primitives::lazy_box::HasEmpty;
use orbweb_primitives::memory_size::ALLOC_OVERHEAD;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{Epoch, Position};
use orbweb_protocol::peer::{EventDetail, EventWatermark, EventsSnapshot, PendingEvent};
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::Stamp;

/// Maximum number of unacknowledged events per slot. Above it, the oldest are dropped.
pub const EVENTS_MAX: usize = 4_096;
/// Maximum total size of a slot's unacknowledged events.
pub const EVENTS_BYTES_MAX: usize = 1 << 20;
/// Maximum number of epochs for which a slot tracks delivery progress. The oldest are evicted first, and their events
/// would be delivered twice if a node came back with them.
pub const EVENT_EPOCHS_MAX: usize = 64;
/// Size of an event, excluding the name of its channel. B-tree nodes are one third empty.
const EVENT_OVERHEAD_BYTES: usize = size_of::<(Stamp, StoredEvent)>() / 2 * 3 + ALLOC_OVERHEAD;

/// An event that the backend hasn't acknowledged.
#[derive(Clone, Debug)]
struct StoredEvent {
    /// The channel that the event is about, or the user's inbox.
    subject: Channel,
    /// True if a user, connection or subscriber has arrived; false if it has left.
    joined: bool,
    occurred_at: Millis,
    detail: Option<Box<EventDetail>>,
}

/// Ignores the time, because nodes have different clocks.
impl PartialEq for StoredEvent {
    fn eq(&self, other: &Self) -> bool {
        (&self.subject, self.joined, &self.detail) == (&other.subject, other.joined, &other.detail)
    }
}

impl StoredEvent {
    fn bytes(&self) -> usize {
        let detail = self.detail.as_ref().map_or(0, |detail| detail.size_bytes() + ALLOC_OVERHEAD);
        self.subject.as_str().len() + EVENT_OVERHEAD_BYTES + detail
    }

    fn is_publication(&self, channel: &Channel, at: Position) -> bool {
        let Some(EventDetail::Publication { position, .. }) = self.detail.as_deref() else {
            return false;
        };
        self.subject == *channel && *position == at
    }
}

/// A slot's pending events and its delivery progress. Two queues merge by set union.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct EventQueue {
    pending: BTreeMap<Stamp, StoredEvent>,
    progress: BTreeMap<Epoch, EventWatermark>,
    bytes: usize,
}

impl HasEmpty for EventQueue {
    const EMPTY: &'static Self =
        &Self { pending: BTreeMap::new(), progress: BTreeMap::new(), bytes: 0 };
}

impl EventQueue {
    /// Queues an event, unless it was delivered. A full queue drops its oldest events.
    pub fn add(&mut self, event: PendingEvent, now: Millis) {
        let PendingEvent { stamp, subject, is_present: joined, ago_ms, detail } = event;
        let is_done = self.progress.get(&stamp.epoch).is_some_and(|it| stamp.index <= it.up_to);
        let stored = StoredEvent { subject, joined, occurred_at: now - ago_ms, detail };
        // Of two copies of an event, one may lack its message.
        if is_done || self.pending.get(&stamp).is_some_and(|known| known.bytes() >= stored.bytes())
        {
            return;
        }

        self.bytes += stored.bytes();
        self.bytes -= self.pending.insert(stamp, stored).map_or(0, |known| known.bytes());
        while self.pending.len() > EVENTS_MAX || self.bytes > EVENTS_BYTES_MAX {
            let (Stamp { epoch, index }, stored) =
                self.pending.pop_first().expect("only pending events count");
            self.bytes -= stored.bytes();
            let watermark = self.progress_of(epoch);
            (watermark.up_to, watermark.dropped) =
                (index.max(watermark.up_to), watermark.dropped + 1);
        }
    }

    fn progress_of(&mut self, epoch: Epoch) -> &mut EventWatermark {
        let initial = EventWatermark { epoch, up_to: 0, dropped: 0, reported: 0 };
        self.progress.entry(epoch).or_insert(initial)
    }

    /// Advances the delivery progress, and drops the events that no longer need delivery.
    pub fn advance(&mut self, progress: &[EventWatermark]) {
        for EventWatermark { epoch, up_to, dropped, reported } in progress.iter().copied() {
            let known = self.progress_of(epoch);
            known.up_to = up_to.max(known.up_to);
            known.dropped = dropped.max(known.dropped);
            known.reported = reported.max(known.reported);
            let up_to = Stamp { epoch, index: known.up_to };
            while let Some((&stamp, _)) =
                self.pending.range(Stamp { epoch, index: 0 }..=up_to).next()
                && let Some(stored) = self.pending.remove(&stamp)
            {
                self.bytes -= stored.bytes();
            }
        }
        while self.progress.len() > EVENT_EPOCHS_MAX {
            self.progress.pop_first();
        }
    }

    /// The number of dropped events that haven't been reported to the backend.
    pub fn unreported_drops(&self) -> u64 {
        self.progress
            .values()
            .map(|progress| progress.dropped - progress.reported.min(progress.dropped))
            .sum()
    }

    /// Whether events that can wait should, so that none is dropped.
    pub fn is_half_full(&self) -> bool {
        self.pending.len() >= EVENTS_MAX / 2 || self.bytes >= EVENTS_BYTES_MAX / 2
    }

    /// Whether there is nothing to deliver.
    pub fn is_empty(&self) -> bool {
        self.pending.is_empty() && self.unreported_drops() == 0
    }

    /// The pending events, in order.
    pub fn pending(&self, now: Millis) -> impl Iterator<Item = PendingEvent> {
        self.pending.iter().map(
            move |(&stamp, StoredEvent { subject, joined, occurred_at, detail })| PendingEvent {
                stamp,
                subject: subject.clone(),
                is_present: *joined,
                ago_ms: now.since(*occurred_at),
                detail: detail.clone(),
            },
        )
    }

    /// The stamp of the pending event for the publication at this position, if there is one.
    pub fn publication_stamp(&self, channel: &Channel, position: Position) -> Option<Stamp> {
        // Only uncommitted publications are looked up, and their events are the newest.
        let mut latest = self.pending.iter().rev();
        latest.find(|(_, stored)| stored.is_publication(channel, position)).map(|(stamp, _)| *stamp)
    }

    /// The progress entries that change once the backend has acknowledged these events and the number of dropped ones.
    pub fn progress_after(&self, delivered: &[PendingEvent]) -> Vec<EventWatermark> {
        let mut after = Self { progress: self.progress.clone(), ..Self::default() };
        for Stamp { epoch, index } in delivered.iter().map(|event| event.stamp) {
            after.progress_of(epoch).up_to = index;
        }
        let changed =
            |progress: &EventWatermark| self.progress.get(&progress.epoch) != Some(progress);
        let all = after
            .progress
            .into_values()
            .map(|progress| EventWatermark { reported: progress.dropped, ..progress });
        all.filter(changed).collect()
    }

    /// Stamps that differ whenever two nodes' queues differ: one per pending event, and the drop counts.
    pub fn stamps(&self) -> impl Iterator<Item = Stamp> {
        let dropped =
            self.progress.values().filter(|progress| progress.dropped > progress.reported);
        let dropped =
            dropped.map(|progress| Stamp { epoch: progress.epoch, index: progress.dropped });
        self.pending.keys().copied().chain(dropped)
    }

    /// Approximate memory usage in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes + self.progress.len() * size_of::<(Epoch, EventWatermark)>() / 2 * 3
    }

    /// Returns a snapshot for another node, in chunks of about `bytes` bytes.
    pub fn snapshot_chunks(&self, bytes: usize, now: Millis) -> Vec<EventsSnapshot> {
        let progress = self.progress.values().copied().collect();
        let mut chunks = vec![EventsSnapshot { pending: vec![], watermarks: progress }];
        let mut size = chunks[0].size_bytes();
        for event in self.pending(now) {
            let event_bytes = event.size_bytes();
            if size + event_bytes > bytes {
                chunks.push(EventsSnapshot::default());
                size = 0;
            }
            size += event_bytes;
            if let Some(chunk) = chunks.last_mut() {
                chunk.pending.push(event);
            }
        }
        chunks.retain(|chunk| *chunk != EventsSnapshot::default());
        chunks
    }
}
