//! I27: an acknowledged publication without history reaches each connected subscriber, once and in its sender's order.
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use anyhow::{bail, ensure};

/// A publication is owed only if its sender's node and its subscriber have stayed for this long, or until the end.
const DELAY_MS_MAX: u64 = 15_000;

/// The ways to publish.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Protocol {
    Centrifuge,
    Pusher,
    ServerApi,
    PusherApi,
}

/// One client or backend, from its connect to its disconnect.
#[derive(Debug)]
pub(crate) struct Party {
    pub(crate) node: usize,
    pub(crate) protocol: Protocol,
    pub(crate) ended_at_ms: Option<u64>,
    /// When each subscription was confirmed, by channel.
    pub(crate) subscribed_at_ms: BTreeMap<usize, u64>,
    /// Indices of publications.
    pub(crate) received: Vec<usize>,
}

#[derive(Debug)]
pub(crate) struct Publication {
    /// The index of a party.
    pub(crate) sender: usize,
    pub(crate) channel: usize,
    pub(crate) sent_at_ms: u64,
    pub(crate) is_acknowledged: bool,
}

/// A time in which the nodes of `side` and the others don't reach each other.
#[derive(Debug)]
pub(crate) struct Partition {
    pub(crate) side: Vec<usize>,
    pub(crate) time_ms: Range<u64>,
}

#[derive(Debug, Default)]
pub(crate) struct EphemeralLog {
    pub(crate) parties: Vec<Party>,
    pub(crate) publications: Vec<Publication>,
    pub(crate) partitions: Vec<Partition>,
}

impl EphemeralLog {
    /// Checks that no client got a publication twice, or after a later one of its sender. No fault excuses that.
    pub(crate) fn check_order(&self) -> anyhow::Result<()> {
        for party in &self.parties {
            let mut last = BTreeMap::new();
            for index in &party.received {
                let Publication { sender, channel, .. } = self.publications[*index];
                if let Some(previous) = last.insert((sender, channel), index)
                    && previous >= index
                {
                    bail!(
                        "I27: a client on n{} got publication {index} after {previous}",
                        party.node
                    );
                }
            }
        }
        Ok(())
    }

    /// Checks that each client has got all that it is owed.
    pub(crate) fn check_delivered(&self) -> anyhow::Result<()> {
        for (receiver, party) in self.parties.iter().enumerate() {
            let received: BTreeSet<_> = party.received.iter().collect();
            let owed =
                self.publications.iter().enumerate().filter(|(_, it)| self.is_owed(it, receiver));
            for (index, publication) in owed {
                let sender = &self.parties[publication.sender];
                ensure!(
                    received.contains(&index),
                    "I27: a {:?} client on n{}, subscribed at {} ms, never got {publication:?} from {:?} on n{}",
                    party.protocol,
                    party.node,
                    party.subscribed_at_ms[&publication.channel],
                    sender.protocol,
                    sender.node
                );
            }
        }
        Ok(())
    }

    /// Checks that something was owed for each pair of protocols. Call it at the end of a run: until then, a
    /// disconnect may void all that was owed so far.
    pub(crate) fn check_coverage(&self) -> anyhow::Result<()> {
        let mut pairs = BTreeSet::new();
        for (receiver, party) in self.parties.iter().enumerate() {
            let owed = self.publications.iter().filter(|it| self.is_owed(it, receiver));
            pairs.extend(owed.map(|it| (self.parties[it.sender].protocol, party.protocol)));
        }

        ensure!(
            pairs.len() == 4 * 2,
            "vacuous run: publications without history only for {pairs:?}"
        );
        Ok(())
    }

    fn is_owed(&self, publication: &Publication, receiver: usize) -> bool {
        let Publication { sender, channel, sent_at_ms, is_acknowledged } = *publication;
        let has_stayed = |party: usize| {
            self.parties[party].ended_at_ms.is_none_or(|at| at >= sent_at_ms + DELAY_MS_MAX)
        };

        // The sender's side of a partition can't know a subscription that begins on the other side. Publications
        // must still reach earlier subscriptions, and all subscriptions once the partition has healed.
        let is_unknown = |subscribed_at_ms: &u64| {
            self.partitions.iter().any(|Partition { side, time_ms }| {
                side.contains(&self.parties[sender].node)
                    != side.contains(&self.parties[receiver].node)
                    && time_ms.contains(subscribed_at_ms)
                    && time_ms.contains(&sent_at_ms)
            })
        };
        let was_subscribed = self.parties[receiver]
            .subscribed_at_ms
            .get(&channel)
            .is_some_and(|at| *at < sent_at_ms && !is_unknown(at));

        let is_own_event = sender == receiver && self.parties[sender].protocol == Protocol::Pusher;
        is_acknowledged
            && was_subscribed
            && !is_own_event
            && has_stayed(sender)
            && has_stayed(receiver)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether node 0, which is partitioned from 100 to 200 ms, owes a publication to a subscriber on `node`.
    fn is_owed(node: usize, subscribed_at_ms: u64, sent_at_ms: u64) -> bool {
        let party = |node| Party {
            node,
            protocol: Protocol::Centrifuge,
            ended_at_ms: None,
            subscribed_at_ms: [(0, subscribed_at_ms)].into(),
            received: vec![],
        };
        let log = EphemeralLog {
            parties: vec![party(0), party(node)],
            publications: vec![],
            partitions: vec![Partition { side: vec![0], time_ms: 100..200 }],
        };
        log.is_owed(&Publication { sender: 0, channel: 0, sent_at_ms, is_acknowledged: true }, 1)
    }

    #[test]
    fn a_partition_excuses_only_a_subscription_that_the_sender_cannot_know() {
        assert!(!is_owed(1, 110, 150));
        assert!(is_owed(1, 90, 150), "it began before the partition");
        assert!(is_owed(1, 110, 200), "the partition has healed");
        assert!(is_owed(0, 110, 150), "it is on the sender's side");
    }
}
