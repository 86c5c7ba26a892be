//! I4: when a change is acknowledged, it has as many replicas as the acknowledgement states. Nodes that have just died
//! count. The number is at least the smallest configured replication factor, unless the owner has declared that it
//! serves with fewer replicas.
use std::collections::BTreeMap;

use anyhow::ensure;
use orbweb_delivery::state_machine::StateMachine;
use orbweb_members::serving::Serving;
use orbweb_members::state::ClusterState;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{Incarnation, Position, Slot};
use orbweb_protocol::peer::{Change, SlotTail};
use orbweb_protocol::user::{Stamp, UserChange};

/// An acknowledged write.
#[derive(Clone, Copy, Debug)]
pub(crate) enum AckedWrite<'a> {
    /// A publication to a channel. It is identified by its data, which is unique. After a merge, a node may store it at
    /// another position, or even under another operation with the same idempotency key.
    Publication(&'a Channel, Position, &'a [u8]),
    /// A change of the record of the user who owns this inbox, with its stamp if known. A later change of the same
    /// field also counts. Unless the change sets a value, any change of the field counts.
    Change(&'a Channel, &'a UserChange, Option<Stamp>),
}

/// The stamps of attribute writes, as owners replicate them to their followers. Most writes have one stamp. An isolated
/// owner may reapply a write that another owner had already applied and overwritten.
#[derive(Default)]
pub(crate) struct WriteStamps(BTreeMap<(Channel, UserChange), Vec<Stamp>>);

impl WriteStamps {
    /// Records the changes that an owner replicates.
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

    /// The stamp of a change that this owner acknowledges: its own stamp, or else the earliest.
    pub(crate) fn stamp(
        &self,
        owner: Incarnation,
        user: &Channel,
        change: &UserChange,
    ) -> Option<Stamp> {
        let stamps = self.0.get(&(user.clone(), change.clone()))?;
        let own = stamps.iter().filter(|stamp| stamp.epoch.owner == owner);
        own.max().or_else(|| stamps.iter().min()).copied()
    }
}

/// The publication that the owner stores at a position. `None` for channels that are not checked because their
/// publications expire.
pub(crate) fn publication<'a>(
    owner: &'a StateMachine,
    channels: &'a BTreeMap<Slot, Vec<Channel>>,
    slot: Slot,
    position: Position,
) -> Option<AckedWrite<'a>> {
    let data = owner.ownership().slot_data(slot)?;
    channels.get(&slot)?.iter().find_map(|channel| {
        let (_, entry) = data.stream(channel)?.entry(position.offset)?;
        let epoch_matches = entry.publication.epoch == position.epoch;
        epoch_matches
            .then(|| AckedWrite::Publication(channel, position, &entry.publication.message.data))
    })
}

/// Checks that at least `copies` of these nodes store the write. Returns those that do.
pub(crate) fn check(
    nodes: &[(Incarnation, &StateMachine)],
    slot: Slot,
    write: AckedWrite<'_>,
    copies: u8,
) -> anyhow::Result<Vec<Incarnation>> {
    let stamp = match write {
        AckedWrite::Publication(..) => None,
        AckedWrite::Change(user, change, known) => {
            known.or_else(|| stamp(nodes, slot, user, change))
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
        "I4: {copies} replicas were acknowledged for {write:?}, but only {replicas:?} store it"
    );
    Ok(replicas)
}

/// I20: checks that the replicas of a write are in two zones, if its owner sees two.
pub(crate) fn check_zones(cluster: &ClusterState, replicas: &[Incarnation]) -> anyhow::Result<()> {
    ensure!(
        !cluster.requires_two_zones() || cluster.zones.span_two(replicas.iter().copied()),
        "I20: only {replicas:?} store an acknowledged write, and they share a zone"
    );
    Ok(())
}

/// The stamp of a change that was not sent to any follower. Only attribute writes can be found this way, because their
/// values are unique, and only until later changes have replaced them on all nodes.
fn stamp(
    nodes: &[(Incarnation, &StateMachine)],
    slot: Slot,
    user: &Channel,
    change: &UserChange,
) -> Option<Stamp> {
    let field = matches!(change, UserChange::Set { .. }).then(|| change.field())?;
    let records =
        nodes.iter().filter_map(|(_, machine)| machine.ownership().slot_data(slot)?.user(user));
    let mut latest = records.filter_map(|record| record.last(&field));
    latest.find(|latest| latest.change == *change).map(|latest| latest.stamp)
}

/// Checks that an owner acknowledges with fewer replicas than any node's replication factor only while it is standalone
/// or degraded.
pub(crate) fn check_replica_count(
    owner: Incarnation,
    serving: Option<Serving>,
    required: u8,
    copies: u8,
) -> anyhow::Result<()> {
    ensure!(
        copies >= required || matches!(serving, Some(Serving::Standalone | Serving::Degraded)),
        "I4: {owner:?} acknowledged with {copies} of {required} replicas while {serving:?}"
    );
    Ok(())
}
