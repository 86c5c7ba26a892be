//! I1, I3, I7 and I9 for the state machines, checked at the end of a run:
//!
//! - The owner's stream has every acknowledged publication once, and nothing that was never sent.
//! - Every subscriber has received the whole stream since it subscribed, once and in order. If a slot had two owners at
//!   once, it has received at least the acknowledged publications, in any order.
//! - In capped channels, no subscriber has received a duplicate.
//! - A client that published right after subscribing has received its own publication.
//! - The publications of one node keep their order.
use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, ensure};
use orbweb_delivery::state_machine::StateMachine;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::message::HistoryQuery;

use crate::channel_clients::{ChannelClients, Subscriber};

/// The payloads of a channel's stream on its owner, in order.
pub(crate) fn stream_payloads(
    nodes: &[(Incarnation, &StateMachine)],
    channel: &Channel,
    slots: u16,
) -> anyhow::Result<Vec<u64>> {
    let slot = channel.slot(slots);
    let owner = nodes.iter().find(|(_, machine)| machine.ownership().owns(slot));
    let (_, machine) = owner.with_context(|| format!("{slot:?} has no owner"))?;
    let stream = machine.ownership().slot_data(slot).and_then(|h| h.stream(channel));
    let Some(stream) = stream else { return Ok(vec![]) };
    let mut payloads = Vec::new();
    let mut since = None;
    loop {
        let page = stream.read(HistoryQuery { limit: 300, since, reverse: false, bytes: u32::MAX });
        let Some(last) = page.last() else { return Ok(payloads) };
        since = Some(last.position());
        for publication in &page {
            payloads.push(parse_payload(&publication.message.data)?);
        }
    }
}

pub(crate) fn parse_payload(data: &[u8]) -> anyhow::Result<u64> {
    std::str::from_utf8(data)?.parse().context("the payload is not a number")
}

/// Checks that at least one of these nodes stores each acknowledged publication.
pub(crate) fn check_stored(
    nodes: &[(Incarnation, &StateMachine)],
    clients: &ChannelClients,
    slots: u16,
) -> anyhow::Result<()> {
    for (channel, acknowledged) in &clients.acknowledged {
        let slot = channel.slot(slots);
        let replicas = nodes.iter().filter_map(|(_, machine)| machine.ownership().slot_data(slot));
        let publications = replicas.flat_map(|data| data.publications());
        let stored = publications.filter(|(other, ..)| *other == channel);
        let stored: anyhow::Result<BTreeSet<u64>> =
            stored.map(|(.., message)| parse_payload(&message.data)).collect();
        let stored = stored?;
        let lost: Vec<&u64> = acknowledged.iter().filter(|p| !stored.contains(p)).take(5).collect();
        ensure!(lost.is_empty(), "I1: no live node stores {lost:?} of {channel}");
    }
    Ok(())
}

/// Checks that the owner's stream has each acknowledged publication once. Returns the streams.
pub(crate) fn check_streams(
    nodes: &[(Incarnation, &StateMachine)],
    clients: &ChannelClients,
    slots: u16,
) -> anyhow::Result<BTreeMap<Channel, Vec<u64>>> {
    let mut streams: BTreeMap<Channel, Vec<u64>> = BTreeMap::new();
    // Include channels without an acknowledged publication: the publisher's node may have died before the response.
    let subscribed = clients.retained_subscribers().map(|(_, subscriber)| &subscriber.channel);
    let channels: BTreeSet<&Channel> = clients.acknowledged.keys().chain(subscribed).collect();
    for channel in channels {
        let stream = stream_payloads(nodes, channel, slots)?;
        let mut sorted = stream.clone();
        sorted.sort_unstable();
        let mut duplicates = sorted.windows(2).filter(|pair| pair[0] == pair[1]);
        let duplicate = duplicates.find(|pair| !clients.resends.may_repeat(channel, pair[0]));
        ensure!(duplicate.is_none(), "I9: {channel} has a duplicate publication: {duplicate:?}");
        ensure!(
            sorted.last() <= Some(&clients.sent),
            "I9: {channel} has a publication that was never sent"
        );
        for payload in clients.acknowledged.get(channel).into_iter().flatten() {
            ensure!(
                sorted.binary_search(payload).is_ok(),
                "I1: publication {payload} to {channel} was acknowledged and is lost"
            );
        }
        streams.insert(channel.clone(), stream);
    }
    Ok(streams)
}

