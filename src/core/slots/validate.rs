//! Validates frames from peers before the state machines handle them. Peers are authenticated, but may be faulty or run
//! another version. Nothing that they send may cause unbounded work or an overflow.
mod backup;
mod values;

use thiserror::Error;

use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::ids::{Epoch, Position, Slot};
use orbweb_protocol::peer::{
    Change, ChangeRange, ClaimResponse, EntrySnapshot, EventWatermark, EventsSnapshot,
    FanoutMessage, ForkEpoch, ForkGap, ForkPosition, ForkStart, ForksSnapshot, MISSED_CHANNELS_MAX,
    MergedEpoch, MissedChannels, Operation, OperationBody, PeerFrame, PromisedSlots, Query,
    RangeTerm, RecordsPart, Removal, SlotEpoch, SlotSnapshot, SnapshotExtensions, StreamSnapshot,
};
use orbweb_protocol::user::{RecordField, Stamp, StampedChange, UserChange};
use orbweb_streams::removals::REMOVED_POSITIONS_MAX;
use orbweb_streams::stream::{EPOCH_HISTORY_LEN_MAX, FORK_POSITIONS_MAX, FORKS_MAX};
use orbweb_users::events::{EVENT_EPOCHS_MAX, EVENTS_MAX};
use orbweb_users::ranges::RANGES_MAX;

/// Terms, offsets and indices stay below this, so that adding to them never overflows.
pub(crate) const COUNTER_MAX: u64 = u64::MAX / 4;
/// The maximum TTL: ten years, in milliseconds.
const TTL_MS_MAX: u64 = 10 * 366 * 24 * 3_600_000;

/// The maximum number of nodes in a response to a claim.
pub const NODES_MAX: usize = 4_096;

/// Why a frame was dropped.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum InvalidFrame {
    /// A slot that the cluster doesn't have, or that doesn't match its channel.
    #[error("a slot is out of range or doesn't match its channel")]
    Slot,
    /// Slot ranges that are out of order or overlap.
    #[error("slot ranges are not in order")]
    Ranges,
    /// An epoch, offset, sequence number or TTL that is out of range.
    #[error("an epoch, offset or number is out of range")]
    OutOfRange,
    /// More nodes than a cluster can have.
    #[error("more than {NODES_MAX} nodes are listed")]
    Nodes,
    /// A user record for a channel that isn't an inbox, or a field of a record that exceeds its limit.
    #[error("a user record is invalid or exceeds a limit")]
    User,
    /// A value or a transaction that exceeds its limit.
    #[error("a value is invalid or exceeds a limit")]
    Value,
    /// A snapshot whose parts contradict each other.
    #[error("a snapshot is inconsistent")]
    Snapshot,
}

