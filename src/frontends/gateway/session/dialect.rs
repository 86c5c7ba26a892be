//! Handles clients that use a protocol other than Centrifuge. Executes the actions that their dialect parses from their
//! messages.
use std::sync::Arc;

use bytes::Bytes;

use super::assignments::Assignments;
use super::entitlement::RemovalCheck;
use crate::dialect::client::DialectClient;
use crate::dialect::{ClientAction, DialectHandshake, Entitlement, GrantedChannel, Resume};
use crate::mutant::{Rule, is_disabled};
use orbweb_centrifuge::command::ConnectRequest;
use orbweb_config::permissions::{Permission, Requester};
use orbweb_delivery::event::Recover;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::codes::{DisconnectCode, ErrorCode};
use orbweb_protocol::peer::ConnectionSelector;
use orbweb_protocol::removal::Alias;

use super::control::ConnectionMetadata;
use super::refusal::hook_unsupported;
use super::subscription::can_recover;
use super::{
    ClientSubscription, CommandRefusal, Context, Effects, NewSubscription, Phase, RefusalCode,
    Session, Start, SubscriptionKind, SubscriptionState, limit_refusal, namespace_of,
};

impl Session {
    /// Accepts or rejects a new client, and sends it the result. The client has no user yet.
    pub(crate) fn connect_dialect(
        &mut self,
        handshake: DialectHandshake,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) {
        let DialectHandshake { dialect, app_name, app_version, rejection, connections_max, .. } =
            handshake;
        if let Some(rejection) = rejection {
            return effects.reject(rejection, &self.info, ctx);
        }
        let quota_tracker = &ctx.rules.quota_tracker;
        if let Err(exceeded) =
            quota_tracker.acquire_for_app(&mut self.quota, dialect.id(), connections_max)
        {
            return effects.refuse(0, limit_refusal(exceeded.disconnect(), exceeded));
        }
        let (name, version) = ((&*app_name).into(), (&*app_version).into());
        self.metadata =
            ConnectionMetadata::new(&ConnectRequest { name, version, ..Default::default() }, ctx);
        // There is no token, so revocation by issue time uses the time of the connection.
        self.auth.credentials.issued_at = Some(ctx.unix_seconds());
        self.frame_pings = true;
        self.phase = Phase::Connected;
        effects.push_raw(
            &dialect.encode_connected(self.info.client, ctx.rules.timeouts.ping_interval),
        );
        effects.connected = true;
    }

    /// Parses a client message with the dialect and executes the resulting action.
    pub(crate) fn handle_dialect_message(
        &mut self,
        message: &str,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) {
        let Some(dialect) = self.dialect.clone() else { return };
        let mut requested_channel = None;
        let result = match dialect.decode(message, &self.info) {
            ClientAction::Reply(response) => return effects.push_raw(&response),
            ClientAction::Refuse { cause, detail: reason, reply: response } => {
                ctx.rules.refusals.record_for_user(
                    self.info.client,
                    &self.info.user,
                    cause,
                    &reason,
                );
                return effects.push_raw(&response);
            }
            ClientAction::Close(rejection) => {
                return effects.reject(rejection, &self.info, ctx);
            }
            ClientAction::Unsubscribe(channel) => {
                return self.force_unsubscribe(&channel, ctx, effects);
            }
            ClientAction::Subscribe(granted) => {
                requested_channel = Some(granted.channel.clone());
                self.subscribe_granted(*granted, ctx, effects)
            }
            ClientAction::Publish(publication) => {
                let allowed = self.quota.count_publication(publication.channel.as_str());
                allowed
                    .map_err(|exceeded| limit_refusal(ErrorCode::TooManyRequests, exceeded))
                    .and_then(|()| {
                        self.request_builder(ctx).publish_from_dialect(publication, &**dialect)
                    })
                    .and_then(|outbound| {
                        self.requests.send(outbound, &ctx.rules.client_limits, effects)
                    })
            }
            ClientAction::SignIn { user, info, reply: response } => {
                self.sign_in(user, info, response, ctx, effects)
            }
        };
        let Err(refusal) = result else { return };
        refusal.record(&ctx.rules.refusals, &self.info);
        match refusal.code {
            // These clients never repeat a subscription, but they subscribe again after a reconnect.
            RefusalCode::Error(code) if code.is_temporary() && requested_channel.is_some() => {
                effects.close = Some(DisconnectCode::TooManyRequests);
            }
            RefusalCode::Error(code) => effects.push_raw(&dialect.encode_error(
                requested_channel.as_ref(),
                code,
                &refusal.reason,
            )),
            RefusalCode::Close(_) => effects.refuse(0, refusal),
        }
    }