/// Checks that every subscriber has received everything after the first publication that it received.
pub(crate) fn check_no_gaps(
    streams: &BTreeMap<Channel, Vec<u64>>,
    clients: &ChannelClients,
) -> anyhow::Result<()> {
    for (client, subscriber) in clients.retained_subscribers() {
        let stream = streams.get(&subscriber.channel).map_or(&[][..], |stream| stream);
        let Some(first) =
            subscriber.received.iter().filter_map(|s| stream.iter().position(|k| k == s)).min()
        else {
            continue;
        };
        let seen: BTreeSet<u64> = subscriber.received.iter().copied().collect();
        let missed: Vec<&u64> = stream[first..].iter().filter(|k| !seen.contains(k)).collect();
        ensure!(
            missed.is_empty(),
            "I1: {client:?} on {:?} never saw {missed:?} of {}, whose stream is {:?}; it saw {:?}",
            subscriber.node,
            subscriber.channel,
            &stream[first..],
            subscriber.received
        );
    }
    Ok(())
}

/// Checks that every subscriber has received each acknowledged publication that was sent after it subscribed, or after
/// its last announced gap. The order is ignored, because a slot may have had two owners at once.
pub(crate) fn check_delivered(clients: &ChannelClients) -> anyhow::Result<()> {
    let retained = clients.retained_subscribers().map(|entry| (entry, &clients.acknowledged));
    let capped = clients.capped_subscribers().map(|entry| (entry, &clients.acknowledged_capped));
    for ((client, subscriber), acknowledged) in retained.chain(capped) {
        let Some(subscribed_at) = subscriber.subscribed_at else { continue };
        let seen: BTreeSet<u64> = subscriber.received.iter().copied().collect();
        let acknowledged = acknowledged.get(&subscriber.channel).into_iter().flatten();
        let since = |payload: &&u64| clients.sent_at[**payload as usize] > subscribed_at;
        let missed: Vec<&u64> = acknowledged.filter(since).filter(|p| !seen.contains(p)).collect();
        ensure!(
            missed.is_empty(),
            "I1: {client:?} on {:?} is subscribed to {} since {subscribed_at} and never saw {missed:?}",
            subscriber.node,
            subscriber.channel
        );
    }
    Ok(())
}

/// Checks that a client that published right after its subscribe request has received its own publication, if the
/// slot's owner never changed.
pub(crate) fn check_own_publications(clients: &ChannelClients) -> anyhow::Result<()> {
    for (client, subscriber) in clients.retained_subscribers() {
        let seen: BTreeSet<u64> = subscriber.received.iter().copied().collect();
        let acknowledged = clients.acknowledged.get(&subscriber.channel);
        let own =
            acknowledged.into_iter().flatten().filter(|own| subscriber.own_payloads.contains(own));
        let missed: Vec<&u64> = own.filter(|own| !seen.contains(own)).collect();
        ensure!(
            missed.is_empty(),
            "I7: {client:?} on {:?} published {missed:?} right after subscribing to {} and never saw it",
            subscriber.node,
            subscriber.channel
        );
    }
    Ok(())
}