/// Validates a frame for a cluster with `slots` slots.
pub fn check(frame: &PeerFrame, slots: u16) -> Result<(), InvalidFrame> {
    let check_slot = |slot: Slot, channel: &Channel| match channel.slot(slots) == slot {
        true => Ok(()),
        false => Err(InvalidFrame::Slot),
    };
    match frame {
        PeerFrame::Operation(Operation {
            slot,
            epoch,
            lowest_pending: lowest,
            number,
            channel,
            options,
            body,
            ..
        }) => {
            match body {
                OperationBody::Values(operation) => {
                    values::check_request(&operation.request, *slot, slots)?
                }
                _ => check_slot(*slot, channel)?,
            }
            if let OperationBody::Restore(restore) = body {
                backup::check_restore(channel, restore)?;
            }
            if let OperationBody::User(change) | OperationBody::ClientAttribute(change) = body {
                check_user_change(channel, change)?;
                // Only the owner sets these fields, because it sees who is connected.
                let is_owner_only =
                    matches!(change.field(), RecordField::Status | RecordField::Connection(_));
                ensure(!is_owner_only, InvalidFrame::User)?;
            }
            ensure(*lowest <= *number && *number < COUNTER_MAX, InvalidFrame::OutOfRange)?;
            ensure(is_valid_epoch(*epoch), InvalidFrame::OutOfRange)?;
            check_options(*options)
        }
        PeerFrame::Query { slot, epoch, channel, options, query, .. } => {
            match query {
                Query::Export(query) => {
                    ensure(query.slot == *slot && slot.0 < slots, InvalidFrame::Slot)?
                }
                Query::Values(query) => {
                    ensure(query.slot(slots) == *slot && slot.0 < slots, InvalidFrame::Slot)?;
                    ensure(
                        query.keys().iter().all(|key| key.slot(slots) == *slot),
                        InvalidFrame::Slot,
                    )?;
                }
                _ => check_slot(*slot, channel)?,
            }
            ensure(is_valid_epoch(*epoch), InvalidFrame::OutOfRange)?;
            check_options(*options)
        }
        PeerFrame::Unsubscribe { slot, channel, .. } => check_slot(*slot, channel),
        PeerFrame::Interest { interest, .. } => {
            interest.channels.iter().try_for_each(|c| check_slot(interest.slot, &c.channel))
        }
        PeerFrame::Prepare { slots: ranges, .. }
        | PeerFrame::Owned { slots: ranges, .. }
        | PeerFrame::NodeLeaseRequest { slots: ranges, .. } => check_slot_ranges(ranges, slots),
        PeerFrame::Promise(ClaimResponse {
            rejected: promised,
            live,
            failed: departed,
            replica_sets,
            predecessors,
            ..
        }) => {
            ensure(predecessors.len() <= NODES_MAX, InvalidFrame::Nodes)?;
            values::check_known_sets(replica_sets, slots)?;
            ensure(live.len().max(departed.len()) <= NODES_MAX, InvalidFrame::Nodes)?;
            // An epoch of the receiver itself is harmless: the receiver has started another claim since its request.
            check_slot_epochs(promised, slots)
        }
        PeerFrame::Reliable(packet) => {
            packet.messages().iter().try_for_each(|message| match message {
                FanoutMessage::Publish { publication, .. }
                | FanoutMessage::Deliver { publication, .. } => {
                    ensure(publication.number < COUNTER_MAX, InvalidFrame::OutOfRange)?;
                    check_slot(publication.slot, &publication.channel)
                }
                FanoutMessage::Missed(MissedChannels::Listed(channels)) => {
                    ensure(channels.len() <= MISSED_CHANNELS_MAX, InvalidFrame::OutOfRange)
                }
                FanoutMessage::Missed(MissedChannels::InSlots(missed)) => {
                    ensure(missed.iter().all(|slot| slot.0 < slots), InvalidFrame::Slot)
                }
                FanoutMessage::Missed(MissedChannels::Any)
                | FanoutMessage::Accepted(_)
                | FanoutMessage::Confirmed(_)
                | FanoutMessage::Refused(..) => Ok(()),
            })
        }
        PeerFrame::Fenced { slots: promised }
        | PeerFrame::ComparePromises { slots: promised }
        | PeerFrame::NodeLeaseGrant { rejected: promised, .. }
        | PeerFrame::Registered { rejected: promised, .. } => check_slot_epochs(promised, slots),
        PeerFrame::Recalled { promises, replica_sets, .. } => {
            values::check_known_sets(replica_sets, slots)?;
            let ranges = promises.iter().flat_map(|PromisedSlots { epoch, slots }| {
                slots.iter().map(|range| RangeTerm { slots: *range, term: epoch.term })
            });
            check_slot_ranges(&Vec::from_iter(ranges), slots)
        }
        PeerFrame::Handover { held, .. } => {
            let ends = held.iter().flat_map(|range| [range.first, range.last]);
            ensure(ends.is_sorted() && held.len() <= usize::from(slots), InvalidFrame::Ranges)
        }
        PeerFrame::Register { sets, .. } => values::check_registrations(sets, slots),
        PeerFrame::Pull { slots: pulled, .. } => {
            let mut tables = pulled.iter().flat_map(|positions| &positions.table);
            tables.try_for_each(|table| values::check_version(&table.version))
        }
        PeerFrame::Pulled { snapshots, .. } => {
            snapshots.iter().try_for_each(|snapshot| check_snapshot(snapshot, slots))
        }
        PeerFrame::Replicate { tails } => tails.iter().try_for_each(|tail| {
            ensure(tail.slot.0 < slots, InvalidFrame::Slot)?;
            let counters = [tail.term, tail.from, tail.after, tail.committed];
            ensure(
                tail.term > 0 && counters.iter().all(|n| *n < COUNTER_MAX),
                InvalidFrame::OutOfRange,
            )?;
            tail.changes.iter().try_for_each(|change| check_change(change, tail.slot, slots))
        }),
        PeerFrame::Follow { slots: followed } => followed.iter().try_for_each(|followed| {
            ensure(followed.slot.0 < slots, InvalidFrame::Slot)?;
            ensure((1..COUNTER_MAX).contains(&followed.term), InvalidFrame::OutOfRange)
        }),
        _ => Ok(()),
    }
}

