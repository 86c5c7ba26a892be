//! Handles the subscribe command: authorizes it, starts the client-side subscription and builds the reply.
//! `unsubscribe.rs` ends subscriptions.
use std::sync::Arc;

use orbweb_centrifuge::command::{
    FLAG_CHANNEL_COMPACTION, FLAG_REJECT_UNRECOVERED, SubscribeRequest,
};
use orbweb_centrifuge::{ClientReply, Content, Push, SubscribeResult};
use orbweb_config::channels::Namespace;
use orbweb_config::permissions::Permission;
use orbweb_delivery::event::{Recover, Reply, RequestKind};
use orbweb_hooks::{Backend, HookRequest};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::ids::Position;
use orbweb_protocol::message::Publication;
use orbweb_protocol::peer::Subscribed;

use super::effects::PendingSubscribe;
use super::refusal::error_code;
use super::subscription::{can_recover, has_expiry};
use super::subscriptions::WaitingCommands;
use super::{
    ClientSubscription, CommandRefusal, Context, DeliveryOptions, Effects, ExpectedReply,
    LastPublication, NewSubscription, OutboundRequest, Session, SubscribeParams, SubscriptionKind,
    SubscriptionState, namespace_of, parse_channel,
};
use crate::token::hook_results::parse_subscribe_result;
use crate::token::{Grant, TokenError};
use crate::wire::FRAME_BYTES;

impl Session {
    pub(super) fn subscribe(
        &mut self,
        id: u32,
        request: &SubscribeRequest<'_>,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) -> Result<(), CommandRefusal> {
        let channel = parse_channel(&request.channel)?;
        if request.kind != 0 {
            let reason = "only stream subscriptions are supported";
            return Err(CommandRefusal::new(ErrorCode::NotAvailable, reason));
        }
        ctx.check_memory(0)?;
        let mut grant = self.verify_subscription_token(&channel, &request.token, ctx)?;
        if grant.is_none()
            && let Some(backend) = ctx.subscribe_backend(&channel)
        {
            // Don't call the hook if the subscription can't be added anyway.
            self.authorize_subscribe(&channel, true, ctx)?;
            let hook_request = HookRequest {
                channel: channel.as_str(),
                idempotent: true,
                ..HookRequest::default()
            };
            let Some(decision) = self.call_hook(id, backend, hook_request, ctx, effects)? else {
                return Ok(());
            };
            grant = decision.parse(backend, |result| ctx.grant_from_hook(&channel, result))?;
        }
        let namespace = self.authorize_subscribe(&channel, grant.is_some(), ctx)?;
        let delivery_options = DeliveryOptions::from_request(request, &channel, &namespace, ctx)?;
        let grant = grant.and_then(Grant::into_non_default);
        let recoverable = can_recover(grant.as_deref(), &namespace);
        let kind = match (recoverable, self.metadata.uses_sdk("js")) {
            (false, _) => SubscriptionKind::Plain,
            // A filter could drop the publication that carries the new epoch.
            (true, true) if request.flag & FLAG_CHANNEL_COMPACTION != 0 && request.tf.is_none() => {
                SubscriptionKind::EpochAware
            }
            (true, _) => SubscriptionKind::Resubscribing,
        };
        let from = if recoverable { recovery_position(request) } else { Recover::No };
        let params = Box::new(SubscribeParams {
            from,
            delivery_options,
            last_publication: LastPublication::No,
        });
        let max = ctx.rules.client_limits.requests();
        if self.subscriptions.coalesce(id, &channel, kind, &params, max)? {
            if let Some(subscription) = self.subscriptions.all.get_mut(&channel) {
                subscription.set_grant(grant, effects);
            }
            return Ok(());
        }
        let attempt = self.subscriptions.next_attempt();
        effects.expiry_changed |= has_expiry(grant.as_deref());
        let subscription = ClientSubscription {
            state: SubscriptionState::Pending { attempt, params },
            kind,
            grant,
        };
        let pending = PendingSubscribe {
            channel: channel.clone(),
            id,
            attempt,
            was_recovering: from != Recover::No,
            reject_unrecovered: request.flag & FLAG_REJECT_UNRECOVERED != 0,
        };
        let request_kind = RequestKind::Subscribe {
            client: self.info.client,
            info: subscription.presence_info(&self.info, &namespace),
            recover: from,
        };
        let expected_reply = Some(ExpectedReply::Subscribe(pending));
        let outbound = OutboundRequest {
            channel: channel.clone(),
            options: namespace.options(),
            kind: request_kind,
            expected_reply,
        };
        self.requests.send(outbound, &ctx.rules.client_limits, effects)?;
        let previous = self.subscriptions.all.insert(channel.clone(), subscription);
        if recoverable
            && previous.is_some_and(|previous| previous.kind == SubscriptionKind::ServerSide)
        {
            // Clear the client's position in the server-side subscription, which would never advance again.
            let result = SubscribeResult::default();
            effects.push(&Push::Subscribe { channel: channel.as_str(), result });
        }
        Ok(())
    }

