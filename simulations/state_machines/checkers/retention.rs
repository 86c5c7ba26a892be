//! I6: no node drops a publication that is within the history's TTL and size. In channels whose streams outlast the
//! run, a node keeps everything that it ever stored until it exits. Publications with the same idempotency key count as
//! one.
use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use orbweb_delivery::state_machine::StateMachine;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{Incarnation, Slot};
use orbweb_protocol::message::OperationId;
use orbweb_protocol::time::Millis;

/// The publications that each node stored at the last check.
#[derive(Default)]
pub(crate) struct RetentionChecker {
    stored: BTreeMap<Incarnation, BTreeSet<(Slot, Channel, OperationId)>>,
}

impl RetentionChecker {
    pub(crate) fn check(
        &mut self,
        node: Incarnation,
        machine: &StateMachine,
        slots: u16,
        now: u64,
    ) -> anyhow::Result<()> {
        let mut stored = BTreeSet::new();
        for slot in (0..slots).map(Slot) {
            let slot_data = machine.ownership().slot_data(slot).into_iter();
            let retained = slot_data
                .flat_map(|data| data.publications())
                .filter(|(channel, ..)| channel.as_str().starts_with('c'));
            stored
                .extend(retained.map(|(channel, operation, _)| (slot, channel.clone(), operation)));
        }
        let before = self.stored.insert(node, stored.clone()).unwrap_or_default();
        let has_same_key = |(slot, channel, operation): &&(Slot, Channel, OperationId)| {
            let data = machine.ownership().slot_data(*slot);
            let key = data.and_then(|data| data.idempotency_keys().find(*operation));
            let other =
                data.zip(key).and_then(|(h, key)| h.operation_of_key(channel, key, Millis(now)));
            other.is_some_and(|other| stored.contains(&(*slot, channel.clone(), other)))
        };
        let dropped: Vec<_> =
            before.difference(&stored).filter(|one| !has_same_key(one)).take(3).collect();
        ensure!(dropped.is_empty(), "I6: {node:?} stored {dropped:?} and dropped it");
        Ok(())
    }
}
