//! The owner relays publications to the nodes with subscribers, and confirms them when all these nodes have them.
use std::collections::{BTreeMap, VecDeque};

use smallvec::SmallVec;

use super::{Context, Fanout, ttl_ms};
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::peer::FanoutMessage;
use orbweb_protocol::time::Millis;
use orbweb_slots::fanout::{FanoutRequest, FanoutRoute, KeyState};
use orbweb_slots::owner::Ownership;

/// The publications that this node has got as an owner, and not confirmed yet.
#[derive(Debug, Default)]
pub(super) struct Relay {
    /// Those that wait for a claim, a lease or a commit, in order of arrival.
    waiting: BTreeMap<Channel, VecDeque<Incoming>>,
    waiting_bytes: usize,
    /// While some have idempotency keys: the count of this node's commits at which they may be ready.
    keys_due_at_commit: Option<u64>,
    relayed: Vec<Relayed>,
    relayed_bytes: usize,
    bytes_since_confirmation: usize,
}

#[derive(Debug)]
struct Incoming {
    request: FanoutRequest,
    needs_reply: bool,
    /// By this time, its publisher has dropped and counted it.
    expires_at: Millis,
}

#[derive(Debug)]
struct Relayed {
    publisher: Incarnation,
    number: u64,
    bytes: usize,
    /// The recipients, each with the publication's sequence number on its reliable channel.
    recipients: SmallVec<[(Incarnation, u64); 2]>,
}

impl Fanout {
    /// Relays a publication that has just arrived, or queues it.
    pub(super) fn accept(
        &mut self,
        request: FanoutRequest,
        needs_reply: bool,
        cx: &mut Context<'_>,
    ) {
        let expires_at = cx.now + ttl_ms(request.key.is_some());
        let incoming = Incoming { request, needs_reply, expires_at };
        if self.relay.waiting.contains_key(&incoming.request.publication.channel)
            || !self.try_relay(&incoming, cx)
        {
            self.enqueue(incoming, cx);
        }
    }

    fn enqueue(&mut self, incoming: Incoming, cx: &mut Context<'_>) {
        let FanoutRequest { publisher, publication, key, .. } = &incoming.request;
        let bytes = self.relay.waiting_bytes + publication.size_bytes();

        // If an earlier owner has logged its key, no retry can replace it. Its publisher's limit bounds these.
        let may_be_logged = key.is_some() && publication.age_ms > 0;
        if bytes > self.bytes_max && !may_be_logged {
            // A later copy would arrive behind newer publications, and look like a duplicate. So none may follow.
            self.dropped += u64::from(!incoming.needs_reply);
            return self.send(
                *publisher,
                FanoutMessage::Refused(publication.number, ErrorCode::TooManyRequests),
                cx,
            );
        }

        if key.is_some() {
            self.relay.keys_due_at_commit = Some(0);
        }
        self.relay.waiting_bytes = bytes;
        self.relay.waiting.entry(publication.channel.clone()).or_default().push_back(incoming);
    }

    /// Whether a commit may have released a publication with an idempotency key.
    pub(crate) fn has_due_keys(&self, ownership: &Ownership) -> bool {
        self.relay
            .keys_due_at_commit
            .is_some_and(|due| ownership.counters().replication.changes_committed >= due)
    }

    /// Relays the queued publications whose slots are ready.
    pub(super) fn relay_waiting(&mut self, cx: &mut Context<'_>) {
        self.relay.keys_due_at_commit = None;
        if self.relay.waiting.is_empty() {
            return;
        }

        let mut waiting = std::mem::take(&mut self.relay.waiting);
        waiting.retain(|_, queue| {
            self.relay_queue(queue, cx);
            !queue.is_empty()
        });
        self.relay.waiting = waiting;
    }

    fn relay_queue(&mut self, queue: &mut VecDeque<Incoming>, cx: &mut Context<'_>) {
        while let Some(first) = queue.front() {
            // The keys of a backlog are logged together, so that they share one round trip.
            if matches!(first.request.key, Some(KeyState::Unchecked(_))) {
                for incoming in queue.iter_mut().filter(|incoming| cx.now < incoming.expires_at) {
                    if !cx.ownership.check_fanout_key(&mut incoming.request, cx.now, cx.out) {
                        break;
                    }
                }
            }

            let first = &queue[0];
            if cx.now < first.expires_at && !self.try_relay(first, cx) {
                if first.request.key.is_some() {
                    self.relay.keys_due_at_commit =
                        Some(cx.ownership.counters().replication.changes_committed + 1);
                }
                return;
            }
            self.relay.waiting_bytes -= first.request.publication.size_bytes();
            queue.pop_front();
        }
    }