    /// Subscribes the client to an authorized channel. If it is already subscribed, confirms the subscription again.
    fn subscribe_granted(
        &mut self,
        granted: GrantedChannel,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) -> Result<(), CommandRefusal> {
        let GrantedChannel { channel, grant, wants_last_publication, is_signed, user, resume } =
            granted;
        if let Some(subscription) = self.subscriptions.all.get(&channel) {
            if subscription.state == SubscriptionState::Active {
                effects.confirm_subscription(&channel);
                effects.subscribed.push(NewSubscription {
                    channel,
                    kind: SubscriptionKind::ServerSide,
                    delivery_options: None,
                    replay: None,
                });
            }
            return Ok(());
        }

        let namespace = namespace_of(&channel, ctx)?;
        if !is_signed && ctx.subscribe_backend(&channel).is_some() {
            return Err(hook_unsupported("subscribe_hook"));
        }
        if let Some(user) = &grant.user {
            ctx.check_user_id_len(user)?;
            // Most of these clients never sign in. The limits of the first user id that they show to others apply.
            self.quota
                .acquire_for_user(user)
                .map_err(|exceeded| limit_refusal(exceeded.disconnect(), exceeded))?;
        }
        ctx.check_memory(grant.bytes())?;
        self.subscriptions.check_can_add(&channel, &Assignments::default(), ctx)?;

        if is_signed && !self.accept_signature(&channel, user.as_deref(), ctx) {
            // The application must sign again, for a new connection.
            effects.close = Some(DisconnectCode::ForceReconnect);
            return Ok(());
        }

        let reader =
            Requester { user: user.as_deref().unwrap_or(&self.info.user), subscribed: true };
        let may_read_history =
            !is_signed || namespace.permits(Permission::History, &channel, reader).is_ok();
        let entitlement = resume.as_ref().and_then(|resume| resume.entitlement);
        let start = if wants_last_publication { Start::Last } else { Start::Client };
        let (from, start) = match self.start_resuming(resume) {
            // A position must not open a history that the namespace doesn't offer for recovery.
            Recover::From(_) if !can_recover(Some(&grant), &namespace) => (Recover::Unknown, start),
            from @ Recover::From(_) if !may_read_history && !wants_last_publication => {
                match self.removal_check(entitlement, &channel, ctx) {
                    Some(check) => (from, Start::Unchecked(check)),
                    None => (Recover::Unknown, start),
                }
            }
            from => (from, start),
        };

        let grant = grant.tracked(&ctx.rules.memory).into_non_default();
        if self.quota.count_subscription(channel.as_str()).is_ok() {
            self.start_server_side(&channel, grant, from, start, ctx, effects);
            return Ok(());
        }
        // The client wouldn't ask again, so the session retries until the rate limit allows the subscription.
        let params = self.server_side_params(&channel, grant.as_deref(), from, start, ctx);
        let state = SubscriptionState::NotReady { params: Box::new(params) };
        self.subscriptions.all.insert(channel, ClientSubscription::server_side(state, grant));
        effects.needs_retry = true;
        Ok(())
    }

