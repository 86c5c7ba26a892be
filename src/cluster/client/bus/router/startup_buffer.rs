//! Buffers the messages published in a node's first seconds. A starting node may not know yet that it has peers: it has
//! no seeds, and they haven't reconnected to it. It replays the buffer to each peer that it discovers.
use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use super::wire::PeerMessage;
use crate::bus::BusMessage;
use crate::mutant::{Rule, is_disabled};

/// How long after startup a node buffers messages. Peers reconnect to a missing node within this time.
const BUFFERING_PERIOD: Duration = Duration::from_secs(10);
/// Above this size, the oldest messages are dropped.
const BUFFERED_BYTES_MAX: usize = 16 << 20;
/// Memory overhead per message.
const ENTRY_OVERHEAD_BYTES: usize = 128;

/// The messages published since startup.
#[derive(Debug, Default)]
pub(super) struct StartupBuffer {
    /// `None` once the buffering period is over.
    expires_at: Option<Instant>,
    /// Each message with the time at which it was published.
    messages: VecDeque<(Instant, BusMessage)>,
    bytes: usize,
}

impl StartupBuffer {
    pub(super) fn new(start: Instant) -> Self {
        Self {
            expires_at: (!is_disabled(Rule::BusBuffersAtStartup)).then(|| start + BUFFERING_PERIOD),
            ..Self::default()
        }
    }

    pub(super) fn push(
        &mut self,
        message: &BusMessage,
        now: Instant,
        is_low_on_memory: impl Fn() -> bool,
    ) {
        self.expire(now);
        if self.expires_at.is_none() {
            return;
        }
        self.bytes += ENTRY_OVERHEAD_BYTES + message.size_bytes();
        self.messages.push_back((now, message.clone()));
        while (self.bytes > BUFFERED_BYTES_MAX || is_low_on_memory())
            && let Some((_, oldest)) = self.messages.pop_front()
        {
            self.bytes -= ENTRY_OVERHEAD_BYTES + oldest.size_bytes();
        }
    }

    pub(super) fn expire(&mut self, now: Instant) {
        if self.expires_at.is_some_and(|expires_at| now >= expires_at) {
            *self = Self::default();
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Returns the messages to send to a newly discovered peer.
    pub(super) fn replay(&self, now: Instant) -> impl Iterator<Item = PeerMessage> {
        self.messages.iter().map(move |(published_at, message)| PeerMessage::Early {
            message: message.clone(),
            age_ms: (now - *published_at).as_millis() as u64,
        })
    }
}
