//! The departure of a node. The node goes through its stages, and every call that has arrived by then is
//! answered. A caller of the API may ask for the departure, and is told at its end how it went.
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::timeout;

use super::Api;
use super::error::ApiError;
use super::methods::{ApiMethod, FieldSpec, Manage, Unsigned, object, required, run};
use super::params::Params;
use super::requester::REPLY_TIMEOUT;

pub(super) const METHODS: &[ApiMethod] = &[ApiMethod {
    name: "drain",
    right: Manage,
    summary: "Makes the node that is asked leave its cluster, and answers when it has left.",
    params: &[],
    result: DRAIN_OUTCOME,
    run: run!(drain_state.drain),
}];

/// How far a node has come in leaving. It never goes back.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum DrainStage {
    /// It stays.
    #[default]
    Running,
    /// A caller of the API has asked it to leave.
    Requested,
    /// `/readyz` says that it leaves. Otherwise it serves as before, so that balancers notice first.
    Announced,
    /// It hands over. Each answer closes its HTTP connection, so that callers go to other nodes.
    Closing,
    /// It takes no more calls, so that its disk has everything that was answered.
    Closed,
    /// It serves nobody any more.
    Left(DrainOutcome),
}

object! {
    /// The slots and connections that a node still had when it left.
    #[derive(Copy, PartialOrd, Ord, Default)]
    pub DrainOutcome, DRAIN_OUTCOME:
    slots_left: u32 = required(Unsigned, "Slots that no other node took over.");
    connections_left: u64 = required(Unsigned, "Clients that were cut off.");
}

/// The departure of one node; all clones are of the same one.
#[derive(Clone, Debug, Default)]
pub struct DrainState {
    stage: Arc<watch::Sender<DrainStage>>,
    calls: Arc<watch::Sender<InFlightCalls>>,
}

/// Calls that have arrived and aren't answered yet.
#[derive(Clone, Copy, Debug, Default)]
struct InFlightCalls {
    total: u32,
    /// Those of them that wait until the node has left. The node can't wait for these.
    awaiting_drain: u32,
}

/// Counts a call as long as it lives.
pub(super) struct CallGuard<'a>(&'a DrainState, fn(&mut InFlightCalls) -> &mut u32);

impl DrainState {
    /// How far the node has come.
    pub fn stage(&self) -> DrainStage {
        *self.stage.borrow()
    }

    /// Whether the node says that it leaves.
    pub fn is_announced(&self) -> bool {
        self.stage() >= DrainStage::Announced
    }

    /// Goes on to a stage. An earlier one than now is ignored.
    pub fn advance_to(&self, stage: DrainStage) {
        self.stage.send_if_modified(|current| {
            let is_later = stage > *current;
            *current = stage.max(*current);
            is_later
        });
    }

    /// Waits until a caller asks the node to leave. Cancel-safe.
    pub async fn requested(&self) {
        let mut stages = self.stage.subscribe();
        // This can't fail, nor can the others here: the sender is a part of `self`.
        let _requested = stages.wait_for(|stage| *stage >= DrainStage::Requested).await;
    }

    /// Waits until the node closes its connections. Cancel-safe.
    pub(super) async fn closing(&self) {
        let mut stages = self.stage.subscribe();
        let _closing = stages.wait_for(|stage| *stage >= DrainStage::Closing).await;
    }

    /// Waits until each call is answered, apart from those that wait until the node has left. It waits no longer
    /// than a call can take, because new ones may go on arriving.
    pub async fn calls_completed(&self) {
        let mut calls = self.calls.subscribe();
        let idle = calls.wait_for(|calls| calls.total == calls.awaiting_drain);
        let _timed_out = timeout(REPLY_TIMEOUT, idle).await;
    }

    /// Waits until the callers that asked the node to leave are answered. Call this when it has left.
    pub async fn requesters_notified(&self) {
        self.stage.closed().await;
    }

    /// Waits until the node has left.
    async fn outcome(&self) -> DrainOutcome {
        let mut stages = self.stage.subscribe();
        loop {
            if let DrainStage::Left(outcome) = *stages.borrow_and_update() {
                return outcome;
            }
            let _changed = stages.changed().await;
        }
    }

    /// Begins a call that may change something. `None` if the node takes no more of them.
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

/// Wraps every route: counts its calls, and closes their connections when the node is about to close.
pub(super) async fn track_calls(
    State(api): State<Arc<Api>>,
    request: Request,
    next: Next,
) -> Response {
    let call = api.drain_state.begin_call();
    if call.is_none() && request.method() == Method::POST {
        let mut refusal = ApiError::Busy.into_response();
        *refusal.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
        return refusal;
    }
    let mut response = next.run(request).await;
    if api.drain_state.stage() >= DrainStage::Closing {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

impl DrainState {
    /// Asks this node to leave, and waits until it has left. It leaves even if the caller doesn't wait.
    async fn drain(&self, fields: Params<'_>) -> Result<DrainOutcome, ApiError> {
        fields.reject_unknown()?;
        let _call = self.track_call(|calls| &mut calls.awaiting_drain);
        self.advance_to(DrainStage::Requested);
        Ok(self.outcome().await)
    }
}