fn check_slot_epochs(promised: &[SlotEpoch], slots: u16) -> Result<(), InvalidFrame> {
    promised.iter().try_for_each(|SlotEpoch { slot, epoch }| {
        ensure(slot.0 < slots, InvalidFrame::Slot)?;
        ensure(is_valid_epoch(*epoch), InvalidFrame::OutOfRange)
    })
}

fn ensure(condition: bool, error: InvalidFrame) -> Result<(), InvalidFrame> {
    if condition { Ok(()) } else { Err(error) }
}

fn is_valid_epoch(epoch: Epoch) -> bool {
    epoch.term < COUNTER_MAX
}

fn check_options(options: ChannelOptions) -> Result<(), InvalidFrame> {
    ensure(options.history_ttl_ms <= TTL_MS_MAX, InvalidFrame::OutOfRange)
}

/// Checks slot ranges with one term each. All must be valid, and together no longer than the number of slots.
fn check_slot_ranges(ranges: &[RangeTerm], slots: u16) -> Result<(), InvalidFrame> {
    let mut total = 0_usize;
    for RangeTerm { slots: range, term } in ranges {
        ensure(range.first <= range.last, InvalidFrame::Ranges)?;
        ensure(range.last.0 < slots, InvalidFrame::Slot)?;
        ensure((1..COUNTER_MAX).contains(term), InvalidFrame::OutOfRange)?;
        total += usize::from(range.last.0 - range.first.0) + 1;
        ensure(total <= usize::from(slots), InvalidFrame::Ranges)?;
    }
    Ok(())
}

