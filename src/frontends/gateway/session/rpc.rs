//! Handles the `rpc` command, and the `send` command, which gets no reply. Most of them are forwarded to a backend.
use std::sync::Arc;

use orbweb_centrifuge::ClientReply;
use orbweb_centrifuge::command::RpcRequest;
use orbweb_hooks::{Backend, HookRequest};
use orbweb_protocol::codes::{DisconnectCode, ErrorCode};

use super::attributes::{METHODS, attributes_request};
use super::hooks::NO_HOOK_RESPONSE;
use super::{CommandRefusal, Context, Effects, Session};
use crate::refusals::Cause;
use crate::token::hook_results::parse_rpc_result;

/// The built-in method that returns the node's name.
const METHOD_NODE: &str = "orbweb.node";

impl Session {
    pub(super) fn rpc(
        &mut self,
        id: u32,
        request: &RpcRequest<'_>,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) -> Result<(), CommandRefusal> {
        if METHODS.contains(&&*request.method) {
            let outbound = attributes_request(id, request, &self.info.user, ctx)?;
            return self.requests.send(outbound, &ctx.rules.client_limits, effects);
        }
        if request.method != METHOD_NODE {
            if let Some(backend) = ctx.rules.hooks.rpc() {
                return self.call_backend(id, &request.method, backend, ctx, effects);
            }
            let reason = format!(
                "{:?} isn't one of {METHOD_NODE}, {}, and client.rpc_hook isn't set",
                request.method,
                METHODS.join(", ")
            );
            return Err(CommandRefusal::new(ErrorCode::NotAvailable, reason));
        }
        let response = serde_json::json!({ "node": ctx.rules.node.as_str() }).to_string();
        effects.reply(id, &ClientReply::Rpc(response.as_bytes()));
        Ok(())
    }

    /// Forwards an RPC to a backend.
    pub(super) fn call_backend(
        &mut self,
        id: u32,
        method: &str,
        backend: &Arc<Backend>,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) -> Result<(), CommandRefusal> {
        let hook_request = HookRequest { method, ..HookRequest::default() };
        if let Some(decision) = self.call_hook(id, backend, hook_request, ctx, effects)? {
            let data = decision.parse(backend, parse_rpc_result)?;
            let no_response = || CommandRefusal::new(ErrorCode::Internal, NO_HOOK_RESPONSE);
            effects.reply(id, &ClientReply::Rpc(&data.ok_or_else(no_response)?));
        }
        Ok(())
    }

    /// Forwards an RPC with a binary argument, which the command parser rejects because it isn't JSON. Returns false if
    /// the command is not such an RPC, or if no backend accepts binary payloads.
    pub(super) fn try_binary_rpc(
        &mut self,
        id: u32,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) -> bool {
        let Some(backend) = ctx.rules.hooks.rpc().filter(|backend| backend.accepts_binary()) else {
            return false;
        };
        // If the hook response has arrived, this is a replay of the same command.
        let method = if self.hooks.has_response() {
            Some(String::new())
        } else {
            self.hooks.binary_rpc_method(effects.wire.format())
        };
        let Some(method) = method else { return false };
        if let Err(refusal) = self.call_backend(id, &method, backend, ctx, effects) {
            refusal.record(&ctx.rules.refusals, &self.info);
            effects.refuse(id, refusal);
        }
        true
    }

    /// Forwards a fire-and-forget message to a backend. A failure is only logged, because the client gets no reply.
    pub(super) fn send(
        &mut self,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) -> Result<(), CommandRefusal> {
        let Some(backend) = ctx.rules.hooks.send() else {
            // Close the connection: otherwise the client would never learn that its messages are dropped.
            let reason = "this server has no hook for send commands: use publish or rpc";
            return Err(CommandRefusal::with_cause(
                DisconnectCode::NotAvailable,
                reason,
                Cause::NotAvailable,
            ));
        };
        if let Err(refusal) = self.call_hook(0, backend, HookRequest::default(), ctx, effects) {
            refusal.record(&ctx.rules.refusals, &self.info);
        }
        Ok(())
    }
}
