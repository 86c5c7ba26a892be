//! Generic key commands: `EXISTS`, `TYPE`, `DEL`, `RENAME`, `COPY` and `MOVE`.
use super::{PlanResult, ReplyKind, ValueCall, ValueOverlay, ValuePlan, parse_database};
use crate::errors::SYNTAX;
use crate::resp::Resp;
use orbweb_protocol::value::{ValueEdit, ValueKey, ValueStep};

pub(crate) fn exists(call: &ValueCall<'_>) -> PlanResult {
    call.plan_per_key(|key| ValueStep::new(key, ValueEdit::ReadOnly), ReplyKind::ExistingCount)
}

pub(crate) fn del(call: &ValueCall<'_>) -> PlanResult {
    call.plan_per_key(|key| ValueStep::new(key, ValueEdit::Delete), ReplyKind::WriteCount)
}

pub(crate) fn type_of(call: &ValueCall<'_>) -> PlanResult {
    Ok(ValuePlan::step(call.step(ValueEdit::ReadOnly)?, ReplyKind::Type))
}

/// Moves or copies a value to another key, with its TTL.
struct KeyMove {
    from: ValueKey,
    to: ValueKey,
    /// Whether an existing value at the destination is overwritten.
    replace: bool,
    /// Whether the source key is kept.
    keep_source: bool,
}

impl KeyMove {
    /// Returns whether the destination was written.
    fn apply(&self, values: &mut ValueOverlay) -> bool {
        let may_write = self.from != self.to && (self.replace || values.value(&self.to).is_none());
        if !may_write || values.value(&self.from).is_none() {
            return false;
        }
        values.copy(&self.from, &self.to);
        if !self.keep_source {
            values.run(&ValueStep::new(self.from.clone(), ValueEdit::Delete));
        }
        true
    }

    fn keys(&self) -> Vec<ValueKey> {
        vec![self.from.clone(), self.to.clone()]
    }

    /// Builds the plan of `COPY` or `MOVE`.
    fn into_plan(self) -> PlanResult {
        if self.from == self.to {
            return Err(Resp::static_error("ERR source and destination objects are the same"));
        }
        Ok(ValuePlan::read_modify_write(self.keys(), move |values| {
            Ok(Resp::count(self.apply(values)))
        }))
    }
}

pub(crate) fn rename(call: &ValueCall<'_>, replace: bool) -> PlanResult {
    let renaming = KeyMove { from: call.key(1)?, to: call.key(2)?, replace, keep_source: false };
    Ok(ValuePlan::read_modify_write(renaming.keys(), move |values| {
        values.value(&renaming.from).ok_or(Resp::static_error("ERR no such key"))?;
        let moved = renaming.apply(values);
        Ok(if replace { Resp::OK } else { Resp::count(moved) })
    }))
}

pub(crate) fn copy(call: &ValueCall<'_>) -> PlanResult {
    let (mut target_database, mut replace, mut options) =
        (call.database, false, call.args[3..].iter());
    while let Some(option) = options.next() {
        match option.to_ascii_lowercase().as_slice() {
            b"replace" => replace = true,
            b"db" => target_database = parse_database(options.next().ok_or(SYNTAX)?)?,
            _ => return Err(SYNTAX),
        }
    }
    let to = call.layout.key(target_database, call.args[2])?;
    KeyMove { from: call.key(1)?, to, replace, keep_source: true }.into_plan()
}

pub(crate) fn move_to(call: &ValueCall<'_>) -> PlanResult {
    let to = call.layout.key(parse_database(call.args[2])?, call.args[1])?;
    KeyMove { from: call.key(1)?, to, replace: false, keep_source: false }.into_plan()
}