/// Checks that every subscriber has received the stream since it subscribed, once and in order.
pub(crate) fn check_in_order(
    streams: &BTreeMap<Channel, Vec<u64>>,
    clients: &ChannelClients,
) -> anyhow::Result<()> {
    for (client, subscriber) in clients.retained_subscribers() {
        let stream = streams.get(&subscriber.channel).map_or(&[][..], |stream| stream);
        let seen = &subscriber.received;
        ensure!(
            stream.ends_with(seen),
            "I3: {client:?} on {:?} saw {seen:?} of {}, whose stream is {stream:?}",
            subscriber.node,
            subscriber.channel
        );
    }
    Ok(())
}

/// Checks that no subscriber has received an acknowledged, retained publication twice.
pub(crate) fn check_no_duplicates(clients: &ChannelClients) -> anyhow::Result<()> {
    for (client, subscriber) in clients.retained_subscribers() {
        let acknowledged = clients.acknowledged.get(&subscriber.channel);
        let acknowledged: BTreeSet<&u64> = acknowledged.into_iter().flatten().collect();
        let mut unique = BTreeSet::new();
        let seen = subscriber.received.iter().filter(|payload| acknowledged.contains(payload));
        let Subscriber { node, channel, .. } = subscriber;
        let once = seen.filter(|payload| !clients.resends.may_repeat(channel, **payload));
        let duplicates: Vec<&u64> = once.filter(|payload| !unique.insert(**payload)).collect();
        ensure!(
            duplicates.is_empty(),
            "I9: {client:?} on {node:?} saw {duplicates:?} of {channel} twice"
        );
    }
    Ok(())
}

/// Checks that the streams contain everything that subscribers received after their last announced gap.
pub(crate) fn check_loss_announced(
    streams: &BTreeMap<Channel, Vec<u64>>,
    clients: &ChannelClients,
) -> anyhow::Result<()> {
    for (client, Subscriber { node, channel, received: seen, .. }) in clients.retained_subscribers()
    {
        let stream: BTreeSet<&u64> = streams.get(channel).into_iter().flatten().collect();
        let lost: Vec<&u64> = seen.iter().filter(|payload| !stream.contains(payload)).collect();
        ensure!(
            lost.is_empty(),
            "I14: {client:?} on {node:?} resumed after {lost:?}, which {channel} has lost"
        );
    }
    Ok(())
}

/// Checks that every subscriber receives the publications of one node to a channel in the order in which they were
/// sent. Retried publications are skipped.
pub(crate) fn check_sender_order(clients: &ChannelClients) -> anyhow::Result<()> {
    let is_expiring = |s: &Subscriber| s.channel.as_str().starts_with('x');
    for (client, subscriber) in clients.subscribers.iter().filter(|(_, s)| !is_expiring(s)) {
        let mut last: BTreeMap<Incarnation, u64> = BTreeMap::new();
        for payload in &subscriber.received {
            let Some(Some(sender)) = clients.sent_by.get(*payload as usize) else { continue };
            let before = last.insert(*sender, *payload);
            ensure!(
                before < Some(*payload),
                "I7: {client:?} on {:?} saw {payload} of {} after {before:?}, both sent by {sender:?}",
                subscriber.node,
                subscriber.channel
            );
        }
    }
    Ok(())
}

/// Checks that no subscriber of a capped channel has received a publication twice, even one that the history has
/// dropped.
pub(crate) fn check_capped(clients: &ChannelClients) -> anyhow::Result<()> {
    let capped = clients.subscribers.iter().filter(|(_, s)| s.channel.as_str().starts_with('b'));
    for (client, subscriber) in capped {
        let mut unique = BTreeSet::new();
        let seen = subscriber.received.iter();
        let once = seen.filter(|it| !clients.resends.may_repeat(&subscriber.channel, **it));
        let duplicates: Vec<&u64> = once.filter(|payload| !unique.insert(**payload)).collect();
        ensure!(
            duplicates.is_empty(),
            "I9: {client:?} on {:?} saw {duplicates:?} of {} twice",
            subscriber.node,
            subscriber.channel
        );
    }
    Ok(())
}
