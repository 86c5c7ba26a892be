//! A slot's webhook events that the backend hasn't acknowledged. Every replica derives them from the owner's changes to
//! records and streams, so an event is as durable as its change.
use std::collections::BTreeMap;

use super::SlotData;
use crate::data::lazy_box::HasEmpty;
use crate::data::memory_size::ALLOC_OVERHEAD;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{Epoch, Position};
use orbweb_protocol::message::Publication;
use orbweb_protocol::peer::{EventDetail, EventWatermark, EventsSnapshot, PendingEvent};
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::{PositionField, Stamp, StampedChange, UserChange};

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
pub(crate) struct EventQueue {
    pending: BTreeMap<Stamp, StoredEvent>,
    progress: BTreeMap<Epoch, EventWatermark>,
    bytes: usize,
}

impl HasEmpty for EventQueue {
    const EMPTY: &'static Self =
        &Self { pending: BTreeMap::new(), progress: BTreeMap::new(), bytes: 0 };
}

impl EventQueue {
    fn add(&mut self, event: PendingEvent, now: Millis) {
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
    fn advance(&mut self, progress: &[EventWatermark]) {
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
    pub(crate) fn unreported_drops(&self) -> u64 {
        self.progress
            .values()
            .map(|progress| progress.dropped - progress.reported.min(progress.dropped))
            .sum()
    }

    /// Whether events that can wait should, so that none is dropped.
    pub(crate) fn is_half_full(&self) -> bool {
        self.pending.len() >= EVENTS_MAX / 2 || self.bytes >= EVENTS_BYTES_MAX / 2
    }

    /// Whether there is nothing to deliver.
    pub(crate) fn is_empty(&self) -> bool {
        self.pending.is_empty() && self.unreported_drops() == 0
    }

    /// The pending events, in order.
    pub(crate) fn pending(&self, now: Millis) -> impl Iterator<Item = PendingEvent> {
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
    pub(crate) fn publication_stamp(&self, channel: &Channel, position: Position) -> Option<Stamp> {
        // Only uncommitted publications are looked up, and their events are the newest.
        let mut latest = self.pending.iter().rev();
        latest.find(|(_, stored)| stored.is_publication(channel, position)).map(|(stamp, _)| *stamp)
    }

    /// The progress entries that change once the backend has acknowledged these events and the number of dropped ones.
    pub(crate) fn progress_after(&self, delivered: &[PendingEvent]) -> Vec<EventWatermark> {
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
    pub(super) fn stamps(&self) -> impl Iterator<Item = Stamp> {
        let dropped =
            self.progress.values().filter(|progress| progress.dropped > progress.reported);
        let dropped =
            dropped.map(|progress| Stamp { epoch: progress.epoch, index: progress.dropped });
        self.pending.keys().copied().chain(dropped)
    }

    /// Approximate memory usage in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes + self.progress.len() * size_of::<(Epoch, EventWatermark)>() / 2 * 3
    }

    /// Returns a snapshot for another node, in chunks of about `bytes` bytes.
    pub(super) fn snapshot_chunks(&self, bytes: usize, now: Millis) -> Vec<EventsSnapshot> {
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

impl SlotData {
    /// Queues the event for a record change.
    pub(super) fn record_event(
        &mut self,
        subject: &Channel,
        StampedChange { stamp, change }: &StampedChange,
        now: Millis,
    ) {
        let (joined, ago_ms, client) = match change {
            UserChange::Online => (true, 0, None),
            UserChange::Offline { ago_ms } => (false, *ago_ms, None),
            UserChange::Connected(client) => (true, 0, Some(*client)),
            UserChange::Disconnected(client) => (false, 0, Some(*client)),
            _ if PositionField::of(change).is_some_and(|field| field.is_reported())
                && let Some(position) = PositionField::parse(change) =>
            {
                // A follower that still waits for its snapshot gets the message with the event in there.
                let entry = self.stream(subject).and_then(|stream| stream.entry(position.offset));
                let stored = entry
                    .map(|(_, entry)| &entry.publication)
                    .filter(|it| it.epoch == position.epoch);
                let message = stored.map(|it| it.message.clone()).unwrap_or_default();
                let publication =
                    Publication { epoch: position.epoch, offset: position.offset, message };
                return self.record_publication_event(subject, *stamp, &publication, now);
            }
            _ => return,
        };
        self.invalidate_digest();
        let detail = client.map(|client| Box::new(EventDetail::Connection(client)));
        let (stamp, subject) = (*stamp, subject.clone());
        self.events.add(PendingEvent { stamp, subject, is_present: joined, ago_ms, detail }, now);
    }

    /// Queues the event for a publication.
    pub(super) fn record_publication_event(
        &mut self,
        channel: &Channel,
        stamp: Stamp,
        publication: &Publication,
        now: Millis,
    ) {
        self.invalidate_digest();
        let (position, message) = (publication.position(), publication.message.clone());
        let detail = Some(Box::new(EventDetail::Publication { position, message }));
        let (subject, joined, ago_ms) = (channel.clone(), true, 0);
        self.events.add(PendingEvent { stamp, subject, is_present: joined, ago_ms, detail }, now);
    }

    /// Records that the backend has acknowledged events.
    pub(super) fn acknowledge_events(&mut self, progress: &[EventWatermark]) {
        self.invalidate_digest();
        self.events.advance(progress);
    }

    /// The events that the backend hasn't acknowledged.
    pub(crate) fn events(&self) -> &EventQueue {
        &self.events
    }

    pub(super) fn merge_events(&mut self, snapshot: EventsSnapshot, now: Millis) {
        self.events.advance(&snapshot.watermarks);
        for event in snapshot.pending {
            self.events.add(event, now);
        }
    }

    /// Discards the events, because the slot's designated replicas have them.
    pub fn clear_events(&mut self) {
        if !self.events.is_unallocated() {
            self.invalidate_digest();
            self.events.take();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweb_protocol::ids::{Incarnation, Slot};

    const NOW: Millis = Millis(9);
    const OLD: Epoch = Epoch { term: 1, owner: Incarnation(1) };
    const NEW: Epoch = Epoch { term: 2, owner: Incarnation(2) };

    fn record(slot_data: &mut SlotData, epoch: Epoch, index: u64) {
        let subject = Channel::inbox("alice").expect("a name");
        let stamped = StampedChange { stamp: Stamp { epoch, index }, change: UserChange::Online };
        slot_data.record_event(&subject, &stamped, NOW);
    }

    fn pending(slot_data: &SlotData) -> Vec<(u64, u64)> {
        let stamps = slot_data.events.pending.keys();
        stamps.map(|stamp| (stamp.epoch.term, stamp.index)).collect()
    }

    #[test]
    fn the_oldest_events_are_dropped_and_counted_once() {
        let mut slot_data = SlotData::default();
        (1..=EVENTS_MAX as u64 + 5).for_each(|index| record(&mut slot_data, OLD, index));
        assert_eq!(
            (slot_data.events.pending.len(), slot_data.events.unreported_drops()),
            (EVENTS_MAX, 5)
        );
        record(&mut slot_data, OLD, 3);
        assert_eq!(slot_data.events.unreported_drops(), 5, "it was already dropped");
        let delivered: Vec<PendingEvent> = slot_data.events.pending(NOW).take(2).collect();
        let progress = slot_data.events.progress_after(&delivered);
        slot_data.acknowledge_events(&progress);
        assert_eq!((pending(&slot_data)[0], slot_data.events.unreported_drops()), ((1, 8), 0));
    }

    #[test]
    fn after_a_partition_both_sides_have_all_pending_events_and_no_delivered_ones() {
        let (mut one, mut other) = (SlotData::default(), SlotData::default());
        (1..=3).for_each(|index| record(&mut one, OLD, index));
        (1..=3).for_each(|index| record(&mut other, OLD, index));
        record(&mut other, NEW, 1);
        let delivered: Vec<PendingEvent> = one.events.pending(NOW).take(2).collect();
        let progress = one.events.progress_after(&delivered);
        one.acknowledge_events(&progress);
        let snapshots =
            [one.snapshot_parts(Slot(1), &[], NOW), other.snapshot_parts(Slot(1), &[], NOW)];
        for (slot_data, snapshots) in [&mut other, &mut one].into_iter().zip(snapshots) {
            assert!(
                snapshots.into_iter().all(|snapshot| slot_data.merge_from(snapshot, false, NOW))
            );
            assert_eq!(pending(slot_data), [(1, 3), (2, 1)]);
        }
        assert!(one == other && one.digest() == other.digest() && one.is_size_consistent());
    }
}
