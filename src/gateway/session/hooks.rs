//! The words of backends about commands, and what clients are told then. `inquiries` has the commands meanwhile.
use std::sync::Arc;

use serde_json::value::RawValue;

use crate::hooks::{Backend, Failure, HookAnswer, HookCall, Question, Refused, Verdict};
use crate::protocol::channel::Channel;
use crate::protocol::client::ClientReply;
use crate::protocol::codes::{Disconnect, ErrorCode};

use super::{CommandRefusal, Effects, Scene, Session};
use crate::gateway::token::TokenError;

/// Told to clients in place of what only the operator should know.
pub(super) const SILENT: &str = "the backend that decides about it gave no answer";
/// The same for an answer that makes no sense.
pub(super) const WRONG: &str = "the backend that decides about it gave a wrong answer";

/// A call to a backend, which the shard makes.
#[derive(Debug)]
pub(in crate::gateway) struct Inquiry {
    pub(in crate::gateway) backend: Arc<Backend>,
    pub(in crate::gateway) call: HookCall,
    pub(in crate::gateway) about: Matter,
}

/// The subject of a call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::gateway) enum Matter {
    /// The command that waits under this number.
    Command(u32),
    /// Whether the connection goes on.
    Connection,
    /// Whether the subscription to this channel goes on.
    Subscription(Channel),
}

/// The word of a backend about a command that may go on.
#[derive(Debug)]
pub(super) enum BackendWord {
    /// The client may do it; the result says how.
    Allowed(Option<Box<RawValue>>),
    /// There is no answer, and the node is to decide as if there were no hook.
    Nothing,
}

impl BackendWord {
    /// The answer in the result. `None`: the node decides by itself.
    pub(super) fn read<T>(
        self,
        backend: &Backend,
        read: impl FnOnce(&str) -> Result<T, TokenError>,
    ) -> Result<Option<T>, CommandRefusal> {
        let Self::Allowed(result) = self else { return Ok(None) };
        // One that is left out says nothing more than that the client may do it.
        understood(backend, read(result.as_deref().map_or("{}", RawValue::get))).map(Some)
    }
}

impl Session {
    /// The word of a backend about the present command; see [`Inquiries::consult`].
    pub(super) fn consult(
        &mut self,
        id: u32,
        backend: &Arc<Backend>,
        question: Question<'_>,
        scene: Scene<'_>,
        effects: &mut Effects,
    ) -> Result<Option<BackendWord>, CommandRefusal> {
        // With the answer there, nothing is asked.
        let client = match self.inquiries.has_answer() {
            true => String::new(),
            false => self.info.client.to_string(),
        };
        let question = Question {
            client: &client,
            // A backend says who the user of a new connection is.
            user: self.is_connected().then_some(&*self.info.user),
            transport: effects.wire.transport(),
            protocol: effects.wire.protocol(),
            meta: self.login.credentials.meta(),
            ..question
        };
        self.inquiries.consult(id, backend, question, scene, effects)
    }
}

impl Effects {
    /// Follows the answer of a backend about a command. `None` = the client has been told all.
    pub(super) fn heed(
        &mut self,
        id: u32,
        backend: &Backend,
        answer: HookAnswer,
    ) -> Result<Option<BackendWord>, CommandRefusal> {
        match answer {
            Ok(Verdict::Allowed(result, _)) => return Ok(Some(BackendWord::Allowed(result))),
            Ok(Verdict::Refused(error)) => self.refuse_as_told(id, error),
            Ok(Verdict::Closed { code, reason }) => self.close_with = Some((code, reason)),
            Err(_) if backend.is_skipped_on_failure() => return Ok(Some(BackendWord::Nothing)),
            Err(_) => return Err(CommandRefusal::because(ErrorCode::Internal, SILENT)),
        }
        Ok(None)
    }

    /// Answers with an error that a backend has chosen. A client that gets no answers is closed.
    fn refuse_as_told(&mut self, id: u32, error: Refused) {
        if self.wire.is_one_way() {
            self.close = Some(match error.temporary {
                true => Disconnect::ServerError,
                false => Disconnect::PermissionDenied,
            });
            self.why = error.message.into();
        } else if id != 0 {
            let Refused { code, message, temporary } = &error;
            self.reply(id, &ClientReply::Chosen { code: *code, message, temporary: *temporary });
        }
    }
}

/// Reads a part of a result. If that fails, the operator learns why, and the client gets an error.
pub(super) fn understood<T>(
    backend: &Backend,
    read: Result<T, TokenError>,
) -> Result<T, CommandRefusal> {
    read.map_err(|error| {
        backend.note(&Failure::Wrong(error.to_string()));
        CommandRefusal::because(ErrorCode::Internal, WRONG)
    })
}
