//! New tokens for what a client has already: its connection, and its subscriptions.
use crate::delivery::event::Recover;
use crate::protocol::channel::Channel;
use crate::protocol::client::ClientReply;
use crate::protocol::client::command::{RefreshRequest, SubRefreshRequest};
use crate::protocol::codes::ErrorCode;

use super::connect::server_side_channels;
use super::{Code, CommandRefusal, Effects, Kind, Last, Scene, Session, channel};
use crate::gateway::refusals::Cause;
use crate::gateway::rules::VERSION;
use crate::gateway::token::Grant;

impl Session {
    pub(super) fn refresh(
        &mut self,
        id: u32,
        request: &RefreshRequest<'_>,
        scene: Scene<'_>,
        effects: &mut Effects,
    ) -> Result<(), CommandRefusal> {
        let claims = self.login.refresh(&request.token, &self.info.user, scene)?;
        let shown = self.subscriptions.shown(&self.info, scene);
        // A token without them leaves them as they are.
        if !claims.info.is_empty() {
            self.info.conn_info = claims.info.clone();
        }
        match server_side_channels(&claims, scene) {
            Ok(channels) => self.follow_token(channels, scene, effects),
            // The client keeps what it has: an error reply would end it.
            Err(why) => CommandRefusal::of(ErrorCode::TokenExpired, why, Cause::TokenClaim)
                .note(&scene.rules.refusals, &self.info.user),
        }
        self.subscriptions.show_anew(&shown, &self.info, scene, effects);
        effects.ends_anew = true;
        let ttl = self.login.lifetime.ttl(false, scene.unix_seconds());
        effects
            .reply(id, &ClientReply::Refresh { client: self.info.client, version: VERSION, ttl });
        Ok(())
    }

    /// Begins and ends server-side subscriptions, so that they match the channels of a new token.
    fn follow_token(
        &mut self,
        mut channels: Vec<(Channel, Grant)>,
        scene: Scene<'_>,
        effects: &mut Effects,
    ) {
        channels.retain(|(channel, _)| channel.inbox_user().is_none());
        let gone = self.assignments.follow_token(&mut channels);
        self.end_server_side(gone, scene, effects);
        for (channel, grant) in channels {
            match self.subscriptions.all.get_mut(&channel) {
                Some(own) if own.kind != Kind::ServerSide => {}
                Some(subscription) => subscription.set_grant(grant.if_any(), effects),
                None => {
                    let grant = grant.if_any();
                    self.begin_server_side(&channel, grant, Recover::No, Last::No, scene, effects);
                }
            }
        }
    }

    pub(super) fn sub_refresh(
        &mut self,
        id: u32,
        request: &SubRefreshRequest<'_>,
        scene: Scene<'_>,
        effects: &mut Effects,
    ) -> Result<(), CommandRefusal> {
        let channel = channel(&request.channel)?;
        if self.subscriptions.all.get(&channel).is_none_or(|it| it.kind == Kind::ServerSide) {
            let why = "the client has no subscription of its own to this channel";
            return Err(CommandRefusal::because(ErrorCode::PermissionDenied, why));
        }
        let grant = self.granted(&channel, &request.token, scene);
        if grant.as_ref().is_err_and(|it| it.code == Code::Error(ErrorCode::TokenExpired)) {
            // The error alone would end the subscription for good. After the push, SDKs get another token and
            // subscribe again.
            self.end_subscription(&channel, scene, effects);
        }
        let grant = grant?;
        let Some(grant) = grant else {
            return Err(CommandRefusal::because(
                ErrorCode::BadRequest,
                "sub_refresh.token is missing",
            ));
        };
        let ttl = grant.lifetime.ttl(false, scene.unix_seconds());
        let shown = self.subscriptions.shown(&self.info, scene);
        if let Some(subscription) = self.subscriptions.all.get_mut(&channel) {
            subscription.set_grant(grant.if_any(), effects);
        }
        self.subscriptions.show_anew(&shown, &self.info, scene, effects);
        effects.reply(id, &ClientReply::SubRefresh { ttl });
        Ok(())
    }

    /// Checks a subscription token and returns its grant; `None` without a token.
    pub(super) fn granted(
        &mut self,
        channel: &Channel,
        token: &str,
        scene: Scene<'_>,
    ) -> Result<Option<Grant>, CommandRefusal> {
        let held = self.subscriptions.lifetime_mut(channel);
        self.login.grant(channel, token, held, &self.info, scene)
    }
}
