//! Validates the parts of frames that carry values.
use super::{
    COUNTER_MAX, InvalidFrame, NODES_MAX, check_slot_ranges, check_stamp, ensure, is_valid_epoch,
};
use orbweb_protocol::ids::Slot;
use orbweb_protocol::peer::{
    ARCHIVED_EPOCHS_MAX, HISTORY_EPOCHS_MAX, HISTORY_ORIGINS_MAX, TableChange, VersionVector,
};
use orbweb_protocol::peer::{
    KnownReplicaSet, LossTracking, RangeTerm, Registration, ReplicaSet, TablePart, TableVersion,
    ValueDelta, ValueSnapshot, ValuesSnapshot,
};
use orbweb_protocol::value::{Patch, VALUE_BYTES_MAX, VALUE_TTL_MS_MAX, ValueRequest};
use orbweb_values::table::REPLY_TTL_MS;

pub(super) fn check_request(
    request: &ValueRequest,
    slot: Slot,
    slots: u16,
) -> Result<(), InvalidFrame> {
    ensure(request.slot(slots) == Ok(slot), InvalidFrame::Slot)?;
    if let ValueRequest::Batch(batch) = request {
        ensure(batch.is_valid(), InvalidFrame::Value)?;
    }
    ensure(request.check().is_ok(), InvalidFrame::Value)
}

pub(super) fn check_snapshot(
    snapshot: &ValuesSnapshot,
    slot: Slot,
    slots: u16,
) -> Result<(), InvalidFrame> {
    ensure(is_valid_epoch(snapshot.epoch), InvalidFrame::OutOfRange)?;
    let mut replies = snapshot.replies.iter();
    ensure(
        replies.all(|it| it.operation.number < COUNTER_MAX && it.ttl_ms <= REPLY_TTL_MS),
        InvalidFrame::OutOfRange,
    )?;
    for delta in &snapshot.deltas {
        ensure(delta.key().slot(slots) == slot, InvalidFrame::Slot)?;
        if let ValueDelta::Update { appended, ttl_ms, .. } = delta {
            let is_within_limits =
                appended.len() <= VALUE_BYTES_MAX && *ttl_ms <= Some(VALUE_TTL_MS_MAX);
            ensure(is_within_limits, InvalidFrame::Value)?;
        } else if let ValueDelta::Patch { patches, ttl_ms, .. } = delta {
            let is_within_limits =
                patches.iter().all(Patch::fits) && *ttl_ms <= Some(VALUE_TTL_MS_MAX);
            ensure(is_within_limits, InvalidFrame::Value)?;
        } else if let ValueDelta::Members { ttl_ms, .. } = delta {
            ensure(*ttl_ms <= Some(VALUE_TTL_MS_MAX), InvalidFrame::Value)?;
        }
    }
    snapshot.values.iter().try_for_each(|ValueSnapshot { key, stamp, value, .. }| {
        ensure(key.slot(slots) == slot, InvalidFrame::Slot)?;
        check_stamp(stamp)?;
        ensure(stamp.epoch <= snapshot.epoch, InvalidFrame::OutOfRange)?;
        let is_within_limits = value.as_ref().is_none_or(|value| {
            value.bytes.len() <= VALUE_BYTES_MAX && value.ttl_ms <= Some(VALUE_TTL_MS_MAX)
        });
        ensure(is_within_limits, InvalidFrame::Value)
    })
}

pub(super) fn check_table_part(
    part: &TablePart,
    slot: Slot,
    slots: u16,
) -> Result<(), InvalidFrame> {
    match part {
        TablePart::More => Ok(()),
        TablePart::Last(version) | TablePart::Omitted(version) => check_version(version),
        TablePart::Changes(changes) => changes.iter().try_for_each(|recent| match &recent.change {
            TableChange::TakeOver(epoch, _) => {
                ensure(is_valid_epoch(*epoch), InvalidFrame::OutOfRange)
            }
            TableChange::Values(change, _, link) => {
                ensure(link.index < COUNTER_MAX, InvalidFrame::OutOfRange)?;
                check_snapshot(change, slot, slots)
            }
        }),
    }
}

pub(super) fn check_version(
    TableVersion { history, committed }: &TableVersion,
) -> Result<(), InvalidFrame> {
    let VersionVector { origins, epochs, archive, .. } = history;
    ensure(
        origins.len() <= HISTORY_ORIGINS_MAX
            && epochs.len() <= HISTORY_EPOCHS_MAX
            && archive.len() <= ARCHIVED_EPOCHS_MAX,
        InvalidFrame::Value,
    )?;
    let epochs = || archive.iter().chain(epochs);
    let is_sorted = origins.is_sorted_by(|previous, next| previous.id < next.id)
        && epochs().is_sorted_by(|previous, next| {
            (previous.term, previous.owner) < (next.term, next.owner)
        });
    ensure(is_sorted, InvalidFrame::Value)?;
    ensure(epochs().all(|it| it.term < COUNTER_MAX), InvalidFrame::OutOfRange)?;
    check_stamp(committed)
}

pub(super) fn check_registrations(sets: &[Registration], slots: u16) -> Result<(), InvalidFrame> {
    sets.iter().try_for_each(|registration| check_replica_set(&registration.set))?;
    sets.iter().flat_map(|it| &it.loss_tracking).try_for_each(check_revocations)?;
    check_slot_ranges(&sets.iter().flat_map(|it| &it.slots).copied().collect::<Vec<_>>(), slots)
}

pub(super) fn check_known_sets(sets: &[KnownReplicaSet], slots: u16) -> Result<(), InvalidFrame> {
    sets.iter().try_for_each(|known| check_replica_set(&known.set))?;
    sets.iter().flat_map(|it| &it.loss_tracking).try_for_each(check_revocations)?;
    let ranges = sets.iter().flat_map(|known| &known.slots);
    check_slot_ranges(
        &ranges.map(|slots| RangeTerm { slots: *slots, term: 1 }).collect::<Vec<_>>(),
        slots,
    )
}

/// Any duration is valid: the arithmetic on them saturates.
fn check_revocations(known: &LossTracking) -> Result<(), InvalidFrame> {
    let replicas = known.loss.as_ref().map_or(0, |loss| loss.replicas.len());
    ensure(replicas <= NODES_MAX, InvalidFrame::Nodes)
}

fn check_replica_set(set: &ReplicaSet) -> Result<(), InvalidFrame> {
    ensure(is_valid_epoch(set.epoch), InvalidFrame::OutOfRange)?;
    ensure(set.replicas.len().max(set.missing.len()) <= NODES_MAX, InvalidFrame::Nodes)
}
