//! The refusal of a client's HTTP request, and the response that gives the reason.
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};

use super::overload::retry_later;
use super::refusals::{Cause, Refusals};

/// The refusal of a client's request.
#[derive(Debug)]
pub(super) struct RefusedRequest {
    pub(super) status: StatusCode,
    /// `None` if the refusal is already counted and logged, or isn't worth logging.
    pub(super) cause: Option<Cause>,
    pub(super) message: String,
}

impl RefusedRequest {
    pub(super) fn new(status: StatusCode, cause: Cause, message: impl Into<String>) -> Self {
        Self { status, cause: Some(cause), message: message.into() }
    }

    pub(super) fn respond(self, refusals: &Refusals) -> Response {
        self.respond_to(false, refusals)
    }

    /// An `EventSource` needs a special response, because it never reconnects after a status other than 200.
    pub(super) fn respond_to(self, is_event_source: bool, refusals: &Refusals) -> Response {
        if let Some(cause) = self.cause {
            refusals.record(cause, || self.message.clone());
        }
        match self.status {
            StatusCode::SERVICE_UNAVAILABLE => retry_later(self.message, is_event_source),
            StatusCode::UPGRADE_REQUIRED => {
                // A 426 response must name the required protocol (RFC 9110, 15.5.22 and RFC 6455, 4.2.2).
                let required = [
                    (header::UPGRADE, "websocket"),
                    (header::CONNECTION, "upgrade"),
                    (header::SEC_WEBSOCKET_VERSION, "13"),
                ];
                (self.status, required, self.message).into_response()
            }
            status => (status, self.message).into_response(),
        }
    }
}
