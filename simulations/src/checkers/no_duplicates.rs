//! I9: a client receives no duplicates, and nothing that was not sent to the channel. After a partition, publications
//! from both sides may be delivered again rather than be lost.
use std::collections::BTreeSet;

use anyhow::ensure;

use crate::harness::history::{History, Observation};

pub(crate) fn check(history: &History, partitioned: bool) -> anyhow::Result<()> {
    for ((client, channel), seen) in &history.observations {
        let mut received = BTreeSet::new();
        for number in seen.iter().filter_map(Observation::number) {
            let sent = history.sent.get(number as usize);
            let was_sent = sent.is_some_and(|sent| sent.channel == *channel);
            ensure!(
                was_sent,
                "I9: client {client} saw {number} in {channel}, but it was never sent there"
            );
            let first = received.insert(number);
            ensure!(partitioned || first, "I9: client {client} saw {number} of {channel} twice");
            // A publication that was sent before a checkpoint and had not arrived by then must never arrive.
            let in_time = number >= history.checkpoint_len as u64;
            ensure!(
                partitioned || in_time,
                "I9: client {client} saw {number} of {channel} after a checkpoint; it was sent before that, at \
                 {} ms, acknowledged: {}",
                history.sent[number as usize].at_ms,
                history.sent[number as usize].acknowledged
            );
        }
    }
    Ok(())
}
