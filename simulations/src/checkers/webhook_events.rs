//! I1, I7 and I9 for the events that the operator's backend is told: each at least once, for each user or channel in
//! order, and none invented. The backend knows an event by its id, and may be told it again.
use std::collections::BTreeMap;

use anyhow::ensure;
use orbweb::protocol::backend::{BackendEvent, EventKind};

use super::online_status::{NOTIFIED_WITHIN_MS, OFFLINE_AFTER_MS, TrackedUser};

/// All events by their ids.
#[derive(Default)]
pub(crate) struct EventIds(BTreeMap<String, EventKind>);

impl EventIds {
    /// Checks that no other event has this one's id.
    pub(crate) fn check(
        &mut self,
        BackendEvent { id, kind, .. }: &BackendEvent,
    ) -> anyhow::Result<()> {
        let known = self.0.entry(id.clone()).or_insert_with(|| kind.clone());
        // More may be dropped until it is told again.
        let same = known == kind || matches!(kind, EventKind::Dropped { .. });
        ensure!(same, "I2: event {id} is both {known:?} and {kind:?}");
        Ok(())
    }
}

/// The events that the backend was told of one user or channel.
#[derive(Default)]
pub(crate) struct ReceivedEvents {
    /// By their ids: whether somebody came.
    events: BTreeMap<String, bool>,
    /// Whether earlier events were dropped, so that there may be a gap before the next one.
    has_gap: bool,
}

impl ReceivedEvents {
    pub(crate) fn record_gap(&mut self) {
        self.has_gap = true;
    }
}

impl TrackedUser {
    /// Checks an event about this user, or about the channel that only this user visits. It happened at `at`. In a
    /// `strict` run, no living node is taken for dead.
    pub(crate) fn check_event(
        &mut self,
        (id, present): (&str, bool),
        at: u64,
        now: u64,
        strict: bool,
    ) -> anyhow::Result<()> {
        if self.webhook_events.events.contains_key(id) {
            return Ok(());
        }
        let last =
            self.webhook_events.events.last_key_value().map(|(id, present)| (id.clone(), *present));
        self.webhook_events.events.insert(id.to_owned(), present);
        let has_gap = std::mem::take(&mut self.webhook_events.has_gap);
        if !strict {
            return Ok(());
        }
        ensure!(
            last.as_ref().is_none_or(|(last, _)| **last < *id),
            "I7: event {id} was told first behind {last:?}"
        );
        ensure!(
            has_gap || last.as_ref().is_none_or(|(_, before)| *before != present),
            "I1: there must be an event between {last:?} and {id}, which say the same"
        );
        let is_correct = match present {
            true => self.connected_intervals.iter().any(|(from, until)| {
                *from <= at && until.is_none_or(|until| until + NOTIFIED_WITHIN_MS >= at)
            }),
            false => self.disconnected_intervals.iter().chain(&self.pause_intervals).any(
                |(from, until)| {
                    let until = until.unwrap_or(now);
                    until >= at && until - from >= OFFLINE_AFTER_MS
                },
            ),
        };
        ensure!(
            is_correct,
            "I9: event {id} says that somebody came = {present} at {at}, which is untrue"
        );
        Ok(())
    }

    /// At the end, the last event must be true.
    pub(crate) fn check_last_event(&self, name: &str) -> anyhow::Result<()> {
        let last = self.webhook_events.events.last_key_value().is_some_and(|(_, present)| *present);
        let expected = self.connected;
        ensure!(
            last == expected,
            "I1: the last event about {name} says {last}, but it is {expected}"
        );
        Ok(())
    }
}
