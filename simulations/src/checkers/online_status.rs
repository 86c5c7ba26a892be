//! I1 and I9 for whether users are online. A user is called offline only after being away for as long as the
//! configuration allows, and online only with a connection. No watcher is told the same twice, and in the end
//! each has been told the truth.
use anyhow::ensure;
use orbweb::protocol::ids::{ClientId, Incarnation};

use super::connection_events::ConnectionEvents;
use super::webhook_events::ReceivedEvents;

/// How long a user may be without a connection and isn't called offline, in runs that check each such
/// message. Longer than it takes to repeat a lost message.
pub(crate) const OFFLINE_AFTER_MS: u64 = 6_500;
/// The same in runs that check only the end: a new owner that comes late begins to wait anew.
pub(crate) const SHORT_OFFLINE_AFTER_MS: u64 = 3_000;
/// Within this time after a change, each watcher has been told of it or of a later one.
pub(super) const NOTIFIED_WITHIN_MS: u64 = 9_000;

/// A user with one connection at a time, and a client that watches the user.
#[derive(Default)]
pub(crate) struct TrackedUser {
    /// The node and client of the connection that is made, or is being made.
    pub(crate) connection: Option<(Incarnation, ClientId)>,
    /// Whether the connection is made.
    pub(crate) connected: bool,
    /// While there is no connection: when the user tries again, if at all.
    pub(crate) reconnect_at: Option<u64>,
    /// From when until when at least the node of the connection was paused. Other nodes may have taken it for
    /// dead, and hear of its connections again only a while after it is back.
    current_pause: Option<(u64, u64)>,
    /// From when until when there was a connection, or might have been.
    pub(super) connected_intervals: Vec<(u64, Option<u64>)>,
    /// From when until when there was certainly none.
    pub(super) disconnected_intervals: Vec<(u64, Option<u64>)>,
    /// All times for which the node of the connection was paused, with a while behind them.
    pub(super) pause_intervals: Vec<(u64, Option<u64>)>,
    /// The events that the operator's backend was told.
    pub(crate) webhook_events: ReceivedEvents,
    pub(crate) connections: ConnectionEvents,
    /// The node and client that watch the user; `told` is what that client was told last.
    pub(crate) watcher: Option<(Incarnation, ClientId)>,
    pub(crate) last_notified: Option<bool>,
}

impl TrackedUser {
    /// The user tries to connect from now on.
    pub(crate) fn begin_connect(&mut self, node: Incarnation, client: ClientId, now: u64) {
        self.connection = Some((node, client));
        self.connections.record_attempt(client, now);
        self.reconnect_at = None;
        self.connected_intervals.push((now, None));
    }

    /// The connection is made.
    pub(crate) fn mark_connected(&mut self, now: u64) {
        self.connected = true;
        self.connection
            .into_iter()
            .for_each(|(_, client)| self.connections.record_established(client, now));
        self.disconnected_intervals
            .last_mut()
            .into_iter()
            .for_each(|(_, until)| *until = until.or(Some(now)));
    }

    /// Notes whether the node of the connection is paused.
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

    /// The connection is gone, or the attempt to make one has ended.
    pub(crate) fn mark_disconnected(&mut self, now: u64, reconnect_at: u64) {
        self.connection
            .take()
            .into_iter()
            .for_each(|(_, client)| self.connections.record_close(client, now));
        self.reconnect_at = Some(reconnect_at);
        self.connected_intervals.last_mut().into_iter().for_each(|(_, until)| *until = Some(now));
        let since = self.current_pause.take().map_or(now, |(since, _)| since);
        if std::mem::take(&mut self.connected) || self.disconnected_intervals.is_empty() {
            self.disconnected_intervals.push((since, None));
        }
    }

    /// Whether the node of the connection was paused at this time or a while before.
    pub(crate) fn was_paused(&self, at: u64) -> bool {
        self.pause_intervals
            .iter()
            .any(|(from, until)| *from <= at && until.is_none_or(|until| at <= until))
    }

    /// Checks what the watcher is told.
    pub(crate) fn check_notification(
        &mut self,
        online: bool,
        now: u64,
        strict: bool,
    ) -> anyhow::Result<()> {
        let before = self.last_notified.replace(online);
        ensure!(before != Some(online), "I9: told twice that online is {online}");
        if !strict {
            return Ok(());
        }
        let recent = now.saturating_sub(NOTIFIED_WITHIN_MS);
        if online {
            // Each owner in turn may have waited for the user to come back.
            let is_change = before.is_some();
            let mut was_connected = self.connected_intervals.iter();
            let was_connected = !is_change
                || was_connected.any(|(_, until)| until.is_none_or(|until| until >= recent));
            ensure!(
                was_connected,
                "I9: called online without a connection: {:?}",
                self.connected_intervals
            );
        } else if before.is_none() {
            // A new watcher may still be told "offline" of a user who has just come.
            let connected_since = self.disconnected_intervals.last().and_then(|(_, until)| *until);
            let settled = self.connected
                && connected_since.is_some_and(|connected_since| connected_since < recent);
            ensure!(!settled, "I1: called offline, but there since {connected_since:?}");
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
                "I1: called offline, but was away only {:?}",
                self.disconnected_intervals
            );
        }
        Ok(())
    }

    /// At the end, the answer to a question and the watcher's last message must be true.
    pub(crate) fn check_final(&self, name: &str, online: bool) -> anyhow::Result<()> {
        let expected = self.connected;
        ensure!(
            online == expected,
            "I1: {name} is told to be online = {online}, but it is {expected}"
        );
        let notified = self.last_notified.filter(|_| self.watcher.is_some());
        ensure!(
            notified.is_none_or(|notified| notified == expected),
            "I1: who watches {name} was told last that online is {notified:?}, but it is {expected}"
        );
        Ok(())
    }
}
