//! Sends frames to nodes: over their links, or else through relays.
use std::sync::Arc;

use smallvec::{SmallVec, smallvec};

use super::Mesh;
use super::backlog::{BacklogFull, Queued};
use super::frames::{EncodedFrame, FrameError};
use super::link::Link;
use super::registry::LinkRoutes;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::peer::{Lane, PeerFrame};

/// The outcome of sending a frame to one node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SendOutcome {
    /// Queued on the link to the node.
    Queued,
    /// Queued on the link to a relay.
    Relayed,
    /// Dropped and counted: the backlog is full.
    Full,
    /// Dropped and counted: no link and no relay.
    Unreachable,
}

/// Frames that are queued one by one, and written together. When the batch is dropped, the tasks of the lanes write
/// them.
pub struct SendBatch<'a> {
    mesh: &'a Mesh,
    /// The lanes whose first queued frame is from this batch.
    unflushed: SmallVec<[(Arc<Link>, Lane); 4]>,
}

impl<'a> SendBatch<'a> {
    pub(super) fn new(mesh: &'a Mesh) -> Self {
        Self { mesh, unflushed: SmallVec::new() }
    }

    /// Queues a frame for several nodes, and returns the outcome for each, in order. A frame for one linked node is
    /// encoded into the link's queue. Any other is encoded once, and shared.
    pub fn send(
        &mut self,
        to: &[Incarnation],
        lane: Lane,
        frame: &PeerFrame,
    ) -> Result<SmallVec<[SendOutcome; 4]>, FrameError> {
        let routes = self.mesh.registry.routes();
        if let [node] = to
            && let Some(link) = routes.link(*node)
        {
            return Ok(smallvec![self.record(link, lane, link.encode(lane, frame)?)]);
        }
        let encoded = EncodedFrame::new(frame)?;
        Ok(to.iter().map(|&node| self.send_one(&routes, node, lane, &encoded)).collect())
    }

    /// Passes the frames to QUIC on the calling task. This saves a task switch, and the datagrams leave before any task
    /// runs that is woken later. It waits for the lock of each connection, so use it only on the links' own thread.
    pub fn write_now(mut self) {
        for (link, lane) in self.unflushed.drain(..) {
            link.lane(lane).write_now(&link.counters);
        }
    }

    fn send_one(
        &mut self,
        routes: &LinkRoutes,
        to: Incarnation,
        lane: Lane,
        encoded: &EncodedFrame,
    ) -> SendOutcome {
        if let Some(link) = routes.link(to) {
            self.record(link, lane, link.enqueue(lane, encoded.direct()))
        } else if let Some(via) = routes.relay(to) {
            let pushed = via.push_relay(lane, encoded.relay(to, self.mesh.incarnation()));
            pushed.map_or_else(|BacklogFull| self.count_drop(), |()| SendOutcome::Relayed)
        } else {
            self.mesh.counters.unreachable.add(1);
            SendOutcome::Unreachable
        }
    }

    fn record(
        &mut self,
        link: &Arc<Link>,
        lane: Lane,
        queued: Result<Queued, BacklogFull>,
    ) -> SendOutcome {
        match queued {
            Ok(Queued::First) => self.unflushed.push((link.clone(), lane)),
            Ok(Queued::Later) => {}
            Err(BacklogFull) => return self.count_drop(),
        }
        SendOutcome::Queued
    }

    fn count_drop(&self) -> SendOutcome {
        self.mesh.counters.dropped.add(1);
        SendOutcome::Full
    }
}

impl Drop for SendBatch<'_> {
    fn drop(&mut self) {
        for (link, lane) in &self.unflushed {
            link.lane(*lane).wake();
        }
    }
}
