//! Checks the parts of frames that are about values.
use super::{COUNT_MAX, Invalid, LIVE_MAX, ensure, in_order, known, made};
use crate::ownership::data::values::{HISTORY_EPOCHS_MAX, HISTORY_ORIGINS_MAX, REPLY_MS};
use crate::protocol::ids::Slot;
use crate::protocol::peer::{
    KnownReplicaSet, RangeTerm, Registration, ReplicaSet, TablePart, TableVersion, ValueCopy,
    ValuesCopy,
};
use crate::protocol::value::{LIFESPAN_MS_MAX, VALUE_BYTES_MAX, ValueRequest};

pub(super) fn request(request: &ValueRequest, slot: Slot, slots: u16) -> Result<(), Invalid> {
    ensure(request.slot(slots) == Ok(slot), Invalid::Slot)?;
    ensure(request.check().is_ok(), Invalid::Value)
}

pub(super) fn copy(copy: &ValuesCopy, slot: Slot, slots: u16) -> Result<(), Invalid> {
    ensure(known(copy.epoch), Invalid::Count)?;
    let mut replies = copy.replies.iter();
    ensure(
        replies.all(|it| it.operation.number < COUNT_MAX && it.ttl_ms <= REPLY_MS),
        Invalid::Count,
    )?;
    copy.values.iter().try_for_each(|ValueCopy { key, stamp, value, .. }| {
        ensure(key.slot(slots) == slot, Invalid::Slot)?;
        made(stamp)?;
        ensure(stamp.epoch <= copy.epoch, Invalid::Count)?;
        let fits = value.as_ref().is_none_or(|value| {
            value.bytes.len() <= VALUE_BYTES_MAX && value.ttl_ms <= Some(LIFESPAN_MS_MAX)
        });
        ensure(fits, Invalid::Value)
    })
}

pub(super) fn table_part(part: &TablePart) -> Result<(), Invalid> {
    let TablePart::Last(TableVersion { history, committed }) = part else { return Ok(()) };
    let (origins, epochs) = (&history.origins, &history.epochs);
    ensure(
        origins.len() <= HISTORY_ORIGINS_MAX && epochs.len() <= HISTORY_EPOCHS_MAX,
        Invalid::Value,
    )?;
    let is_sorted = origins.is_sorted_by(|one, next| one.id < next.id)
        && epochs.is_sorted_by(|one, next| (one.term, one.owner) < (next.term, next.owner));
    ensure(is_sorted, Invalid::Value)?;
    ensure(epochs.iter().all(|it| it.term < COUNT_MAX), Invalid::Count)?;
    made(committed)
}

pub(super) fn registrations(sets: &[Registration], slots: u16) -> Result<(), Invalid> {
    sets.iter().try_for_each(|registration| replica_set(&registration.set))?;
    in_order(&sets.iter().flat_map(|it| &it.slots).copied().collect::<Vec<_>>(), slots)
}

pub(super) fn known_sets(sets: &[KnownReplicaSet], slots: u16) -> Result<(), Invalid> {
    sets.iter().try_for_each(|known| replica_set(&known.set))?;
    let ranges = sets.iter().flat_map(|known| &known.slots);
    in_order(&ranges.map(|slots| RangeTerm { slots: *slots, term: 1 }).collect::<Vec<_>>(), slots)
}

fn replica_set(set: &ReplicaSet) -> Result<(), Invalid> {
    ensure(known(set.epoch), Invalid::Count)?;
    ensure(set.replicas.len().max(set.missing.len()) <= LIVE_MAX, Invalid::Nodes)
}
