//! I14: a disk contains what its node had at the last sync. Data that expired while the cluster was running is not
//! restored from it.
use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use orbweb_delivery::state_machine::StateMachine;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::Slot;
use orbweb_protocol::message::OperationId;
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::{Stamp, StampedChange};
use orbweb_protocol::value::ValueKey;
use orbweb_slots::replay::RecoveredState;
use orbweb_slots::slot_data::SlotData;

use super::durability::parse_payload;
use crate::channel_clients::{ChannelClients, EXPIRING};

/// The longest lifetime of an expiring publication. It may be acknowledged and written to disk some time before its TTL
/// starts there. The TTL restarts once if the publication is merged into a stream.
const LIFETIME_MS_MAX: u64 = 2 * EXPIRING.history_ttl_ms + 400;

/// A TTL on disk counts from the write, which may follow the change by a few failed syncs.
const DEADLINE_TOLERANCE_MS: u64 = 500;

/// An item of slot data that does not expire within a run.
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
enum RetainedItem<'a> {
    Publication(&'a Channel, OperationId),
    User(&'a Channel, Vec<&'a StampedChange>),
    Value(ValueKey, Stamp),
}

fn retained_items(data: &SlotData) -> BTreeSet<RetainedItem<'_>> {
    let publications = data.publications();
    let retained = publications.filter(|(channel, ..)| channel.as_str().starts_with('c'));
    let retained =
        retained.map(|(channel, operation, _)| RetainedItem::Publication(channel, operation));
    let users = data.users().map(|(user, it)| RetainedItem::User(user, it.changes().collect()));
    // Each replica purges its tombstones on its own, so the disk may have more of them.
    let values = data.values.snapshot_entries(Millis(0)).filter(|it| it.value.is_some());
    let values = values.map(|it| RetainedItem::Value(it.key, it.stamp));
    retained.chain(users).chain(values).collect()
}

/// Compares a disk, right after a sync, with its node's memory.
pub(crate) fn check(
    recovered: &RecoveredState,
    machine: &StateMachine,
    slots: u16,
) -> anyhow::Result<()> {
    for slot in (0..slots).map(Slot) {
        let in_memory = machine.ownership().slot_data(slot).map(retained_items).unwrap_or_default();
        let on_disk = recovered.slot_data().find(|(other, _)| *other == slot);
        let on_disk = on_disk.map(|(_, data)| retained_items(data)).unwrap_or_default();
        ensure!(
            in_memory == on_disk,
            "I14: the disk is missing {:?} of {slot:?}, and has {:?} instead",
            in_memory.difference(&on_disk).take(3).collect::<Vec<_>>(),
            on_disk.difference(&in_memory).take(3).collect::<Vec<_>>(),
        );
    }
    Ok(())
}

/// Checks a node that has just restored its data from disk. `uptime_ms` maps a time to the cluster's uptime at that
/// time.
pub(crate) fn check_restored(
    machine: &StateMachine,
    clients: &ChannelClients,
    slots: u16,
    now: u64,
    uptime_ms: impl Fn(u64) -> u64,
) -> anyhow::Result<()> {
    let replicas = (0..slots).map(Slot).filter_map(|slot| machine.ownership().slot_data(slot));
    // Clients never see uncommitted publications. These stay for as long as their sender may retry.
    let visible = replicas.flat_map(SlotData::streams).flat_map(|(channel, stream)| {
        let committed = stream.committed().offset;
        let entries = stream.entries().filter(move |it| it.publication.offset <= committed);
        entries.map(move |entry| (channel, &entry.publication.message))
    });
    for (channel, message) in visible {
        let payload = parse_payload(&message.data)?;
        let Some(at) = clients.acknowledged_at.get(&payload) else { continue };
        let age_ms = uptime_ms(now) - uptime_ms(*at);
        ensure!(
            !channel.as_str().starts_with('x') || age_ms <= LIFETIME_MS_MAX,
            "I14: {payload} of {channel} had expired, but was restored at an age of {age_ms} ms"
        );
    }
    Ok(())
}

/// Checks that a damaged disk claims to be complete only if it still has all that other nodes rely on: what it had synced
/// at the cluster time `synced_ms`.
pub(crate) fn check_damaged(synced_ms: u64, damaged: &RecoveredState) -> anyhow::Result<()> {
    let mut runs = damaged.votes.iter().flat_map(|votes| &votes.runs);
    ensure!(
        damaged.cluster_time_ms >= synced_ms || !runs.any(|run| run.is_complete),
        "I14: a disk has lost its writes from {} to {} ms, and counts as complete",
        damaged.cluster_time_ms,
        synced_ms,
    );
    Ok(())
}

/// When the values of a node expire.
pub(crate) struct Deadlines(BTreeMap<(ValueKey, Stamp), u64>);

impl Deadlines {
    pub(crate) fn of(machine: &StateMachine, slots: u16, now: u64) -> Self {
        let replicas = (0..slots).filter_map(|slot| machine.ownership().slot_data(Slot(slot)));
        let entries = replicas.flat_map(|data| data.values.snapshot_entries(Millis(now)));
        Self(
            entries
                .filter_map(|entry| Some(((entry.key, entry.stamp), now + entry.value?.ttl_ms?)))
                .collect(),
        )
    }

    /// Checks that an outage has moved no deadline.
    pub(crate) fn check(&self, restored: &Self, now: u64) -> anyhow::Result<()> {
        for (value, after) in &restored.0 {
            let Some(before) = self.0.get(value) else { continue };
            ensure!(
                after.abs_diff(now.max(*before)) <= DEADLINE_TOLERANCE_MS,
                "I14: {value:?} was to expire at {before} ms, and after an outage at {after} ms"
            );
        }
        Ok(())
    }
}
