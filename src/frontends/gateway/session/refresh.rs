//! Handles token refresh for a connection and for its subscriptions.
use orbweb_centrifuge::ClientReply;
use orbweb_centrifuge::command::{RefreshRequest, SubRefreshRequest};
use orbweb_delivery::event::Recover;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::codes::ErrorCode;

use super::connect::server_side_channels;
use super::{
    CommandRefusal, Context, Effects, RefusalCode, Session, Start, SubscriptionKind, parse_channel,
};
use crate::refusals::Cause;
use crate::rules::VERSION;
use crate::token::Grant;

impl Session {
    pub(super) fn refresh(
        &mut self,
        id: u32,
        request: &RefreshRequest<'_>,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) -> Result<(), CommandRefusal> {
        let claims = self.auth.refresh(&request.token, &self.info.user, ctx)?;
        let presence_before = self.subscriptions.presence_infos(&self.info, ctx);
        // A token without `info` keeps the current connection info.
        if !claims.info.is_empty() {
            self.info.conn_info = claims.info.clone();
        }
        match server_side_channels(&claims, ctx) {
            Ok(channels) => self.apply_token_channels(channels, ctx, effects),
            // Keep the current subscriptions, because an error reply would disconnect the client.
            Err(reason) => {
                CommandRefusal::with_cause(ErrorCode::TokenExpired, reason, Cause::TokenClaim)
                    .record(&ctx.rules.refusals, &self.info)
            }
        }
        self.subscriptions.update_presence(&presence_before, &self.info, ctx, effects);
        effects.expiry_changed = true;
        let ttl = self.auth.lifetime.ttl(false, ctx.unix_seconds());
        effects
            .reply(id, &ClientReply::Refresh { client: self.info.client, version: VERSION, ttl });
        Ok(())
    }

    /// Starts and ends server-side subscriptions to match the channels of a new token.
    fn apply_token_channels(
        &mut self,
        mut channels: Vec<(Channel, Grant)>,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) {
        channels.retain(|(channel, _)| channel.inbox_user().is_none());
        let removed = self.assignments.sync_with_token(&mut channels);
        self.remove_server_side(removed, ctx, effects);
        for (channel, grant) in channels {
            match self.subscriptions.all.get_mut(&channel) {
                Some(client_side) if client_side.kind != SubscriptionKind::ServerSide => {}
                Some(_) => self.subscriptions.update_grant(
                    &channel,
                    grant.into_non_default(),
                    self.info.client,
                    ctx,
                    effects,
                ),
                None => {
                    let grant = grant.into_non_default();
                    self.start_server_side(
                        &channel,
                        grant,
                        Recover::No,
                        Start::Client,
                        ctx,
                        effects,
                    );
                }
            }
        }
    }

    pub(super) fn sub_refresh(
        &mut self,
        id: u32,
        request: &SubRefreshRequest<'_>,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) -> Result<(), CommandRefusal> {
        let channel = parse_channel(&request.channel)?;
        if self
            .subscriptions
            .all
            .get(&channel)
            .is_none_or(|it| it.kind == SubscriptionKind::ServerSide)
        {
            let reason = "the client has no client-side subscription to this channel";
            return Err(CommandRefusal::new(ErrorCode::PermissionDenied, reason));
        }
        let grant = self.verify_subscription_token(&channel, &request.token, ctx);
        if grant.as_ref().is_err_and(|it| it.code == RefusalCode::Error(ErrorCode::TokenExpired)) {
            // The error alone would end the subscription permanently. After the push, SDKs fetch a new token and
            // resubscribe.
            self.expire_subscription(&channel, ctx, effects);
        }
        let grant = grant?;
        let Some(grant) = grant else {
            return Err(CommandRefusal::new(ErrorCode::BadRequest, "sub_refresh.token is missing"));
        };
        let ttl = grant.lifetime.ttl(false, ctx.unix_seconds());
        let presence_before = self.subscriptions.presence_infos(&self.info, ctx);
        effects.reply(id, &ClientReply::SubRefresh { ttl });
        self.subscriptions.update_grant(
            &channel,
            grant.into_non_default(),
            self.info.client,
            ctx,
            effects,
        );
        self.subscriptions.update_presence(&presence_before, &self.info, ctx, effects);
        Ok(())
    }

    /// Verifies a subscription token and returns its grant; `None` without a token.
    pub(super) fn verify_subscription_token(
        &mut self,
        channel: &Channel,
        token: &str,
        ctx: Context<'_>,
    ) -> Result<Option<Grant>, CommandRefusal> {
        let current_lifetime = self.subscriptions.lifetime_mut(channel);
        self.auth.verify_subscription_token(channel, token, current_lifetime, &self.info, ctx)
    }
}
