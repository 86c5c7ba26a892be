//! I1 and I9 for the online status of users. A user is reported offline only after being disconnected for the
//! configured time, and online only with a connection. No watcher receives the same status twice in a row, and each has
//! the correct status at the end.
use std::collections::BTreeMap;

use anyhow::ensure;
use orbweb_protocol::ids::{ClientId, Incarnation};

use super::NOTIFIED_WITHIN_MS;
use super::connection_events::ConnectionEvents;

/// How long a user stays online without a connection, in runs that check every status notification. It is longer than
/// the retransmission of a lost message takes.
pub(crate) const OFFLINE_AFTER_MS: u64 = 6_500;
/// The same in runs that check only the final status. A new owner that takes over late restarts the timer.
pub(crate) const SHORT_OFFLINE_AFTER_MS: u64 = 3_000;

/// The events that the backend received for one user or channel.
#[derive(Default)]
pub(crate) struct ReceivedEvents {
    /// By event id: whether it reports an arrival (online, occupied) or a departure.
    pub(super) events: BTreeMap<String, bool>,
    /// Whether earlier events were dropped, so that there may be a gap before the next one.
    pub(super) has_gap: bool,
}

impl ReceivedEvents {
    pub(crate) fn record_gap(&mut self) {
        self.has_gap = true;
    }
}

/// A user with at most one connection at a time, and a client that watches the user's status.
#[derive(Default)]
pub(crate) struct TrackedUser {
    /// The node and client of the established or pending connection.
    pub(crate) connection: Option<(Incarnation, ClientId)>,
    /// Whether the connection is established.
    pub(crate) connected: bool,
    /// While disconnected: when the user reconnects, if at all.
    pub(crate) reconnect_at: Option<u64>,
    /// The interval, so far, in which the connection's node was paused. Other nodes may have declared it dead, and
    /// learn of its connections again only some time after it resumes.
    current_pause: Option<(u64, u64)>,
    /// When the connection's node ended. The user notices that only at the next step.
    node_ended_at: Option<u64>,
    /// The intervals in which the user was, or may have been, connected.
    pub(super) connected_intervals: Vec<(u64, Option<u64>)>,
    /// The intervals in which the user was certainly disconnected.
    pub(super) disconnected_intervals: Vec<(u64, Option<u64>)>,
    /// All intervals in which the connection's node was paused, each extended by a grace period.
    pub(super) pause_intervals: Vec<(u64, Option<u64>)>,
    /// The webhook events that the backend received.
    pub(crate) webhook_events: ReceivedEvents,
    pub(crate) connections: ConnectionEvents,
    /// The node and client that watch the user. `TrackedUser::last_notified` is the last status that this client received.
    pub(crate) watcher: Option<(Incarnation, ClientId)>,
    pub(crate) last_notified: Option<bool>,
}

impl TrackedUser {
    /// Records the start of a connection attempt.
    pub(crate) fn begin_connect(&mut self, node: Incarnation, client: ClientId, now: u64) {
        self.connection = Some((node, client));
        self.connections.record_attempt(client, now);
        self.reconnect_at = None;
        self.connected_intervals.push((now, None));
    }

    /// Records that the connection is established.
    pub(crate) fn mark_connected(&mut self, now: u64) {
        self.connected = true;
        if let Some((_, client)) = self.connection {
            self.connections.record_established(client, now);
        }
        if let Some((_, until)) = self.disconnected_intervals.last_mut() {
            until.get_or_insert(now);
        }
    }

    /// Records whether the connection's node is paused.
    pub(crate) fn record_pause(&mut self, paused: bool, now: u64) {
        self.current_pause =
            self.current_pause.filter(|(_, until)| now.saturating_sub(*until) < NOTIFIED_WITHIN_MS);
        if paused {
            let since = self.current_pause.map_or(now, |(since, _)| since);
            self.current_pause = Some((since, now));
            let until = Some(now + NOTIFIED_WITHIN_MS);
            match self.pause_intervals.last_mut().filter(|(from, _)| *from == since) {
                Some(last) => last.1 = until,
                None => self.pause_intervals.push((since, until)),
            }
        }
    }

