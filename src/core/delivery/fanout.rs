//! Carries publications without history. Each arrives once and in its sender's order, whatever happens to its owner.
//!
//! 1. The publisher's node numbers the publication and keeps it (`fanout/publisher.rs`). It sends it to the owner of the
//!    epoch that it has promised, and sends it again whenever that promise changes.
//! 2. The owner relays it to each node that may have subscribers (`fanout/relay.rs`). So all see one order.
//!    If it has an idempotency key, the owner replicates that first. If its publisher's node then dies, a retry with that
//!    key is relayed with the first publication's node and number.
//! 3. Each of these nodes delivers it, unless another owner has relayed it before (`fanout/duplicates.rs`).
//! 4. When all have acknowledged it, the owner *confirms* it, and the publisher's node drops it.
//!
//! Both hops use a reliable channel (`fanout/peers.rs`). So each owner relays a publisher's sequence without gaps, from
//! the first unconfirmed publication on. Acknowledgements and confirmations are batched, and no publisher waits for them.
//!
//! The queue for a node is bounded. If an owner drops it, it later sends that node the channels (`fanout/missed.rs`),
//! and the node ends their subscriptions, so that its clients learn of the gap.
mod duplicates;
mod missed;
mod peers;
mod publisher;
mod relay;

use crate::channel_stats::PublicationCounter;
use crate::event::{Action, Event, Reply, Request, RequestId, RequestKind};
use crate::router::{self, Router};
use duplicates::Duplicates;
use orbweb_members::departures::DEPARTURE_TTL_MS;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::peer::{FanoutMessage, NumberedPublication, OperationBody, PeerFrame};
use orbweb_protocol::reliable_channel::Packet;
use orbweb_protocol::time::Millis;
use orbweb_slots::fanout::{FanoutRequest, KeyState};
use orbweb_slots::output::Output;
use orbweb_slots::owner::Ownership;
use orbweb_streams::idempotency::IDEMPOTENCY_TTL_MS;
use peers::Peers;
use publisher::{Acknowledgement, Publisher};
use relay::Relay;

/// How long a publisher's node keeps an unconfirmed publication. It outlasts an owner's wait for a missing node.
pub(crate) const PUBLICATION_TTL_MS: u64 = 3 * DEPARTURE_TTL_MS;
/// The interval at which an owner confirms publications. A confirmation may cost as many packets as a publication.
const ROUND_MS: u64 = 200;
/// The bounds of [`Fanout::bytes_max`].
const BYTES_MIN: usize = 4 << 20;
const BYTES_MAX: usize = 128 << 20;

/// A publication with an idempotency key is kept as long as that key. An owner may have logged the key, and then
/// discards each retry.
fn ttl_ms(has_key: bool) -> u64 {
    if has_key { IDEMPOTENCY_TTL_MS } else { PUBLICATION_TTL_MS }
}

/// The parts of a node that the fan-out needs to handle one event.
pub(crate) struct Context<'a> {
    pub(crate) ownership: &'a mut Ownership,
    pub(crate) router: &'a mut Router,
    pub(crate) counter: Option<&'a mut PublicationCounter>,
    pub(crate) now: Millis,
    pub(crate) out: &'a mut Output,
    pub(crate) actions: &'a mut Vec<Action>,
}

impl Context<'_> {
    fn reply(&mut self, to: RequestId, reply: Reply) {
        self.actions.push(Action::Reply { to, reply });
    }
}

/// This node's state as publisher, owner and receiver.
#[derive(Debug)]
pub(crate) struct Fanout {
    me: Incarnation,
    slots: u16,
    publisher: Publisher,
    relay: Relay,
    duplicates: Duplicates,
    peers: Peers,
    /// The limit of each queue: this node's own publications, those that wait for a slot, and those for other nodes.
    bytes_max: usize,
    last_round_at: Millis,
    /// How many publications may have missed a node, because they exceeded a limit.
    dropped: u64,
}

impl Fanout {
    pub(crate) fn new(me: Incarnation, slots: u16) -> Self {
        Self {
            me,
            slots,
            publisher: Publisher::default(),
            relay: Relay::default(),
            duplicates: Duplicates::default(),
            peers: Peers::new(),
            bytes_max: BYTES_MAX,
            last_round_at: Millis(0),
            dropped: 0,
        }
    }

    /// Handles a request if it publishes without history. Returns any other one, which is for the router.
    pub(crate) fn handle_request(
        &mut self,
        request: Request,
        cx: &mut Context<'_>,
    ) -> Option<Request> {
        if request.options.is_stream() {
            return Some(request);
        }

        let (message, acknowledgement) = match request.kind {
            RequestKind::Operation(OperationBody::Publish { message, key }) => {
                (message, key.map_or(Acknowledgement::Queued, Acknowledgement::KeyCommitted))
            }
            RequestKind::Fanout(message) => (message, Acknowledgement::Relayed),
            _ => return Some(request),
        };
        self.publish(request.id, request.channel, message, acknowledgement, cx);
        None
    }

