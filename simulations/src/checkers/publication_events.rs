//! I1, I7 and I9 for the events about publications: the operator's backend is told of each that was acknowledged, in the
//! order of its channel, and of none that nobody sent.
use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use orbweb::protocol::channel::Channel;

/// By the end, the backend must know what was acknowledged so long before.
const DELIVERED_WITHIN_MS: u64 = 2_000;

/// The publications to channels of which the backend is told.
#[derive(Default)]
pub(crate) struct PublicationEvents {
    sent: BTreeMap<u64, Channel>,
    /// When each was acknowledged.
    acknowledged: BTreeMap<u64, u64>,
    /// By the ids of the events.
    by_event_id: BTreeMap<String, u64>,
    /// In the order in which the backend heard of each first.
    received: BTreeMap<Channel, Vec<u64>>,
    /// How many events were dropped, by the ids of the events that say so.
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
            "I9: event {id} tells of {payload} in {channel}, which nobody published"
        );
        if self.by_event_id.insert(id.to_owned(), payload).is_some() {
            return Ok(());
        }
        let received = self.received.entry(channel.clone()).or_default();
        ensure!(
            !strict || !received.contains(&payload),
            "I9: {payload} in {channel} was told again, with the new id {id}"
        );
        received.push(payload);
        Ok(())
    }

    /// At the end, each acknowledged publication was told, unless events were dropped.
    pub(crate) fn check_all_received(&self, end: u64) -> anyhow::Result<()> {
        let received: BTreeSet<u64> = self.by_event_id.values().copied().collect();
        let due = self.acknowledged.iter().filter(|(_, at)| **at + DELIVERED_WITHIN_MS <= end);
        let missed: Vec<&u64> =
            due.map(|(payload, _)| payload).filter(|p| !received.contains(p)).collect();
        let dropped: u64 = self.dropped.values().sum();
        ensure!(
            missed.len() as u64 <= dropped,
            "I1: publications {missed:?} were acknowledged, and the backend was never told; {dropped} dropped"
        );
        Ok(())
    }

    /// The channels, with the order in which the backend was told of their publications.
    pub(crate) fn received(&self) -> impl Iterator<Item = (&Channel, &Vec<u64>)> {
        self.received.iter()
    }
}

/// The backend was told in the order of the stream.
pub(crate) fn check_order(
    channel: &Channel,
    received: &[u64],
    stream: &[u64],
) -> anyhow::Result<()> {
    let index_of = |payload: &u64| stream.iter().position(|stored| stored == payload);
    let indices: Vec<Option<usize>> = received.iter().map(index_of).collect();
    ensure!(
        indices.is_sorted(),
        "I7: the backend heard {received:?} of {channel}, whose stream is {stream:?}"
    );
    Ok(())
}