fn check_snapshot(snapshot: &SlotSnapshot, slots: u16) -> Result<(), InvalidFrame> {
    ensure(
        snapshot.applied.iter().all(|last| last.number < COUNTER_MAX),
        InvalidFrame::OutOfRange,
    )?;
    snapshot.detached.iter().try_for_each(|detached| {
        ensure(detached.channel.slot(slots) == snapshot.slot, InvalidFrame::Slot)?;
        check_options(detached.publication.options)?;
        check_entry(Some(detached.publication.previous), &detached.publication.entry)
    })?;
    snapshot.keys.iter().try_for_each(|key| {
        ensure(key.channel.slot(slots) == snapshot.slot, InvalidFrame::Slot)?;
        ensure(key.ttl_ms <= TTL_MS_MAX, InvalidFrame::OutOfRange)
    })?;
    snapshot.users.iter().try_for_each(|record| {
        ensure(record.user.slot(slots) == snapshot.slot, InvalidFrame::Slot)?;
        ensure(record.ttl_ms <= TTL_MS_MAX, InvalidFrame::OutOfRange)?;
        record.fields.iter().try_for_each(|field| check_stamped(&record.user, &field.stamped))
    })?;
    snapshot.streams.iter().try_for_each(|stream| {
        ensure(stream.channel.slot(slots) == snapshot.slot, InvalidFrame::Slot)?;
        check_stream(stream)
    })?;
    let Some(SnapshotExtensions { removed, events, values, table_part, records_part }) =
        snapshot.extensions.as_deref()
    else {
        return Ok(());
    };
    if let Some(RecordsPart::Last(ranges)) = records_part {
        ensure(ranges.len() <= RANGES_MAX, InvalidFrame::Snapshot)?;
        ranges.iter().try_for_each(check_change_range)?;
    }
    table_part.iter().try_for_each(|part| values::check_table_part(part, snapshot.slot, slots))?;
    values.iter().try_for_each(|values| values::check_snapshot(values, snapshot.slot, slots))?;
    if let Some(EventsSnapshot { pending: waiting, watermarks }) = events {
        ensure(waiting.len() <= EVENTS_MAX, InvalidFrame::Snapshot)?;
        waiting.iter().try_for_each(|event| {
            ensure(event.subject.slot(slots) == snapshot.slot, InvalidFrame::Slot)?;
            check_stamp(&event.stamp)
        })?;
        check_event_watermarks(watermarks)?;
    }
    removed.iter().try_for_each(|removed| {
        ensure(removed.channel.slot(slots) == snapshot.slot, InvalidFrame::Slot)?;
        check_removal(&removed.removal)
    })
}

fn check_change_range(range: &ChangeRange) -> Result<(), InvalidFrame> {
    ensure(range.after < range.last && range.last < COUNTER_MAX, InvalidFrame::OutOfRange)
}

fn check_event_watermarks(watermarks: &[EventWatermark]) -> Result<(), InvalidFrame> {
    ensure(watermarks.len() <= EVENT_EPOCHS_MAX, InvalidFrame::Snapshot)?;
    let is_in_range =
        |it: &EventWatermark| is_valid_epoch(it.epoch) && it.up_to.max(it.dropped) < COUNTER_MAX;
    ensure(watermarks.iter().all(is_in_range), InvalidFrame::OutOfRange)
}

fn check_removal(
    Removal { last_positions: positions, ttl_ms }: &Removal,
) -> Result<(), InvalidFrame> {
    ensure(positions.len() <= REMOVED_POSITIONS_MAX, InvalidFrame::Snapshot)?;
    let is_in_range =
        |position: &Position| is_valid_epoch(position.epoch.epoch) && position.offset < COUNTER_MAX;
    ensure(positions.iter().all(is_in_range) && *ttl_ms <= TTL_MS_MAX, InvalidFrame::OutOfRange)
}

fn check_change(change: &Change, slot: Slot, slots: u16) -> Result<(), InvalidFrame> {
    let channel = match change {
        Change::Publish { channel, options, previous, entry, event, .. } => {
            check_options(*options)?;
            check_entry(*previous, entry)?;
            event.as_deref().map_or(Ok(()), check_stamp)?;
            channel
        }
        Change::CreateStream { channel, options, epoch } => {
            check_options(*options)?;
            ensure(is_valid_epoch(epoch.epoch), InvalidFrame::OutOfRange)?;
            channel
        }
        Change::DeleteStream { channel, .. } => channel,
        Change::Gaps { channel, position, gaps, epoch } => {
            ensure(epoch.is_none_or(|it| is_valid_epoch(it.epoch)), InvalidFrame::OutOfRange)?;
            check_gaps(gaps, position.offset)?;
            channel
        }
        Change::User { user, ttl_ms, operation, stamped: change, range } => {
            range.iter().try_for_each(check_change_range)?;
            ensure(*ttl_ms <= TTL_MS_MAX, InvalidFrame::OutOfRange)?;
            ensure(operation.is_none_or(|id| id.number < COUNTER_MAX), InvalidFrame::OutOfRange)?;
            check_stamped(user, change)?;
            user
        }
        Change::PurgeUserTombstones { user, .. } => user,
        Change::Remove { channel, removal, operation } => {
            ensure(operation.number < COUNTER_MAX, InvalidFrame::OutOfRange)?;
            check_removal(removal)?;
            channel
        }
        Change::EventsDelivered { subject, watermarks } => {
            check_event_watermarks(watermarks)?;
            subject
        }
        Change::ForgetRequesters { .. } => return Ok(()),
        Change::TakeOverValues { epoch, .. } => {
            return ensure(is_valid_epoch(*epoch), InvalidFrame::OutOfRange);
        }
        Change::Values { change, .. } | Change::ValuesPart { change, .. } => {
            return values::check_snapshot(change, slot, slots);
        }
        Change::PurgeValueTombstones { keys } => {
            return ensure(keys.iter().all(|it| it.key.slot(slots) == slot), InvalidFrame::Slot);
        }
        Change::IdempotencyKey { channel, operation, range, .. } => {
            range.iter().try_for_each(check_change_range)?;
            ensure(operation.number < COUNTER_MAX, InvalidFrame::OutOfRange)?;
            channel
        }
    };
    ensure(channel.slot(slots) == slot, InvalidFrame::Slot)
}

