//! Checks the parts of frames that are about values.
use super::{COUNT_MAX, Invalid, ensure, known, made};
use crate::ownership::data::values::REPLY_MS;
use crate::protocol::ids::Slot;
use crate::protocol::peer::{ValueCopy, ValuesCopy};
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