    /// Checks that the client may subscribe. `granted` means that a token authorizes this channel, which overrides the
    /// channel's options and name.
    pub(super) fn authorize_subscribe(
        &mut self,
        channel: &Channel,
        granted: bool,
        ctx: Context<'_>,
    ) -> Result<Namespace, CommandRefusal> {
        let is_replaceable = self.assignments.is_replaceable(channel);
        let max = ctx.rules.client_limits.channels();
        self.subscriptions.check_can_add(channel, is_replaceable, max)?;
        let namespace = namespace_of(channel, ctx)?;
        if granted && channel.inbox_user().is_none() {
            return Ok(namespace);
        }
        if ctx.rules.tokens.is_private(channel.as_str()) {
            let reason =
                "channels with this prefix need a subscription token: see token.private_prefix";
            return Err(CommandRefusal::new(ErrorCode::PermissionDenied, reason));
        }
        self.request_builder(ctx).check_permission(Permission::Subscribe, channel, &namespace)?;
        Ok(namespace)
    }

    pub(super) fn handle_subscribe_reply(
        &mut self,
        pending: PendingSubscribe,
        reply: Reply,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) {
        let waiting = self.subscriptions.resolve_attempt(&pending, effects);
        let Some(WaitingCommands { ids, cancelled }) = waiting else { return };
        let channel = &pending.channel;
        let result = match reply {
            Reply::Subscribed(response)
                if !response.recovered && pending.reject_unrecovered && pending.was_recovering =>
            {
                Err(ErrorCode::UnrecoverablePosition)
            }
            Reply::Subscribed(response) => Ok(response),
            failure => Err(error_code(&failure)),
        };
        let error = result.as_ref().err().copied();
        match (result, self.subscriptions.all.get_mut(channel)) {
            (Ok(response), Some(subscription)) => {
                subscription.activate(
                    &ids,
                    channel,
                    pending.was_recovering,
                    response,
                    ctx,
                    effects,
                );
            }
            (Err(code), _) => {
                for id in &ids {
                    effects.reply(*id, &ClientReply::Error(code));
                }
            }
            (Ok(_), None) => {}
        }
        if cancelled || error.is_some() {
            let will_retry = !cancelled && error.is_some_and(ErrorCode::is_temporary);
            self.fail_subscription(channel, will_retry, ctx, effects);
        }
    }
}

impl ClientSubscription {
    /// Replaces the grant.
    pub(super) fn set_grant(&mut self, grant: Option<Box<Grant>>, effects: &mut Effects) {
        effects.expiry_changed |= has_expiry(grant.as_deref());
        self.grant = grant;
    }

