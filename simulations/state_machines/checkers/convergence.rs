//! I8: some time after the faults, every slot has one owner, the one that the placement assigns. Its followers have
//! exactly the same data, but may not know yet that the last changes are committed. Nothing is pending.
use std::collections::BTreeSet;

use anyhow::{Context as _, ensure};
use orbweb_delivery::state_machine::StateMachine;
use orbweb_members::placement::Placement;
use orbweb_protocol::ids::{Incarnation, Slot};
use orbweb_protocol::time::Millis;

pub(crate) fn check(
    nodes: &[(Incarnation, &StateMachine)],
    placement: &Placement,
    slots: u16,
    copies: u8,
) -> anyhow::Result<()> {
    for slot in (0..slots).map(Slot) {
        let owners: Vec<Incarnation> = nodes
            .iter()
            .filter(|(_, machine)| machine.ownership().owns(slot))
            .map(|(node, _)| *node)
            .collect();
        let expected = placement.preferred_owner(slot).context("the last view is not empty")?;
        ensure!(
            owners == [expected],
            "I8: {slot:?} is assigned to {expected:?}, but owned by {owners:?}"
        );
        check_replicas(nodes, placement, slot, copies)?;
    }
    for (node, machine) in nodes {
        let status = machine.status();
        ensure!(status.parked == 0, "I8: {} frames are parked on {node:?}", status.parked);
        ensure!(status.pending == 0, "I8: {} requests are pending on {node:?}", status.pending);
        ensure!(status.slots_claiming == 0, "I8: {node:?} is still claiming slots");
        let copies = status.replication;
        ensure!(copies.uncommitted == 0, "I8: {node:?} has uncommitted changes: {copies:?}");
        ensure!(
            copies.under_replicated == 0,
            "I8: {node:?} has under-replicated slots: {copies:?}"
        );
    }
    Ok(())
}

/// Checks, a little later, that no orphaned replicas remain. Nodes report them to the new owner, and retry a few times.
pub(crate) fn check_no_orphans(nodes: &[(Incarnation, &StateMachine)]) -> anyhow::Result<()> {
    for (node, machine) in nodes {
        let orphaned = machine.status().replication.pending_handoff;
        ensure!(
            orphaned == 0,
            "I8: {node:?} has {orphaned} slots that are not yet replicated to their owners"
        );
    }
    Ok(())
}

/// Checks that all replicas of a slot are equal.
fn check_replicas(
    nodes: &[(Incarnation, &StateMachine)],
    placement: &Placement,
    slot: Slot,
    copies: u8,
) -> anyhow::Result<()> {
    let find_node = |node: Incarnation| nodes.iter().find(|(n, _)| *n == node);
    let replicas = placement.preference_list(slot).take(copies.into()).filter_map(find_node);
    let replicas: Vec<_> = replicas.collect();
    let tables = replicas.iter().filter_map(|(_, machine)| machine.ownership().slot_data(slot));
    let live =
        tables.flat_map(|it| it.values.snapshot_entries(Millis(0))).filter(|it| it.value.is_some());
    let live: BTreeSet<_> = live.map(|it| it.key).collect();
    let contents: Vec<(Incarnation, Vec<String>)> = replicas
        .into_iter()
        .map(|(node, machine)| {
            let slot_data = machine.ownership().slot_data(slot);
            let streams = slot_data.into_iter().flat_map(|slot_data| slot_data.streams());
            // The streams of expiring channels expire at a different time on each node.
            let retained = streams.filter(|(channel, _)| !channel.as_str().starts_with('x'));
            let mut entries: Vec<String> = Vec::new();
            for (channel, stream) in retained {
                entries.push(format!("{channel} at {:?}", stream.position()));
                entries.extend(
                    stream
                        .epoch_history()
                        .iter()
                        .map(|transition| format!("{channel}: {transition:?}")),
                );
                entries.extend(
                    stream
                        .fork_positions()
                        .map(|position| format!("{channel}: fork position {position:?}")),
                );
                entries.extend(stream.entries().map(|entry| {
                    let (position, operation) = (entry.publication.position(), entry.operation);
                    let data = &entry.publication.message.data;
                    format!("{channel}: {position:?} {operation:?} {data:?}")
                }));
            }
            let users = slot_data.into_iter().flat_map(|slot_data| slot_data.users());
            entries.extend(users.map(|(user, record)| {
                let changes: Vec<_> = record.changes().collect();
                format!("{user}: {changes:?}")
            }));
            let values = slot_data
                .into_iter()
                .flat_map(|slot_data| slot_data.values.snapshot_entries(Millis(0)));
            // Each node expires values and purges their tombstones at its own time. The fingerprint shows which changes
            // a table has applied.
            let values = values.filter(|it| live.contains(&it.key));
            let values: BTreeSet<String> =
                values.map(|it| format!("{:?}: {:?}", it.key, it.stamp)).collect();
            entries.extend(values);
            entries.push(format!("values {:x}", slot_data.map_or(0, |it| it.values.fingerprint())));
            let detached = slot_data.map_or(0, |slot_data| slot_data.detached_count());
            entries.push(format!("{detached} detached publications"));
            (*node, entries)
        })
        .collect();
    for (node, entries) in &contents[1..] {
        let (owner, owner_entries) = &contents[0];
        if let Some((theirs, ours)) =
            entries.iter().zip(owner_entries).find(|(one, other)| one != other)
        {
            let owner_machine = nodes.iter().find(|(n, _)| n == owner).map(|(_, machine)| machine);
            let replicas = owner_machine.map(|machine| machine.ownership().describe_replicas(slot));
            anyhow::bail!(
                "I8: {replicas:?}: {node:?} has in {slot:?}\n{theirs}\nbut its owner {owner:?} has\n{ours}"
            );
        }
        ensure!(
            entries.len() == owner_entries.len(),
            "I8: {node:?} and {owner:?} have different numbers of entries in {slot:?}"
        );
    }
    Ok(())
}
