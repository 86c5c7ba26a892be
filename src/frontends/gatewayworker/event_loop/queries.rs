//! Answers queries from PHP processes by scatter-gather: the peer gateways add their partial results.
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::EventLoop;
use crate::directory::PhpResponse;
use crate::error_log::PhpErrorKind;
use crate::frame::Frame;
use crate::peer_gateways::PeerMessage;
use crate::request::{PhpQuery, PhpRequest};
use crate::resume::Withdrawal;
use orbweb_config::Resume;
use orbweb_protocol::ids::Incarnation;

/// With a larger backlog for a peer gateway, its queries are deferred. Otherwise a few large responses would overflow
/// the reliable channel to it, and commands would be lost with them.
const DEFER_THRESHOLD_BYTES: usize = 8 << 20;
/// How long a query waits for peer gateways. PHP gives up after 5 s, and would then lack the other clients, too.
const QUERY_TIMEOUT: Duration = Duration::from_millis(4_800);

/// The queries that aren't answered yet.
#[derive(Debug, Default)]
pub(super) struct PendingQueries {
    /// Local queries that wait for peer gateways, by query ID.
    pending: BTreeMap<u64, PendingQuery>,
    last_id: u64,
    /// Queries from peer gateways whose backlog is too large.
    pub(super) deferred: Vec<PeerQuery>,
}

/// A local query that waits for peer gateways.
#[derive(Debug)]
struct PendingQuery {
    connection: u64,
    started_at: Instant,
    frame: Bytes,
    local_result: PhpResponse,
    /// The peer gateways that were queried, and what each has returned so far.
    responses: BTreeMap<Incarnation, PeerResponse>,
}

/// A query from a peer gateway.
#[derive(Debug)]
pub(super) struct PeerQuery {
    pub(super) peer: Incarnation,
    pub(super) id: u64,
    pub(super) frame: Bytes,
}

#[derive(Debug, Default)]
struct PeerResponse {
    result: Option<PhpResponse>,
    is_complete: bool,
}

impl PendingQueries {
    /// Adds a query, and returns its ID.
    fn add(&mut self, pending: PendingQuery) -> u64 {
        self.last_id += 1;
        self.pending.insert(self.last_id, pending);
        self.last_id
    }

    /// Adds a chunk of a peer gateway's response.
    pub(super) fn add_chunk(
        &mut self,
        id: u64,
        from: Incarnation,
        chunk: PhpResponse,
        is_last: bool,
    ) {
        let response =
            self.pending.get_mut(&id).and_then(|pending| pending.responses.get_mut(&from));
        let Some(response) = response else { return };
        match &mut response.result {
            Some(result) => result.merge(chunk),
            none => *none = Some(chunk),
        }
        response.is_complete |= is_last;
    }

    /// Removes a query if all peer gateways have responded.
    fn take_completed(&mut self, id: u64) -> Option<PendingQuery> {
        let is_complete =
            self.pending.get(&id)?.responses.values().all(|response| response.is_complete);
        if is_complete { self.pending.remove(&id) } else { None }
    }

    /// Stops waiting for a peer gateway. Returns the IDs of the queries that were sent to it.
    fn remove_peer(&mut self, peer: Incarnation) -> Vec<u64> {
        let was_queried = |(id, pending): (&u64, &mut PendingQuery)| {
            pending.responses.remove(&peer).is_some().then_some(*id)
        };
        self.pending.iter_mut().filter_map(was_queried).collect()
    }
}

