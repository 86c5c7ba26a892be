//! I1, I7 and I9 for webhook events about publications: the backend receives an event for each acknowledged
//! publication, in channel order, and none for a publication that was never sent.
use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use orbweb_protocol::channel::Channel;

/// At the end, the backend must have received everything that was acknowledged at least this long before.
const DELIVERED_WITHIN_MS: u64 = 2_000;

/// The publications to channels that have publication webhooks.
#[derive(Default)]
pub(crate) struct PublicationEvents {
    sent: BTreeMap<u64, Channel>,
    /// When each publication was acknowledged.
    acknowledged: BTreeMap<u64, u64>,
    /// The received payloads, by event id.
    by_event_id: BTreeMap<String, u64>,
    /// The received payloads of each channel, in the order of their first delivery.
    received: BTreeMap<Channel, Vec<u64>>,
    /// The counts of dropped events, by the id of the event that reports them.
    dropped: BTreeMap<String, u64>,
}

impl PublicationEvents {
    pub(crate) fn send(&mut self, channel: &Channel, payload: u64) {
        self.sent.insert(payload, channel.clone());
    }

    pub(crate) fn acknowledge(&mut self, payload: u64, now: u64) {
        self.acknowledged.entry(payload).or_insert(now);
    }

    pub(crate) fn record_dropped(&mut self, id: &str, count: u64) {
        self.dropped.insert(id.to_owned(), count);
    }

    /// Checks an event. In a `strict` run, no slot has two owners at once.
    pub(crate) fn check_event(
        &mut self,
        id: &str,
        channel: &Channel,
        payload: u64,
        strict: bool,
    ) -> anyhow::Result<()> {
        ensure!(
            self.sent.get(&payload) == Some(channel),
            "I9: event {id} reports {payload} in {channel}, which was never published"
        );
        if self.by_event_id.insert(id.to_owned(), payload).is_some() {
            return Ok(());
        }
        let received = self.received.entry(channel.clone()).or_default();
        ensure!(
            !strict || !received.contains(&payload),
            "I9: {payload} in {channel} was delivered again with the new id {id}"
        );
        received.push(payload);
        Ok(())
    }

    /// At the end, the backend must have received each acknowledged publication, unless events were dropped.
    pub(crate) fn check_all_received(&self, end: u64) -> anyhow::Result<()> {
        let received: BTreeSet<u64> = self.by_event_id.values().copied().collect();
        let due = self.acknowledged.iter().filter(|(_, at)| **at + DELIVERED_WITHIN_MS <= end);
        let missed: Vec<&u64> =
            due.map(|(payload, _)| payload).filter(|p| !received.contains(p)).collect();
        let dropped: u64 = self.dropped.values().sum();
        ensure!(
            missed.len() as u64 <= dropped,
            "I1: publications {missed:?} were acknowledged, but never reached the backend; {dropped} events were dropped"
        );
        Ok(())
    }

    /// The channels, each with its payloads in the order in which the backend received them.
    pub(crate) fn received(&self) -> impl Iterator<Item = (&Channel, &Vec<u64>)> {
        self.received.iter()
    }
}

/// Checks that the backend received the publications in stream order.
pub(crate) fn check_order(
    channel: &Channel,
    received: &[u64],
    stream: &[u64],
) -> anyhow::Result<()> {
    let index_of = |payload: &u64| stream.iter().position(|stored| stored == payload);
    let indices: Vec<Option<usize>> = received.iter().map(index_of).collect();
    ensure!(
        indices.is_sorted(),
        "I7: the backend received {received:?} of {channel}, whose stream is {stream:?}"
    );
    Ok(())
}
