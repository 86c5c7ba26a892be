//! Methods that the client calls, and messages that it sends without waiting for an answer. Most are for a backend.
use std::sync::Arc;

use crate::hooks::{Backend, HookRequest};
use crate::protocol::client::ClientReply;
use crate::protocol::client::command::RpcRequest;
use crate::protocol::codes::{DisconnectCode, ErrorCode};

use super::hooks::NO_HOOK_RESPONSE;
use super::user_record::{METHODS, attributes_request};
use super::{CommandRefusal, Context, Effects, Session};
use crate::gateway::refusals::Cause;
use crate::gateway::token::hook_results::parse_rpc_result;

/// The method that names the node. Every node has it.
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
            return self.requests.send(outbound, &ctx.rules.bounds, effects);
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

    /// Lets a backend answer a method.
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

    /// Lets a backend answer a method whose argument isn't JSON, which the node can't read. False = the command is
    /// another one, or no backend takes bytes.
    pub(super) fn try_binary_rpc(
        &mut self,
        id: u32,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) -> bool {
        let Some(backend) = ctx.rules.hooks.rpc().filter(|backend| backend.accepts_binary()) else {
            return false;
        };
        // With its answer there, it is the same command as before.
        let method = if self.hooks.has_response() {
            Some(String::new())
        } else {
            self.hooks.binary_rpc_method(effects.wire.format())
        };
        let Some(method) = method else { return false };
        if let Err(refusal) = self.call_backend(id, &method, backend, ctx, effects) {
            refusal.record(&ctx.rules.refusals, &self.info.user);
            effects.refuse(id, refusal);
        }
        true
    }

    /// Hands a message without an answer to a backend. If that fails, the client can't be told, and the log tells it.
    pub(super) fn send(
        &mut self,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) -> Result<(), CommandRefusal> {
        let Some(backend) = ctx.rules.hooks.send() else {
            // The client would never learn that nobody takes its messages.
            let reason = "nobody takes messages without an answer here: publish, or call a method";
            return Err(CommandRefusal::with_cause(
                DisconnectCode::NotAvailable,
                reason,
                Cause::NotAvailable,
            ));
        };
        if let Err(refusal) = self.call_hook(0, backend, HookRequest::default(), ctx, effects) {
            refusal.record(&ctx.rules.refusals, &self.info.user);
        }
        Ok(())
    }
}
