//! The messages of a node's first seconds. A node that starts may not know yet that there are others: it has no seeds,
//! and they haven't dialled it again. It sends them these messages when it meets them.
use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use super::word::BusWord;
use crate::bus::BusMessage;
use crate::mutant::{Rule, without};

/// How long after its start a node keeps messages. Others dial a missing node again within this time.
const KEPT_FOR: Duration = Duration::from_secs(10);
/// Beyond so many bytes, the oldest messages go.
const KEPT_BYTES_MAX: usize = 16 << 20;
/// What a message takes beside its bytes.
const PLACE_BYTES: usize = 128;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct EarlyMessages {
    /// `None` once the time is over.
    until: Option<Instant>,
    /// Each with the time of its publication.
    kept: VecDeque<(Instant, BusMessage)>,
    bytes: usize,
}

impl EarlyMessages {
    pub(super) fn from(start: Instant) -> Self {
        Self { until: (!without(Rule::BusKeepsEarly)).then(|| start + KEPT_FOR), ..Self::default() }
    }

    pub(super) fn keep(&mut self, message: &BusMessage, now: Instant, is_short: impl Fn() -> bool) {
        self.expire(now);
        if self.until.is_none() {
            return;
        }
        self.bytes += PLACE_BYTES + message.bytes();
        self.kept.push_back((now, message.clone()));
        while (self.bytes > KEPT_BYTES_MAX || is_short())
            && let Some((_, oldest)) = self.kept.pop_front()
        {
            self.bytes -= PLACE_BYTES + oldest.bytes();
        }
    }

    pub(super) fn expire(&mut self, now: Instant) {
        if self.until.is_some_and(|until| now >= until) {
            *self = Self::default();
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.kept.is_empty()
    }

    /// The words for a node that this one meets now.
    pub(super) fn words(&self, now: Instant) -> impl Iterator<Item = BusWord> {
        self.kept.iter().map(move |(at, message)| BusWord::Early {
            message: message.clone(),
            age_ms: (now - *at).as_millis() as u64,
        })
    }
}
