//! Subscriptions of one-way (receive-only) clients. They can't send subscribe commands, so their connect request lists
//! the channels.
use std::sync::Arc;

use super::delivery_options::{combined_filter, record_unmet_requests};
use orbweb_centrifuge::command::{ConnectRequest, SubscribeRequest};
use orbweb_config::channels::Namespace;
use orbweb_delivery::event::Recover;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::user::USER_SUBSCRIPTIONS_MAX;

use super::subscribe::recovery_position;
use super::subscription::can_recover;
use super::{
    CommandRefusal, Context, Effects, Phase, Session, Start, limit_refusal, parse_channel,
};
use crate::sse_cursor::SseCursor;
use crate::token::Grant;

impl Session {
    /// Subscribes the client to each channel in its request that it is authorized for.
    pub(super) fn subscribe_requested(
        &mut self,
        request: &ConnectRequest<'_>,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) -> Result<(), CommandRefusal> {
        // The most channels that a connection can have had, including those in its token and its user's record.
        let max = 2 * ctx.rules.client_limits.channels() + USER_SUBSCRIPTIONS_MAX;
        if request.subs.len() > max {
            let reason = format!("the request lists more than {max} channels");
            return Err(CommandRefusal::new(ErrorCode::LimitExceeded, reason));
        }
        for (name, subscribe_request) in &request.subs {
            let channel = parse_channel(name)?;
            if self.subscriptions.all.get(&channel).is_some() {
                continue;
            }
            let allowed = self.quota.count_subscription(name);
            allowed.map_err(|exceeded| limit_refusal(ErrorCode::TooManyRequests, exceeded))?;
            match self.authorize_requested(&channel, subscribe_request, ctx) {
                Ok((namespace, grant)) => {
                    self.assignments.add_requested(channel.clone(), grant.clone());
                    let from = match can_recover(grant.as_deref(), &namespace) {
                        true => start_position(
                            self.sse_cursor.as_deref(),
                            &channel,
                            Some(subscribe_request),
                        ),
                        false => Recover::No,
                    };
                    let start = requested_start(Some(subscribe_request), from);
                    self.start_server_side(&channel, grant, from, start, ctx, effects);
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

    /// Authorizes a requested channel. Returns its namespace, and the grant of the subscription token with the
    /// client's filter.
    fn authorize_requested(
        &mut self,
        channel: &Channel,
        request: &SubscribeRequest<'_>,
        ctx: Context<'_>,
    ) -> Result<(Namespace, Option<Box<Grant>>), CommandRefusal> {
        let grant = self.verify_subscription_token(channel, &request.token, ctx)?;
        if grant.is_none() && ctx.subscribe_backend(channel).is_some() {
            let reason = "the subscribe hook isn't called for one-way clients: return the channel from the connect hook";
            return Err(CommandRefusal::new(ErrorCode::PermissionDenied, reason));
        }
        let namespace = self.authorize_subscribe(channel, grant.is_some(), ctx)?;
        let filter = combined_filter(request, channel, &namespace, grant.as_ref(), ctx)?;
        record_unmet_requests(request, channel, &namespace, grant.as_ref(), &self.info.user, ctx);
        let grant = Grant { filter: filter.map(Arc::new), ..grant.unwrap_or_default() };
        Ok((namespace, grant.into_non_default()))
    }
}

/// The position from which a server-side subscription recovers. An `EventSource` repeats its original request on
/// reconnect, so its last event id takes precedence.
pub(super) fn start_position(
    sse_cursor: Option<&SseCursor>,
    channel: &Channel,
    subscribe_request: Option<&SubscribeRequest<'_>>,
) -> Recover {
    let position = sse_cursor.and_then(|sse_cursor| sse_cursor.position(channel));
    position.map_or_else(|| subscribe_request.map_or(Recover::No, recovery_position), Recover::From)
}

/// Where a one-way client starts: with the last publication if it asks for that and has no position.
pub(super) fn requested_start(
    subscribe_request: Option<&SubscribeRequest<'_>>,
    from: Recover,
) -> Start {
    let wants_last = from == Recover::No && subscribe_request.is_some_and(|it| it.last);
    if wants_last { Start::Last } else { Start::Client }
}
