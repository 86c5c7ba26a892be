//! Requests of one connection for long answers: history and presence. Only so many are under way that their
//! answers fit into what may wait for a client. The others wait here until the client has read more.
use std::collections::VecDeque;

use super::rules::HISTORY_BYTES_MAX;
use super::session::{ExpectedReply, OutboundRequest};

/// Bytes of answers that may wait for a client while the gateway still reads its commands.
pub const UNREAD_REPLY_BYTES_MAX: usize = 1024 * 1024;
/// With fewer bytes of answers waiting or under way, the gateway asks for the next long answer. So one is on
/// its way while the client reads another.
const READ_AHEAD_BYTES: usize = HISTORY_BYTES_MAX / 4 * 5;
/// The least that is expected of an answer, because a long one can follow many short ones.
const EXPECTED_BYTES_MIN: usize = READ_AHEAD_BYTES / 10;

/// See the module.
#[derive(Debug)]
pub(super) struct LargeReads {
    in_flight: usize,
    queue: VecDeque<OutboundRequest>,
    /// Bytes expected of the next answer, estimated from earlier ones. Most answers are far shorter than the
    /// longest, so after each short one more can be under way.
    expected_bytes: usize,
}

impl Default for LargeReads {
    fn default() -> Self {
        Self { in_flight: 0, queue: VecDeque::new(), expected_bytes: HISTORY_BYTES_MAX }
    }
}

impl LargeReads {
    /// Whether the answer to such a request can be long.
    pub(super) fn applies_to(expected: &ExpectedReply) -> bool {
        matches!(expected, ExpectedReply::Large(_))
    }

    /// Adds a request behind those that wait.
    pub(super) fn push(&mut self, request: OutboundRequest) {
        self.queue.push_back(request);
    }

    /// The next request that may go to the cores, while `unsent` bytes of answers wait for the client.
    pub(super) fn start_next(&mut self, unsent: usize) -> Option<OutboundRequest> {
        if unsent + self.in_flight * self.expected_bytes >= READ_AHEAD_BYTES {
            return None;
        }
        let request = self.queue.pop_front()?;
        self.in_flight += 1;
        Some(request)
    }

    /// Whether any requests wait.
    pub(super) fn has_queued(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Notes an answer of so many bytes to a request that was under way.
    pub(super) fn on_reply(&mut self, bytes: usize) {
        self.in_flight -= 1;
        self.expected_bytes = bytes.max(self.expected_bytes / 2).max(EXPECTED_BYTES_MIN);
    }
}
