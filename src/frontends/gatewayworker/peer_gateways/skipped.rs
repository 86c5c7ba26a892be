//! The messages that a peer didn't get, because its list of users and groups lacked their recipients. That list is stale
//! if the link has just failed. So they are kept until a *probe*, a round trip that began after them, has shown the list
//! to be current. If a probe is overdue, the peer gets them after all, and every later message until it responds.
use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use tokio::time::Instant;

use super::{NameHash, NameHashes, PeerMessage};
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::reliable_channel::{RETRANSMIT_TIMEOUT, ReliableChannel};

/// The skipped messages of one peer.
#[derive(Debug, Default)]
pub(super) struct SkippedMessages {
    entries: VecDeque<Entry>,
    probe: Option<Probe>,
    is_stale: bool,
}

#[derive(Debug)]
enum Entry {
    /// A frame from PHP, with the names of its recipients.
    Skipped(Bytes, NameHashes),
    /// The peer was sent a command that adds a client to this name. That client must get no earlier message.
    Joined(NameHash),
}

#[derive(Debug)]
struct Probe {
    seq: u64,
    sent_at: Instant,
    /// How many entries precede it.
    entries: usize,
}

impl SkippedMessages {
    pub(super) fn push(&mut self, frame: Bytes, names: NameHashes) {
        if !is_disabled(Rule::SendSkippedMessages) {
            self.entries.push_back(Entry::Skipped(frame, names));
        }
    }

    pub(super) fn record_join(&mut self, name: NameHash) {
        if !self.entries.is_empty() {
            self.entries.push_back(Entry::Joined(name));
        }
    }

    /// Whether the peer may have users and groups that it couldn't advertise.
    pub(super) fn is_stale(&self) -> bool {
        self.is_stale
    }

    /// Queues the skipped messages, and skips no more until a probe succeeds.
    pub(super) fn mark_stale(&mut self, channel: &mut ReliableChannel<PeerMessage, Instant>) {
        self.is_stale = true;
        // The response to an earlier probe may itself have been held up, with older names.
        self.probe = None;

        let mut joined = BTreeSet::new();
        let mut frames = Vec::new();
        for entry in self.entries.drain(..).rev() {
            match entry {
                Entry::Joined(name) => _ = joined.insert(name),
                Entry::Skipped(_, names) if names.iter().any(|name| joined.contains(name)) => {}
                Entry::Skipped(frame, _) => frames.push(frame),
            }
        }
        for frame in frames.into_iter().rev() {
            channel.push(PeerMessage::Command(frame));
        }
    }

    /// Evaluates the pending probe, and starts the next one if that is needed.
    pub(super) fn poll(
        &mut self,
        channel: &mut ReliableChannel<PeerMessage, Instant>,
        now: Instant,
    ) {
        if let Some(probe) = self.probe.take_if(|probe| channel.processed() > probe.seq) {
            self.entries.drain(..probe.entries);
            self.is_stale = false;
        } else if !self.is_stale
            && self.probe.as_ref().is_some_and(|probe| now - probe.sent_at >= RETRANSMIT_TIMEOUT)
        {
            self.mark_stale(channel);
        }

        if self.probe.is_none() && (self.is_stale || !self.entries.is_empty()) {
            let seq = channel.push(PeerMessage::Names { added: Vec::new(), removed: Vec::new() });
            self.probe = Some(Probe { seq, sent_at: now, entries: self.entries.len() });
        }
    }
}
