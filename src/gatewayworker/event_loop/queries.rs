//! Answers questions of PHP processes. Siblings add what they know to the answer.
use std::collections::BTreeMap;

use bytes::Bytes;

use super::EventLoop;
use crate::gatewayworker::directory::PhpResponse;
use crate::gatewayworker::error_log::PhpErrorKind;
use crate::gatewayworker::frame::Frame;
use crate::gatewayworker::peer_gateways::PeerMessage;
use crate::gatewayworker::request::{PhpQuery, PhpRequest};
use crate::protocol::ids::Incarnation;

/// With more bytes waiting for a sibling, its questions wait, too. Otherwise a few long answers would be too much for
/// the line to it, and commands would be lost with them.
const DEFER_THRESHOLD_BYTES: usize = 8 << 20;

/// The questions that wait.
#[derive(Debug, Default)]
pub(super) struct PendingQueries {
    /// For siblings, by their numbers.
    pending: BTreeMap<u64, PendingQuery>,
    /// The last of these numbers.
    last_id: u64,
    /// Those of siblings for which much waits already.
    pub(super) deferred: Vec<PeerQuery>,
}

/// A question that waits for siblings.
#[derive(Debug)]
struct PendingQuery {
    connection: u64,
    frame: Bytes,
    /// The findings of this node.
    local_result: PhpResponse,
    /// The siblings that are asked, and what has come from each.
    responses: BTreeMap<Incarnation, PeerResponse>,
}

/// A question of a sibling.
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
    /// Adds one that siblings are asked, and returns its number.
    fn add(&mut self, pending: PendingQuery) -> u64 {
        self.last_id += 1;
        self.pending.insert(self.last_id, pending);
        self.last_id
    }

    /// Adds a piece of a sibling's answer.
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

    /// Removes a question that all siblings have answered.
    fn take_completed(&mut self, id: u64) -> Option<PendingQuery> {
        let is_complete =
            self.pending.get(&id)?.responses.values().all(|response| response.is_complete);
        if is_complete { self.pending.remove(&id) } else { None }
    }

    /// Waits no more for a sibling. Returns the questions that it was asked.
    fn remove_peer(&mut self, peer: Incarnation) -> Vec<u64> {
        let was_queried = |(id, pending): (&u64, &mut PendingQuery)| {
            pending.responses.remove(&peer).is_some().then_some(*id)
        };
        self.pending.iter_mut().filter_map(was_queried).collect()
    }
}

/// Calls `handle` with a frame's question, if it is one.
fn with_query<T>(frame: &[u8], handle: impl FnOnce(&PhpQuery<'_>) -> T) -> Option<T> {
    match PhpRequest::parse(&Frame::parse(frame).ok()?) {
        Ok(PhpRequest::Query(query)) => Some(handle(&query)),
        _ => None,
    }
}

impl EventLoop {
    /// Answers the question of a link, as soon as all siblings that it concerns have.
    pub(super) fn start_query(&mut self, connection: u64) {
        let frame = self
            .php_connections
            .by_id
            .get(&connection)
            .and_then(|connection| connection.pending_query.clone());
        let Some(frame) = frame else { return };
        let queried = with_query(&frame, |query| {
            (self.peers.query_targets(query), self.directory.query(query))
        });
        let Some((peers, result)) = queried else { return };
        let queried = peers.iter().map(|node| (*node, PeerResponse::default())).collect();
        // After an answer, a worker may count on it that all siblings know of it.
        self.peers.set_workers(self.php_connections.worker_status(self.is_draining));
        let id = self.queries.add(PendingQuery {
            connection,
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
        let PendingQuery { connection: id, frame, local_result: mut result, responses } = pending;
        responses
            .into_values()
            .filter_map(|response| response.result)
            .for_each(|it| result.merge(it));
        let Some(connection) = self.php_connections.by_id.get_mut(&id) else { return };
        connection.pending_query = None;
        connection.query_done.notify_one();
        match with_query(&frame, |query| result.serialize_for_php(query)).flatten() {
            Some(response) => self.php_connections.reply(id, &response, &mut self.writes),
            None => {
                let reason = || "the answer to its question is too long: ask for less".to_owned();
                self.php_connections.refuse(
                    id,
                    PhpErrorKind::ResponseTooLarge,
                    reason,
                    &mut self.writes,
                );
            }
        }
        // What came behind the question has waited for the answer.
        self.process_input(id);
    }

    /// Waits no more for a sibling, because it has gone.
    pub(super) fn finish_queries_without(&mut self, peer: Incarnation) {
        for id in self.queries.remove_peer(peer) {
            self.finish_query_if_complete(id);
        }
    }

    /// Answers a sibling, now or later.
    pub(super) fn handle_peer_query(&mut self, query: PeerQuery) {
        let PeerQuery { peer, id, ref frame } = query;
        self.writes.batching.record_query();
        if self.peers.backlog_bytes(peer) > DEFER_THRESHOLD_BYTES {
            return self.queries.deferred.push(query);
        }
        // Behind the answer, PHP may send a message to a user or group that it names.
        self.peers.sync_names(&mut self.directory);
        let result = with_query(frame, |query| self.directory.query(query));
        let chunks =
            result.map(|result| result.enforce_size_limit().into_chunks()).unwrap_or_default();
        let mut chunks = chunks.into_iter().peekable();
        while let Some(result) = chunks.next() {
            let is_last = chunks.peek().is_none();
            self.peers.send(peer, PeerMessage::Response { id, result, is_last });
        }
    }
}
