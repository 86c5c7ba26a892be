//! I14: a publication after a full outage has a higher epoch than every publication acknowledged before it. Otherwise a
//! client could mistake the later publication for the earlier one.
use std::collections::BTreeMap;

use anyhow::ensure;
use orbweb_protocol::ids::{Epoch, Slot};

use crate::channel_clients::ChannelClients;

/// The highest epochs that were acknowledged before the last blackout.
#[derive(Default)]
pub(crate) struct EpochChecker {
    highest: BTreeMap<Slot, Epoch>,
    since: u64,
}

impl EpochChecker {
    /// Checks the publications since the last call. Call it when all nodes are down, and at the end of the run.
    pub(crate) fn check(
        &mut self,
        clients: &ChannelClients,
        slots: u16,
        now: u64,
    ) -> anyhow::Result<()> {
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
                    "I14: {payload} of {channel} has epoch {epoch:?}, expected one above {before:?}"
                );
                *slot_highest = (*slot_highest).max(*epoch);
            }
        }
        (self.highest, self.since) = (highest, now);
        Ok(())
    }
}
