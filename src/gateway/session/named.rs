//! Clients that only receive: they can't send subscribe commands, so their connect request names the channels.
use crate::config::channels::Namespace;
use crate::delivery::event::Recover;
use crate::protocol::channel::Channel;
use crate::protocol::client::command::{ConnectRequest, SubscribeRequest};
use crate::protocol::codes::ErrorCode;
use crate::protocol::ids::Position;
use crate::protocol::user::USER_SUBSCRIPTIONS_MAX;

use super::subscribe::recover;
use super::subscription::can_recover;
use super::{CommandRefusal, Effects, Last, Phase, Scene, Session, channel, limited};
use crate::gateway::bookmark::Bookmark;
use crate::gateway::token::Grant;

impl Session {
    /// Subscribes the client to the channels that its request names, as far as it may subscribe.
    pub(super) fn subscribe_named(
        &mut self,
        request: &ConnectRequest<'_>,
        scene: Scene<'_>,
        effects: &mut Effects,
    ) -> Result<(), CommandRefusal> {
        // All that a connection can have had, with the channels of its user's record.
        let most = scene.rules.bounds.channels() + USER_SUBSCRIPTIONS_MAX;
        if request.subs.len() > most {
            let why = format!("the request names more than {most} channels");
            return Err(CommandRefusal::because(ErrorCode::LimitExceeded, why));
        }
        for (name, wanted) in &request.subs {
            let channel = channel(name)?;
            if self.subscriptions.all.get(&channel).is_some() {
                continue;
            }
            let allowed = self.allowance.subscription(name);
            allowed.map_err(|over| limited(ErrorCode::TooManyRequests, over))?;
            match self.grant_named(&channel, &wanted.token, scene) {
                Ok((namespace, grant)) => {
                    self.assignments.add(channel.clone(), grant.clone());
                    let from = match can_recover(grant.as_deref(), &namespace) {
                        true => place_in(self.bookmark.as_deref(), &channel, Some(wanted)),
                        false => Recover::No,
                    };
                    let last = last(Some(wanted), from);
                    self.begin_server_side(&channel, grant, from, last, scene, effects);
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
    pub(super) fn ask_for_last(
        &mut self,
        channel: &Channel,
        top: Option<Position>,
        scene: Scene<'_>,
        effects: &mut Effects,
    ) -> bool {
        let Some(top) = top.filter(|top| top.offset > 0) else { return false };
        let from = Recover::From(Position { offset: top.offset - 1, ..top });
        self.ask_server_side(channel, from, Last::Asked, scene, effects).is_ok()
    }

    /// Whether the client may have a channel that it names, and what a subscription token gives it there.
    fn grant_named(
        &mut self,
        channel: &Channel,
        token: &str,
        scene: Scene<'_>,
    ) -> Result<(Namespace, Option<Box<Grant>>), CommandRefusal> {
        let grant = self.granted(channel, token, scene)?;
        if grant.is_none() && scene.decides_about(channel).is_some() {
            let why =
                "its hook isn't asked for clients that only receive: let the connect hook name it";
            return Err(CommandRefusal::because(ErrorCode::PermissionDenied, why));
        }
        let namespace = self.may_subscribe(channel, grant.is_some(), scene)?;
        Ok((namespace, grant.and_then(Grant::if_any)))
    }
}

/// The position from which the client wants a server-side subscription. An `EventSource` repeats its first request,
/// so the id of its last event counts more.
pub(super) fn place_in(
    bookmark: Option<&Bookmark>,
    channel: &Channel,
    wanted: Option<&SubscribeRequest<'_>>,
) -> Recover {
    let place = bookmark.and_then(|bookmark| bookmark.place(channel));
    place.map_or_else(|| wanted.map_or(Recover::No, recover), Recover::From)
}

/// Whether a listener that begins at this position wants the last publication before it came.
pub(super) fn last(wanted: Option<&SubscribeRequest<'_>>, from: Recover) -> Last {
    let is_wanted = from == Recover::No && wanted.is_some_and(|wanted| wanted.last);
    if is_wanted { Last::Wanted } else { Last::No }
}
