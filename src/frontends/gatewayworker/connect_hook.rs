//! Calls the backend's connect hook to authorize a client before its handshake is answered. In a PHP gateway,
//! `onWebSocketConnect` makes this decision.
use std::net::SocketAddrV4;
use std::sync::Arc;

use axum::http::StatusCode;
use tokio::sync::oneshot;

use super::frame::FRAME_BYTES_MAX;
use super::handshake::{Handshake, bad_request};
use orbweb_gateway::{AdmissionControl, AdmissionError};
use orbweb_hooks::{Backend, BackendError, Decision, HookRequest, HookResult};
use orbweb_php::to_json_lossy;

/// The error text for a client if the backend doesn't respond.
const NO_RESPONSE: &str = "the backend that authorizes connections did not respond";

/// A pending call of the connect hook. Dropping it cancels the call if it hasn't been sent yet.
#[derive(Debug)]
pub(super) struct ConnectHookCall {
    backend: Arc<Backend>,
    response: oneshot::Receiver<HookResult>,
}

impl ConnectHookCall {
    /// Calls the hook for the client with this ID at this node; `None` if no hook is configured.
    pub(super) fn start(
        admission: &AdmissionControl,
        node: SocketAddrV4,
        id: u32,
        Handshake { headers, from, request_data, .. }: &Handshake,
    ) -> Option<Result<Self, AdmissionError>> {
        let (backend, headers) = admission.connect_hook(from.ip(), headers)?;
        // The format of PHP's `client_id`.
        let client = format!("{:08x}{:04x}{id:08x}", node.ip().to_bits(), node.port());
        let data = to_json_lossy(request_data, FRAME_BYTES_MAX);
        let request = HookRequest {
            client: &client,
            transport: "gatewayworker",
            protocol: "text",
            data: data.as_deref().unwrap_or_default(),
            idempotent: true,
            ..HookRequest::default()
        };
        // Without the data, the backend could mistake the client for another one.
        let call = backend.prepare(&request, headers.as_deref()).ok().filter(|_| data.is_some());
        let pending = call.map(|call| Self { response: backend.send(call), backend });
        Some(pending.ok_or_else(|| bad_request("the request parameters are nested too deeply")))
    }

    /// Waits for the response. If there is none, the hook's failure setting decides.
    pub(super) async fn decision(self) -> Result<(), AdmissionError> {
        let decision = self.response.await.ok().and_then(Result::ok);
        match decision {
            None if self.backend.is_skipped_on_failure() => Ok(()),
            decision => decision_to_result(decision),
        }
    }
}

fn decision_to_result(decision: Option<Decision>) -> Result<(), AdmissionError> {
    let (status, reason) = match decision {
        Some(Decision::Allowed(..)) => return Ok(()),
        Some(Decision::Refused(BackendError { message, temporary: true, .. })) => {
            (StatusCode::SERVICE_UNAVAILABLE, message)
        }
        Some(Decision::Refused(BackendError { message, .. })) => (StatusCode::FORBIDDEN, message),
        Some(Decision::Disconnect { reason, .. }) => (StatusCode::FORBIDDEN, reason),
        None => (StatusCode::SERVICE_UNAVAILABLE, NO_RESPONSE.to_owned()),
    };
    let text =
        if reason.is_empty() { "the backend refused this client".to_owned() } else { reason };
    Err(AdmissionError { status, message: text })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_allowed_decision_admits_a_client() {
        let refused = |message: &str, temporary| {
            Decision::Refused(BackendError { code: 403, message: message.to_owned(), temporary })
        };
        let closed = Decision::Disconnect { code: 4501, reason: "banned".to_owned() };
        assert_eq!(decision_to_result(Some(Decision::Allowed(None, None))), Ok(()));
        for (decision, status, expected) in [
            (Some(refused("no token", false)), StatusCode::FORBIDDEN, "no token"),
            (Some(refused("", false)), StatusCode::FORBIDDEN, "backend refused"),
            (Some(refused("later", true)), StatusCode::SERVICE_UNAVAILABLE, "later"),
            (Some(closed), StatusCode::FORBIDDEN, "banned"),
            (None, StatusCode::SERVICE_UNAVAILABLE, "did not respond"),
        ] {
            let rejection = decision_to_result(decision).expect_err("refused");
            assert!(
                rejection.status == status && rejection.message.contains(expected),
                "{rejection:?}"
            );
        }
    }
}
