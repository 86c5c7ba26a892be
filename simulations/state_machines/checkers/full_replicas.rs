//! I4: a follower that its owner counts as a full replica has applied the committed changes that it has acknowledged. It
//! hasn't dropped them, and doesn't only buffer them.
use anyhow::ensure;
use orbweb_delivery::event::Event;
use orbweb_delivery::state_machine::StateMachine;
use orbweb_protocol::ids::{Incarnation, Slot};
use orbweb_protocol::peer::PeerFrame;

/// The slots of which an event acknowledges changes or snapshots. Only then can a follower begin to count.
pub(crate) fn acknowledged_slots(event: &Event) -> Vec<Slot> {
    let Event::Frames { frames, .. } = event else { return Vec::new() };
    let slots = frames.iter().flat_map(|frame| match frame {
        PeerFrame::Replicated { slots } => slots.iter().map(|ack| ack.slot).collect(),
        PeerFrame::Followed { slots } => slots.iter().map(|ack| ack.slot).collect(),
        _ => Vec::new(),
    });
    slots.collect()
}

/// Checks the followers of a slot, if `owner` owns it. `machine` returns the state of a node that is running.
pub(crate) fn check<'a>(
    owner: &StateMachine,
    slot: Slot,
    machine: impl Fn(Incarnation) -> Option<&'a StateMachine>,
) -> anyhow::Result<()> {
    let (epoch, Some(expected)) =
        (owner.ownership().promised(slot), owner.ownership().slot_data(slot))
    else {
        return Ok(());
    };
    for node in owner.ownership().current_replicas(slot) {
        // A node that follows a later owner has that owner's data.
        let follower = machine(node).filter(|it| it.ownership().promised(slot) == epoch);
        let Some(data) = follower.map(|it| it.ownership().slot_data(slot)) else { continue };
        let committed = expected.values.committed();
        let applied =
            data.and_then(|data| data.values.version()).map_or(0, |it| it.history.last(epoch));
        ensure!(
            committed.epoch != epoch || committed.index <= applied,
            "I4: {node:?} counts as a full replica of {slot:?}, but has its values up to {applied}, not {committed:?}"
        );
        for (channel, stream) in expected.streams() {
            let position = stream.committed();
            ensure!(
                position.epoch.epoch != epoch
                    || !data.is_some_and(|data| data.is_detached(channel, position)),
                "I4: {node:?} counts as a full replica of {slot:?}, but can't append {position:?} to {channel}"
            );
        }
    }
    Ok(())
}
