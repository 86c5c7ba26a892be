//! I1, I7 and I9 for webhook events: the backend receives each event at least once, in order per user or channel, and
//! no spurious ones. It deduplicates events by id.
use std::collections::BTreeMap;

use anyhow::ensure;
use orbweb_protocol::backend::{BackendEvent, EventKind};

use super::NOTIFIED_WITHIN_MS;
use super::online_status::{OFFLINE_AFTER_MS, TrackedUser};

/// All events, by id.
#[derive(Default)]
pub(crate) struct EventIds(BTreeMap<String, EventKind>);

impl EventIds {
    /// Checks that no different event has the same id.
    pub(crate) fn check(
        &mut self,
        BackendEvent { id, kind, .. }: &BackendEvent,
    ) -> anyhow::Result<()> {
        let known = self.0.entry(id.clone()).or_insert_with(|| kind.clone());
        // The count of dropped events may grow before the event is redelivered.
        let same = known == kind || matches!(kind, EventKind::Dropped { .. });
        ensure!(same, "I2: event {id} is both {known:?} and {kind:?}");
        Ok(())
    }
}

impl TrackedUser {
    /// Checks an event that occurred at `at`. It is about this user, or about the channel that only this user
    /// subscribes to. In a `strict` run, no live node is declared dead.
    pub(crate) fn check_event(
        &mut self,
        id: &str,
        present: bool,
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
            "I7: event {id} was first delivered after {last:?}"
        );
        ensure!(
            has_gap || last.as_ref().is_none_or(|(_, before)| *before != present),
            "I1: an event is missing between {last:?} and {id}, which report the same state"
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
        ensure!(is_correct, "I9: event {id} wrongly reports present = {present} at {at}");
        Ok(())
    }

    /// At the end, the last event must match the user's state.
    pub(crate) fn check_last_event(&self, name: &str) -> anyhow::Result<()> {
        let last = self.webhook_events.events.last_key_value().is_some_and(|(_, present)| *present);
        let expected = self.connected;
        ensure!(
            last == expected,
            "I1: the last event for {name} reports present = {last}, expected {expected}"
        );
        Ok(())
    }
}
