//! I5: a node's promise for a slot never decreases, an owner has promised the slot to itself, and a node claims only
//! while it may serve.
use std::collections::BTreeMap;

use anyhow::ensure;
use orbweb_members::serving::Serving;
use orbweb_protocol::ids::{Epoch, Incarnation, Slot};
use orbweb_slots::owner::Ownership;

/// The history of all promises, read after every event, each with the time at which it became the highest.
#[derive(Default)]
pub(crate) struct PromiseChecker {
    /// By node, then by slot.
    by_node: BTreeMap<Incarnation, Vec<Vec<(u64, Epoch)>>>,
}

impl PromiseChecker {
    pub(crate) fn check(
        &mut self,
        node: Incarnation,
        ownership: &Ownership,
        slots: u16,
        claimed_while: Option<Serving>,
        now: u64,
    ) -> anyhow::Result<()> {
        ensure!(
            claimed_while.is_none_or(Serving::is_allowed),
            "I5: {node:?} started a claim though it may not serve"
        );
        let all = self.by_node.entry(node).or_insert_with(|| vec![vec![]; slots.into()]);
        for (slot, history) in (0..slots).map(Slot).zip(all) {
            let promised = ownership.promised(slot);
            let before = history.last().map_or(Epoch::NONE, |(_, epoch)| *epoch);
            ensure!(
                promised >= before,
                "I5: {node:?} promised {before:?} for {slot:?}, and later the lower {promised:?}"
            );
            ensure!(
                !ownership.owns(slot) || promised.owner == node,
                "I5: {node:?} owns {slot:?} but promised it to {promised:?}"
            );
            if promised > before {
                history.push((now, promised));
            }
        }
        Ok(())
    }

    /// The epoch in which a node last owned a slot.
    pub(crate) fn last_owned_epoch(&self, slot: Slot, node: Incarnation) -> Option<Epoch> {
        let own = self.slot_history(slot, node).iter().filter(|(_, epoch)| epoch.owner == node);
        own.map(|(_, epoch)| *epoch).next_back()
    }

    /// The highest promise that a node had made at `time`.
    pub(crate) fn promised_at(&self, slot: Slot, node: Incarnation, time: u64) -> Epoch {
        let history = self.slot_history(slot, node);
        let until = history.partition_point(|(at, _)| *at <= time);
        history[..until].last().map_or(Epoch::NONE, |(_, epoch)| *epoch)
    }

    fn slot_history(&self, slot: Slot, node: Incarnation) -> &[(u64, Epoch)] {
        self.by_node.get(&node).and_then(|all| all.get(slot.index())).map_or(&[], |history| history)
    }
}