    /// Returns false if the publication must wait.
    fn try_relay(&mut self, incoming: &Incoming, cx: &mut Context<'_>) -> bool {
        let FanoutRequest { publisher, ref publication, .. } = incoming.request;
        let nodes = match cx.ownership.route_fanout(&incoming.request, cx.now, cx.out) {
            FanoutRoute::Relay(nodes) => nodes,
            FanoutRoute::Wait => return false,
            FanoutRoute::Obsolete => return true,
            FanoutRoute::Refuse(code) => {
                self.send(publisher, FanoutMessage::Refused(publication.number, code), cx);
                return true;
            }
        };
        if let Some(counter) = &mut cx.counter {
            counter.count(&publication.channel);
        }

        let mut recipients = SmallVec::new();
        for node in nodes {
            if let Some(sequence) = self.relay_to(node, &incoming.request, cx) {
                recipients.push((node, sequence));
            }
        }

        let number = publication.number;
        if publisher == self.me && recipients.is_empty() {
            self.publisher.confirm(publisher, &[number], cx);
            return true;
        }
        if incoming.needs_reply {
            self.send(publisher, FanoutMessage::Accepted(number), cx);
        }

        let bytes = publication.size_bytes();
        self.relay.relayed.push(Relayed { publisher, number, bytes, recipients });
        self.relay.relayed_bytes += bytes;
        self.relay.bytes_since_confirmation += bytes;
        true
    }

    /// Returns the sequence number that the node must acknowledge, if any.
    fn relay_to(
        &mut self,
        node: Incarnation,
        request: &FanoutRequest,
        cx: &mut Context<'_>,
    ) -> Option<u64> {
        let (publisher, publication) = request.to_relay();
        if node == self.me {
            self.deliver(publisher, publication, cx);
            return None;
        }

        let message = FanoutMessage::Deliver { publisher, publication };
        let sequence = self.peers.push(node, message, cx.now);
        self.peers.flush(node, cx);
        sequence
    }

    /// Confirms the publications that all their recipients have acknowledged.
    pub(super) fn confirm_relayed(&mut self, cx: &mut Context<'_>) {
        // With an earlier confirmation, a publication would be lost if this node failed.
        let has_arrived = |relayed: &mut Relayed| {
            relayed.recipients.iter().all(|(node, sequence)| *sequence < self.peers.acked(*node))
                || is_disabled(Rule::ConfirmAfterAcks)
        };
        let mut confirmed: BTreeMap<Incarnation, Vec<u64>> = BTreeMap::new();
        let len = self.relay.relayed.len();
        for relayed in self.relay.relayed.extract_if(.., has_arrived) {
            self.relay.relayed_bytes -= relayed.bytes;
            confirmed.entry(relayed.publisher).or_default().push(relayed.number);
        }
        self.relay.relayed.shrink_to(2 * len);
        self.relay.bytes_since_confirmation = 0;

        for (publisher, numbers) in confirmed {
            if publisher == self.me {
                self.publisher.confirm(publisher, &numbers, cx);
            } else {
                self.peers.push(publisher, FanoutMessage::Confirmed(numbers), cx.now);
            }
        }
    }
}

impl Relay {
    /// Stops waiting for a node's acknowledgements.
    pub(super) fn remove_recipient(&mut self, node: Incarnation) {
        for Relayed { recipients, .. } in &mut self.relayed {
            recipients.retain(|(recipient, _)| *recipient != node);
        }
    }

    pub(super) fn waiting_bytes(&self) -> usize {
        self.waiting_bytes
    }

    pub(super) fn relayed_bytes(&self) -> usize {
        self.relayed_bytes
    }

    pub(super) fn bytes_since_confirmation(&self) -> usize {
        self.bytes_since_confirmation
    }
}
