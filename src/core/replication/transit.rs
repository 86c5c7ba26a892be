//! Distinguishes frames that are still in transit from lost frames. A timeout alone can't: a large frame may take
//! seconds on a narrow link, and a retry would only queue behind it.
//!
//! A node that waits for a peer sends it *probes*, and the peer replies on the same lane. Lanes are ordered, so the
//! reply proves that all earlier frames of that lane, and the immediate responses to them, have arrived or are lost.
//! Probes on the control lane overtake the other lanes, so their replies show that the peer is responsive meanwhile.
//! A node sends no probes while its peers respond promptly.
use std::collections::BTreeMap;

use crate::backoff::Backoff;
use crate::message::Message;
use crate::mutant::{Rule, is_disabled};
use crate::replicated::Replicated;
use crate::timeouts::{
    PROBE_INTERVAL_MS, PROBE_INTERVAL_MS_MAX, ROUND_TRIP_MS_MAX, ROUND_TRIP_TTL_MS,
    SHORT_ROUND_TRIP_MS,
};
use orbweb_members::state::ClusterState;
use orbweb_primitives::frames::Lane;
use orbweb_primitives::ids::Incarnation;
use orbweb_primitives::time::Millis;

/// A timer for a peer's response. It doesn't count the time that frames spend in transit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ResponseTimer {
    started_at: Millis,
    /// Until this time, frames in transit explain why there was no response.
    paused_until: Millis,
}

impl ResponseTimer {
    /// Starts a timer for the response to frames that were sent at or before `now`.
    pub(crate) fn start(now: Millis) -> Self {
        Self { started_at: now, paused_until: now }
    }

    pub(crate) fn started_at(self) -> Millis {
        self.started_at
    }

    /// How long the response has been overdue.
    pub(crate) fn elapsed_ms(self, now: Millis) -> u64 {
        now.since(self.paused_until)
    }
}

/// The probes on one lane to one peer.
#[derive(Clone, Copy, Debug, Default)]
struct LaneProbes {
    retry: Backoff,
    /// When the first probe since the last reply was sent.
    unanswered_since: Option<Millis>,
    /// When the last probe that has a reply was sent.
    confirmed_at: Millis,
}

impl LaneProbes {
    /// Records that a probe is sent, if one is due. Returns whether it is.
    fn try_send(&mut self, now: Millis) -> bool {
        let is_due = self.retry.is_due(now);
        if is_due {
            let unanswered_ms = now.since(*self.unanswered_since.get_or_insert(now));
            self.retry =
                Backoff::start(now, unanswered_ms.clamp(PROBE_INTERVAL_MS, PROBE_INTERVAL_MS_MAX));
        }
        is_due
    }
}

/// The probe results for one peer.
#[derive(Debug, Default)]
struct Peer {
    /// Indexed by [`Lane`].
    lanes: [LaneProbes; 3],
    /// When the last reply on the control lane arrived.
    heard_at: Millis,
    /// The shortest recent round trip, and when it was measured.
    round_trip: Option<(u64, Millis)>,
}

/// A probe to send, or the reply to one.
#[derive(Clone, Copy, Debug)]
struct OutgoingProbe {
    to: Incarnation,
    lane: Lane,
    sent_at: Millis,
    is_reply: bool,
}

/// The probes of this node.
#[derive(Debug, Default)]
pub(crate) struct Transit {
    /// The live nodes that support probes. For all others, timers count all time.
    peers: BTreeMap<Incarnation, Peer>,
    /// Probes and replies. They are sent after all other frames of an event.
    outgoing: Vec<OutgoingProbe>,
}

impl Transit {
    /// Adapts to a new cluster state.
    pub(crate) fn set_peers(&mut self, me: Incarnation, cluster: &ClusterState) {
        let is_probed = |node: &Incarnation| {
            *node != me && cluster.is_live(*node) && !is_disabled(Rule::ProbeBeforeResending)
        };
        self.peers.retain(|node, _| is_probed(node));
        for node in cluster.live.iter().filter(|node| is_probed(node)) {
            self.peers.entry(*node).or_default();
        }
    }

    /// Whether frames that were sent to a node at `sent_at`, or its responses on the same lane, may still be in
    /// transit. If so, probes the lane.
    pub(crate) fn is_in_transit(
        &mut self,
        node: Incarnation,
        lane: Lane,
        sent_at: Millis,
        now: Millis,
    ) -> bool {
        let peer = self.peers.get(&node);
        let is_in_transit = peer.is_some_and(|it| it.lanes[lane as usize].confirmed_at <= sent_at);
        if is_in_transit {
            self.probe(node, lane, now);
        }
        is_in_transit
    }

    /// Whether a request must be sent: for the first time, or again because its wait is over and neither it nor its
    /// response is in transit.
    pub(crate) fn must_send(
        &mut self,
        node: Incarnation,
        lane: Lane,
        retry: Backoff,
        now: Millis,
    ) -> bool {
        retry.is_due(now)
            && !retry.started_at().is_some_and(|at| self.is_in_transit(node, lane, at, now))
    }