    /// Records that a node has crashed or left.
    pub(crate) fn record_node_end(&mut self, node: Incarnation, now: u64) {
        if self.connection.is_some_and(|(own, _)| own == node) {
            self.node_ended_at = Some(now);
        }
    }

    /// Records that the connection has closed, or that the attempt has failed.
    pub(crate) fn mark_disconnected(&mut self, now: u64, reconnect_at: u64) {
        if let Some((_, client)) = self.connection.take() {
            self.connections.record_close(client, now);
        }
        self.reconnect_at = Some(reconnect_at);
        if let Some((_, until)) = self.connected_intervals.last_mut() {
            *until = Some(now);
        }
        let closed_at = self.node_ended_at.take().unwrap_or(now);
        let since = self.current_pause.take().map_or(closed_at, |(since, _)| since);
        if std::mem::take(&mut self.connected) || self.disconnected_intervals.is_empty() {
            self.disconnected_intervals.push((since, None));
        }
    }

    /// Whether the connection's node was paused at this time or shortly before.
    pub(crate) fn was_paused(&self, at: u64) -> bool {
        self.pause_intervals
            .iter()
            .any(|(from, until)| *from <= at && until.is_none_or(|until| at <= until))
    }

    /// Checks a status notification that the watcher receives.
    pub(crate) fn check_notification(
        &mut self,
        online: bool,
        now: u64,
        strict: bool,
    ) -> anyhow::Result<()> {
        let before = self.last_notified.replace(online);
        ensure!(
            before != Some(online),
            "I9: the watcher received online = {online} twice in a row"
        );
        if !strict {
            return Ok(());
        }
        let recent = now.saturating_sub(NOTIFIED_WITHIN_MS);
        if online {
            // Each successive owner may have waited for the user to reconnect.
            let is_change = before.is_some();
            let mut was_connected = self.connected_intervals.iter();
            let was_connected = !is_change
                || was_connected.any(|(_, until)| until.is_none_or(|until| until >= recent));
            ensure!(
                was_connected,
                "I9: reported online without a connection; connected during {:?}",
                self.connected_intervals
            );
        } else if before.is_none() {
            // A new watcher may still receive "offline" for a user who has just connected.
            let connected_since = self.disconnected_intervals.last().and_then(|(_, until)| *until);
            let settled = self.connected
                && connected_since.is_some_and(|connected_since| connected_since < recent);
            ensure!(!settled, "I1: reported offline, but connected since {connected_since:?}");
        } else {
            let is_long_enough =
                |from: u64, until: u64| until.min(now) - from.min(now) >= OFFLINE_AFTER_MS;
            let justifies_offline = |(from, until): &(u64, Option<u64>)| {
                let until = until.unwrap_or(now);
                until >= recent && is_long_enough(*from, until)
            };
            let paused = self.current_pause.map(|(since, _)| (since, None));
            let was_disconnected =
                self.disconnected_intervals.iter().chain(&paused).any(justifies_offline);
            ensure!(
                was_disconnected,
                "I1: reported offline, but disconnected only during {:?}",
                self.disconnected_intervals
            );
        }
        Ok(())
    }

    /// At the end, the response to a status query and the watcher's last notification must be correct.
    pub(crate) fn check_final(&self, name: &str, online: bool) -> anyhow::Result<()> {
        let expected = self.connected;
        ensure!(
            online == expected,
            "I1: {name} is reported as online = {online}, expected {expected}"
        );
        let notified = self.last_notified.filter(|_| self.watcher.is_some());
        ensure!(
            notified.is_none_or(|notified| notified == expected),
            "I1: the watcher of {name} last received online = {notified:?}, expected {expected}"
        );
        Ok(())
    }
}
