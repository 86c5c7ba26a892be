//! Requests of one connection for long answers: history and presence. Only so many are under way that their
//! answers fit into what may wait for a client. The others wait here until the client has read more.
use std::collections::VecDeque;

use super::rules::HISTORY_BYTES_MAX;
use super::session::{Asked, Expects};

/// Bytes of answers that may wait for a client while the gateway still reads its commands.
pub const ANSWER_BYTES_MAX: usize = 1024 * 1024;
/// With fewer bytes of answers waiting or under way, the gateway asks for the next long answer. So one is on
/// its way while the client reads another.
const AHEAD_BYTES: usize = HISTORY_BYTES_MAX / 4 * 5;
/// The least that is expected of an answer, because a long one can follow many short ones.
const EXPECTED_BYTES_MIN: usize = AHEAD_BYTES / 10;

/// See the module.
#[derive(Debug)]
pub(super) struct LongReads {
    under_way: usize,
    waiting: VecDeque<Asked>,
    /// Bytes expected of the next answer, estimated from earlier ones. Most answers are far shorter than the
    /// longest, so after each short one more can be under way.
    expected: usize,
}

impl Default for LongReads {
    fn default() -> Self {
        Self { under_way: 0, waiting: VecDeque::new(), expected: HISTORY_BYTES_MAX }
    }
}

impl LongReads {
    /// Whether the answer to such a request can be long.
    pub(super) fn concern(expects: &Expects) -> bool {
        matches!(expects, Expects::Long(_))
    }

    /// Adds a request behind those that wait.
    pub(super) fn push(&mut self, asked: Asked) {
        self.waiting.push_back(asked);
    }

    /// The next request that may go to the cores, while `unsent` bytes of answers wait for the client.
    pub(super) fn next(&mut self, unsent: usize) -> Option<Asked> {
        if unsent + self.under_way * self.expected >= AHEAD_BYTES {
            return None;
        }
        let asked = self.waiting.pop_front()?;
        self.under_way += 1;
        Some(asked)
    }

    /// Whether any requests wait.
    pub(super) fn wait(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Notes an answer of so many bytes to a request that was under way.
    pub(super) fn answered(&mut self, bytes: usize) {
        self.under_way -= 1;
        self.expected = bytes.max(self.expected / 2).max(EXPECTED_BYTES_MIN);
    }
}
