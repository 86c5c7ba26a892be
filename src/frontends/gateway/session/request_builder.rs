//! Checks a client's permissions in a channel, and builds its presence and history requests. Also builds the
//! publications of clients that use a dialect.
use std::sync::Arc;

use orbweb_centrifuge::command::{ChannelRequest, HistoryRequest};
use orbweb_config::channels::Namespace;
use orbweb_config::permissions::{Denied, Permission, Requester};
use orbweb_delivery::event::{HistoryQuery, Reply, RequestKind};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::ids::Position;
use orbweb_protocol::message::{ClientInfo, Message};
use orbweb_protocol::payload;
use orbweb_protocol::peer::{Query, Response};

use super::effects::HistorySince;
use super::refusal::{error_code, hook_unsupported, invalid_payload};
use super::{
    ClientSubscriptions, CommandRefusal, Context, ExpectedReply, OutboundRequest, Session,
    namespace_of, parse_channel, setting_disabled,
};
use crate::dialect::{ClientPublication, Dialect};
use crate::rules::HISTORY_BYTES_MAX;

/// Builds authorized requests on behalf of one client.
pub(super) struct RequestBuilder<'a> {
    client: &'a ClientInfo,
    subscriptions: &'a ClientSubscriptions,
    ctx: Context<'a>,
}

impl Session {
    pub(super) fn request_builder<'a>(&'a self, ctx: Context<'a>) -> RequestBuilder<'a> {
        RequestBuilder { client: &self.info, subscriptions: &self.subscriptions, ctx }
    }
}

