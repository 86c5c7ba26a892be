//! The interest of gateways, as the owner keeps it. A gateway compares it with the owner by fingerprint, and
//! replaces it span by span if it differs. The owner sends a gateway what it lacks of the streams that it
//! follows.
use super::delivery_frame;
use crate::ownership::data::stream::{CATCH_UP_LEN_MAX, Resume, Stream};
use crate::ownership::data::user::{combine_user_digests, user_digest};
use crate::ownership::slot::node_state::{NodeState, SlotContext};
use crate::ownership::slot::owned::OwnedSlot;
use crate::ownership::slot::subscribers::{Subscribers, positions_digest};
use crate::ownership::slot::users::known_user_state;
use crate::protocol::channel::Channel;
use crate::protocol::ids::Incarnation;
use crate::protocol::message::Publication;
use crate::protocol::peer::{
    ChannelInterest, InterestSpan, Lane, PeerFrame, SlotComparison, UNSOLICITED,
};
use crate::protocol::time::Millis;

impl OwnedSlot<'_> {
    /// Compares a gateway's interest, by its fingerprint, with what is noted here.
    pub(crate) fn compare_interest(
        &self,
        gateway: Incarnation,
        digest: u64,
        now: Millis,
    ) -> SlotComparison {
        let subscribers = self.state.subscribers.as_deref();
        let local = subscribers.map_or_else(
            || Subscribers::default().digest(gateway),
            |subscribers| subscribers.digest(gateway),
        );
        let data = self.data();
        let subscribed = || subscribers.into_iter().flat_map(|a| a.channels_of(gateway));
        let positions = subscribed().filter_map(|channel| {
            // Gateways have no positions in streams that only remember idempotency keys.
            let stream = data?.stream(channel).filter(|it| it.options().is_stream())?;
            Some((channel, stream.committed()))
        });
        let users = subscribed().filter_map(|channel| {
            let state = known_user_state(data?, channel, now)?;
            Some((channel, user_digest(&state)))
        });
        let positions = combine_user_digests(positions_digest(positions), users);
        SlotComparison { slot: self.id, equal: local == digest, tops: positions }
    }

    pub(super) fn replace_interest(
        &mut self,
        gateway: Incarnation,
        channels: Vec<ChannelInterest>,
        span: &InterestSpan,
        cx: &mut SlotContext<'_>,
    ) {
        let positions: Vec<ChannelInterest> =
            channels.iter().map(|c| ChannelInterest { present: vec![], ..c.clone() }).collect();
        let subscribers = self.state.subscribers_mut(self.id, cx.node);
        let mut tracked = tracked_channels(subscribers, gateway, cx.node);
        let (joined, left) = subscribers.replace(gateway, channels, span);
        tracked.extend(tracked_channels(subscribers, gateway, cx.node));
        for user in tracked {
            self.presence().sync_status(&user, cx);
        }
        self.presence().broadcast(left, false, cx);
        self.presence().broadcast(joined, true, cx);
        self.catch_up(gateway, &positions, cx);
    }

    /// Forgets a dead gateway. Tells others which clients have left with it.
    pub(crate) fn remove_gateway(&mut self, gateway: Incarnation, cx: &mut SlotContext<'_>) {
        let Some(subscribers) = self.state.subscribers.as_deref_mut() else { return };
        let tracked = tracked_channels(subscribers, gateway, cx.node);
        let left = subscribers.remove_gateway(gateway);
        self.presence().broadcast(left, false, cx);
        for user in tracked {
            self.presence().sync_status(&user, cx);
        }
    }

    /// Sends a gateway what it lacks of the streams that it follows.
    pub(crate) fn catch_up(
        &mut self,
        gateway: Incarnation,
        channels: &[ChannelInterest],
        cx: &mut SlotContext<'_>,
    ) {
        let (slot, mut must_query) = (self.id, false);
        for ChannelInterest { channel, position, .. } in channels {
            let Some(position) = *position else { continue };
            let stream = self.data().and_then(|data| data.stream(channel));
            let is_behind = stream
                .is_none_or(|stream| stream.lags_behind(position) || !stream.knows_epoch(position));
            let resume = stream.map(|stream| stream.resume(position, CATCH_UP_LEN_MAX));
            let last_committed = stream.map_or(position, Stream::committed);
            if is_behind && self.state.peers_or_sender_may_be_ahead(gateway, cx) {
                // Another node may know what this gateway has seen.
                continue;
            }
            match resume.unwrap_or(Resume::UnknownEpoch) {
                // The gateway has seen the rest already, under other positions. Only an answer can tell it its new
                // position, so it must ask.
                Resume::Recovered(publications)
                    if publications.last().map_or(position, Publication::position)
                        != last_committed =>
                {
                    must_query = true;
                }
                Resume::Recovered(publications) => {
                    let mut follows = position;
                    for publication in publications {
                        let next = publication.position();
                        let frame = delivery_frame(slot, channel, follows, publication);
                        cx.out.send(gateway, Lane::Data, frame);
                        follows = next;
                    }
                }
                Resume::AwaitingCommit(_) => must_query = true,
                // It has seen all that is committed. If its position has another name here, it must ask for that.
                Resume::Ahead(seen) => must_query |= seen != position,
                Resume::Unrecoverable | Resume::UnknownEpoch => {
                    let channel = channel.clone();
                    cx.out.send(gateway, Lane::Data, PeerFrame::StreamLost { slot, channel });
                }
            }
        }
        if must_query {
            let slots = vec![SlotComparison { slot, equal: true, tops: UNSOLICITED }];
            cx.out.send(gateway, Lane::Data, PeerFrame::DigestResponse { slots });
        }
    }
}

/// The channels of a gateway of which the owner notes who is there.
fn tracked_channels(
    subscribers: &Subscribers,
    gateway: Incarnation,
    node: &NodeState,
) -> Vec<Channel> {
    let channels = subscribers.channels_of(gateway).filter(|channel| node.tracks_presence(channel));
    channels.cloned().collect()
}
