//! The owner's record of each requester's interest. A requester compares its interest with the owner's by fingerprint, and
//! replaces it span by span (`InterestSpan`: a range of its sorted channels and clients) if they differ. The owner
//! sends a requester the publications that it has missed in the streams that it subscribes to.
use super::delivery_frame;
use crate::slot::node_state::{NodeState, SlotContext};
use crate::slot::owned::{OwnedSlot, RequesterDigests};
use crate::slot::users::{known_user_state, state_parts};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::message::Publication;
use orbweb_protocol::peer::{
    ChannelInterest, InterestSpan, Lane, PeerFrame, SlotComparison, UNSOLICITED,
};
use orbweb_streams::stream::{CATCH_UP_LEN_MAX, Resume, Stream};
use orbweb_users::record::{StateParts, combine_user_digests, user_digest};
use orbweb_users::subscribers::{Subscribers, positions_digest};

impl OwnedSlot<'_> {
    /// Compares the fingerprint of a requester's interest with the owner's record of it. `has_changed`: the slot may
    /// have changed since the scan last cleared its cached digests.
    pub(crate) fn compare_interest(
        &mut self,
        requester: Incarnation,
        digest: u64,
        has_changed: bool,
        cx: &SlotContext<'_>,
    ) -> SlotComparison {
        let own = match has_changed {
            true => self.compute_digests(requester, cx),
            false => self.cached_digests(requester, cx),
        };
        SlotComparison {
            slot: self.id,
            equal: own.interest == digest,
            positions_digest: own.positions,
            members_digest: Some(own.members),
        }
    }

    fn cached_digests(&mut self, requester: Incarnation, cx: &SlotContext<'_>) -> RequesterDigests {
        let cached = self.state.cached_digests.iter().find(|(node, _)| *node == requester);
        if let Some(&(_, digests)) = cached {
            debug_assert_eq!(digests, self.compute_digests(requester, cx), "{:?}", self.id);
            return digests;
        }

        let digests = self.compute_digests(requester, cx);
        self.state.cached_digests.push((requester, digests));
        digests
    }

    fn compute_digests(&self, requester: Incarnation, cx: &SlotContext<'_>) -> RequesterDigests {
        let subscribers = self.state.subscribers.as_deref();
        let interest = subscribers.map_or_else(
            || Subscribers::default().digest(requester),
            |subscribers| subscribers.digest(requester),
        );
        let data = self.data();
        let subscribed = || subscribers.into_iter().flat_map(|a| a.channels_of(requester));
        let positions = subscribed().filter_map(|channel| {
            // Requesters have no positions in streams that only store idempotency keys.
            let stream = data?.stream(channel).filter(|it| it.options().is_stream())?;
            Some((channel, stream.committed()))
        });
        let parts = StateParts { starts: false, ..state_parts(cx.node) };
        let users = subscribed().filter_map(|channel| {
            let state = known_user_state(data?, channel, parts, cx.now)?;
            Some((channel, user_digest(&state)))
        });
        let positions = combine_user_digests(positions_digest(positions), users);
        let members = subscribers.map_or(0, |it| it.members_digest(requester));
        RequesterDigests { interest, positions, members }
    }

    pub(super) fn replace_interest(
        &mut self,
        requester: Incarnation,
        channels: Vec<ChannelInterest>,
        span: &InterestSpan,
        cx: &mut SlotContext<'_>,
    ) {
        let positions: Vec<ChannelInterest> =
            channels.iter().map(|c| ChannelInterest { present: vec![], ..c.clone() }).collect();
        let subscribers = self.state.subscribers_for(self.id, requester, cx.node);
        let mut tracked = tracked_channels(subscribers, requester, cx.node);
        let (joined, left) = subscribers.replace(requester, channels, span);
        tracked.extend(tracked_channels(subscribers, requester, cx.node));
        for user in tracked {
            self.presence().sync_status(&user, cx);
        }
        self.presence().broadcast(left, false, cx);
        self.presence().broadcast(joined, true, cx);
        self.catch_up(requester, &positions, cx);
    }

    /// Removes a dead requester, and broadcasts a leave event for each of its clients.
    pub(crate) fn remove_requester(&mut self, requester: Incarnation, cx: &mut SlotContext<'_>) {
        let Some(subscribers) = self.state.subscribers.as_deref_mut() else { return };
        if subscribers.channels_of(requester).next().is_some() {
            // It may only be stalled. Then its clients are still subscribed.
            let NodeState { cluster, departures, .. } = &cx.node;
            let unreported = &mut self.state.unreported_requesters;
            unreported.retain(|node| {
                *node != requester && (cluster.is_live(*node) || departures.has(*node))
            });
            unreported.push(requester);
        }

        let tracked = tracked_channels(subscribers, requester, cx.node);
        let left = subscribers.remove_requester(requester);
        self.presence().broadcast(left, false, cx);
        for user in tracked {
            self.presence().sync_status(&user, cx);
        }
    }

    /// Sends a requester the publications that it has missed in the streams that it subscribes to.
    pub(crate) fn catch_up(
        &mut self,
        requester: Incarnation,
        channels: &[ChannelInterest],
        cx: &mut SlotContext<'_>,
    ) {
        let (slot, mut must_query) = (self.id, false);
        for ChannelInterest { channel, position, .. } in channels {
            let Some(position) = *position else { continue };
            let stream = self.data().and_then(|data| data.stream(channel));
            let is_behind = stream
                .is_none_or(|stream| stream.lags_behind(position) || !stream.knows_epoch(position));
            let resume = self.data().and_then(|it| it.resume(channel, position, CATCH_UP_LEN_MAX));
            let last_committed = stream.map_or(position, Stream::committed);
            let is_on_fork = stream.is_some_and(|stream| !stream.is_on_branch(position));
            if is_behind {
                // Another node may have the publications that this requester has seen. If not, the response to its
                // query gives up the position.
                must_query |= !self.peers_or_sender_may_be_ahead(requester, Some(position), cx);
                continue;
            }
            match resume.unwrap_or(Resume::UnknownEpoch) {
                // The requester has seen some publications under other positions, and only its position on the fork says
                // which. If the frames stopped halfway, it would get them again. A response arrives whole or not at all.
                Resume::Recovered(_) if is_on_fork => must_query = true,
                // No publication leads to the last position. Only a response can carry that, so it must send a query.
                Resume::Recovered(publications)
                    if publications.last().map_or(position, Publication::position)
                        != last_committed =>
                {
                    must_query = true;
                }
                Resume::Recovered(publications) => {
                    let mut previous = position;
                    for publication in publications {
                        let next = publication.position();
                        let frame = delivery_frame(slot, channel, previous, publication);
                        cx.out.send(requester, Lane::Data, frame);
                        previous = next;
                    }
                }
                Resume::AwaitingCommit(_) => must_query = true,
                // The requester has seen everything that is committed. If its position is on a fork, it must query the
                // current one.
                Resume::Ahead(seen) => must_query |= seen != position,
                Resume::Unrecoverable | Resume::TooMany(_) | Resume::UnknownEpoch => {
                    let channel = channel.clone();
                    cx.out.send(requester, Lane::Data, PeerFrame::StreamLost { slot, channel });
                }
            }
        }
        if must_query {
            let slots = vec![SlotComparison {
                slot,
                equal: true,
                positions_digest: UNSOLICITED,
                members_digest: None,
            }];
            cx.out.send(requester, Lane::Data, PeerFrame::DigestResponse { slots });
        }
    }
}

/// The channels of a requester for which the owner tracks presence.
fn tracked_channels(
    subscribers: &Subscribers,
    requester: Incarnation,
    node: &NodeState,
) -> Vec<Channel> {
    let channels =
        subscribers.channels_of(requester).filter(|channel| node.app.tracks_presence(channel));
    channels.cloned().collect()
}
