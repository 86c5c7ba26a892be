//! Identifies clients that connect, by their token or by the word of a backend.
use bytes::Bytes;

use crate::hooks::{Backend, Question};
use crate::protocol::client::command::ConnectRequest;
use crate::protocol::codes::ErrorCode;

use super::hooks::{BackendWord, SILENT, understood};
use super::{CommandRefusal, Effects, Scene, Session};
use crate::gateway::token::granted::{Connected, connected};

impl Session {
    /// Finds out who the client is. `None` = that isn't known yet, or a backend has refused the client.
    pub(super) fn identify(
        &mut self,
        id: u32,
        request: &ConnectRequest<'_>,
        scene: Scene<'_>,
        effects: &mut Effects,
    ) -> Result<Option<Connected>, CommandRefusal> {
        let mut identified = None;
        if let Some(backend) = scene.rules.hooks.connect().filter(|_| request.token.is_empty()) {
            let channels: Vec<_> = request.subs.keys().map(String::as_str).collect();
            let question = Question {
                name: &request.name,
                version: &request.version,
                channels: &channels,
                repeatable: true,
                ..Question::default()
            };
            let Some(told) = self.consult(id, backend, question, scene, effects)? else {
                return Ok(None);
            };
            identified = scene.told_who(told, backend)?;
        }
        let Connected { claims, data } = match identified {
            Some(connected) => connected,
            None => {
                let claims = self.login.authenticate(request, scene)?;
                Connected { claims, data: Bytes::new() }
            }
        };
        scene.must_fit(&claims.user)?;
        scene.must_have_memory(claims.bytes())?;
        Ok(Some(Connected { claims: claims.kept(&scene.rules.memory), data }))
    }
}

impl Scene<'_> {
    /// The user that a backend has named. `None`: it names nobody, and the client's token decides.
    fn told_who(
        self,
        told: BackendWord,
        backend: &Backend,
    ) -> Result<Option<Connected>, CommandRefusal> {
        let result = match told {
            BackendWord::Allowed(Some(result)) => result,
            // Without an answer, a client that could come in later must not be turned away for good.
            BackendWord::Nothing if !self.rules.allowed.anonymous && !self.rules.channels.dev => {
                return Err(CommandRefusal::because(ErrorCode::Internal, SILENT));
            }
            BackendWord::Allowed(None) | BackendWord::Nothing => return Ok(None),
        };
        let read = connected(result.get(), self.unix_seconds()).and_then(|read| {
            self.check_time(read.claims.lifetime.expires, self.rules.hooks.refresh().is_some())?;
            Ok(read)
        });
        let read = understood(backend, read)?;
        read.claims.unused.iter().for_each(|why| backend.note_unused(why));
        Ok(Some(read))
    }
}
