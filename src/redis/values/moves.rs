//! The commands on keys, whatever their values are: finding, deleting, renaming and copying them.
use super::{AnswerShape, ValueCall, ValueOverlay, ValuePlan, database};
use crate::protocol::value::{KeySpace, Lifespan, ValueEdit, ValueKey, ValueStep};
use crate::redis::errors::SYNTAX;
use crate::redis::resp::Resp;

type Planned = Result<ValuePlan, Resp>;

pub(in crate::redis) fn exists(call: &ValueCall<'_>) -> Planned {
    call.on_each_key(|key| ValueStep::new(key, ValueEdit::Nothing), AnswerShape::CountOfPresent)
}

pub(in crate::redis) fn del(call: &ValueCall<'_>) -> Planned {
    call.on_each_key(|key| ValueStep::new(key, ValueEdit::Delete), AnswerShape::CountOfDone)
}

pub(in crate::redis) fn type_of(call: &ValueCall<'_>) -> Planned {
    Ok(ValuePlan::step(call.step(ValueEdit::Nothing)?, AnswerShape::Type))
}

/// A value that goes to another key, with its end.
struct KeyMove {
    from: ValueKey,
    to: ValueKey,
    /// Whether it replaces a value there.
    replaces: bool,
    /// Whether it also stays where it was.
    stays: bool,
}

impl KeyMove {
    /// Returns whether the value has arrived.
    fn make(&self, values: &mut ValueOverlay) -> bool {
        let is_free = self.from != self.to && (self.replaces || values.value(&self.to).is_none());
        let Some(value) = values.value(&self.from).filter(|_| is_free) else { return false };
        let lifespan = value.ttl_ms.map_or(Lifespan::Endless, Lifespan::Ms);
        let edit = ValueEdit::Set(value.bytes.clone(), lifespan);
        values.run(&ValueStep::new(self.to.clone(), edit));
        if !self.stays {
            values.run(&ValueStep::new(self.from.clone(), ValueEdit::Delete));
        }
        true
    }

    fn keys(&self) -> Vec<ValueKey> {
        vec![self.from.clone(), self.to.clone()]
    }

    /// The plan of `COPY` and `MOVE`.
    fn counted(self) -> Planned {
        if self.from == self.to {
            return Err(Resp::fixed_error("ERR source and destination objects are the same"));
        }
        Ok(ValuePlan::computed(self.keys(), move |values| Ok(Resp::count(self.make(values)))))
    }
}

pub(in crate::redis) fn rename(call: &ValueCall<'_>, replaces: bool) -> Planned {
    let renaming = KeyMove { from: call.key(1)?, to: call.key(2)?, replaces, stays: false };
    Ok(ValuePlan::computed(renaming.keys(), move |values| {
        values.value(&renaming.from).ok_or(Resp::fixed_error("ERR no such key"))?;
        let arrived = renaming.make(values);
        Ok(if replaces { Resp::OK } else { Resp::count(arrived) })
    }))
}

pub(in crate::redis) fn copy(call: &ValueCall<'_>) -> Planned {
    let (mut into, mut replaces, mut options) = (call.database, false, call.words[3..].iter());
    while let Some(option) = options.next() {
        match option.to_ascii_lowercase().as_slice() {
            b"replace" => replaces = true,
            b"db" => into = database(options.next().ok_or(SYNTAX)?)?,
            _ => return Err(SYNTAX),
        }
    }
    let to = ValueKey::new(KeySpace::Database(into), call.words[2])?;
    KeyMove { from: call.key(1)?, to, replaces, stays: true }.counted()
}

pub(in crate::redis) fn move_to(call: &ValueCall<'_>) -> Planned {
    let to = ValueKey::new(KeySpace::Database(database(call.words[2])?), call.words[1])?;
    KeyMove { from: call.key(1)?, to, replaces: false, stays: false }.counted()
}
