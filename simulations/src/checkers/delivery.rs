//! I1: a client receives every acknowledged publication that was sent after it subscribed, or after its last announced
//! gap.
use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use orbweb_protocol::channel::Channel;

use crate::harness::history::{ClientId, History, Observation};

pub(crate) fn check(history: &History) -> anyhow::Result<()> {
    let acknowledged = Acknowledged::from_history(history);
    for &(client, ref channel) in &history.expected {
        let since = subscribed_at(history, client, channel);
        ensure!(since.is_some(), "I1: client {client} never subscribed to {channel}");
        let missed = acknowledged.missed(history, client, channel);
        ensure!(
            missed.is_empty(),
            "I1: client {client} never saw {missed:?} of {channel}; it subscribed at {since:?} ms"
        );
    }
    Ok(())
}

/// The number of acknowledged publications that some client should have received and did not.
pub(crate) fn count_lost(history: &History) -> usize {
    let acknowledged = Acknowledged::from_history(history);
    let missed = history
        .expected
        .iter()
        .flat_map(|(client, channel)| acknowledged.missed(history, *client, channel));
    missed.collect::<BTreeSet<u64>>().len()
}

/// The publications acknowledged since the last checkpoint, by channel: their numbers and send times.
pub(crate) struct Acknowledged<'a>(BTreeMap<&'a Channel, Vec<(u64, u64)>>);

impl<'a> Acknowledged<'a> {
    pub(crate) fn from_history(history: &'a History) -> Self {
        let mut acknowledged: BTreeMap<_, Vec<_>> = BTreeMap::new();
        let unchecked = (0..).zip(&history.sent).skip(history.checkpoint_len);
        for (number, sent) in unchecked.filter(|(_, sent)| sent.acknowledged) {
            acknowledged.entry(&sent.channel).or_default().push((number, sent.at_ms));
        }
        Self(acknowledged)
    }

    /// The numbers of the publications that a client should have received in a channel and did not.
    pub(crate) fn missed(
        &self,
        history: &History,
        client: ClientId,
        channel: &Channel,
    ) -> Vec<u64> {
        let received: BTreeSet<u64> =
            events(history, client, channel).filter_map(Observation::number).collect();
        let since = subscribed_at(history, client, channel);
        let expected = self.0.get(channel).into_iter().flatten();
        let expected = expected.filter(|(_, at_ms)| Some(*at_ms) > since);
        expected.map(|(number, _)| *number).filter(|number| !received.contains(number)).collect()
    }
}

/// The time since which the client has been subscribed without a gap.
fn subscribed_at(history: &History, client: ClientId, channel: &Channel) -> Option<u64> {
    events(history, client, channel).rev().find_map(|event| match event {
        Observation::Started { at_ms, .. } => Some(*at_ms),
        _ => None,
    })
}

fn events<'a>(
    history: &'a History,
    client: ClientId,
    channel: &Channel,
) -> impl DoubleEndedIterator<Item = &'a Observation> + use<'a> {
    history.observations.get(&(client, channel.clone())).into_iter().flatten()
}
