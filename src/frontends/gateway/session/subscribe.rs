//! Handles the subscribe command: authorizes it, starts the client-side subscription and builds the reply.
//! `unsubscribe.rs` ends subscriptions.
use std::sync::Arc;

use super::recovery::Recovery;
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
use orbweb_protocol::ids::{Position, StreamEpoch};
use orbweb_protocol::message::Publication;
use orbweb_protocol::peer::Subscribed;

use super::effects::PendingSubscribe;
use super::refusal::error_code;
use super::subscription::{can_recover, has_expiry};
use super::subscriptions::{Skip, WaitingCommands};
use super::{
    ClientSubscription, CommandRefusal, Context, DeliveryOptions, Effects, ExpectedReply,
    NewSubscription, OutboundRequest, Session, Start, SubscribeParams, SubscriptionKind,
    SubscriptionState, namespace_of, parse_channel,
};
use crate::token::hook_results::parse_subscribe_result;
use crate::token::{Grant, TokenError};
use crate::wire::FRAME_BYTES;

/// The position in a server-side subscription that a client-side one has replaced. After a reconnect, it shows that the
/// client knows the subscription, and needs no earlier publications from it.
pub(super) const REPLACED: Position = Position { epoch: StreamEpoch::NONE, offset: 0 };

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
        let delivery_options = DeliveryOptions::from_request(
            request,
            &channel,
            &namespace,
            grant.as_ref(),
            &self.info.user,
            ctx,
        )?;
        let is_filtered = delivery_options.as_ref().is_some_and(|it| it.filter.is_some());
        let grant = grant.and_then(Grant::into_non_default);
        let recoverable = can_recover(grant.as_deref(), &namespace);
        let kind = match (recoverable, self.metadata.uses_sdk("js")) {
            (false, _) => SubscriptionKind::Plain,
            // A filter could drop the publication that carries the new epoch.
            (true, true) if request.flag & FLAG_CHANNEL_COMPACTION != 0 && !is_filtered => {
                SubscriptionKind::EpochAware
            }
            (true, _) => SubscriptionKind::Resubscribing,
        };
        let (from, start) = match recoverable {
            true => (recovery_position(request), Start::default_in(&namespace)),
            false => (Recover::No, Start::Client),
        };
        let from = self.subscriptions.after_skip(&channel, from);
        let params = Box::new(SubscribeParams { from, delivery_options, start });
        let previous = self.subscriptions.all.get(&channel);
        let has_received = previous.is_some_and(|it| it.may_have_delivered(from));
        let recover = if has_received { params.recover().again() } else { params.recover() };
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
            has_received,
        };
        let pending = PendingSubscribe {
            channel: channel.clone(),
            id,
            attempt,
            reject_unrecovered: request.flag & FLAG_REJECT_UNRECOVERED != 0,
        };
        let request_kind = RequestKind::Subscribe {
            client: self.info.client,
            info: subscription.presence_info(&self.info, &namespace),
            recover,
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
            // The client's position in the server-side subscription would never advance again.
            let result = SubscribeResult { position: Some(REPLACED), ..SubscribeResult::default() };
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
        self.subscriptions.check_can_add(channel, &self.assignments, ctx)?;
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
        if let Reply::Subscribed(response) = &reply {
            self.subscriptions.set_skip(channel, Skip::of(response));
        }

        let error = match (reply, self.subscriptions.all.get_mut(channel)) {
            (Reply::Subscribed(response), Some(subscription)) => {
                subscription.activate(&ids, &pending, response, &self.info.user, ctx, effects).err()
            }
            (failure, _) => Some(error_code(&failure)),
        };
        if let Some(code) = error {
            for id in &ids {
                effects.reply(*id, &ClientReply::Error(code));
            }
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
        pending: &PendingSubscribe,
        response: Subscribed,
        user: &str,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) -> Result<(), ErrorCode> {
        let (SubscriptionState::Pending { params, .. }
        | SubscriptionState::Cancelled { params, .. }) = &self.state
        else {
            unreachable!("only a pending subscription gets a reply: {:?}", self.state);
        };
        let (channel, kind, data) = (&pending.channel, self.kind, self.data(&response.user));
        let Recovery { position, was_recovering, recovered, publications, replay, .. } =
            params.recovery(response, channel, user, ctx);
        if pending.reject_unrecovered && was_recovering && !recovered {
            return Err(ErrorCode::UnrecoverablePosition);
        }
        let delivery_options = params.delivery_options.clone();
        self.state = SubscriptionState::Active;
        let delta = delivery_options.as_ref().is_some_and(|it| it.delta);
        effects.subscribed.push(NewSubscription {
            channel: channel.clone(),
            kind,
            delivery_options,
            replay,
        });

        // Not every SDK reads the publications of a reply that recovers nothing.
        let mut capacity = if recovered { FRAME_BYTES } else { 0 };
        let (in_reply, remaining) = split_for_frame(&publications, &mut capacity);
        let result = SubscribeResult {
            position: position.filter(|_| kind != SubscriptionKind::Plain),
            was_recovering,
            recovered,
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
        Ok(())
    }
}

impl<'a> Context<'a> {
    /// The backend that authorizes subscriptions without a token. It isn't called for a channel whose name lists its
    /// users, or for a private channel, which needs a token.
    pub(super) fn subscribe_backend(self, channel: &Channel) -> Option<&'a Arc<Backend>> {
        let namespace = self.rules.channels.of(channel)?;
        let backend = self.rules.hooks.get(&namespace.subscribe_hook)?;
        let name = channel.as_str();
        let lists_users = name.contains('#') && channel.status_user().is_none();
        let skips_hook = lists_users || self.rules.tokens.is_private(name);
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
