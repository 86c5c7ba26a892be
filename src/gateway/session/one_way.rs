//! Clients that only receive: they can't send subscribe commands, so their connect request names the channels.
use crate::config::channels::Namespace;
use crate::delivery::event::Recover;
use crate::protocol::channel::Channel;
use crate::protocol::client::command::{ConnectRequest, SubscribeRequest};
use crate::protocol::codes::ErrorCode;
use crate::protocol::ids::Position;
use crate::protocol::user::USER_SUBSCRIPTIONS_MAX;

use super::subscribe::recovery_position;
use super::subscription::can_recover;
use super::{
    CommandRefusal, Context, Effects, LastPublication, Phase, Session, limit_refusal, parse_channel,
};
use crate::gateway::sse_cursor::SseCursor;
use crate::gateway::token::Grant;

impl Session {
    /// Subscribes the client to the channels that its request names, as far as it may subscribe.
    pub(super) fn subscribe_requested(
        &mut self,
        request: &ConnectRequest<'_>,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) -> Result<(), CommandRefusal> {
        // All that a connection can have had, with the channels of its user's record.
        let max = ctx.rules.bounds.channels() + USER_SUBSCRIPTIONS_MAX;
        if request.subs.len() > max {
            let reason = format!("the request names more than {max} channels");
            return Err(CommandRefusal::new(ErrorCode::LimitExceeded, reason));
        }
        for (name, subscribe_request) in &request.subs {
            let channel = parse_channel(name)?;
            if self.subscriptions.all.get(&channel).is_some() {
                continue;
            }
            let allowed = self.quota.count_subscription(name);
            allowed.map_err(|exceeded| limit_refusal(ErrorCode::TooManyRequests, exceeded))?;
            match self.authorize_requested(&channel, &subscribe_request.token, ctx) {
                Ok((namespace, grant)) => {
                    self.assignments.add_from_token(channel.clone(), grant.clone());
                    let from = match can_recover(grant.as_deref(), &namespace) {
                        true => start_position(
                            self.sse_cursor.as_deref(),
                            &channel,
                            Some(subscribe_request),
                        ),
                        false => Recover::No,
                    };
                    let last_publication = last_publication_mode(Some(subscribe_request), from);
                    self.start_server_side(&channel, grant, from, last_publication, ctx, effects);
                }
                Err(refusal) => {
                    if let Phase::Connecting(connecting) = &mut self.phase {
                        connecting.refused.push((channel, refusal));
                    }
                }
            }
        }
        Ok(())
    }

    /// Continues a new subscription from the place before the last publication; false = there is none.
    pub(super) fn request_last_publication(
        &mut self,
        channel: &Channel,
        latest: Option<Position>,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) -> bool {
        let Some(latest) = latest.filter(|latest| latest.offset > 0) else { return false };
        let from = Recover::From(Position { offset: latest.offset - 1, ..latest });
        self.request_server_side(channel, from, LastPublication::Requested, ctx, effects).is_ok()
    }

    /// Whether the client may have a channel that it names, and what a subscription token gives it there.
    fn authorize_requested(
        &mut self,
        channel: &Channel,
        token: &str,
        ctx: Context<'_>,
    ) -> Result<(Namespace, Option<Box<Grant>>), CommandRefusal> {
        let grant = self.verify_subscription_token(channel, token, ctx)?;
        if grant.is_none() && ctx.subscribe_backend(channel).is_some() {
            let reason =
                "its hook isn't asked for clients that only receive: let the connect hook name it";
            return Err(CommandRefusal::new(ErrorCode::PermissionDenied, reason));
        }
        let namespace = self.authorize_subscribe(channel, grant.is_some(), ctx)?;
        Ok((namespace, grant.and_then(Grant::into_non_default)))
    }
}

/// The position from which the client wants a server-side subscription. An `EventSource` repeats its first request,
/// so the id of its last event counts more.
pub(super) fn start_position(
    sse_cursor: Option<&SseCursor>,
    channel: &Channel,
    subscribe_request: Option<&SubscribeRequest<'_>>,
) -> Recover {
    let position = sse_cursor.and_then(|sse_cursor| sse_cursor.position(channel));
    position.map_or_else(|| subscribe_request.map_or(Recover::No, recovery_position), Recover::From)
}

/// Whether a listener that begins at this position wants the last publication before it came.
pub(super) fn last_publication_mode(
    subscribe_request: Option<&SubscribeRequest<'_>>,
    from: Recover,
) -> LastPublication {
    let is_wanted = from == Recover::No
        && subscribe_request.is_some_and(|subscribe_request| subscribe_request.last);
    if is_wanted { LastPublication::Wanted } else { LastPublication::No }
}
