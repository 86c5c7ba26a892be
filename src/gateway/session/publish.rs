//! Publications of the client. A backend may decide about them, and change them.
use std::sync::Arc;

use crate::config::Namespace;
use crate::config::rights::Right;
use crate::delivery::event::Ask;
use crate::hooks::{Backend, Failure, Question};
use crate::protocol::client::command::PublishRequest;
use crate::protocol::codes::ErrorCode;
use crate::protocol::message::{Message, TAG_BYTES_MAX};
use crate::protocol::peer::Body;
use crate::protocol::version::{is_allowed, key_of};

use super::hooks::WRONG;
use super::refusal::unreadable;
use super::{Asked, CommandRefusal, Effects, Expects, Scene, Session, channel, namespace};
use crate::gateway::token::granted::{Published, published};

/// Longest idempotency key in bytes, as for the server API.
const KEY_BYTES_MAX: usize = 255;

impl Session {
    pub(super) fn publish(
        &mut self,
        id: u32,
        request: &PublishRequest<'_>,
        scene: Scene<'_>,
        effects: &mut Effects,
    ) -> Result<(), CommandRefusal> {
        let channel = channel(&request.channel)?;
        let namespace = namespace(&channel, scene)?;
        let mut told = None;
        let mut span =
            self.inquiries.take_span().or_else(|| scene.rules.tracer.publish(None, &channel));
        if let Some(backend) = scene.rules.hooks.of(&namespace.publish_hook) {
            self.inquiries.lend_span(span);
            let question = Question { channel: channel.as_str(), ..Question::default() };
            let Some(answer) = self.consult(id, backend, question, scene, effects)? else {
                return Ok(());
            };
            told = answer.read(backend, published)?.map(|changes| (backend, changes));
            span = self.inquiries.span_behind_answer(&channel, scene);
        }
        if told.is_none() {
            self.requester(scene).must_have(Right::Publish, &channel, &namespace)?;
        }
        if !request.key.is_empty() {
            return Err(CommandRefusal::because(ErrorCode::NotAvailable, "channels have no keys"));
        }
        let data = request.data.ok_or_else(|| {
            CommandRefusal::because(ErrorCode::BadRequest, "publish.data is missing")
        })?;
        let message = Message {
            data: data.carried().map_err(unreadable)?,
            info: Some(self.subscriptions.info_in(&channel, &self.info)),
            tags: Default::default(),
            time_ms: scene.unix_ms,
        };
        let mut ask = match told {
            Some((backend, changes)) => changed(message, changes, backend, &namespace, scene)?,
            None => Ask::Operation(Body::Publish { message: Arc::new(message), key: None }),
        };
        if let (Some(span), Ask::Operation(Body::Publish { message, .. })) = (&span, &mut ask) {
            span.mark(message);
        }
        let expects = Some(Expects::Publish { id, since_us: scene.unix_us, span });
        let asked = Asked { channel, options: namespace.options(), ask, expects };
        self.requests.ask(asked, &scene.rules.bounds, effects)
    }
}

/// A publication with the changes that a backend wants.
fn changed(
    mut message: Message,
    told: Published,
    backend: &Backend,
    namespace: &Namespace,
    scene: Scene<'_>,
) -> Result<Ask, CommandRefusal> {
    let Published { data, tags, skip_history, idempotency_key, version, version_epoch } = told;
    let has_history = namespace.options().is_stream();
    let kept = has_history && !skip_history;
    let tag_bytes: usize = tags.iter().map(|(name, value)| name.len() + value.len()).sum();
    let most = scene.rules.bounds.message_bytes();
    let wrong = if data.len() > most {
        format!("`data` has more than {most} bytes")
    } else if tag_bytes > TAG_BYTES_MAX {
        format!("`tags` has more than {TAG_BYTES_MAX} bytes")
    } else if [&idempotency_key, &version_epoch].iter().any(|key| key.len() > KEY_BYTES_MAX) {
        format!("`idempotency_key` or `version_epoch` has more than {KEY_BYTES_MAX} bytes")
    } else if !is_allowed(&idempotency_key) || !is_allowed(&version_epoch) {
        "`idempotency_key` or `version_epoch` has a NUL character".to_owned()
    } else {
        String::new()
    };
    if !wrong.is_empty() {
        backend.note(&Failure::Wrong(wrong));
        return Err(CommandRefusal::because(ErrorCode::Internal, WRONG));
    }
    if !data.is_empty() {
        message.data = data;
    }
    message.tags = tags;
    let message = Arc::new(message);
    // A version counts where the history is kept.
    let key = match if kept { version } else { 0 } {
        0 if idempotency_key.is_empty() => None,
        0 => Some(idempotency_key.into()),
        version => Some(key_of(&version_epoch, version)),
    };
    Ok(match key {
        Some(key) if has_history && skip_history => Ask::Operation(Body::Show { message, key }),
        None if skip_history => Ask::Fanout(message),
        key => Ask::Operation(Body::Publish { message, key }),
    })
}
