//! Derives a slot's webhook events from the changes of its records and streams.
use super::SlotData;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::message::Publication;
use orbweb_protocol::peer::{EventDetail, EventWatermark, EventsSnapshot, PendingEvent};
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::{PositionField, Stamp, StampedChange, UserChange};
use orbweb_users::events::EventQueue;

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
    use orbweb_protocol::ids::Epoch;
    use orbweb_protocol::ids::{Incarnation, Slot};
    use orbweb_users::events::EVENTS_MAX;

    const NOW: Millis = Millis(9);
    const OLD: Epoch = Epoch { term: 1, owner: Incarnation(1) };
    const NEW: Epoch = Epoch { term: 2, owner: Incarnation(2) };

    fn record(slot_data: &mut SlotData, epoch: Epoch, index: u64) {
        let subject = Channel::inbox("alice").expect("a name");
        let stamped = StampedChange { stamp: Stamp { epoch, index }, change: UserChange::Online };
        slot_data.record_event(&subject, &stamped, NOW);
    }

    fn pending(slot_data: &SlotData) -> Vec<(u64, u64)> {
        let stamps = slot_data.events.pending(NOW).map(|event| event.stamp);
        stamps.map(|stamp| (stamp.epoch.term, stamp.index)).collect()
    }

    #[test]
    fn the_oldest_events_are_dropped_and_counted_once() {
        let mut slot_data = SlotData::default();
        (1..=EVENTS_MAX as u64 + 5).for_each(|index| record(&mut slot_data, OLD, index));
        assert_eq!(
            (slot_data.events.pending(NOW).count(), slot_data.events.unreported_drops()),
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
