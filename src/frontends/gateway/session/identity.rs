//! Authenticates a connecting client, by its token or by the connect hook.
use bytes::Bytes;

use orbweb_centrifuge::command::ConnectRequest;
use orbweb_hooks::{Backend, HookRequest};
use orbweb_protocol::codes::ErrorCode;

use super::hooks::{BackendDecision, NO_HOOK_RESPONSE, check_hook_result};
use super::{CommandRefusal, Context, Effects, Session};
use crate::token::hook_results::{ConnectHookResult, parse_connect_result};

impl Session {
    /// Authenticates the client. `None` = the hook response is pending, or the backend refused the client.
    pub(super) fn identify(
        &mut self,
        id: u32,
        request: &ConnectRequest<'_>,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) -> Result<Option<ConnectHookResult>, CommandRefusal> {
        let mut identified = None;
        if let Some(backend) = ctx.rules.hooks.connect().filter(|_| request.token.is_empty()) {
            let channels: Vec<_> = request.subs.keys().map(String::as_str).collect();
            let hook_request = HookRequest {
                name: &request.name,
                version: &request.version,
                channels: &channels,
                idempotent: true,
                ..HookRequest::default()
            };
            let Some(decision) = self.call_hook(id, backend, hook_request, ctx, effects)? else {
                return Ok(None);
            };
            identified = ctx.identity_from_hook(decision, backend)?;
        }
        let ConnectHookResult { claims, data } = match identified {
            Some(identity) => identity,
            None => {
                let claims = self.auth.authenticate(request, ctx)?;
                ConnectHookResult { claims, data: Bytes::new() }
            }
        };
        ctx.check_user_id_len(&claims.user)?;
        ctx.check_memory(claims.bytes())?;
        Ok(Some(ConnectHookResult { claims: claims.tracked(&ctx.rules.memory), data }))
    }
}

impl Context<'_> {
    /// The identity that the connect hook returned. `None` if it returned none, so the client's token decides.
    fn identity_from_hook(
        self,
        decision: BackendDecision,
        backend: &Backend,
    ) -> Result<Option<ConnectHookResult>, CommandRefusal> {
        let result = match decision {
            BackendDecision::Allowed(Some(result)) => result,
            // The backend didn't respond. A retry may succeed, so the refusal must not be permanent.
            BackendDecision::Skipped
                if !self.rules.permissions.anonymous && !self.rules.channels.dev =>
            {
                return Err(CommandRefusal::new(ErrorCode::Internal, NO_HOOK_RESPONSE));
            }
            BackendDecision::Allowed(None) | BackendDecision::Skipped => return Ok(None),
        };
        let parsed = parse_connect_result(result.get(), self.unix_seconds()).and_then(|parsed| {
            self.check_hook_expiry(
                parsed.claims.lifetime.expires_at,
                self.rules.hooks.refresh().is_some(),
            )?;
            Ok(parsed)
        });
        let parsed = check_hook_result(backend, parsed)?;
        if let Some(reason) = &parsed.claims.warning {
            backend.log_ignored(reason);
        }
        Ok(Some(parsed))
    }
}
