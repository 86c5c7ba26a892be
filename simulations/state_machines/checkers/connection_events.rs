//! I1, I7 and I9 for webhook events about connections. For each connection that lasts long enough, the backend receives
//! a connect event and then a disconnect event. It receives no event for a connection that never existed.
use std::collections::BTreeMap;

use anyhow::{Context as _, ensure};
use orbweb_protocol::ids::ClientId;

use super::NOTIFIED_WITHIN_MS;

/// The connections of one user.
#[derive(Default)]
pub(crate) struct ConnectionEvents {
    by_client: BTreeMap<ClientId, Connection>,
    /// Whether events were dropped, so that the backend may miss any of them.
    has_gap: bool,
}

/// Whether live nodes may count as dead.
pub(crate) struct Suspicions {
    /// Other nodes may consider the connection's node dead.
    pub(crate) node_suspected: bool,
    /// No live node is declared dead in this run.
    pub(crate) strict: bool,
}

struct Connection {
    attempted_at: u64,
    established_at: Option<u64>,
    closed_at: Option<u64>,
    /// By event id: whether it is a connect event.
    events: BTreeMap<String, bool>,
}

impl ConnectionEvents {
    pub(super) fn record_attempt(&mut self, client: ClientId, now: u64) {
        let connection = Connection {
            attempted_at: now,
            established_at: None,
            closed_at: None,
            events: BTreeMap::new(),
        };
        self.by_client.insert(client, connection);
    }

    pub(super) fn record_established(&mut self, client: ClientId, now: u64) {
        self.by_client.entry(client).and_modify(|it| it.established_at = Some(now));
    }

    pub(super) fn record_close(&mut self, client: ClientId, now: u64) {
        self.by_client.entry(client).and_modify(|it| it.closed_at = Some(now));
    }

    pub(crate) fn record_gap(&mut self) {
        self.has_gap = true;
    }

    /// Checks an event that occurred at `at`.
    pub(crate) fn check_event(
        &mut self,
        client: ClientId,
        id: &str,
        connected: bool,
        at: u64,
        Suspicions { node_suspected, strict }: Suspicions,
    ) -> anyhow::Result<()> {
        let known = self.by_client.get_mut(&client);
        let connection = known
            .with_context(|| format!("I9: event {id} is about the unknown client {client}"))?;
        let last =
            connection.events.last_key_value().map(|(id, connected)| (id.clone(), *connected));
        let known = connection.events.insert(id.to_owned(), connected).is_some();
        if known || !strict {
            return Ok(());
        }
        ensure!(
            last.as_ref().is_none_or(|(last, _)| **last < *id),
            "I7: event {id} was first delivered after {last:?}"
        );
        let was_connected = last.is_some_and(|(_, connected)| connected);
        ensure!(
            self.has_gap || was_connected != connected,
            "I1: two events in a row report {client} as connected = {connected}"
        );
        let Connection { attempted_at, closed_at, .. } = connection;
        let is_correct =
            if connected { *attempted_at <= at } else { closed_at.is_some() || node_suspected };
        ensure!(is_correct, "I9: event {id} wrongly reports {client} as connected = {connected}");
        Ok(())
    }

    /// At the end, the last event of each connection must match its state.
    pub(crate) fn check_final(&self, name: &str, strict: bool) -> anyhow::Result<()> {
        for (client, Connection { established_at, closed_at, events, .. }) in &self.by_client {
            let last = events.last_key_value().is_some_and(|(_, connected)| *connected);
            let expected = established_at.is_some() && closed_at.is_none();
            ensure!(
                self.has_gap || last == expected || established_at.is_none() && closed_at.is_none(),
                "I1: the last event for {client} of {name} reports connected = {last}, expected {expected}"
            );
            let lasted = established_at
                .zip(*closed_at)
                .is_some_and(|(established_at, end)| end - established_at >= NOTIFIED_WITHIN_MS);
            ensure!(
                self.has_gap || !strict || !lasted || !events.is_empty(),
                "I1: {client} of {name} was connected from {established_at:?} to {closed_at:?}, but no event was delivered"
            );
        }
        Ok(())
    }
}
