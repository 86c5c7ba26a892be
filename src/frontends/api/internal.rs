//! In-process calls from other parts of this node, on behalf of backends that use another protocol. These parts
//! authenticate the backend themselves.
use axum::body::Body;
use bytes::Bytes;
use serde_json::value::RawValue;

use super::error::ApiError;
use super::requester::with_deadline;
use super::{Api, BODY_BYTES_MAX, methods};
use orbweb_runtime::request_body;

impl Api {
    /// Calls a method with JSON parameters. `caller` is the label in the metrics.
    pub async fn call_internal(
        &self,
        caller: &'static str,
        method: &str,
        params: &[u8],
    ) -> Result<Box<RawValue>, ApiError> {
        let Some(_call) = self.drain_state.begin_call() else { return Err(ApiError::Busy) };
        let call = self.dispatch(method, params);
        let result = with_deadline(call).await;
        self.record_internal_call(caller, method, result.as_ref().err());
        result
    }

    /// Records a call that was made without an API key.
    pub(super) fn record_internal_call(
        &self,
        caller: &str,
        method: &str,
        error: Option<&ApiError>,
    ) {
        let method = methods::method(method).map_or("unknown", |spec| spec.name);
        self.metrics.record_call(method, error.map_or(0, |error| error.code().code()), caller);
    }

    /// Counts and logs a backend that failed to authenticate. `reason` is the same for all failures of one kind.
    pub fn record_auth_failure(&self, reason: &'static str) {
        self.record_unauthorized(&ApiError::Unauthorized(reason));
    }

    /// Whether clients should be sent to this node, as `/readyz` reports it.
    pub async fn is_ready(&self) -> bool {
        self.context.ready().await.is_ok()
    }

    /// Reads the body of an unauthenticated request.
    pub async fn read_body(&self, body: Body) -> Result<Bytes, ApiError> {
        Ok(request_body::read(body, BODY_BYTES_MAX, self.memory.incoming_tracker()).await?)
    }
}
