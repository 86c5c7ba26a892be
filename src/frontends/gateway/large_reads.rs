//! Flow control for a connection's requests that have large replies: history and presence. Only as many are in flight
//! as have replies that fit into the client's backlog. The others are queued here until the client has read more.
use std::collections::VecDeque;

use super::rules::HISTORY_BYTES_MAX;
use super::session::{ExpectedReply, OutboundRequest};

/// The gateway stops reading a client's commands while more bytes of replies than this are queued for it.
pub const UNREAD_REPLY_BYTES_MAX: usize = 1024 * 1024;
/// The gateway starts the next request while fewer bytes of replies than this are queued or in flight. So one reply is
/// being fetched while the client reads another.
const READ_AHEAD_BYTES: usize = HISTORY_BYTES_MAX / 4 * 5;
/// The minimum estimate for a reply, because a large one can follow many small ones.
const EXPECTED_BYTES_MIN: usize = READ_AHEAD_BYTES / 10;

/// The queued and in-flight large reads of one connection.
#[derive(Debug)]
pub(super) struct LargeReads {
    in_flight: usize,
    queue: VecDeque<OutboundRequest>,
    /// The size of the next reply, estimated from earlier ones. Most replies are far below the maximum, so each small
    /// one allows more requests in flight.
    expected_bytes: usize,
}

impl Default for LargeReads {
    fn default() -> Self {
        Self { in_flight: 0, queue: VecDeque::new(), expected_bytes: HISTORY_BYTES_MAX }
    }
}

impl LargeReads {
    /// Whether the reply to such a request can be large.
    pub(super) fn applies_to(expected: &ExpectedReply) -> bool {
        matches!(expected, ExpectedReply::Large(_))
    }

    /// Queues a request.
    pub(super) fn push(&mut self, request: OutboundRequest) {
        self.queue.push_back(request);
    }

    /// The next request that may be sent to the state machines, given the bytes of replies in the client's
    /// backlog.
    pub(super) fn start_next(&mut self, queued_reply_bytes: usize) -> Option<OutboundRequest> {
        if queued_reply_bytes + self.in_flight * self.expected_bytes >= READ_AHEAD_BYTES {
            return None;
        }
        let request = self.queue.pop_front()?;
        self.in_flight += 1;
        Some(request)
    }

    /// Whether any requests are queued.
    pub(super) fn has_queued(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Records the size of the reply to an in-flight request.
    pub(super) fn on_reply(&mut self, bytes: usize) {
        self.in_flight -= 1;
        self.expected_bytes = bytes.max(self.expected_bytes / 2).max(EXPECTED_BYTES_MIN);
    }
}