    /// Starts deliveries after a successful subscribe request, and replies to the client.
    fn activate(
        &mut self,
        ids: &[u32],
        channel: &Channel,
        was_recovering: bool,
        response: Subscribed,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) {
        let Subscribed { position, recovered, publications, user } = response;
        let previous = std::mem::replace(&mut self.state, SubscriptionState::Active);
        let (SubscriptionState::Pending { params, .. }
        | SubscriptionState::Cancelled { params, .. }) = previous
        else {
            return;
        };
        let (delivery_options, kind) = (params.delivery_options, self.kind);
        let delta =
            delivery_options.as_ref().is_some_and(|delivery_options| delivery_options.delta);
        let filtered = delivery_options
            .as_ref()
            .and_then(|delivery_options| delivery_options.apply_filter(&publications));
        let publications = filtered.as_ref().unwrap_or(&publications);
        effects.subscribed.push(NewSubscription {
            channel: channel.clone(),
            kind,
            delivery_options,
        });
        let data = self.data(&user);
        let (in_reply, remaining) = split_for_frame(publications, &mut { FRAME_BYTES });
        let result = SubscribeResult {
            position: position_before(
                position.filter(|_| kind != SubscriptionKind::Plain),
                publications,
            ),
            was_recovering,
            recovered: was_recovering && recovered,
            publications: in_reply,
            delta,
            data: &data,
            ttl: self.grant.as_ref().and_then(|grant| {
                grant.lifetime.ttl(ctx.rules.has_sub_refresh_hook(channel), ctx.unix_seconds())
            }),
        };
        for (index, id) in ids.iter().enumerate() {
            // SDKs use either the first reply or the last.
            let may_be_used = index == 0 || index == ids.len() - 1;
            let publications = if may_be_used { in_reply } else { &[] };
            effects.reply(*id, &ClientReply::Subscribe(SubscribeResult { publications, ..result }));
        }
        let content = if delta { Content::DeltaBase } else { Content::Full };
        effects.push_all(channel, remaining, content);
    }
}

impl<'a> Context<'a> {
    /// The backend that authorizes subscriptions without a token. It isn't called for a channel whose name lists its
    /// users, or for a private channel, which needs a token.
    pub(super) fn subscribe_backend(self, channel: &Channel) -> Option<&'a Arc<Backend>> {
        let namespace = self.rules.channels.of(channel)?;
        let backend = self.rules.hooks.get(&namespace.subscribe_hook)?;
        let name = channel.as_str();
        let skips_hook = name.contains('#') || self.rules.tokens.is_private(name);
        (!skips_hook).then_some(backend)
    }

    /// Parses the grant in the result of a subscribe hook.
    fn grant_from_hook(self, channel: &Channel, result: &str) -> Result<Grant, TokenError> {
        let grant = parse_subscribe_result(result)?;
        self.check_hook_expiry(
            grant.lifetime.expires_at,
            self.rules.has_sub_refresh_hook(channel),
        )?;
        Ok(grant.tracked(&self.rules.memory))
    }
}

/// The position from which a client wants to recover. An epoch is unknown if another server issued it, or if it is `_`,
/// which SDKs send when their state is invalid.
pub(super) fn recovery_position(request: &SubscribeRequest<'_>) -> Recover {
    match request.epoch.parse() {
        _ if !request.recover => Recover::No,
        _ if request.epoch.is_empty() => Recover::Offset(request.offset),
        Ok(epoch) => Recover::From(Position { epoch, offset: request.offset }),
        Err(_) => Recover::Unknown,
    }
}

/// Splits off the publications that fit in the frame of the reply. The rest must follow that frame. If the connection
/// closes in between, the client recovers from the last publication that it received.
pub(super) fn split_for_frame<'a>(
    publications: &'a [Publication],
    capacity: &mut usize,
) -> (&'a [Publication], &'a [Publication]) {
    let fitting = publications.iter().take_while(|publication| {
        let remaining = capacity.checked_sub(publication.size_bytes());
        *capacity = remaining.unwrap_or(0);
        remaining.is_some()
    });
    publications.split_at(fitting.count())
}

/// The position just before the publications of a reply. Each publication advances the client's position, so a client
/// that disconnects partway recovers correctly. The client has seen every earlier publication on the current epoch's
/// branch; otherwise the reply would include it.
pub(super) fn position_before(
    position: Option<Position>,
    publications: &[Publication],
) -> Option<Position> {
    let first = publications.first().map(|publication| publication.offset.saturating_sub(1));
    position.map(|latest| Position { offset: first.unwrap_or(latest.offset), ..latest })
}