    /// Pauses a timer for as long as its frames are in transit to a responsive node. Call this at each tick, from some
    /// time before the timeout on.
    pub(crate) fn pause_timer(
        &mut self,
        timer: &mut ResponseTimer,
        node: Incarnation,
        lane: Lane,
        now: Millis,
    ) {
        if !self.is_in_transit(node, lane, timer.started_at, now) {
            return;
        }
        self.probe(node, Lane::Control, now);
        if let Some(peer) = self.peers.get(&node) {
            let round_trip_ms = peer.round_trip.map_or(0, |(ms, _)| ms);
            timer.paused_until = timer.started_at.max(peer.heard_at) + round_trip_ms;
        }
    }

    fn probe(&mut self, node: Incarnation, lane: Lane, now: Millis) {
        if self.peers.get_mut(&node).is_some_and(|peer| peer.lanes[lane as usize].try_send(now)) {
            self.outgoing.push(OutgoingProbe { to: node, lane, sent_at: now, is_reply: false });
        }
    }

    /// Replies to a peer's probe.
    pub(crate) fn handle_probe(&mut self, from: Incarnation, lane: Lane, sent_at: Millis) {
        self.outgoing.push(OutgoingProbe { to: from, lane, sent_at, is_reply: true });
    }

    /// Handles the reply to the probe that was sent at `sent_at`.
    pub(crate) fn handle_reply(
        &mut self,
        from: Incarnation,
        lane: Lane,
        sent_at: Millis,
        now: Millis,
    ) {
        let Some(peer) = self.peers.get_mut(&from).filter(|_| sent_at <= now) else { return };

        let probes = &mut peer.lanes[lane as usize];
        (probes.confirmed_at, probes.unanswered_since) = (sent_at.max(probes.confirmed_at), None);
        if let Some(at) = probes.retry.started_at() {
            probes.retry = Backoff::start(at, PROBE_INTERVAL_MS);
        }

        if lane != Lane::Control {
            return;
        }
        peer.heard_at = now;

        let sample_ms = now.since(sent_at).min(ROUND_TRIP_MS_MAX);
        let known = peer.round_trip.filter(|(_, at)| now.since(*at) < ROUND_TRIP_TTL_MS);
        if known.is_none_or(|(known_ms, _)| sample_ms < known_ms) {
            peer.round_trip = Some((sample_ms, now));
            if sample_ms > SHORT_ROUND_TRIP_MS && known.is_none() {
                probes.retry = Backoff::default();
                self.probe(from, lane, now);
            }
        }
    }

    /// Sends the probes and replies of the current event.
    pub(crate) fn flush<A: Replicated>(&mut self, out: &mut A::Output) {
        for OutgoingProbe { to, lane, sent_at, is_reply } in self.outgoing.drain(..) {
            let message = match is_reply {
                true => Message::ProbeReply { lane, sent_at },
                false => Message::Probe { lane, sent_at },
            };
            A::send(out, &[to], lane, message);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: Incarnation = Incarnation(2);

    fn transit() -> Transit {
        let cluster = ClusterState { live: [PEER].into(), ..ClusterState::default() };
        let mut transit = Transit::default();
        transit.set_peers(Incarnation(1), &cluster);
        transit
    }

    #[test]
    fn frames_are_in_transit_until_a_later_probe_on_their_lane_has_a_reply() {
        let mut transit = transit();
        transit.handle_reply(PEER, Lane::Data, Millis(10), Millis(20));
        transit.handle_reply(PEER, Lane::Control, Millis(11), Millis(20));
        assert!(transit.is_in_transit(PEER, Lane::Data, Millis(10), Millis(30)));
        transit.handle_reply(PEER, Lane::Data, Millis(30), Millis(40));
        assert!(!transit.is_in_transit(PEER, Lane::Data, Millis(10), Millis(40)));
    }

    #[test]
    fn probes_to_a_silent_peer_back_off() {
        let mut transit = transit();
        (0..=3_600).for_each(|ms| transit.probe(PEER, Lane::Data, Millis(ms)));
        let times = transit.outgoing.iter().map(|probe| probe.sent_at.0);
        assert_eq!(times.collect::<Vec<_>>(), [0, 100, 200, 400, 800, 1_600, 2_600, 3_600]);
    }

    #[test]
    fn a_timer_runs_only_once_the_peer_is_silent() {
        let (mut transit, mut timer) = (transit(), ResponseTimer::start(Millis(0)));
        transit.handle_reply(PEER, Lane::Control, Millis(700), Millis(700));
        transit.pause_timer(&mut timer, PEER, Lane::Data, Millis(1_000));
        assert_eq!(timer.elapsed_ms(Millis(1_000)), 300);
    }

    #[test]
    fn a_timer_allows_for_the_shortest_round_trip() {
        let mut transit = transit();
        let mut elapsed_after_reply = |sent_at, now| {
            transit.handle_reply(PEER, Lane::Control, Millis(sent_at), Millis(now));
            let mut timer = ResponseTimer::start(Millis(now));
            transit.pause_timer(&mut timer, PEER, Lane::Data, Millis(now + 700));
            timer.elapsed_ms(Millis(now + 700))
        };
        assert_eq!(elapsed_after_reply(0, 600), 100);
        assert_eq!(elapsed_after_reply(1_000, 1_002), 698, "the peer was only stalled");
        assert_eq!(elapsed_after_reply(2_000, 2_600), 698);
        assert_eq!(elapsed_after_reply(20_000, 20_600), 100, "the route has changed");
    }
}
