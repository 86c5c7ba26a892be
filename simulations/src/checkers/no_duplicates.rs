//! I9: a client receives no duplicates, and nothing that was not sent to the channel. That also holds across a partition
//! and its healing, and across an announced gap. Only a client that has reconnected may then receive again what it saw
//! on an earlier connection.
use std::collections::BTreeMap;

use anyhow::ensure;

use crate::harness::history::History;

pub(crate) fn check(history: &History, partitioned: bool) -> anyhow::Result<()> {
    for (subscription, seen) in &history.observations {
        let (client, channel) = subscription;
        let mut received = BTreeMap::new();
        for (index, observation) in seen.iter().enumerate() {
            let Some(number) = observation.number() else { continue };
            let sent = history.sent.get(number as usize).filter(|sent| sent.channel == *channel);
            let Some(sent) = sent else {
                anyhow::bail!(
                    "I9: client {client} saw {number} in {channel}, but it was never sent there"
                );
            };

            let may_repeat =
                |earlier| partitioned && history.may_have_reconnected(subscription, earlier, index);
            ensure!(
                received.insert(number, index).is_none_or(may_repeat),
                "I9: client {client} saw {number} of {channel} twice"
            );

            // A publication that was sent before a checkpoint has arrived by then, or must never arrive. But a merge may
            // still reveal one that wasn't acknowledged.
            let in_time = number >= history.checkpoint_len as u64;
            ensure!(
                in_time || may_repeat(0) || partitioned && !sent.acknowledged,
                "I9: client {client} saw {number} of {channel} after a checkpoint; it was sent before that, at \
                 {} ms, acknowledged: {}",
                sent.at_ms,
                sent.acknowledged
            );
        }
    }
    Ok(())
}
