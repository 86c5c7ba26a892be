//! Handles the publish command. A publish hook may authorize and modify the publication.
use std::sync::Arc;

use orbweb_centrifuge::command::PublishRequest;
use orbweb_config::Namespace;
use orbweb_config::permissions::Permission;
use orbweb_delivery::event::RequestKind;
use orbweb_hooks::{Backend, HookError, HookRequest};
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::message::{Message, TAG_BYTES_MAX};
use orbweb_protocol::peer::OperationBody;
use orbweb_protocol::version::{is_allowed, version_key};

use super::hooks::INVALID_HOOK_RESPONSE;
use super::refusal::invalid_payload;
use super::{
    CommandRefusal, Context, Effects, ExpectedReply, OutboundRequest, Session, namespace_of,
    parse_channel,
};
use crate::token::hook_results::{PublishHookResult, parse_publish_result};

/// Maximum size of an idempotency key in bytes, as in the server API.
const KEY_BYTES_MAX: usize = 255;

impl Session {
    pub(super) fn publish(
        &mut self,
        id: u32,
        request: &PublishRequest<'_>,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) -> Result<(), CommandRefusal> {
        let channel = parse_channel(&request.channel)?;
        let namespace = namespace_of(&channel, ctx)?;
        let mut hook_changes = None;
        let mut span =
            self.hooks.take_span().or_else(|| ctx.rules.tracer.start_publish_span(None, &channel));
        if let Some(backend) = ctx.rules.hooks.get(&namespace.publish_hook) {
            self.hooks.store_span(span);
            let hook_request = HookRequest { channel: channel.as_str(), ..HookRequest::default() };
            let Some(decision) = self.call_hook(id, backend, hook_request, ctx, effects)? else {
                return Ok(());
            };
            hook_changes =
                decision.parse(backend, parse_publish_result)?.map(|changes| (backend, changes));
            span = self.hooks.span_after_response(&channel, ctx);
        }
        if hook_changes.is_none() {
            self.request_builder(ctx).check_permission(
                Permission::Publish,
                &channel,
                &namespace,
            )?;
        }
        if !request.key.is_empty() {
            return Err(CommandRefusal::new(ErrorCode::NotAvailable, "channels have no keys"));
        }
        let data = request
            .data
            .ok_or_else(|| CommandRefusal::new(ErrorCode::BadRequest, "publish.data is missing"))?;
        let message = Message {
            data: data.to_internal().map_err(invalid_payload)?,
            info: Some(self.subscriptions.info_in(&channel, &self.info)),
            tags: Default::default(),
            time_ms: ctx.unix_ms,
        };
        let mut request_kind = match hook_changes {
            Some((backend, changes)) => {
                apply_hook_changes(message, changes, backend, &namespace, ctx)?
            }
            None => RequestKind::Operation(OperationBody::Publish {
                message: Arc::new(message),
                key: None,
            }),
        };
        if let (Some(span), RequestKind::Operation(OperationBody::Publish { message, .. })) =
            (&span, &mut request_kind)
        {
            span.inject(message);
        }
        let expected_reply = Some(ExpectedReply::Publish { id, since_us: ctx.unix_us, span });
        let outbound = OutboundRequest {
            channel,
            options: namespace.options(),
            kind: request_kind,
            expected_reply,
        };
        self.requests.send(outbound, &ctx.rules.client_limits, effects)
    }
}

/// Validates the changes that a publish hook returned, and applies them to the publication.
fn apply_hook_changes(
    mut message: Message,
    changes: PublishHookResult,
    backend: &Backend,
    namespace: &Namespace,
    ctx: Context<'_>,
) -> Result<RequestKind, CommandRefusal> {
    let PublishHookResult { data, tags, skip_history, idempotency_key, version, version_epoch } =
        changes;
    let has_history = namespace.options().is_stream();
    let is_stored = has_history && !skip_history;
    let tag_bytes: usize = tags.iter().map(|(name, value)| name.len() + value.len()).sum();
    let max = ctx.rules.client_limits.message_bytes();
    let problem = if data.len() > max {
        format!("`data` has more than {max} bytes")
    } else if tag_bytes > TAG_BYTES_MAX {
        format!("`tags` has more than {TAG_BYTES_MAX} bytes")
    } else if [&idempotency_key, &version_epoch].iter().any(|key| key.len() > KEY_BYTES_MAX) {
        format!("`idempotency_key` or `version_epoch` has more than {KEY_BYTES_MAX} bytes")
    } else if !is_allowed(&idempotency_key) || !is_allowed(&version_epoch) {
        "`idempotency_key` or `version_epoch` has a NUL character".to_owned()
    } else {
        String::new()
    };
    if !problem.is_empty() {
        backend.log_error(&HookError::InvalidResponse(problem));
        return Err(CommandRefusal::new(ErrorCode::Internal, INVALID_HOOK_RESPONSE));
    }
    if !data.is_empty() {
        message.data = data;
    }
    message.tags = tags;
    let message = Arc::new(message);
    // A version applies only to a publication that is stored in the history.
    let key = match if is_stored { version } else { 0 } {
        0 if idempotency_key.is_empty() => None,
        0 => Some(idempotency_key.into()),
        version => Some(version_key(&version_epoch, version)),
    };
    Ok(match key {
        Some(key) if has_history && skip_history => {
            RequestKind::Operation(OperationBody::PublishTransient { message, key })
        }
        None if skip_history => RequestKind::Fanout(message),
        key => RequestKind::Operation(OperationBody::Publish { message, key }),
    })
}
