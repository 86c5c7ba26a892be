//! I7: every subscriber receives the publications of one connection to a channel in the order in which they were sent.
//! This holds in every run without a partition or a pause.
use std::collections::BTreeMap;

use anyhow::ensure;

use crate::harness::history::{History, Observation};

pub(crate) fn check(history: &History) -> anyhow::Result<()> {
    for ((client, channel), seen) in &history.observations {
        let mut last: BTreeMap<_, u64> = BTreeMap::new();
        for number in seen.iter().filter_map(Observation::number) {
            let Some(sent) = history.sent.get(number as usize) else { continue };
            let before = last.insert((sent.client, sent.connection), number);
            ensure!(
                before < Some(number),
                "I7: client {client} saw {number} of {channel} after {before:?}, which client {} sent later",
                sent.client
            );
        }
    }
    Ok(())
}
