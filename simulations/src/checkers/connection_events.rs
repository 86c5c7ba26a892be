//! I1, I7 and I9 for the events about connections: the operator's backend is told of each one that lasts, and that each
//! of these has ended, in this order. It is told of no connection that nobody made.
use std::collections::BTreeMap;

use anyhow::{Context as _, ensure};
use orbweb::protocol::ids::ClientId;

use super::online_status::NOTIFIED_WITHIN_MS;

/// The connections of one user.
#[derive(Default)]
pub(crate) struct ConnectionEvents {
    by_client: BTreeMap<ClientId, Connection>,
    /// Whether events were dropped, so that the backend may lack any.
    has_gap: bool,
}

struct Connection {
    attempted_at: u64,
    established_at: Option<u64>,
    closed_at: Option<u64>,
    /// By the ids of the events: whether it began.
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

    /// Checks an event. It happened at `at`. `node_suspected`: others may take the node of the connection for dead. In a
    /// `strict` run, no living node is taken for dead.
    pub(crate) fn check_event(
        &mut self,
        client: ClientId,
        (id, connected): (&str, bool),
        at: u64,
        (node_suspected, strict): (bool, bool),
    ) -> anyhow::Result<()> {
        let known = self.by_client.get_mut(&client);
        let connection = known.with_context(|| format!("I9: {id} is about an unknown {client}"))?;
        let last =
            connection.events.last_key_value().map(|(id, connected)| (id.clone(), *connected));
        let known = connection.events.insert(id.to_owned(), connected).is_some();
        if known || !strict {
            return Ok(());
        }
        ensure!(
            last.as_ref().is_none_or(|(last, _)| **last < *id),
            "I7: event {id} was told first behind {last:?}"
        );
        let was_connected = last.is_some_and(|(_, connected)| connected);
        ensure!(
            self.has_gap || was_connected != connected,
            "I1: {client} was told twice to be there = {connected}"
        );
        let Connection { attempted_at, closed_at, .. } = connection;
        let is_correct =
            if connected { *attempted_at <= at } else { closed_at.is_some() || node_suspected };
        ensure!(
            is_correct,
            "I9: event {id} says that {client} is there = {connected}, which is untrue"
        );
        Ok(())
    }

    /// At the end, the last event about each connection must be true.
    pub(crate) fn check_final(&self, name: &str, strict: bool) -> anyhow::Result<()> {
        for (client, Connection { established_at, closed_at, events, .. }) in &self.by_client {
            let last = events.last_key_value().is_some_and(|(_, connected)| *connected);
            let expected = established_at.is_some() && closed_at.is_none();
            ensure!(
                self.has_gap || last == expected || established_at.is_none() && closed_at.is_none(),
                "I1: the last event about {client} of {name} says {last}, but it is {expected}"
            );
            let lasted = established_at
                .zip(*closed_at)
                .is_some_and(|(established_at, end)| end - established_at >= NOTIFIED_WITHIN_MS);
            ensure!(
                self.has_gap || !strict || !lasted || !events.is_empty(),
                "I1: {client} of {name} was there from {established_at:?} to {closed_at:?}, and nothing was told"
            );
        }
        Ok(())
    }
}
