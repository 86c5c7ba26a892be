//! I2: an epoch and offset of a stream identify one publication forever, on every node and client. I7: within an epoch,
//! the publications of one node keep their order.
use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{Incarnation, Position, StreamEpoch};

/// All positions ever observed, and the payload at each.
#[derive(Default)]
pub struct PositionChecker {
    payloads: BTreeMap<Channel, BTreeMap<Position, u64>>,
}

impl PositionChecker {
    pub fn check(
        &mut self,
        channel: &Channel,
        position: Position,
        payload: u64,
    ) -> anyhow::Result<()> {
        let entry = self.payloads.entry(channel.clone()).or_default().entry(position);
        let before = *entry.or_insert(payload);
        ensure!(
            before == payload,
            "I2: {position:?} of {channel} was publication {before} and is now {payload}"
        );
        Ok(())
    }

    /// I7: within an epoch, a sender's publications are in the order in which it sent them. Only the first position of
    /// a publication counts: a merge of branches gives it a second one at the end. `sent_by` has the sender of each
    /// publication that was not retried.
    pub fn check_order(&self, sent_by: &[Option<Incarnation>]) -> anyhow::Result<()> {
        for (channel, positions) in &self.payloads {
            let mut last: BTreeMap<(StreamEpoch, Incarnation), u64> = BTreeMap::new();
            let mut before = BTreeSet::new();
            for (position, payload) in
                positions.iter().filter(|(_, payload)| before.insert(**payload))
            {
                let Some(Some(sender)) = sent_by.get(*payload as usize) else { continue };
                let before = last.insert((position.epoch, *sender), *payload);
                ensure!(
                    before < Some(*payload),
                    "I7: {position:?} of {channel} is {payload} from {sender:?}, but comes after {before:?}"
                );
            }
        }
        Ok(())
    }
}
