//! I1: an owner calls no position lost for good while it may still hear from a node that knows it.
use anyhow::ensure;
use orbweb::delivery::state_machine::StateMachine;
use orbweb::protocol::channel::Channel;
use orbweb::protocol::ids::{Incarnation, Position, Slot};
use orbweb::protocol::time::Millis;

/// Called when a client on `node` is told that its position is lost. Looks only at what that node itself
/// owns, because another owner may have gone on while its answer was on the way.
pub(crate) fn check(
    node: Incarnation,
    machine: &StateMachine,
    (channel, position, slot): (&Channel, Position, Slot),
    now: u64,
) -> anyhow::Result<()> {
    let incomplete = machine.ownership().is_incomplete(slot, Millis(now));
    let stream = machine.ownership().slot_data(slot).and_then(|data| data.stream(channel));
    // A known position may be too far back for one answer.
    let known = stream.is_some_and(|stream| stream.knows_epoch(position));
    ensure!(
        known || !incomplete,
        "I1: {node:?} calls a position lost while its {slot:?} is incomplete"
    );
    Ok(())
}

/// As long as no node dies, some node still knows a position that is called lost.
pub(crate) fn check_known<'a>(
    mut machines: impl Iterator<Item = &'a StateMachine>,
    (channel, position, slot): (&Channel, Position, Slot),
) -> anyhow::Result<()> {
    let knows = |machine: &StateMachine| {
        let stream = machine.ownership().slot_data(slot).and_then(|data| data.stream(channel));
        stream.is_some_and(|stream| stream.knows_epoch(position))
    };
    ensure!(
        machines.any(knows),
        "I1: {position:?} of {channel} is called lost, and nobody remembers its line"
    );
    Ok(())
}
