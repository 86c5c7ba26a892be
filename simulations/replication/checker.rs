//! Checks each response against all earlier ones, and against what the nodes really store. The numbers of the invariants
//! are those of `simulations/README.md`.
use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use orbweb_primitives::ids::{Epoch, Incarnation, Slot};
use orbweb_primitives::time::Millis;

use crate::config::{Config, Disks, Scenario};
use crate::host::Host;
use crate::requests::{Operation, Request, Response};

/// What clients have seen of one slot.
#[derive(Default)]
struct Seen {
    /// Each item of the list, and when a client first saw it.
    items: BTreeMap<u64, Millis>,
    /// The same for the values of the register.
    values: BTreeMap<u64, Millis>,
    /// The longest history of the register.
    history: Vec<u64>,
}

#[derive(Default)]
pub(crate) struct Checker {
    seen: BTreeMap<Slot, Seen>,
    /// The nodes that have ever stored each item or value.
    holders: BTreeMap<u64, BTreeSet<usize>>,
    /// Those that have had it on their disks.
    disks: BTreeMap<u64, BTreeSet<usize>>,
    /// Each promise that a node has made, and when.
    promises: BTreeMap<(Incarnation, Slot), Vec<(Epoch, Millis)>>,
}

impl Checker {
    pub(crate) fn record_stored(&mut self, node: usize, numbers: impl IntoIterator<Item = u64>) {
        for number in numbers {
            self.holders.entry(number).or_default().insert(node);
        }
    }

    pub(crate) fn record_synced(&mut self, node: usize, numbers: impl IntoIterator<Item = u64>) {
        for number in numbers {
            self.disks.entry(number).or_default().insert(node);
        }
    }

    pub(crate) fn check_promises(&mut self, host: &Host, now: Millis) -> Result<()> {
        for slot in host.replication.slots.iter() {
            let promises = self.promises.entry((host.node.me, slot.id)).or_default();
            let last = promises.last().map_or(Epoch::NONE, |(epoch, _)| *epoch);
            ensure!(
                last <= slot.promised(),
                "I5: the promise for {:?} has fallen from {last:?}",
                slot.id
            );
            if last < slot.promised() {
                promises.push((slot.promised(), now));
            }
        }
        Ok(())
    }

    /// Checks that no lease of a slot's owner is from a node that had promised the slot to a later one.
    fn check_leases(&self, host: &Host, slot: Slot) -> Result<()> {
        let epoch = host.replication.slots.promised(slot);
        for (grantor, requested_at) in host.replication.leases(slot, &host.node) {
            let mut promises = self.promises.get(&(grantor, slot)).into_iter().flatten();
            let later = promises.find(|(promised, at)| *promised > epoch && *at < requested_at);
            ensure!(
                later.is_none(),
                "I18: {grantor:?} has promised {later:?}, but its lease covers {slot:?}"
            );
        }
        Ok(())
    }

    pub(crate) fn check_response(
        &mut self,
        response: &Response,
        host: &Host,
        config: &Config,
        now: Millis,
    ) -> Result<()> {
        let Response { request, numbers } = response;
        self.check_leases(host, request.slot)?;
        if let Operation::Append | Operation::Write = request.operation {
            self.check_holders(request, host, config)?;
        }

        let has_single_faults = matches!(config.scenario, Scenario::Moves | Scenario::SingleFaults);
        let seen = self.seen.entry(request.slot).or_default();
        match request.operation {
            Operation::Append => record(&mut seen.items, &[request.number], now),
            Operation::ReadList => {
                if has_single_faults {
                    check_current(&seen.items, response, config.list_staleness_ms())?;
                }
                // A reader may get an item before any disk has it, and overlapping crashes may then take it.
                if has_single_faults || config.disks != Disks::Default {
                    record(&mut seen.items, numbers, now);
                }
            }
            Operation::Write | Operation::ReadRegister => {
                check_current(&seen.values, response, 0)?;
                check_order(&mut seen.history, response)?;
                record(&mut seen.values, numbers, now);
            }
        }
        Ok(())
    }

    /// Checks that enough nodes have stored a write that is acknowledged.
    fn check_holders(&self, request: &Request, host: &Host, config: &Config) -> Result<()> {
        let disks = self.disks.get(&request.number).cloned().unwrap_or_default();
        ensure!(
            !disks.is_empty() || !config.disks.are_durable(),
            "I14: {request:?} is acknowledged, but on no disk"
        );

        let holders = match (config.disks, request.operation) {
            (Disks::Synced, _) | (Disks::Default, Operation::Write) => disks,
            _ => self.holders.get(&request.number).cloned().unwrap_or_default(),
        };
        ensure!(
            holders.len() >= config.copies.into(),
            "I4: {request:?} is acknowledged, but only on {holders:?}"
        );

        let zones: BTreeSet<_> =
            holders.iter().map(|node| node.checked_rem(config.zones)).collect();
        let needs_zones = host.node.cluster.requires_two_zones();
        ensure!(
            !needs_zones || zones.len() > 1,
            "I4: {request:?} is acknowledged, but only in one zone"
        );
        Ok(())
    }

    /// Checks that all that clients have seen is on the owner of its slot, and on enough other nodes. These needn't be
    /// the same for all items: a substitute has those that a follower has missed.
    pub(crate) fn check_replicas(&self, hosts: &[&Host], config: &Config) -> Result<()> {
        for (&slot, seen) in &self.seen {
            let stored_on = |host: &Host| {
                let data = host.replication.slots.data(slot);
                BTreeSet::from_iter(data.into_iter().flat_map(|it| it.numbers()))
            };
            let replicas = Vec::from_iter(hosts.iter().map(|host| (host, stored_on(host))));

            for number in seen.items.keys().chain(seen.values.keys()) {
                let (holders, others): (Vec<_>, Vec<_>) =
                    replicas.iter().partition(|(_, stored)| stored.contains(number));
                ensure!(
                    others.iter().all(|(host, _)| !host.replication.slots.owns(slot)),
                    "I1: the owner of {slot:?} has lost {number}"
                );
                ensure!(
                    holders.len() >= config.copies.into(),
                    "I4: {slot:?} counts as repaired with {} replicas of {number}",
                    holders.len()
                );
            }
        }
        Ok(())
    }
}

fn record(seen: &mut BTreeMap<u64, Millis>, numbers: &[u64], now: Millis) {
    for number in numbers {
        seen.entry(*number).or_insert(now);
    }
}

/// Checks that a response has all that any client had seen more than `staleness_ms` before its request.
fn check_current(
    seen: &BTreeMap<u64, Millis>,
    Response { request, numbers }: &Response,
    staleness_ms: u64,
) -> Result<()> {
    let numbers = BTreeSet::from_iter(numbers);
    let missed = seen
        .iter()
        .find(|(number, at)| **at + staleness_ms < request.started_at && !numbers.contains(number));
    ensure!(missed.is_none(), "I18: {request:?} misses {missed:?}");
    Ok(())
}

/// Checks that all clients see the register's values in one order.
fn check_order(history: &mut Vec<u64>, Response { request, numbers }: &Response) -> Result<()> {
    let difference = history.iter().zip(numbers).find(|(earlier, now)| earlier != now);
    ensure!(difference.is_none(), "I18: {request:?} sees another order: {difference:?}");

    if numbers.len() > history.len() {
        history.clone_from(numbers);
    }
    Ok(())
}