    pub(crate) fn handle_packet(
        &mut self,
        from: Incarnation,
        packet: Packet<FanoutMessage>,
        cx: &mut Context<'_>,
    ) {
        let event = self.peers.receive(from, packet, cx.now);
        if event.peer_lost_state {
            self.reset_channel(from);
        } else if event.peer_reset {
            // The peer has dropped its queue, which may have had confirmations.
            self.publisher.mark_unsent(from);
        }

        for message in event.messages {
            self.handle_message(from, message, cx);
        }
        self.peers.flush(from, cx);
    }

    fn handle_message(&mut self, from: Incarnation, message: FanoutMessage, cx: &mut Context<'_>) {
        match message {
            FanoutMessage::Publish { term, needs_reply, key, publication } => {
                let request = FanoutRequest {
                    publisher: from,
                    term,
                    sequence: cx.ownership.requests_received(),
                    publication,
                    key: key.map(KeyState::Unchecked),
                };
                self.accept(request, needs_reply, cx)
            }
            FanoutMessage::Deliver { publisher, publication } => {
                self.deliver(publisher, publication, cx)
            }
            FanoutMessage::Accepted(number) => self.publisher.acknowledge(number, cx),
            FanoutMessage::Refused(number, code) => self.publisher.refuse(from, number, code, cx),
            FanoutMessage::Confirmed(numbers) => self.publisher.confirm(from, &numbers, cx),
            FanoutMessage::Missed(channels) => {
                let Context { ownership, router, now, out, actions, .. } = cx;
                let slots = self.slots;
                let mut context = router::Context { slots, ownership, now: *now, out, actions };
                router.handle_missed(channels, &mut context);
            }
        }
    }

    fn deliver(
        &mut self,
        publisher: Incarnation,
        publication: NumberedPublication,
        cx: &mut Context<'_>,
    ) {
        if self.duplicates.is_new(publisher, &publication, cx) {
            cx.router.deliver_ephemeral(publication, cx.actions);
        }
    }

    /// Sends a message at once, so that it stays in order with the other frames of its lane.
    fn send(&mut self, to: Incarnation, message: FanoutMessage, cx: &mut Context<'_>) {
        if to == self.me {
            return self.handle_message(to, message, cx);
        }
        self.peers.push(to, message, cx.now);
        self.peers.flush(to, cx);
    }

    /// Whether [`Self::advance`] must follow an event. It visits each slot that waits, so rarer causes wait for a tick.
    pub(crate) fn may_advance(event: &Event) -> bool {
        match event {
            Event::Tick | Event::ClusterState(_) => true,
            Event::Frames { frames, .. } => frames.iter().any(|frame| {
                matches!(
                    frame,
                    PeerFrame::Prepare { .. }
                        | PeerFrame::Promise(_)
                        | PeerFrame::NodeLeaseGrant { .. }
                )
            }),
            _ => false,
        }
    }

    /// Continues with the publications that wait for an owner.
    pub(crate) fn advance(&mut self, cx: &mut Context<'_>) {
        self.relay_waiting(cx);
        self.send_to_new_owners(cx);
    }

    pub(crate) fn handle_cluster_state(&mut self, cx: &mut Context<'_>) {
        self.peers.set_members(self.me, cx);
        self.publisher.mark_owners_changed();
    }

    /// Retransmits what may have been lost with a node's previous link.
    pub(crate) fn handle_reconnect(&mut self, node: Incarnation) {
        self.peers.retransmit(node);
    }

    pub(crate) fn tick(&mut self, cx: &mut Context<'_>) {
        for node in self.peers.exceeding_limit(self.bytes_max, cx) {
            self.reset_channel(node);
            self.peers.give_up(node);
        }
        self.dropped += self.peers.count_missed();
        self.peers.tick(cx);

        // Confirmations come after the flush above, so that they can share a packet with the next publication.
        let is_round_due = cx.now.since(self.last_round_at) >= ROUND_MS;
        if is_round_due || self.relay.bytes_since_confirmation() >= self.bytes_max / 16 {
            self.last_round_at = cx.now;
            self.confirm_relayed(cx);
            self.dropped += self.publisher.expire(cx);
            self.publisher.compare_promises(cx);
            self.duplicates.expire(cx);
        }
    }

    /// Drops the queue for a node.
    fn reset_channel(&mut self, node: Incarnation) {
        self.relay.remove_recipient(node);
        self.peers.reset(node);
        self.publisher.mark_unsent(node);
    }

    /// Sets the node's memory limit for retained data. Each queue may use an eighth of it.
    pub(crate) fn set_memory_limit(&mut self, bytes: u64) {
        self.bytes_max =
            usize::try_from(bytes / 8).unwrap_or(usize::MAX).clamp(BYTES_MIN, BYTES_MAX);
    }

    /// The memory of all queues, in bytes. A publication for several nodes is stored once.
    pub(crate) fn bytes(&self) -> usize {
        self.publisher.bytes() + self.relay.waiting_bytes() + self.relay.relayed_bytes()
    }

    pub(crate) fn dropped(&self) -> u64 {
        self.dropped
    }

    /// Whether each of this node's publications is on its way, and no publisher waits for a reply.
    pub(crate) fn is_idle(&self) -> bool {
        self.publisher.is_idle()
    }
}