fn check_user_change(user: &Channel, change: &UserChange) -> Result<(), InvalidFrame> {
    // A channel's record has only a status: whether the channel has subscribers.
    let has_field = match user.inbox_user() {
        Some(_) => true,
        None => user.status_user().is_none() && change.field() == RecordField::Status,
    };
    ensure(has_field && change.check_sizes().is_ok(), InvalidFrame::User)
}

fn check_stamp(Stamp { epoch, index }: &Stamp) -> Result<(), InvalidFrame> {
    ensure(is_valid_epoch(*epoch) && *index < COUNTER_MAX, InvalidFrame::OutOfRange)
}

fn check_stamped(user: &Channel, stamped: &StampedChange) -> Result<(), InvalidFrame> {
    check_stamp(&stamped.stamp)?;
    let ago_ms = match stamped.change {
        UserChange::Offline { ago_ms } => ago_ms,
        _ => 0,
    };
    ensure(ago_ms <= TTL_MS_MAX, InvalidFrame::OutOfRange)?;
    check_user_change(user, &stamped.change)
}

/// Checks an entry, and that `previous` is the offset right before it.
fn check_entry(previous: Option<Position>, entry: &EntrySnapshot) -> Result<(), InvalidFrame> {
    let Position { epoch, offset } = entry.publication.position();
    ensure(
        is_valid_epoch(epoch.epoch) && (1..COUNTER_MAX).contains(&offset),
        InvalidFrame::OutOfRange,
    )?;
    ensure(
        entry.ttl_ms <= TTL_MS_MAX && entry.operation.number < COUNTER_MAX,
        InvalidFrame::OutOfRange,
    )?;
    ensure(previous.is_none_or(|previous| previous.offset == offset - 1), InvalidFrame::Snapshot)
}

fn check_stream(stream: &StreamSnapshot) -> Result<(), InvalidFrame> {
    let StreamSnapshot {
        options, epoch_history, last_offset, low, after, entries, forks, gap, ..
    } = stream;
    check_options(*options)?;
    ensure(*last_offset < COUNTER_MAX, InvalidFrame::OutOfRange)?;
    check_forks(forks, *last_offset)?;
    ensure(epoch_history.len() <= EPOCH_HISTORY_LEN_MAX, InvalidFrame::Snapshot)?;
    ensure(
        epoch_history.iter().all(|start| is_valid_epoch(start.epoch.epoch)),
        InvalidFrame::OutOfRange,
    )?;
    ensure(entries.iter().all(|entry| entry.ttl_ms <= TTL_MS_MAX), InvalidFrame::OutOfRange)?;
    ensure(
        entries.iter().all(|entry| entry.operation.number < COUNTER_MAX),
        InvalidFrame::OutOfRange,
    )?;
    // Adding to `last_offset` can't overflow. The other numbers are still unchecked.
    let is_sorted = epoch_history.windows(2).all(|pair| pair[0].first <= pair[1].first);
    let has_valid_start = epoch_history.first().is_some_and(|start| start.first >= 1);
    let has_valid_end = epoch_history.last().is_some_and(|start| start.first <= *last_offset + 1);
    ensure(is_sorted && has_valid_start && has_valid_end, InvalidFrame::Snapshot)?;
    let offsets = entries.iter().map(|entry| entry.publication.offset);
    ensure(
        offsets.clone().all(|offset| offset > *after && offset <= *last_offset),
        InvalidFrame::Snapshot,
    )?;
    let is_contiguous =
        offsets.clone().zip(offsets.skip(1)).all(|(offset_before, next)| next == offset_before + 1);
    let is_in_bounds = *low <= *last_offset && *after <= *last_offset && *gap <= *last_offset + 1;
    ensure(is_contiguous && is_in_bounds, InvalidFrame::Snapshot)
}

