//! Checks the rights of a client in a channel, and makes its requests for presence and history, and the publications of a
//! client that speaks a dialect.
use std::sync::Arc;

use crate::config::channels::Namespace;
use crate::config::rights::{Applicant, Denied, Right};
use crate::delivery::event::{Ask, History, Reply};
use crate::protocol::channel::Channel;
use crate::protocol::client::command::{ChannelRequest, HistoryRequest};
use crate::protocol::codes::ErrorCode;
use crate::protocol::ids::Position;
use crate::protocol::message::{ClientInfo, Message};
use crate::protocol::payload;
use crate::protocol::peer::{Answer, Query};

use super::refusal::{unasked, unreadable};
use super::subscribe::refusal;
use super::{
    Asked, ClientSubscriptions, CommandRefusal, Expects, Scene, Session, channel, namespace,
    switched_off,
};
use crate::gateway::dialect::{Dialect, Utterance};
use crate::gateway::rules::HISTORY_BYTES_MAX;

/// See the module.
pub(super) struct Requester<'a> {
    client: &'a ClientInfo,
    subscriptions: &'a ClientSubscriptions,
    scene: Scene<'a>,
}

/// A history request that names only an offset. It waits for the present epoch.
#[derive(Debug)]
pub(in crate::gateway) struct HistorySince {
    pub(super) id: u32,
    channel: Channel,
    offset: u64,
    limit: u32,
    reverse: bool,
}

impl Session {
    pub(super) fn requester<'a>(&'a self, scene: Scene<'a>) -> Requester<'a> {
        Requester { client: &self.info, subscriptions: &self.subscriptions, scene }
    }
}

impl Requester<'_> {
    /// Refuses what the channel's options don't allow to this client.
    pub(super) fn must_have(
        &self,
        right: Right,
        channel: &Channel,
        namespace: &Namespace,
    ) -> Result<(), CommandRefusal> {
        let subscribed = self.subscriptions.is_subscriber(channel);
        let client = Applicant { user: &self.client.user, subscribed };
        let code = ErrorCode::PermissionDenied;
        namespace.permits(right, channel, client).map_err(|denied| match denied {
            Denied::Unset(option) => switched_off(code, channel, option, self.scene),
            Denied::Never(why) => CommandRefusal::because(code, why),
        })
    }

    /// Publishes to the other subscribers of a channel, which keeps nothing of it.
    pub(super) fn utter(
        &self,
        Utterance { channel, data, tags }: Utterance,
        dialect: &dyn Dialect,
    ) -> Result<Asked, CommandRefusal> {
        let Self { client, subscriptions, scene } = *self;
        let namespace = namespace(&channel, scene)?;
        if !subscriptions.is_subscriber(&channel) {
            let why = "only subscribers may publish to a channel";
            return Err(CommandRefusal::because(ErrorCode::PermissionDenied, why));
        }
        if scene.rules.hooks.of(&namespace.publish_hook).is_some() {
            return Err(unasked("publish_hook"));
        }
        let (bytes, most) = (data.len(), scene.rules.bounds.message_bytes());
        if bytes > most {
            let why = format!("the data has {bytes} bytes; at most {most} are allowed");
            return Err(CommandRefusal::because(ErrorCode::LimitExceeded, why));
        }
        payload::check(str::from_utf8(&data).unwrap_or_default()).map_err(unreadable)?;
        let info = Some(subscriptions.info_in(&channel, client));
        let mut message = Arc::new(Message { data, info, tags, time_ms: scene.unix_ms });
        let span = scene.rules.tracer.publish(None, &channel);
        span.iter().for_each(|span| span.mark(&mut message));
        dialect.note_publication(&channel, &message);
        let expects = Some(Expects::Publish { id: 0, since_us: scene.unix_us, span });
        Ok(Asked { channel, options: namespace.options(), ask: Ask::Fanout(message), expects })
    }

    /// Asks who else is subscribed to a channel, or how many are.
    pub(super) fn presence(
        &self,
        id: u32,
        request: &ChannelRequest<'_>,
        query: Query,
    ) -> Result<Asked, CommandRefusal> {
        let channel = channel(&request.channel)?;
        let namespace = namespace(&channel, self.scene)?;
        if !namespace.presence {
            return Err(switched_off(ErrorCode::NotAvailable, &channel, "presence", self.scene));
        }
        self.must_have(Right::Presence, &channel, &namespace)?;
        let expects = Some(match query {
            Query::Presence => Expects::Long(id),
            _ => Expects::Short(id),
        });
        Ok(Asked { channel, options: namespace.options(), ask: Ask::Read(query), expects })
    }

    pub(super) fn history(
        &self,
        id: u32,
        request: &HistoryRequest<'_>,
    ) -> Result<Asked, CommandRefusal> {
        let channel = channel(&request.channel)?;
        let namespace = namespace(&channel, self.scene)?;
        if !namespace.options().is_stream() {
            return Err(switched_off(
                ErrorCode::NotAvailable,
                &channel,
                "history_size",
                self.scene,
            ));
        }
        self.must_have(Right::History, &channel, &namespace)?;
        let most = self.scene.rules.bounds.history_max;
        let limit = u32::try_from(request.limit.0).map_or(most, |n| n.min(most));
        let (offset, epoch) =
            request.since.as_ref().map_or((0, ""), |since| (since.offset, since.epoch.as_ref()));
        let reverse = request.reverse;
        let mut wanted = page(limit, None, reverse);
        let mut expects = Expects::Long(id);
        if !epoch.is_empty() {
            let why = "history.since.epoch isn't one of this cluster";
            let unknown = |_| CommandRefusal::because(ErrorCode::UnrecoverablePosition, why);
            let epoch = epoch.parse().map_err(unknown)?;
            wanted.since = Some(Position { epoch, offset });
        } else if offset > 0 {
            wanted = page(0, None, false);
            let since = HistorySince { id, channel: channel.clone(), offset, limit, reverse };
            expects = Expects::HistoryEpoch(since);
        }
        let (options, ask) = (namespace.options(), Ask::Read(Query::History(wanted)));
        Ok(Asked { channel, options, ask, expects: Some(expects) })
    }
}

impl HistorySince {
    /// Asks for the history behind the offset, now that the epoch is known.
    pub(super) fn ask(self, reply: &Reply, scene: Scene<'_>) -> Result<Asked, CommandRefusal> {
        let Self { id, channel, offset, limit, reverse } = self;
        let refused = || CommandRefusal::because(refusal(reply), "");
        let namespace = scene.rules.of(&channel).ok_or_else(refused)?;
        let Reply::Read(answer) = reply else { return Err(refused()) };
        let Answer::History { position: top, .. } = &**answer else { return Err(refused()) };
        let since = Some(Position { offset, ..*top });
        let ask = Ask::Read(Query::History(page(limit, since, reverse)));
        let expects = Some(Expects::Long(id));
        Ok(Asked { channel, options: namespace.options(), ask, expects })
    }
}

/// A request for as much of a history as one reply carries.
fn page(limit: u32, since: Option<Position>, reverse: bool) -> History {
    History { limit, since, reverse, bytes: HISTORY_BYTES_MAX as u32 }
}
