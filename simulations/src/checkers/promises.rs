//! I5: a node's promise for a slot never decreases, an owner has promised the slot to itself, and only a node
//! that may serve claims.
use std::collections::BTreeMap;

use anyhow::ensure;
use orbweb::ownership::owner::Ownership;
use orbweb::ownership::serving::Serving;
use orbweb::protocol::ids::{Epoch, Incarnation, Slot};

/// All promises, read after every event, and since when each was the highest.
#[derive(Default)]
pub(crate) struct PromiseChecker {
    /// By node, then by slot.
    by_node: BTreeMap<Incarnation, Vec<Vec<(u64, Epoch)>>>,
}

impl PromiseChecker {
    pub(crate) fn check(
        &mut self,
        (node, ownership): (Incarnation, &Ownership),
        slots: u16,
        claimed_while: Option<Serving>,
        now: u64,
    ) -> anyhow::Result<()> {
        ensure!(
            claimed_while.is_none_or(Serving::is_allowed),
            "I5: {node:?} claims though it may not serve"
        );
        let all = self.by_node.entry(node).or_insert_with(|| vec![vec![]; slots.into()]);
        for (slot, history) in (0..slots).map(Slot).zip(all) {
            let promised = ownership.promised(slot);
            let before = history.last().map_or(Epoch::NONE, |(_, epoch)| *epoch);
            ensure!(
                promised >= before,
                "I5: {node:?} promised {before:?} for {slot:?} and now only {promised:?}"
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

    /// The epoch of the last ownership of a slot that a node had.
    pub(crate) fn last_owned_epoch(&self, slot: Slot, node: Incarnation) -> Option<Epoch> {
        let own = self.slot_history(slot, node).iter().filter(|(_, epoch)| epoch.owner == node);
        own.map(|(_, epoch)| *epoch).next_back()
    }

    /// The highest promise that a node had given at a time.
    pub(crate) fn promised_at(&self, slot: Slot, node: Incarnation, time: u64) -> Epoch {
        let history = self.slot_history(slot, node);
        let until = history.partition_point(|(at, _)| *at <= time);
        history[..until].last().map_or(Epoch::NONE, |(_, epoch)| *epoch)
    }

    fn slot_history(&self, slot: Slot, node: Incarnation) -> &[(u64, Epoch)] {
        self.by_node.get(&node).and_then(|all| all.get(slot.index())).map_or(&[], |history| history)
    }
}
