//! I14: what is published after all nodes were down has a higher epoch than all that was acknowledged before. Otherwise a
//! client could take the later publication for the earlier one.
use std::collections::BTreeMap;

use anyhow::ensure;
use orbweb::protocol::ids::{Epoch, Slot};

use crate::clients::Clients;

/// The highest epochs that were acknowledged before the last blackout.
#[derive(Default)]
pub(crate) struct EpochChecker {
    highest: BTreeMap<Slot, Epoch>,
    since: u64,
}

impl EpochChecker {
    /// Checks what was published since the last call. All nodes are down now, or the run ends.
    pub(crate) fn check(&mut self, clients: &Clients, slots: u16, now: u64) -> anyhow::Result<()> {
        let mut highest = self.highest.clone();
        for (channel, payloads) in &clients.acknowledged {
            let slot = channel.slot(slots);
            let before = self.highest.get(&slot).copied().unwrap_or(Epoch::NONE);
            let slot_highest = highest.entry(slot).or_insert(Epoch::NONE);
            for payload in payloads {
                let Some(epoch) = clients.acknowledged_epoch.get(payload) else { continue };
                let is_new = clients.sent_at[*payload as usize] > self.since;
                ensure!(
                    !is_new || *epoch > before,
                    "I14: {payload} of {channel} has the epoch {epoch:?}, and there was {before:?} before"
                );
                *slot_highest = (*slot_highest).max(*epoch);
            }
        }
        (self.highest, self.since) = (highest, now);
        Ok(())
    }
}
