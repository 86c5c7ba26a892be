//! The words of backends about commands, and what clients are told then. `hooks` has the commands meanwhile.
use std::sync::Arc;

use serde_json::value::RawValue;

use crate::hooks::{Backend, BackendError, Decision, HookCall, HookError, HookRequest, HookResult};
use crate::protocol::channel::Channel;
use crate::protocol::client::ClientReply;
use crate::protocol::codes::{DisconnectCode, ErrorCode};

use super::{CommandRefusal, Context, Effects, Session};
use crate::gateway::token::TokenError;

/// Told to clients in place of what only the operator should know.
pub(super) const NO_HOOK_RESPONSE: &str = "the backend that decides about it gave no answer";
/// The same for an answer that makes no sense.
pub(super) const INVALID_HOOK_RESPONSE: &str =
    "the backend that decides about it gave a wrong answer";

/// A call to a backend, which the shard makes.
#[derive(Debug)]
pub(in crate::gateway) struct BackendCall {
    pub(in crate::gateway) backend: Arc<Backend>,
    pub(in crate::gateway) call: HookCall,
    pub(in crate::gateway) subject: CallSubject,
}

/// The subject of a call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::gateway) enum CallSubject {
    /// The command that waits under this number.
    Command(u32),
    /// Whether the connection goes on.
    Connection,
    /// Whether the subscription to this channel goes on.
    Subscription(Channel),
}

/// The word of a backend about a command that may go on.
#[derive(Debug)]
pub(super) enum BackendDecision {
    /// The client may do it; the result says how.
    Allowed(Option<Box<RawValue>>),
    /// There is no answer, and the node is to decide as if there were no hook.
    Skipped,
}

impl BackendDecision {
    /// The answer in the result. `None`: the node decides by itself.
    pub(super) fn parse<T>(
        self,
        backend: &Backend,
        parse: impl FnOnce(&str) -> Result<T, TokenError>,
    ) -> Result<Option<T>, CommandRefusal> {
        let Self::Allowed(result) = self else { return Ok(None) };
        // One that is left out says nothing more than that the client may do it.
        check_hook_result(backend, parse(result.as_deref().map_or("{}", RawValue::get))).map(Some)
    }
}

impl Session {
    /// The word of a backend about the present command; see [`HookState::call_hook`].
    pub(super) fn call_hook(
        &mut self,
        id: u32,
        backend: &Arc<Backend>,
        hook_request: HookRequest<'_>,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) -> Result<Option<BackendDecision>, CommandRefusal> {
        // With the answer there, nothing is asked.
        let client = match self.hooks.has_response() {
            true => String::new(),
            false => self.info.client.to_string(),
        };
        let hook_request = HookRequest {
            client: &client,
            // A backend says who the user of a new connection is.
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
    /// Follows the answer of a backend about a command. `None` = the client has been told all.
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

    /// Answers with an error that a backend has chosen. A client that gets no answers is closed.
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

/// Reads a part of a result. If that fails, the operator learns why, and the client gets an error.
pub(super) fn check_hook_result<T>(
    backend: &Backend,
    parsed: Result<T, TokenError>,
) -> Result<T, CommandRefusal> {
    parsed.map_err(|error| {
        backend.log_error(&HookError::InvalidResponse(error.to_string()));
        CommandRefusal::new(ErrorCode::Internal, INVALID_HOOK_RESPONSE)
    })
}
