//! I27: an acknowledged publication without history reaches each connected subscriber, once and in its sender's order.
use std::collections::{BTreeMap, BTreeSet};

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

#[derive(Debug, Default)]
pub(crate) struct EphemeralLog {
    pub(crate) parties: Vec<Party>,
    pub(crate) publications: Vec<Publication>,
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

    /// Checks that each client has got all that it is owed, and that this includes each pair of protocols.
    pub(crate) fn check_delivered(&self) -> anyhow::Result<()> {
        let mut pairs = BTreeSet::new();
        for (receiver, party) in self.parties.iter().enumerate() {
            let received: BTreeSet<_> = party.received.iter().collect();
            let owed =
                self.publications.iter().enumerate().filter(|(_, it)| self.is_owed(it, receiver));
            for (index, publication) in owed {
                let sender = &self.parties[publication.sender];
                ensure!(
                    received.contains(&index),
                    "I27: a {:?} client on n{} never got {publication:?} from {:?} on n{}",
                    party.protocol,
                    party.node,
                    sender.protocol,
                    sender.node
                );
                pairs.insert((sender.protocol, party.protocol));
            }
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
        let was_subscribed = self.parties[receiver]
            .subscribed_at_ms
            .get(&channel)
            .is_some_and(|at| *at < sent_at_ms);
        let is_own_event = sender == receiver && self.parties[sender].protocol == Protocol::Pusher;
        is_acknowledged
            && was_subscribed
            && !is_own_event
            && has_stayed(sender)
            && has_stayed(receiver)
    }
}
