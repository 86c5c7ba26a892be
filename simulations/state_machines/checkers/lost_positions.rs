//! I1: an owner does not declare a position lost while it may still get data from a node that knows the position.
use anyhow::ensure;
use orbweb_delivery::state_machine::StateMachine;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{Incarnation, Position, Slot};
use orbweb_protocol::time::Millis;

/// Called when a client on `node` is notified that its position is lost. Checks only that node's own slots, because a
/// remote owner may have moved on while its response was in flight.
pub(crate) fn check(
    node: Incarnation,
    machine: &StateMachine,
    channel: &Channel,
    position: Position,
    slot: Slot,
    now: u64,
) -> anyhow::Result<()> {
    let incomplete = machine.ownership().is_incomplete(slot, Millis(now));
    let stream = machine.ownership().slot_data(slot).and_then(|data| data.stream(channel));
    // A known position may be too old for one response.
    let known = stream.is_some_and(|stream| stream.knows_epoch(position));
    ensure!(
        known || !incomplete,
        "I1: {node:?} declared a position lost while its {slot:?} is incomplete"
    );
    Ok(())
}

/// Checks that some node still knows a position that is declared lost. This holds as long as no node dies.
pub(crate) fn check_known<'a>(
    mut machines: impl Iterator<Item = &'a StateMachine>,
    channel: &Channel,
    position: Position,
    slot: Slot,
) -> anyhow::Result<()> {
    let knows = |machine: &StateMachine| {
        let stream = machine.ownership().slot_data(slot).and_then(|data| data.stream(channel));
        stream.is_some_and(|stream| stream.knows_epoch(position))
    };
    ensure!(
        machines.any(knows),
        "I1: {position:?} of {channel} was declared lost, and no node knows its branch"
    );
    Ok(())
}