/// Calls `handle` with the query in a frame; `None` if the frame isn't a query.
fn with_query<T>(frame: &[u8], handle: impl FnOnce(&PhpQuery<'_>) -> T) -> Option<T> {
    match PhpRequest::parse(&Frame::parse(frame).ok()?) {
        Ok(PhpRequest::Query(query)) => Some(handle(&query)),
        _ => None,
    }
}

impl EventLoop {
    /// Starts a connection's pending query. It is answered once all affected peer gateways have responded.
    pub(super) fn start_query(&mut self, connection: u64) {
        let frame = self
            .php_connections
            .by_id
            .get(&connection)
            .and_then(|connection| connection.pending_query.clone());
        let Some(frame) = frame else { return };
        let queried = with_query(&frame, |query| {
            if let PhpQuery::Session(client) = query
                && self.probes.handle_query(*client, Instant::now())
            {
                self.state_changed.notify_waiters();
            }
            self.observe_query(query);
            (self.peers.query_targets(query), self.directory.query(query))
        });
        let Some((peers, result)) = queried else { return };
        let queried = peers.iter().map(|node| (*node, PeerResponse::default())).collect();
        // After a response, a worker may assume that all peer gateways know of it.
        self.peers.set_workers(self.php_connections.worker_status(self.is_draining));
        let id = self.queries.add(PendingQuery {
            connection,
            started_at: Instant::now(),
            frame: frame.clone(),
            local_result: result,
            responses: queried,
        });
        for peer in peers {
            self.peers.send(peer, PeerMessage::Query { id, frame: frame.clone() });
        }
        self.finish_query_if_complete(id);
    }

    pub(super) fn finish_query_if_complete(&mut self, id: u64) {
        let Some(pending) = self.queries.take_completed(id) else { return };
        let PendingQuery { connection: id, frame, local_result: mut result, responses, .. } =
            pending;
        for it in responses.into_values().filter_map(|response| response.result) {
            result.merge(it);
        }
        if self.settings.resume != Resume::Off {
            with_query(&frame, |query| self.withdraw(Withdrawal::of_query(query, &result)));
        }

        let Some(connection) = self.php_connections.by_id.get_mut(&id) else { return };
        connection.pending_query = None;
        connection.query_done.notify_one();
        match with_query(&frame, |query| result.serialize_for_php(query)).flatten() {
            Some(response) => self.php_connections.reply(id, &response, &mut self.writes),
            None => {
                let reason = || {
                    "the response to its query is too large: query fewer clients or fields"
                        .to_owned()
                };
                self.php_connections.refuse(
                    id,
                    PhpErrorKind::ResponseTooLarge,
                    reason,
                    &mut self.writes,
                );
            }
        }
        // The input that followed the query has waited for the response.
        self.process_input(id);
    }

    /// Stops waiting for a peer gateway that was removed or reset, and finishes the queries that are then complete.
    pub(super) fn finish_queries_without(&mut self, peer: Incarnation) {
        for id in self.queries.remove_peer(peer) {
            self.finish_query_if_complete(id);
        }
    }

    /// Answers the queries that have waited too long, without the peer gateways that haven't responded.
    pub(super) fn expire_queries(&mut self, now: Instant) {
        while let Some((&id, oldest)) = self.queries.pending.iter_mut().next()
            && now - oldest.started_at >= QUERY_TIMEOUT
        {
            oldest.responses.retain(|_, response| response.is_complete);
            self.finish_query_if_complete(id);
        }
    }

    /// Responds to a peer gateway's query, or defers it.
    pub(super) fn handle_peer_query(&mut self, query: PeerQuery) {
        let PeerQuery { peer, id, ref frame } = query;
        self.writes.batching.record_query();
        if self.peers.backlog_bytes(peer) > DEFER_THRESHOLD_BYTES {
            return self.queries.deferred.push(query);
        }
        // After the response, PHP may send a message to a user or group that the response names.
        self.peers.sync_names(&mut self.directory);
        let result = with_query(frame, |query| {
            self.observe_query(query);
            self.directory.query(query)
        });
        let chunks =
            result.map(|result| result.enforce_size_limit().into_chunks()).unwrap_or_default();
        let mut chunks = chunks.into_iter().peekable();
        while let Some(result) = chunks.next() {
            let is_last = chunks.peek().is_none();
            self.peers.send(peer, PeerMessage::Response { id, result, is_last });
        }
    }
}