impl RequestBuilder<'_> {
    /// Refuses an action that the channel's options don't allow for this client.
    pub(super) fn check_permission(
        &self,
        permission: Permission,
        channel: &Channel,
        namespace: &Namespace,
    ) -> Result<(), CommandRefusal> {
        let subscribed = self.subscriptions.is_subscriber(channel);
        let client = Requester { user: &self.client.user, subscribed };
        let code = ErrorCode::PermissionDenied;
        if (!subscribed || permission == Permission::Subscribe) && self.is_signed(channel) {
            let reason = "a private or presence channel of a Pusher app needs a subscription token";
            return Err(CommandRefusal::new(code, reason));
        }

        namespace.permits(permission, channel, client).map_err(|denied| match denied {
            Denied::OptionNotSet(option) => setting_disabled(code, channel, option, self.ctx),
            Denied::Never(reason) => CommandRefusal::new(code, reason),
        })
    }

    /// Whether a channel is closed to clients that its application hasn't admitted. Development mode opens all.
    fn is_signed(&self, channel: &Channel) -> bool {
        let rules = self.ctx.rules;
        !rules.channels.dev
            && rules.dialect_acceptor.as_ref().is_some_and(|it| it.is_signed(channel))
    }

    /// Builds a publication to the other subscribers of a channel. It isn't stored in the history.
    pub(super) fn publish_from_dialect(
        &self,
        ClientPublication { channel, data, tags }: ClientPublication,
        dialect: &dyn Dialect,
    ) -> Result<OutboundRequest, CommandRefusal> {
        let Self { client, subscriptions, ctx } = *self;
        let namespace = namespace_of(&channel, ctx)?;
        if !subscriptions.is_subscriber(&channel) {
            let reason = "only subscribers may publish to a channel";
            return Err(CommandRefusal::new(ErrorCode::PermissionDenied, reason));
        }
        if ctx.rules.hooks.get(&namespace.publish_hook).is_some() {
            return Err(hook_unsupported("publish_hook"));
        }
        let (bytes, max) = (data.len(), ctx.rules.client_limits.message_bytes());
        if bytes > max {
            let reason = format!("the data has {bytes} bytes; at most {max} are allowed");
            return Err(CommandRefusal::new(ErrorCode::LimitExceeded, reason));
        }
        payload::check(str::from_utf8(&data).unwrap_or_default()).map_err(invalid_payload)?;
        let info = Some(subscriptions.info_in(&channel, client));
        let mut message = Arc::new(Message { data, info, tags, time_ms: ctx.unix_ms });
        let span = ctx.rules.tracer.start_publish_span(None, &channel);
        if let Some(span) = &span {
            span.inject(&mut message);
        }
        dialect.on_publish(&channel, &message);
        let expected_reply = Some(ExpectedReply::Publish { id: 0, since_us: ctx.unix_us, span });
        Ok(OutboundRequest {
            channel,
            options: namespace.options(),
            kind: RequestKind::Fanout(message),
            expected_reply,
        })
    }

    /// Builds a request for a channel's presence or presence statistics.
    pub(super) fn presence(
        &self,
        id: u32,
        request: &ChannelRequest<'_>,
        query: Query,
    ) -> Result<OutboundRequest, CommandRefusal> {
        let channel = parse_channel(&request.channel)?;
        let namespace = namespace_of(&channel, self.ctx)?;
        if !namespace.presence {
            return Err(setting_disabled(ErrorCode::NotAvailable, &channel, "presence", self.ctx));
        }
        self.check_permission(Permission::Presence, &channel, &namespace)?;
        let expected_reply = Some(match query {
            Query::Presence => ExpectedReply::Large(id),
            _ => ExpectedReply::Small(id),
        });
        Ok(OutboundRequest {
            channel,
            options: namespace.options(),
            kind: RequestKind::Read(query),
            expected_reply,
        })
    }

    pub(super) fn history(
        &self,
        id: u32,
        request: &HistoryRequest<'_>,
    ) -> Result<OutboundRequest, CommandRefusal> {
        let channel = parse_channel(&request.channel)?;
        let namespace = namespace_of(&channel, self.ctx)?;
        if !namespace.options().is_stream() {
            return Err(setting_disabled(
                ErrorCode::NotAvailable,
                &channel,
                "history_size",
                self.ctx,
            ));
        }
        self.check_permission(Permission::History, &channel, &namespace)?;
        if self.subscriptions.all.get(&channel).is_some_and(|it| it.filter().is_some()) {
            let reason =
                "the subscription has a server_tags_filter, which the history would bypass";
            return Err(CommandRefusal::new(ErrorCode::PermissionDenied, reason));
        }
        let max = self.ctx.rules.client_limits.history_max;
        let limit = u32::try_from(request.limit.0).map_or(max, |n| n.min(max));
        let (offset, epoch) =
            request.since.as_ref().map_or((0, ""), |since| (since.offset, since.epoch.as_ref()));
        let reverse = request.reverse;
        let mut query = history_page(limit, None, reverse);
        let mut expected_reply = ExpectedReply::Large(id);
        if !epoch.is_empty() {
            let reason = "history.since.epoch isn't an epoch of this cluster";
            let unknown = |_| CommandRefusal::new(ErrorCode::UnrecoverablePosition, reason);
            let epoch = epoch.parse().map_err(unknown)?;
            query.since = Some(Position { epoch, offset });
        } else if offset > 0 {
            query = history_page(0, None, false);
            let since = HistorySince { id, channel: channel.clone(), offset, limit, reverse };
            expected_reply = ExpectedReply::HistoryEpoch(since);
        }
        let (options, request_kind) =
            (namespace.options(), RequestKind::Read(Query::History(query)));
        Ok(OutboundRequest {
            channel,
            options,
            kind: request_kind,
            expected_reply: Some(expected_reply),
        })
    }
}

impl HistorySince {
    /// Builds the history request from the offset, using the epoch in `reply`.
    pub(super) fn into_request(
        self,
        reply: &Reply,
        ctx: Context<'_>,
    ) -> Result<OutboundRequest, CommandRefusal> {
        let Self { id, channel, offset, limit, reverse } = self;
        let refused = || CommandRefusal::new(error_code(reply), "");
        let namespace = ctx.rules.namespace(&channel).ok_or_else(refused)?;
        let Reply::Read(response) = reply else { return Err(refused()) };
        let Response::History { position: latest, .. } = &**response else { return Err(refused()) };
        let since = Some(Position { offset, ..*latest });
        let request_kind = RequestKind::Read(Query::History(history_page(limit, since, reverse)));
        let expected_reply = Some(ExpectedReply::Large(id));
        Ok(OutboundRequest {
            channel,
            options: namespace.options(),
            kind: request_kind,
            expected_reply,
        })
    }
}

/// A history query that is limited to the size of one reply.
fn history_page(limit: u32, since: Option<Position>, reverse: bool) -> HistoryQuery {
    HistoryQuery { limit, since, reverse, bytes: HISTORY_BYTES_MAX as u32 }
}
