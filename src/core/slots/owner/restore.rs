//! Restores this node's data from its disk. The node is then a new incarnation: it has no role, and its data is an
//! ordinary replica. Claims merge the data of all nodes.
use super::disk::DiskState;
use crate::data::slot_data::{SlotData, SnapshotAssembler, SnapshotParts};
use crate::mutant::{Rule, is_disabled};
use crate::slot::replica::AnySlot;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{Epoch, Slot};
use orbweb_protocol::peer::{RecentChange, SlotSnapshot};
use orbweb_protocol::time::Millis;
use orbweb_values::table::StoredValues;

/// How many parts of a snapshot one step restores. Gossip and links run between two steps.
const PARTS_PER_STEP: usize = 8;

/// The data of a slot, as read from a disk. It is restored part by part.
#[derive(Debug)]
pub struct StoredSlot {
    /// The highest epoch that the node had promised, or that the parts so far have.
    pub promised: Epoch,
    /// All data but `values`.
    parts: SnapshotParts,
    values: StoredValues,
    recent: Vec<RecentChange>,
    /// The time of the replay, from which the TTLs in the parts count.
    read_at: Millis,
    /// The same time on the wall clock, if the disk has it.
    read_at_unix_ms: Option<u64>,
    assembler: SnapshotAssembler,
    restored: SlotData,
}

impl StoredSlot {
    pub(super) fn new(
        slot: Slot,
        promised: Epoch,
        mut data: SlotData,
        read_at: Millis,
        read_at_unix_ms: Option<u64>,
    ) -> Self {
        let values = data.values.existing_mut().map(StoredValues::take_from).unwrap_or_default();
        Self {
            promised,
            values,
            parts: data.start_snapshot(slot, &[], None, read_at),
            recent: data.values.recent_changes(read_at).collect(),
            read_at,
            read_at_unix_ms,
            assembler: SnapshotAssembler::default(),
            restored: SlotData::default(),
        }
    }
}

impl DiskState<'_> {
    /// Restores a slot. Call this before the first cluster state is set. `unix_ms` is `now` on the wall clock.
    pub fn restore(&mut self, slot: Slot, stored: StoredSlot, now: Millis, unix_ms: u64) {
        let mut rest = Some(stored);
        while let Some(stored) = rest {
            rest = self.restore_step(slot, stored, now, unix_ms);
        }
    }

    /// Restores some parts of a slot, and returns the rest.
    pub fn restore_step(
        &mut self,
        slot: Slot,
        mut stored: StoredSlot,
        now: Millis,
        unix_ms: u64,
    ) -> Option<StoredSlot> {
        let state = self.replication.slots.get_mut(slot)?;
        let outage_ms = match stored.read_at_unix_ms {
            Some(read_at) if !is_disabled(Rule::TtlRunsThroughOutage) => {
                unix_ms.saturating_sub(read_at)
            }
            _ => 0,
        };

        let StoredSlot { promised: highest, parts, read_at, assembler, restored: data, .. } =
            &mut stored;
        let parts_of_step = std::iter::from_fn(|| parts.next(*read_at)).take(PARTS_PER_STEP);
        for mut part in
            parts_of_step.filter_map(|part| assembler.push(age_values(part, outage_ms), now))
        {
            let snapshot = &mut part.snapshot;
            let streams = snapshot.streams.iter().map(|stream| &stream.channel);
            let channels: Vec<Channel> =
                streams.chain(snapshot.users.iter().map(|user| &user.user)).cloned().collect();
            // The disk doesn't know the subscribers. They reconnect soon, with their positions. So an idle stream is
            // kept for one more TTL.
            for stream in &mut snapshot.streams {
                stream.idle_ms = stream.idle_ms.min(stream.options.history_ttl_ms);
            }
            // The disk has events of all kinds, including those that the backend doesn't subscribe to.
            if let Some(events) =
                snapshot.extensions.as_mut().and_then(|extensions| extensions.events.as_mut())
            {
                events.pending.retain(|event| self.node.app.webhook_filter.includes_pending(event));
            }
            data.merge_from(part, false, now);
            *highest = data.max_epoch_of(&channels).unwrap_or(Epoch::NONE).max(*highest);
        }
        if !stored.parts.is_empty() {
            return Some(stored);
        }
        if let Some(table) = stored.restored.values.existing_mut()
            && stored.values.move_some(table, stored.read_at + outage_ms, now)
        {
            return Some(stored);
        }

        let StoredSlot { promised: highest, mut recent, restored: mut data, .. } = stored;
        for change in &mut recent {
            change.age_ms = change.age_ms.saturating_add(outage_ms);
        }
        if let Some(table) = data.values.existing_mut() {
            table.restore_recent(recent, now);
        }
        data.expire(now, false);
        if !data.is_empty() {
            AnySlot(state).restore_data(data, self.node);
        }
        // The next epoch must be above all earlier ones. Otherwise a client could mistake a later publication for an
        // earlier one.
        if !is_disabled(Rule::EpochFloor) {
            state.restore_promise(highest);
        }
        None
    }
}

/// Shortens the TTLs of a part's values. Those that reach 0 stay until their owner logs their removal.
fn age_values(mut part: SlotSnapshot, ms: u64) -> SlotSnapshot {
    if let Some(table) = part.extensions.as_mut().and_then(|it| it.values.as_mut()) {
        table.age(ms);
    }
    part
}
