//! Methods that the client calls, and messages that it sends without waiting for an answer. Most are for a backend.
use std::sync::Arc;

use crate::hooks::{Backend, Question};
use crate::protocol::client::ClientReply;
use crate::protocol::client::command::RpcRequest;
use crate::protocol::codes::{Disconnect, ErrorCode};

use super::hooks::SILENT;
use super::record::{METHODS, attributes_request};
use super::{CommandRefusal, Effects, Scene, Session};
use crate::gateway::refusals::Cause;
use crate::gateway::token::granted::returned;

/// The method that names the node. Every node has it.
const METHOD_NODE: &str = "orbweb.node";

impl Session {
    pub(super) fn rpc(
        &mut self,
        id: u32,
        request: &RpcRequest<'_>,
        scene: Scene<'_>,
        effects: &mut Effects,
    ) -> Result<(), CommandRefusal> {
        if METHODS.contains(&&*request.method) {
            let asked = attributes_request(id, request, &self.info.user, scene)?;
            return self.requests.ask(asked, &scene.rules.bounds, effects);
        }
        if request.method != METHOD_NODE {
            if let Some(backend) = scene.rules.hooks.rpc() {
                return self.call_backend(id, &request.method, backend, scene, effects);
            }
            let why = format!(
                "{:?} isn't one of {METHOD_NODE}, {}, and client.rpc_hook isn't set",
                request.method,
                METHODS.join(", ")
            );
            return Err(CommandRefusal::because(ErrorCode::NotAvailable, why));
        }
        let answer = serde_json::json!({ "node": scene.rules.node.as_str() }).to_string();
        effects.reply(id, &ClientReply::Rpc(answer.as_bytes()));
        Ok(())
    }

    /// Lets a backend answer a method.
    pub(super) fn call_backend(
        &mut self,
        id: u32,
        method: &str,
        backend: &Arc<Backend>,
        scene: Scene<'_>,
        effects: &mut Effects,
    ) -> Result<(), CommandRefusal> {
        let question = Question { method, ..Question::default() };
        if let Some(told) = self.consult(id, backend, question, scene, effects)? {
            let data = told.read(backend, returned)?;
            let silent = || CommandRefusal::because(ErrorCode::Internal, SILENT);
            effects.reply(id, &ClientReply::Rpc(&data.ok_or_else(silent)?));
        }
        Ok(())
    }

    /// Lets a backend answer a method whose argument isn't JSON, which the node can't read. False = the command is
    /// another one, or no backend takes bytes.
    pub(super) fn call_with_bytes(
        &mut self,
        id: u32,
        scene: Scene<'_>,
        effects: &mut Effects,
    ) -> bool {
        let Some(backend) = scene.rules.hooks.rpc().filter(|backend| backend.takes_bytes()) else {
            return false;
        };
        // With its answer there, it is the same command as before.
        let method = if self.inquiries.has_answer() {
            Some(String::new())
        } else {
            self.inquiries.method_with_bytes(effects.wire.format())
        };
        let Some(method) = method else { return false };
        if let Err(refusal) = self.call_backend(id, &method, backend, scene, effects) {
            refusal.note(&scene.rules.refusals, &self.info.user);
            effects.refuse(id, refusal);
        }
        true
    }

    /// Hands a message without an answer to a backend. If that fails, the client can't be told, and the log tells it.
    pub(super) fn send(
        &mut self,
        scene: Scene<'_>,
        effects: &mut Effects,
    ) -> Result<(), CommandRefusal> {
        let Some(backend) = scene.rules.hooks.send() else {
            // The client would never learn that nobody takes its messages.
            let why = "nobody takes messages without an answer here: publish, or call a method";
            return Err(CommandRefusal::of(Disconnect::NotAvailable, why, Cause::NotAvailable));
        };
        if let Err(refusal) = self.consult(0, backend, Question::default(), scene, effects) {
            refusal.note(&scene.rules.refusals, &self.info.user);
        }
        Ok(())
    }
}
