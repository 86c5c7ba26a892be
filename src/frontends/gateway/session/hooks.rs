//! Turns hook responses into decisions about commands and into replies to clients. `hook_state.rs` queues the commands
//! while a hook call is in flight.
use std::sync::Arc;

use serde_json::value::RawValue;

use orbweb_centrifuge::ClientReply;
use orbweb_hooks::{Backend, BackendError, Decision, HookError, HookRequest, HookResult};
use orbweb_protocol::codes::{DisconnectCode, ErrorCode};

use super::{CommandRefusal, Context, Effects, Session};
use crate::token::TokenError;

/// The reason that clients get when a hook call fails. Only the operator may see the details.
pub(super) const NO_HOOK_RESPONSE: &str = "the backend did not respond";
/// The reason that clients get when a hook response is invalid.
pub(super) const INVALID_HOOK_RESPONSE: &str = "the backend sent an invalid response";

/// The outcome of a hook call that lets the command proceed.
#[derive(Debug)]
pub(super) enum BackendDecision {
    /// The backend allows the command, with an optional result.
    Allowed(Option<Box<RawValue>>),
    /// The call failed, and the node decides as if there were no hook.
    Skipped,
}

impl BackendDecision {
    /// Parses the result. `None` if the hook was skipped.
    pub(super) fn parse<T>(
        self,
        backend: &Backend,
        parse: impl FnOnce(&str) -> Result<T, TokenError>,
    ) -> Result<Option<T>, CommandRefusal> {
        let Self::Allowed(result) = self else { return Ok(None) };
        // A missing result only allows the command.
        check_hook_result(backend, parse(result.as_deref().map_or("{}", RawValue::get))).map(Some)
    }
}

impl Session {
    /// Gets a backend's decision on the current command; see [`HookState::call_hook`].
    pub(super) fn call_hook(
        &mut self,
        id: u32,
        backend: &Arc<Backend>,
        hook_request: HookRequest<'_>,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) -> Result<Option<BackendDecision>, CommandRefusal> {
        // If the response has arrived, no call is made, so the client id isn't needed.
        let client = match self.hooks.has_response() {
            true => String::new(),
            false => self.info.client.to_string(),
        };
        let hook_request = HookRequest {
            client: &client,
            // A new connection has no user until the backend returns one.
            user: self.is_connected().then_some(&*self.info.user),
            transport: effects.wire.transport(),
            protocol: effects.wire.protocol(),
            meta: self.auth.credentials.meta(),
            ..hook_request
        };
        self.hooks.call_hook(id, backend, hook_request, ctx, effects)
    }
}

impl Effects {
    /// Applies a backend's response to a command. `None` = the backend refused the command or closed the connection.
    pub(super) fn apply_hook_response(
        &mut self,
        id: u32,
        backend: &Backend,
        response: HookResult,
    ) -> Result<Option<BackendDecision>, CommandRefusal> {
        match response {
            Ok(Decision::Allowed(result, _)) => return Ok(Some(BackendDecision::Allowed(result))),
            Ok(Decision::Refused(error)) => self.refuse_with_backend_error(id, error),
            Ok(Decision::Disconnect { code, reason }) => self.close_with = Some((code, reason)),
            Err(_) if backend.is_skipped_on_failure() => return Ok(Some(BackendDecision::Skipped)),
            Err(_) => return Err(CommandRefusal::new(ErrorCode::Internal, NO_HOOK_RESPONSE)),
        }
        Ok(None)
    }

    /// Replies with a backend's custom error. A one-way client gets no replies, so its connection is closed.
    fn refuse_with_backend_error(&mut self, id: u32, error: BackendError) {
        if self.wire.is_unidirectional() {
            self.close = Some(match error.temporary {
                true => DisconnectCode::ServerError,
                false => DisconnectCode::PermissionDenied,
            });
            self.close_reason = error.message.into();
        } else if id != 0 {
            let BackendError { code, message, temporary } = &error;
            self.reply(
                id,
                &ClientReply::BackendError { code: *code, message, temporary: *temporary },
            );
        }
    }
}

/// Checks a parsed hook result. On failure, logs the details for the operator and gives the client a generic error.
pub(super) fn check_hook_result<T>(
    backend: &Backend,
    parsed: Result<T, TokenError>,
) -> Result<T, CommandRefusal> {
    parsed.map_err(|error| {
        backend.log_error(&HookError::InvalidResponse(error.to_string()));
        CommandRefusal::new(ErrorCode::Internal, INVALID_HOOK_RESPONSE)
    })
}
