//! Finds out whether a worker has handled its events, although GatewayWorker's protocol has no acknowledgement.
//!
//! A worker remembers a checksum of each client's session. If an event of that client carries another session, the
//! worker queries the current one, and only then looks for a callback. So an event without a callback has no effect on
//! the application, but makes the worker send a query if it has seen the client before. This module does no I/O.
use std::collections::HashMap;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use crate::frame::{BodyFormat, ClientOrigin, PROBE};

/// A worker that takes longer to answer is very busy, unreachable, or not GatewayWorker's.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long an answer shows that a worker is idle.
const ANSWER_TTL: Duration = Duration::from_secs(1);
/// How long the result of [`WorkerProbes::ask_about`] is kept.
const QUESTION_TTL: Duration = Duration::from_secs(120);
/// A session that no application writes.
const PROBE_SESSION: &[u8] = b"a:1:{s:12:\"orbweb probe\";b:1;}";

/// The result of the last probe of a worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Progress {
    /// It wasn't probed recently.
    Unknown,
    /// It is still handling earlier events.
    Busy,
    /// It has handled all events before the probe.
    Idle,
    /// The answer is overdue.
    Silent,
}

/// The probes of all local workers.
#[derive(Debug, Default)]
pub(crate) struct WorkerProbes {
    by_connection: HashMap<u64, Probe>,
    /// Probes use the client IDs below 2^16, which no client gets.
    last_id: u16,
    /// The clients about which a worker was asked: when, and whether it has seen them.
    questions: HashMap<u32, (Instant, bool)>,
}

#[derive(Debug, Clone, Copy)]
enum Probe {
    Sent { id: u32, at: Instant },
    Answered { at: Instant },
}

impl WorkerProbes {
    /// Returns the events of a new probe for the worker on a connection. `node` is where workers reach this node.
    pub(crate) fn start(
        &mut self,
        connection: u64,
        node: SocketAddrV4,
        now: Instant,
    ) -> [Bytes; 2] {
        self.last_id = self.last_id.checked_add(1).unwrap_or(1);
        let id = self.last_id.into();
        self.by_connection.insert(connection, Probe::Sent { id, at: now });
        let from = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        let origin = ClientOrigin { node_address: node, port: 0, from, client: id };
        [&[], PROBE_SESSION]
            .map(|session| origin.encode_event(PROBE, BodyFormat::Raw, session, b""))
    }

    pub(crate) fn progress(&self, connection: u64, now: Instant) -> Progress {
        match self.by_connection.get(&connection) {
            Some(Probe::Sent { at, .. }) if now - *at < PROBE_TIMEOUT => Progress::Busy,
            Some(Probe::Sent { .. }) => Progress::Silent,
            Some(Probe::Answered { at }) if now - *at < ANSWER_TTL => Progress::Idle,
            Some(Probe::Answered { .. }) | None => Progress::Unknown,
        }
    }

    /// Returns an event that asks a worker whether its process has seen a client. The result is certain once a later
    /// probe is answered.
    pub(crate) fn ask_about(&mut self, client: ClientOrigin, now: Instant) -> Bytes {
        self.questions.insert(client.client, (now, false));
        client.encode_event(PROBE, BodyFormat::Raw, PROBE_SESSION, b"")
    }

    /// `None` if no worker was asked about the client.
    pub(crate) fn has_seen(&self, client: u32) -> Option<bool> {
        self.questions.get(&client).map(|(_, has_seen)| *has_seen)
    }

    /// Handles a query for the session of a client, and returns whether it answers a probe.
    pub(crate) fn handle_query(&mut self, client: u32, now: Instant) -> bool {
        if let Some((_, has_seen)) = self.questions.get_mut(&client) {
            *has_seen = true;
        }
        let is_answered =
            |probe: &&mut Probe| matches!(probe, Probe::Sent { id, .. } if *id == client);
        let probe = self.by_connection.values_mut().find(is_answered);
        probe.map(|probe| *probe = Probe::Answered { at: now }).is_some()
    }

    /// Forgets old questions, and the probes of closed connections.
    pub(crate) fn expire(&mut self, is_open: impl Fn(u64) -> bool, now: Instant) {
        self.by_connection.retain(|connection, _| is_open(*connection));
        self.questions.retain(|_, (asked_at, _)| now - *asked_at < QUESTION_TTL);
    }
}