    /// Records a signed subscription. Returns false if the signature may be one that the backend has revoked.
    fn accept_signature(
        &mut self,
        channel: &Channel,
        user: Option<&str>,
        ctx: Context<'_>,
    ) -> bool {
        let DialectClient { dialect, access, .. } = self.dialect_client();
        if !access.accepts_signature(channel) {
            return false;
        }

        access.add_subscription(dialect.prefixes().0, ctx.unix_ms);
        if let Some(user) = user {
            access.add_user(user);
        }
        true
    }

    /// What remains to be checked before the client resumes a signed channel; `None` if it may not.
    fn removal_check(
        &self,
        earlier: Option<Entitlement>,
        channel: &Channel,
        ctx: Context<'_>,
    ) -> Option<RemovalCheck> {
        let client = self.dialect.as_ref()?;
        let (user, prefix) = (client.access.entitlement().user, client.dialect.prefixes().0);
        RemovalCheck::new(earlier?, user, prefix, channel, ctx.unix_ms)
    }

    /// Tells a client of a dialect that the backend removes it from a channel, and keeps it from returning with the same
    /// signature.
    pub(super) fn revoke_signature(
        &mut self,
        channel: &Channel,
        selection: &ConnectionSelector,
        effects: &mut Effects,
    ) {
        let Some(client) = self.dialect.as_mut() else { return };
        let is_subscribed = self.subscriptions.all.get(channel).is_some();
        if selection.session.is_some_and(|alias| client.access.is_unidentified(Alias(alias))) {
            // Only the application knows whose connection this is. It decides when the client reconnects.
            if is_subscribed {
                effects.close = Some(DisconnectCode::ForceReconnect);
            }
            return;
        }

        Arc::make_mut(client).access.revoke(channel);
        if is_subscribed && channel.as_str().starts_with(client.prefixes().0) {
            let reason = "the application has unsubscribed this client";
            effects.push_raw(&client.encode_error(
                Some(channel),
                ErrorCode::PermissionDenied,
                reason,
            ));
        }
    }

    fn dialect_client(&mut self) -> &mut DialectClient {
        Arc::make_mut(self.dialect.as_mut().expect("a dialect has parsed the request"))
    }

    /// Records that the client tracks its positions, if it does. Returns the start of its recovery.
    fn start_resuming(&mut self, resume: Option<Resume>) -> Recover {
        let Some(Resume { from, previous, .. }) = resume else { return Recover::No };
        let client = self.info.client;
        self.dialect_client().start_resuming(client, previous);
        from
    }

    /// Associates the client with a user. The client gets the `confirmation` once it receives the user's messages.
    fn sign_in(
        &mut self,
        user: Arc<str>,
        info: Bytes,
        confirmation: Vec<u8>,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) -> Result<(), CommandRefusal> {
        if self.info.user == user {
            effects.push_raw(&confirmation);
            return Ok(());
        }
        if !self.info.user.is_empty() {
            let reason = "the client is already signed in as another user";
            return Err(CommandRefusal::new(DisconnectCode::PermissionDenied, reason));
        }

        ctx.check_user_id_len(&user)?;
        self.quota
            .acquire_for_user(&user)
            .map_err(|exceeded| limit_refusal(exceeded.disconnect(), exceeded))?;
        ctx.check_memory(info.len())?;
        self.dialect_client().access.add_user(&user);
        self.info.user = user;
        self.info.conn_info = ctx.rules.memory.track_client_bytes(info);

        self.phase = Phase::SigningIn(Box::new(confirmation.into()));
        let inbox = Channel::inbox(&self.info.user).ok();
        if inbox.is_none() || is_disabled(Rule::SignInNeedsRecord) {
            self.confirm_sign_in(effects);
        }
        if let Some(inbox) = inbox {
            self.start_server_side(&inbox, None, Recover::No, Start::Client, ctx, effects);
        }
        Ok(())
    }

    /// Sends the confirmation of a sign-in, if the client waits for one.
    pub(super) fn confirm_sign_in(&mut self, effects: &mut Effects) {
        if let Phase::SigningIn(confirmation) = &self.phase {
            effects.push_raw(confirmation);
            self.phase = Phase::Connected;
        }
    }
}
