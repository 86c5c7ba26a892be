//! Decides where key-value commands run. Work on one slot is atomic on both of its routes.
use super::PlanPart;
use orbweb_protocol::ids::Slot;
use orbweb_protocol::value::{STEP_OVERHEAD_BYTES, ValueEdit, ValueGuard, ValueKey};

/// The engine executes a request of this size in a few milliseconds.
const ONE_STEP_BYTES_MAX: usize = 1 << 20;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Route {
    /// One request to the owner's state machine.
    OneStep,
    /// A job on the owner's node, during which the other writes to the slot wait.
    AtOwner,
    /// This node writes one slot after the other.
    AcrossSlots,
}

impl Route {
    pub(super) fn of(
        parts: &[PlanPart],
        watched: &[ValueGuard],
        slot_of: impl Fn(&ValueKey) -> Slot,
    ) -> Self {
        let mut slots = keys_of(parts, watched).map(slot_of);
        let first = slots.next();
        if slots.any(|slot| Some(slot) != first) {
            return Self::AcrossSlots;
        }

        let mut bytes =
            watched.iter().map(|guard| guard.key.name().len() + STEP_OVERHEAD_BYTES).sum::<usize>();
        for part in parts {
            let PlanPart::Step(step) = part else { return Self::AtOwner };
            if matches!(&step.edit, ValueEdit::Collection(op) if op.is_large()) {
                return Self::AtOwner;
            }
            bytes += step.size_bytes();
        }
        if parts.len() <= 1 && watched.is_empty() || bytes <= ONE_STEP_BYTES_MAX {
            Self::OneStep
        } else {
            Self::AtOwner
        }
    }
}

pub(super) fn keys_of<'a>(
    parts: &'a [PlanPart],
    watched: &'a [ValueGuard],
) -> impl Iterator<Item = &'a ValueKey> {
    parts.iter().flat_map(PlanPart::keys).chain(watched.iter().map(|guard| &guard.key))
}
