//! The commands for members that this node hasn't met since it started. Such a member may be cut off, with its clients
//! still connected. Its run and its clients are unknown, so one queue serves all of them.
use std::collections::BTreeSet;

use bytes::Bytes;
use tokio::time::Instant;

use super::BACKLOG_BYTES_MAX;
use crate::roster::QUEUE_TIMEOUT;
use orbweb_protocol::ids::NodeName;

#[derive(Debug, Default)]
pub(super) struct HeldCommands {
    members: BTreeSet<NodeName>,
    frames: Vec<Bytes>,
    bytes: usize,
    /// From then on, nothing is held.
    deadline: Option<Instant>,
}

impl HeldCommands {
    /// Whether a member is awaited.
    pub(super) fn is_active(&self) -> bool {
        !self.members.is_empty()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn set_members(&mut self, members: &BTreeSet<NodeName>, now: Instant) {
        self.deadline.get_or_insert(now + QUEUE_TIMEOUT);
        self.members.clone_from(members);
        self.expire(now);
    }

    /// Drops the queue if nobody is awaited any longer.
    pub(super) fn expire(&mut self, now: Instant) {
        if self.deadline.is_some_and(|deadline| now >= deadline) {
            self.members.clear();
        }
        if !self.is_active() {
            self.clear();
        }
    }

    pub(super) fn push(&mut self, frame: &Bytes) {
        if self.bytes + frame.len() > BACKLOG_BYTES_MAX {
            self.drop_backlog();
        }
        self.bytes += frame.len();
        self.frames.push(frame.clone());
    }

    pub(super) fn drop_backlog(&mut self) {
        for member in &self.members {
            tracing::warn!(node = %member, "gatewayworker.node_stuck");
        }
        self.clear();
    }

    fn clear(&mut self) {
        (self.frames, self.bytes) = (Vec::new(), 0);
    }

    /// The commands for a node that has just appeared.
    pub(super) fn frames_for(&self, name: &NodeName) -> &[Bytes] {
        if self.members.contains(name) { &self.frames } else { &[] }
    }
}