fn check_gaps(gaps: &[ForkGap], last_offset: u64) -> Result<(), InvalidFrame> {
    let ends_in_stream = |gap: &ForkGap| gap.gap_offset <= last_offset.saturating_add(1);
    ensure(gaps.len() <= FORKS_MAX && gaps.iter().all(ends_in_stream), InvalidFrame::Snapshot)?;
    let is_in_range = |at: Position| is_valid_epoch(at.epoch.epoch) && at.offset < COUNTER_MAX;
    ensure(gaps.iter().all(|gap| is_in_range(gap.last)), InvalidFrame::OutOfRange)
}

fn check_forks(forks: &ForksSnapshot, last_offset: u64) -> Result<(), InvalidFrame> {
    let ForksSnapshot { epochs, positions, gaps, merged } = forks;
    ensure(
        epochs.len() <= FORKS_MAX && positions.len() <= FORK_POSITIONS_MAX,
        InvalidFrame::Snapshot,
    )?;
    ensure(merged.len() <= FORKS_MAX, InvalidFrame::Snapshot)?;
    check_gaps(gaps, last_offset)?;
    let is_in_range = |at: &Position| is_valid_epoch(at.epoch.epoch) && at.offset < COUNTER_MAX;
    let is_valid_position =
        |fork: &ForkPosition| is_in_range(&fork.position) && fork.operation.number < COUNTER_MAX;
    ensure(positions.iter().all(is_valid_position), InvalidFrame::OutOfRange)?;
    let is_valid_epoch_range =
        |merged: &MergedEpoch| is_valid_epoch(merged.epoch.epoch) && merged.up_to < COUNTER_MAX;
    ensure(merged.iter().all(is_valid_epoch_range), InvalidFrame::OutOfRange)?;
    epochs.iter().try_for_each(|ForkEpoch { epoch, start: ForkStart { first, previous } }| {
        ensure(
            is_valid_epoch(epoch.epoch) && (1..COUNTER_MAX).contains(first),
            InvalidFrame::OutOfRange,
        )?;
        ensure(previous.as_ref().is_none_or(is_in_range), InvalidFrame::OutOfRange)?;
        ensure(*first - 1 == previous.map_or(0, |previous| previous.offset), InvalidFrame::Snapshot)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    use orbweb_protocol::ids::{Incarnation, StreamEpoch};
    use orbweb_protocol::message::{OperationId, Publication};
    use orbweb_protocol::peer::{EpochStart, FailedMember, SlotRange};

    fn range(first: u16, last: u16) -> RangeTerm {
        RangeTerm { slots: SlotRange { first: Slot(first), last: Slot(last) }, term: 1 }
    }

    #[test]
    fn slot_ranges_are_limited_to_the_slots_of_the_cluster() {
        let prepare =
            |slots| check(&PeerFrame::Prepare { claim: 1, attempt: 0, slots, live_hash: 0 }, 64);
        assert_eq!(prepare(vec![range(0, 63)]), Ok(()));
        assert_eq!(prepare(vec![range(0, 64)]), Err(InvalidFrame::Slot));
        assert_eq!(prepare(vec![range(5, 4)]), Err(InvalidFrame::Ranges));
        assert_eq!(prepare(vec![range(0, 63); 2]), Err(InvalidFrame::Ranges));
        let term = vec![RangeTerm { term: u64::MAX, ..range(0, 1) }];
        assert_eq!(prepare(term), Err(InvalidFrame::OutOfRange));
    }

    #[test]
    fn a_promise_that_lists_too_many_nodes_is_invalid() {
        let promise = |live_count: usize, departed_count: usize| {
            let live = vec![Incarnation(1); live_count];
            let departed = vec![FailedMember { node: Incarnation(2), ago_ms: 1 }; departed_count];
            let (claim, attempt, part, last) = (1, 0, 0, true);
            let (rejected, digests, reports) = (vec![], vec![], vec![]);
            let promise = ClaimResponse {
                predecessors: vec![],
                claim,
                attempt,
                part,
                rejected,
                digests,
                reports,
                live,
                failed: departed,
                last,
                omissions: None,
                replica_sets: vec![],
            };
            check(&PeerFrame::Promise(promise), 64)
        };
        assert_eq!(promise(NODES_MAX, NODES_MAX), Ok(()));
        assert_eq!(promise(NODES_MAX + 1, 0), Err(InvalidFrame::Nodes));
        assert_eq!(promise(0, NODES_MAX + 1), Err(InvalidFrame::Nodes));
    }

    #[test]
    fn an_inconsistent_snapshot_is_invalid() {
        let channel = Channel::parse("c").expect("a name");
        let slot = channel.slot(64);
        let stream = StreamSnapshot {
            channel,
            options: ChannelOptions::default(),
            epoch_history: vec![],
            last_offset: 3,
            low: 0,
            committed: 0,
            idle_ms: 0,
            after: 0,
            entries: vec![],
            has_more: false,
            forks: ForksSnapshot::default(),
            gap: 0,
        };
        let check_pulled = |stream| {
            let (applied, streams, detached) = (vec![], vec![stream], vec![]);
            let (keys, users, extensions) = (vec![], vec![], None);
            let snapshots =
                vec![SlotSnapshot { slot, applied, streams, detached, keys, users, extensions }];
            let (claim, pull, number, last) = (0, 1, 1, true);
            check(&PeerFrame::Pulled { claim, pull, number, snapshots, last }, 64)
        };
        assert_eq!(check_pulled(stream.clone()), Err(InvalidFrame::Snapshot));
        assert_eq!(
            check_pulled(StreamSnapshot { last_offset: u64::MAX, ..stream.clone() }),
            Err(InvalidFrame::OutOfRange)
        );

        let start = |first| EpochStart { epoch: StreamEpoch::NONE, first };
        let started = StreamSnapshot { epoch_history: vec![start(1)], ..stream };
        assert_eq!(check_pulled(started.clone()), Ok(()));
        for first in [0, 5, u64::MAX] {
            let epoch_history = vec![start(first)];
            assert_eq!(
                check_pulled(StreamSnapshot { epoch_history, ..started.clone() }),
                Err(InvalidFrame::Snapshot)
            );
        }
        let entry = |offset| EntrySnapshot {
            publication: Publication { epoch: StreamEpoch::NONE, offset, message: Arc::default() },
            operation: OperationId { requester: Incarnation(1), number: 1 },
            ttl_ms: 1,
        };
        assert_eq!(
            check_pulled(StreamSnapshot { entries: vec![entry(2), entry(3)], ..started.clone() }),
            Ok(())
        );
        for offsets in [[1, 3], [3, 4], [u64::MAX, 1]] {
            let entries = offsets.map(entry).into();
            assert_eq!(
                check_pulled(StreamSnapshot { entries, ..started.clone() }),
                Err(InvalidFrame::Snapshot)
            );
        }
    }
}
