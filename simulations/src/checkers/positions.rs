//! I2: an epoch and offset of a stream identify one publication forever, on every node and client. I7: within an epoch,
//! the publications of one node keep their order.
use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{Incarnation, Position, StreamEpoch};

use crate::harness::history::{History, Observation};

/// All positions ever observed, and the payload at each.
#[derive(Default)]
pub(crate) struct PositionChecker {
    payloads: BTreeMap<Channel, BTreeMap<Position, u64>>,
}

impl PositionChecker {
    pub(crate) fn check(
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
    pub(crate) fn check_order(&self, sent_by: &[Option<Incarnation>]) -> anyhow::Result<()> {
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

    /// Checks the positions of all publications that clients have received since the last checkpoint, also against
    /// earlier ones.
    pub(crate) fn check_received(&mut self, history: &History) -> anyhow::Result<()> {
        let positions = history
            .observations
            .iter()
            .filter(|((client, _), _)| !history.clients_without_epochs.contains(client));
        for ((_, channel), seen) in positions {
            for event in seen {
                if let Observation::Publication(position, number) = event {
                    self.check(channel, *position, *number)?;
                }
            }
        }
        Ok(())
    }
}

/// Checks the positions of all publications that the clients of whole nodes received.
pub(crate) fn check_all(history: &History) -> anyhow::Result<()> {
    PositionChecker::default().check_received(history)
}
