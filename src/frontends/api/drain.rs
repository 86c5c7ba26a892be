//! Graceful shutdown (drain) of a node, as seen by the API. The node goes through the drain stages and responds to
//! every call that it has accepted. An API caller can request the drain and gets the outcome when it completes.
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::timeout;

use super::requester::REPLY_TIMEOUT;
use super::schema::{FieldSpec, Unsigned, object, required};

/// The progress of a drain. The stage only advances.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum DrainStage {
    /// The node isn't draining.
    #[default]
    Running,
    /// An API caller has requested the drain.
    Requested,
    /// `/readyz` reports that the node is leaving. It still serves normally, so that load balancers can react first.
    Announced,
    /// The node hands its slots and clients over to other nodes. Each response closes its HTTP connection, so that
    /// callers move to other nodes.
    Closing,
    /// The node refuses new calls, so that everything it has acknowledged is on its disk.
    Closed,
    /// The node has stopped serving.
    Left(DrainOutcome),
}

object! {
    /// The slots and connections that a node still had when it left.
    #[derive(Copy, PartialOrd, Ord, Default)]
    pub DrainOutcome, DRAIN_OUTCOME:
    slots_left: u32 = required(Unsigned, "Slots that no other node took over, or of which this node may have had the only replica.");
    connections_left: u64 = required(Unsigned, "Clients that were disconnected forcibly.");
}

/// The drain state of one node, shared by all clones.
#[derive(Clone, Debug, Default)]
pub struct DrainState {
    stage: Arc<watch::Sender<DrainStage>>,
    calls: Arc<watch::Sender<InFlightCalls>>,
}

/// The number of calls in flight.
#[derive(Clone, Copy, Debug, Default)]
struct InFlightCalls {
    total: u32,
    /// The calls that wait for the drain to complete. The drain must not wait for these.
    awaiting_drain: u32,
}

/// Counts a call as in flight until it is dropped.
pub(super) struct CallGuard<'a>(&'a DrainState, fn(&mut InFlightCalls) -> &mut u32);

impl DrainState {
    /// Returns the current stage.
    pub fn stage(&self) -> DrainStage {
        *self.stage.borrow()
    }

    /// Whether the node has announced that it is leaving.
    pub fn is_announced(&self) -> bool {
        self.stage() >= DrainStage::Announced
    }

    /// Advances to `stage`. A stage before the current one is ignored.
    pub fn advance_to(&self, stage: DrainStage) {
        self.stage.send_if_modified(|current| {
            let is_later = stage > *current;
            *current = stage.max(*current);
            is_later
        });
    }

    /// Waits until a caller requests the drain. Cancel-safe.
    pub async fn requested(&self) {
        let mut stages = self.stage.subscribe();
        // This wait and the others below can't fail, because `self` owns the sender.
        let _requested = stages.wait_for(|stage| *stage >= DrainStage::Requested).await;
    }

    /// Waits until the node starts to close its connections. Cancel-safe.
    pub(super) async fn closing(&self) {
        let mut stages = self.stage.subscribe();
        let _closing = stages.wait_for(|stage| *stage >= DrainStage::Closing).await;
    }

    /// Waits until all calls have completed, except those that wait for the drain. New calls may keep arriving, so it
    /// waits at most for the timeout of one call.
    pub async fn calls_completed(&self) {
        let mut calls = self.calls.subscribe();
        let idle = calls.wait_for(|calls| calls.total == calls.awaiting_drain);
        let _timed_out = timeout(REPLY_TIMEOUT, idle).await;
    }

    /// Waits until the callers that requested the drain have their response. Call this after the node has left.
    pub async fn requesters_notified(&self) {
        self.stage.closed().await;
    }

    /// Requests the drain and waits until the node has left. The drain continues if the caller disconnects.
    pub(super) async fn request(&self) -> DrainOutcome {
        let _call = self.track_call(|calls| &mut calls.awaiting_drain);
        self.advance_to(DrainStage::Requested);
        let mut stages = self.stage.subscribe();
        loop {
            if let DrainStage::Left(outcome) = *stages.borrow_and_update() {
                return outcome;
            }
            let _changed = stages.changed().await;
        }
    }

    /// Registers a call that may change state. Returns `None` if the node refuses such calls.
    pub(super) fn begin_call(&self) -> Option<CallGuard<'_>> {
        let call = self.track_call(|calls| &mut calls.total);
        (self.stage() != DrainStage::Closed).then_some(call)
    }

    fn track_call(&self, counter: fn(&mut InFlightCalls) -> &mut u32) -> CallGuard<'_> {
        self.calls.send_modify(|calls| *counter(calls) += 1);
        CallGuard(self, counter)
    }
}

impl Drop for CallGuard<'_> {
    fn drop(&mut self) {
        self.0.calls.send_modify(|calls| *self.1(calls) -= 1);
    }
}
