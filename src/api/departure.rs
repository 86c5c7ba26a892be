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
use super::asker::REPLY_TIMEOUT;
use super::error::ApiError;
use super::fields::Params;
use super::methods::{ApiMethod, Count, FieldSpec, Manage, need, object, run};

pub(super) const METHODS: &[ApiMethod] = &[ApiMethod {
    name: "drain",
    right: Manage,
    does: "Makes the node that is asked leave its cluster, and answers when it has left.",
    takes: &[],
    gives: REMAINS,
    run: run!(departure.drain),
}];

/// How far a node has come in leaving. It never goes back.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum DepartureStage {
    /// It stays.
    #[default]
    Stays,
    /// A caller of the API has asked it to leave.
    Asked,
    /// `/readyz` says that it leaves. Otherwise it serves as before, so that balancers notice first.
    Announced,
    /// It hands over. Each answer closes its HTTP connection, so that callers go to other nodes.
    Closing,
    /// It takes no more calls, so that its disk has everything that was answered.
    Closed,
    /// It serves nobody any more.
    Left(Remains),
}

object! {
    /// The slots and connections that a node still had when it left.
    #[derive(Copy, PartialOrd, Ord, Default)]
    pub Remains, REMAINS:
    slots_left: u32 = need(Count, "Slots that no other node took over.");
    connections_left: u64 = need(Count, "Clients that were cut off.");
}

/// The departure of one node; all clones are of the same one.
#[derive(Clone, Debug, Default)]
pub struct Departure {
    stage: Arc<watch::Sender<DepartureStage>>,
    calls: Arc<watch::Sender<Calls>>,
}

/// Calls that have arrived and aren't answered yet.
#[derive(Clone, Copy, Debug, Default)]
struct Calls {
    all: u32,
    /// Those of them that wait until the node has left. The node can't wait for these.
    for_the_end: u32,
}

/// Counts a call as long as it lives.
pub(super) struct CountedCall<'a>(&'a Departure, fn(&mut Calls) -> &mut u32);

impl Departure {
    /// How far the node has come.
    pub fn stage(&self) -> DepartureStage {
        *self.stage.borrow()
    }

    /// Whether the node says that it leaves.
    pub fn is_announced(&self) -> bool {
        self.stage() >= DepartureStage::Announced
    }

    /// Goes on to a stage. An earlier one than now is ignored.
    pub fn reach(&self, stage: DepartureStage) {
        self.stage.send_if_modified(|now| {
            let is_later = stage > *now;
            *now = stage.max(*now);
            is_later
        });
    }

    /// Waits until a caller asks the node to leave. Cancel-safe.
    pub async fn asked(&self) {
        let mut stages = self.stage.subscribe();
        // This can't fail, nor can the others here: the sender is a part of `self`.
        let _asked = stages.wait_for(|stage| *stage >= DepartureStage::Asked).await;
    }

    /// Waits until the node closes its connections. Cancel-safe.
    pub(super) async fn closing(&self) {
        let mut stages = self.stage.subscribe();
        let _closing = stages.wait_for(|stage| *stage >= DepartureStage::Closing).await;
    }

    /// Waits until each call is answered, apart from those that wait until the node has left. It waits no longer
    /// than a call can take, because new ones may go on arriving.
    pub async fn calls_answered(&self) {
        let mut calls = self.calls.subscribe();
        let none = calls.wait_for(|calls| calls.all == calls.for_the_end);
        let _late = timeout(REPLY_TIMEOUT, none).await;
    }

    /// Waits until the callers that asked the node to leave are answered. Call this when it has left.
    pub async fn callers_told(&self) {
        self.stage.closed().await;
    }

    /// Waits until the node has left.
    async fn remains(&self) -> Remains {
        let mut stages = self.stage.subscribe();
        loop {
            if let DepartureStage::Left(remains) = *stages.borrow_and_update() {
                return remains;
            }
            let _changed = stages.changed().await;
        }
    }

    /// Begins a call that may change something. `None` if the node takes no more of them.
    pub(super) fn begin(&self) -> Option<CountedCall<'_>> {
        let call = self.count(|calls| &mut calls.all);
        (self.stage() != DepartureStage::Closed).then_some(call)
    }

    fn count(&self, which: fn(&mut Calls) -> &mut u32) -> CountedCall<'_> {
        self.calls.send_modify(|calls| *which(calls) += 1);
        CountedCall(self, which)
    }
}

impl Drop for CountedCall<'_> {
    fn drop(&mut self) {
        self.0.calls.send_modify(|calls| *self.1(calls) -= 1);
    }
}

/// Wraps every route: counts its calls, and closes their connections when the node is about to close.
pub(super) async fn accompany(
    State(api): State<Arc<Api>>,
    request: Request,
    next: Next,
) -> Response {
    let call = api.departure.begin();
    if call.is_none() && request.method() == Method::POST {
        let mut refusal = ApiError::Busy.into_response();
        *refusal.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
        return refusal;
    }
    let mut response = next.run(request).await;
    if api.departure.stage() >= DepartureStage::Closing {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

impl Departure {
    /// Asks this node to leave, and waits until it has left. It leaves even if the caller doesn't wait.
    async fn drain(&self, fields: Params<'_>) -> Result<Remains, ApiError> {
        fields.no_others()?;
        let _call = self.count(|calls| &mut calls.for_the_end);
        self.reach(DepartureStage::Asked);
        Ok(self.remains().await)
    }
}
