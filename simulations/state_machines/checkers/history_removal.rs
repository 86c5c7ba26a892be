//! I1 and I6 for history removal. The owner's stream has every publication that was sent after the last removal. It has
//! none that was acknowledged before a removal, unless two sides of a partition served at once: the other side may have
//! had publications that the removing owner did not know.
//!
//! The stream also has no publication that reuses the idempotency key of one that skipped the history.
use std::collections::BTreeMap;

use anyhow::ensure;
use orbweb_delivery::state_machine::StateMachine;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::Incarnation;

use super::durability;

/// When a request started, and when it was acknowledged, if at all.
struct RequestTimes {
    started_at: u64,
    acknowledged_at: Option<u64>,
}

/// The publications and removals of the channels whose histories are removed.
#[derive(Default)]
pub(crate) struct RemovalChecker {
    published: BTreeMap<(Channel, u64), RequestTimes>,
    removed: BTreeMap<Channel, Vec<RequestTimes>>,
    /// Publications that skipped the history, and when they were acknowledged.
    skipped_history: BTreeMap<(Channel, u64), u64>,
}

impl RemovalChecker {
    pub(crate) fn begin_publish(&mut self, channel: &Channel, payload: u64, now: u64) {
        let times = RequestTimes { started_at: now, acknowledged_at: None };
        self.published.insert((channel.clone(), payload), times);
    }

    pub(crate) fn acknowledge_publish(&mut self, channel: &Channel, payload: u64, now: u64) {
        if let Some(times) = self.published.get_mut(&(channel.clone(), payload)) {
            times.acknowledged_at = Some(now);
        }
    }

    /// Records the start of a history removal. Returns the removal's index.
    pub(crate) fn begin_removal(&mut self, channel: &Channel, now: u64) -> usize {
        let removals = self.removed.entry(channel.clone()).or_default();
        removals.push(RequestTimes { started_at: now, acknowledged_at: None });
        removals.len() - 1
    }

    pub(crate) fn acknowledge_removal(&mut self, channel: &Channel, index: usize, now: u64) {
        if let Some(removals) = self.removed.get_mut(channel) {
            removals[index].acknowledged_at = Some(now);
        }
    }

    pub(crate) fn acknowledge_skip_history(&mut self, channel: &Channel, payload: u64, now: u64) {
        self.skipped_history.insert((channel.clone(), payload), now);
    }

    /// Treats everything that was acknowledged since `at` as unknown.
    pub(crate) fn unacknowledge_since(&mut self, at: u64) {
        self.skipped_history.retain(|_, acknowledged| *acknowledged < at);
        let removals = self.removed.values_mut().flatten();
        for times in self.published.values_mut().chain(removals) {
            times.acknowledged_at = times.acknowledged_at.filter(|acknowledged| *acknowledged < at);
        }
    }

    pub(crate) fn check(
        &self,
        nodes: &[(Incarnation, &StateMachine)],
        slots: u16,
        partitioned: bool,
    ) -> anyhow::Result<()> {
        for (channel, payload) in self.skipped_history.keys().filter(|_| !partitioned) {
            let is_stored = durability::stream_payloads(nodes, channel, slots)?.contains(payload);
            ensure!(
                !is_stored,
                "I9: {payload} skipped the history of {channel}, but a retry with its key was published"
            );
        }
        for ((channel, payload), publication) in &self.published {
            let Some(acknowledged) = publication.acknowledged_at else { continue };
            let is_stored = durability::stream_payloads(nodes, channel, slots)?.contains(payload);
            let removals = || self.removed.get(channel).into_iter().flatten();
            let removed_after =
                |at: u64| removals().any(|it| it.acknowledged_at.is_some() && it.started_at > at);
            ensure!(
                partitioned || !is_stored || !removed_after(acknowledged),
                "I1: {payload} was removed from {channel} and has reappeared"
            );
            // An unacknowledged removal may take effect at any time.
            let may_be_removed = removals()
                .any(|it| it.acknowledged_at.is_none_or(|at| at >= publication.started_at));
            ensure!(
                is_stored || may_be_removed,
                "I6: {payload} of {channel} is lost, though it was sent after all removals"
            );
        }
        Ok(())
    }
}
