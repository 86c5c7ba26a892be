//! I4: when a change is acknowledged, as many nodes hold it as the acknowledgement says. Nodes that died a
//! moment ago count. They are as many as the least number that nodes are set to, unless the owner has said that
//! it serves with fewer.
use std::collections::BTreeMap;

use anyhow::ensure;
use orbweb::delivery::state_machine::StateMachine;
use orbweb::ownership::serving::Serving;
use orbweb::protocol::channel::Channel;
use orbweb::protocol::ids::{Incarnation, Position, Slot};
use orbweb::protocol::peer::{Change, SlotTail};
use orbweb::protocol::user::{Stamp, UserChange};

/// Something that is acknowledged.
#[derive(Clone, Copy, Debug)]
pub(crate) enum AckedWrite<'a> {
    /// A publication to a channel. It is found by its data, which no other message has: after a split was
    /// merged, a node may know it by another position, or even by another operation with the same idempotency
    /// key.
    Publication(&'a Channel, Position, &'a [u8]),
    /// A change of the record of the user whose inbox this is, with the stamp of the change if that is known.
    /// A later change of the same field counts, too. If the change isn't a value, any change of the field
    /// does.
    Change(&'a Channel, &'a UserChange, Option<Stamp>),
}

/// The stamps under which values were set, as owners tell their followers. Most values have one. An owner
/// that was cut off may set again what another owner had set and undone before.
#[derive(Default)]
pub(crate) struct WriteStamps(BTreeMap<(Channel, UserChange), Vec<Stamp>>);

impl WriteStamps {
    /// Notes the changes that an owner sends.
    pub(crate) fn record(&mut self, tails: &[SlotTail]) {
        for change in tails.iter().flat_map(|tail| &tail.changes) {
            let Change::User { user, stamped, .. } = &**change else { continue };
            if matches!(stamped.change, UserChange::Set { .. }) {
                let stamps = self.0.entry((user.clone(), stamped.change.clone())).or_default();
                if !stamps.contains(&stamped.stamp) {
                    stamps.push(stamped.stamp);
                }
            }
        }
    }

    /// The stamp of a change that this owner acknowledges: its own, or else the first.
    pub(crate) fn stamp(
        &self,
        owner: Incarnation,
        (user, change): (&Channel, &UserChange),
    ) -> Option<Stamp> {
        let stamps = self.0.get(&(user.clone(), change.clone()))?;
        let own = stamps.iter().filter(|stamp| stamp.epoch.owner == owner);
        own.max().or_else(|| stamps.iter().min()).copied()
    }
}

/// The publication at a position, as its owner holds it. None for a channel that isn't checked because its
/// publications expire.
pub(crate) fn publication<'a>(
    owner: &'a StateMachine,
    channels: &'a BTreeMap<Slot, Vec<Channel>>,
    (slot, position): (Slot, Position),
) -> Option<AckedWrite<'a>> {
    let data = owner.ownership().slot_data(slot)?;
    channels.get(&slot)?.iter().find_map(|channel| {
        let (_, entry) = data.stream(channel)?.entry(position.offset)?;
        let epoch_matches = entry.publication.epoch == position.epoch;
        epoch_matches
            .then(|| AckedWrite::Publication(channel, position, &entry.publication.message.data))
    })
}

/// Checks that at least `copies` of these nodes hold something.
pub(crate) fn check(
    nodes: &[(Incarnation, &StateMachine)],
    slot: Slot,
    write: AckedWrite<'_>,
    copies: u8,
) -> anyhow::Result<()> {
    let stamp = match write {
        AckedWrite::Publication(..) => None,
        AckedWrite::Change(user, change, known) => {
            known.or_else(|| stamp(nodes, slot, (user, change)))
        }
    };
    let stores = |machine: &StateMachine| {
        let Some(slot_data) = machine.ownership().slot_data(slot) else { return false };
        match write {
            AckedWrite::Publication(channel, position, data) => {
                let at_offset = slot_data.stream(channel).and_then(|s| s.entry(position.offset));
                at_offset.is_some_and(|(_, entry)| entry.publication.message.data == *data)
                    || slot_data
                        .publications()
                        .any(|(other, _, message)| other == channel && message.data == *data)
            }
            AckedWrite::Change(user, change, _) => {
                let last = slot_data.user(user).and_then(|record| record.last(&change.field()));
                last.is_some_and(|last| Some(last.stamp) >= stamp)
            }
        }
    };
    let replicas: Vec<Incarnation> =
        nodes.iter().filter(|(_, machine)| stores(machine)).map(|(node, _)| *node).collect();
    ensure!(
        replicas.len() >= usize::from(copies),
        "I4: {copies} nodes are said to hold {write:?}, and {replicas:?} do"
    );
    Ok(())
}

/// The stamp of a change that was sent to no follower. Only values have one here, because no value is written
/// twice; and only until later changes have replaced it everywhere.
fn stamp(
    nodes: &[(Incarnation, &StateMachine)],
    slot: Slot,
    (user, change): (&Channel, &UserChange),
) -> Option<Stamp> {
    let field = matches!(change, UserChange::Set { .. }).then(|| change.field())?;
    let records =
        nodes.iter().filter_map(|(_, machine)| machine.ownership().slot_data(slot)?.user(user));
    let mut latest = records.filter_map(|record| record.last(&field));
    latest.find(|latest| latest.change == *change).map(|latest| latest.stamp)
}

/// An owner acknowledges with fewer copies than any node is set to only if it has said that it serves so.
pub(crate) fn check_replica_count(
    owner: Incarnation,
    serving: Option<Serving>,
    required: u8,
    copies: u8,
) -> anyhow::Result<()> {
    ensure!(
        copies >= required || matches!(serving, Some(Serving::Standalone | Serving::Degraded)),
        "I4: {owner:?} acknowledges with {copies} of {required} copies while {serving:?}"
    );
    Ok(())
}
