//! The interest of gateways, as the owner keeps it. A gateway compares it with the owner by fingerprint, and
//! replaces it span by span if it differs. The owner sends a gateway what it lacks of the streams that it
//! follows.
use super::delivery_frame;
use crate::ownership::data::stream::{CATCH_UP_LEN_MAX, Resume, Stream};
use crate::ownership::data::user::{user_digest, with_users};
use crate::ownership::slot::audience::{Audience, tops_digest};
use crate::ownership::slot::host::{SlotContext, SlotHost};
use crate::ownership::slot::owned::OwnedSlot;
use crate::ownership::slot::users::known_user_state;
use crate::protocol::channel::Channel;
use crate::protocol::ids::Incarnation;
use crate::protocol::message::Publication;
use crate::protocol::peer::{ChannelInterest, ComparedSlot, Lane, PeerFrame, Span, UNASKED};
use crate::protocol::time::Millis;

impl OwnedSlot<'_> {
    /// Compares a gateway's interest, by its fingerprint, with what is noted here.
    pub(crate) fn compare_interest(
        &self,
        gateway: Incarnation,
        digest: u64,
        now: Millis,
    ) -> ComparedSlot {
        let audience = self.notes.audience.as_deref();
        let ours = audience.map_or_else(
            || Audience::default().digest(gateway),
            |audience| audience.digest(gateway),
        );
        let holding = self.holding();
        let wanted = || audience.into_iter().flat_map(|a| a.channels_of(gateway));
        let tops = wanted().filter_map(|channel| {
            // Gateways have no positions in streams that only remember idempotency keys.
            let stream = holding?.stream(channel).filter(|it| it.options().is_stream())?;
            Some((channel, stream.committed()))
        });
        let users = wanted().filter_map(|channel| {
            let state = known_user_state(holding?, channel, now)?;
            Some((channel, user_digest(&state)))
        });
        let tops = with_users(tops_digest(tops), users);
        ComparedSlot { slot: self.id, equal: ours == digest, tops }
    }

    pub(super) fn replace_interest(
        &mut self,
        gateway: Incarnation,
        channels: Vec<ChannelInterest>,
        span: &Span,
        cx: &mut SlotContext<'_>,
    ) {
        let positions: Vec<ChannelInterest> =
            channels.iter().map(|c| ChannelInterest { present: vec![], ..c.clone() }).collect();
        let audience = self.notes.audience_mut(self.id, cx.node);
        let mut followed = attended(audience, gateway, cx.node);
        let (came, left) = audience.replace(gateway, channels, span);
        followed.extend(attended(audience, gateway, cx.node));
        for user in followed {
            self.attendant().attend(&user, cx);
        }
        self.attendant().announce(left, false, cx);
        self.attendant().announce(came, true, cx);
        self.bring_up_to_date(gateway, &positions, cx);
    }

    /// Forgets a dead gateway. Tells others which clients have left with it.
    pub(crate) fn forget_gateway(&mut self, gateway: Incarnation, cx: &mut SlotContext<'_>) {
        let Some(audience) = self.notes.audience.as_deref_mut() else { return };
        let followed = attended(audience, gateway, cx.node);
        let left = audience.forget(gateway);
        self.attendant().announce(left, false, cx);
        for user in followed {
            self.attendant().attend(&user, cx);
        }
    }

    /// Sends a gateway what it lacks of the streams that it follows.
    pub(crate) fn bring_up_to_date(
        &mut self,
        gateway: Incarnation,
        channels: &[ChannelInterest],
        cx: &mut SlotContext<'_>,
    ) {
        let (slot, mut asks) = (self.id, false);
        for ChannelInterest { channel, position, .. } in channels {
            let Some(position) = *position else { continue };
            let stream = self.holding().and_then(|holding| holding.stream(channel));
            let short = stream
                .is_none_or(|stream| stream.falls_short_of(position) || !stream.knows(position));
            let resume = stream.map(|stream| stream.resume(position, CATCH_UP_LEN_MAX));
            let top = stream.map_or(position, Stream::committed);
            if short && self.notes.others_or_sender_may_know(gateway, cx) {
                // Another node may know what this gateway has seen.
                continue;
            }
            match resume.unwrap_or(Resume::Unknown) {
                // The gateway has seen the rest already, under other positions. Only an answer can tell it its new
                // position, so it must ask.
                Resume::Continued(publications)
                    if publications.last().map_or(position, Publication::position) != top =>
                {
                    asks = true;
                }
                Resume::Continued(publications) => {
                    let mut follows = position;
                    for publication in publications {
                        let next = publication.position();
                        let frame = delivery_frame(slot, channel, follows, publication);
                        cx.out.send(gateway, Lane::Data, frame);
                        follows = next;
                    }
                }
                Resume::Unsettled(_) => asks = true,
                // It has seen all that is committed. If its position has another name here, it must ask for that.
                Resume::Ahead(seen) => asks |= seen != position,
                Resume::Gone | Resume::Unknown => {
                    let channel = channel.clone();
                    cx.out.send(gateway, Lane::Data, PeerFrame::Lost { slot, channel });
                }
            }
        }
        if asks {
            let slots = vec![ComparedSlot { slot, equal: true, tops: UNASKED }];
            cx.out.send(gateway, Lane::Data, PeerFrame::DigestAnswer { slots });
        }
    }
}

/// The channels of a gateway of which the owner notes who is there.
fn attended(audience: &Audience, gateway: Incarnation, node: &SlotHost) -> Vec<Channel> {
    let channels = audience.channels_of(gateway).filter(|channel| node.tracks_presence(channel));
    channels.cloned().collect()
}
