//! The publisher's node keeps each publication until an owner has confirmed it.
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Context, Fanout, ROUND_MS, ttl_ms};
use crate::event::{Reply, RequestId};
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::ids::{Epoch, Incarnation, Slot};
use orbweb_protocol::message::Message;
use orbweb_protocol::peer::{FanoutMessage, Lane, NumberedPublication, PeerFrame, SlotEpoch};
use orbweb_protocol::time::{Millis, OWNER_TIMEOUT_MS};

const ACKNOWLEDGED: Reply = Reply::Published { position: None, copies: 0 };

/// The step after which a publisher gets its reply.
pub(super) enum Acknowledgement {
    /// This node has queued the publication.
    Queued,
    /// The owner has relayed it.
    Relayed,
    /// The owner has committed this idempotency key, and relayed the publication unless it is a duplicate.
    KeyCommitted(Arc<str>),
}

/// The unconfirmed publications of this node's clients.
#[derive(Debug, Default)]
pub(super) struct Publisher {
    /// By number.
    pending: BTreeMap<u64, PendingPublication>,
    last_number: u64,
    bytes: usize,
    /// The generation of the promises for which all publications were routed. `None` if they must be routed again.
    routed_generation: Option<u64>,
}

#[derive(Debug)]
struct PendingPublication {
    publication: NumberedPublication,
    key: Option<Arc<str>>,
    bytes: usize,
    published_at: Millis,
    /// The epoch to whose owner it was last sent.
    sent_in: Option<Epoch>,
    /// Whether any owner may have its idempotency key.
    has_sent_key: bool,
    /// The request, until it has its reply.
    request: Option<RequestId>,
    /// When to suspect that this node has missed a claim.
    compare_at: Millis,
}

impl Fanout {
    /// Takes a publication of a local client.
    pub(super) fn publish(
        &mut self,
        request: RequestId,
        channel: Channel,
        message: Arc<Message>,
        acknowledgement: Acknowledgement,
        cx: &mut Context<'_>,
    ) {
        // A new owner must get the earlier publications first.
        self.send_to_new_owners(cx);

        let slot = channel.slot(self.slots);
        let number = self.publisher.last_number + 1;
        let publication =
            NumberedPublication { number, lowest_pending: 0, age_ms: 0, slot, channel, message };
        let bytes = publication.size_bytes();
        if self.publisher.bytes + bytes > self.bytes_max {
            return cx.reply(request, Reply::Failed(ErrorCode::TooManyRequests));
        }

        // A node that is cut off, or that knows no owner, acknowledges nothing by itself.
        let epoch = current_epoch(slot, cx);
        let replies_now = matches!(acknowledgement, Acknowledgement::Queued)
            && epoch.is_some()
            && cx.ownership.cluster_state().serving.is_allowed();
        if replies_now {
            cx.reply(request, ACKNOWLEDGED);
        }

        let pending = PendingPublication {
            publication,
            key: match acknowledgement {
                Acknowledgement::KeyCommitted(key) => Some(key),
                Acknowledgement::Queued | Acknowledgement::Relayed => None,
            },
            bytes,
            published_at: cx.now,
            sent_in: None,
            has_sent_key: false,
            request: (!replies_now).then_some(request),
            compare_at: cx.now + 2 * ROUND_MS,
        };
        self.publisher.pending.insert(number, pending);
        self.publisher.last_number = number;
        self.publisher.bytes += bytes;
        if let Some(epoch) = epoch {
            self.send_pending(number, epoch, cx);
        }
    }

    /// Sends the publications whose slot has a new epoch, in order.
    pub(super) fn send_to_new_owners(&mut self, cx: &mut Context<'_>) {
        let generation = cx.ownership.promise_generation();
        if self.publisher.routed_generation.replace(generation) == Some(generation) {
            return;
        }

        let mut due = Vec::new();
        for (number, pending) in &self.publisher.pending {
            if let Some(epoch) = current_epoch(pending.publication.slot, cx)
                && pending
                    .sent_in
                    .is_none_or(|sent_in| sent_in != epoch && !is_disabled(Rule::ResendToNewOwner))
            {
                due.push((*number, epoch));
            }
        }

        for (number, epoch) in due {
            self.send_pending(number, epoch, cx);
        }
    }

    fn send_pending(&mut self, number: u64, epoch: Epoch, cx: &mut Context<'_>) {
        let lowest_pending =
            self.publisher.pending.first_key_value().map_or(number, |(lowest, _)| *lowest);
        let pending =
            self.publisher.pending.get_mut(&number).expect("sending one confirms no other");
        pending.sent_in = Some(epoch);
        pending.has_sent_key = pending.key.is_some();

        let age_ms = cx.now.since(pending.published_at);
        let message = FanoutMessage::Publish {
            term: epoch.term,
            needs_reply: pending.request.is_some(),
            key: pending.key.clone(),
            publication: NumberedPublication {
                lowest_pending,
                age_ms,
                ..pending.publication.clone()
            },
        };
        self.send(epoch.owner, message, cx);
    }
}

impl Publisher {
    /// Replies to the request of a publication that an owner has accepted.
    pub(super) fn acknowledge(&mut self, number: u64, cx: &mut Context<'_>) {
        if let Some(request) =
            self.pending.get_mut(&number).and_then(|pending| pending.request.take())
        {
            cx.reply(request, ACKNOWLEDGED);
        }
    }

    /// Drops the publications that `owner` has confirmed.
    pub(super) fn confirm(&mut self, owner: Incarnation, numbers: &[u64], cx: &mut Context<'_>) {
        for number in numbers {
            self.complete(owner, *number, ACKNOWLEDGED, cx);
        }
    }

    /// Drops a publication that `owner` has refused.
    pub(super) fn refuse(
        &mut self,
        owner: Incarnation,
        number: u64,
        code: ErrorCode,
        cx: &mut Context<'_>,
    ) {
        self.complete(owner, number, Reply::Failed(code), cx);
    }

    fn complete(&mut self, owner: Incarnation, number: u64, reply: Reply, cx: &mut Context<'_>) {
        // A replaced owner may not have known all subscribers.
        if let Entry::Occupied(entry) = self.pending.entry(number)
            && entry.get().was_sent_to(owner)
        {
            let pending = entry.remove();
            self.bytes -= pending.bytes;
            if let Some(request) = pending.request {
                cx.reply(request, reply);
            }
        }
    }

    /// Sends the publications of an owner again, as soon as their slots have a live one.
    pub(super) fn mark_unsent(&mut self, owner: Incarnation) {
        for pending in self.pending.values_mut().filter(|pending| pending.was_sent_to(owner)) {
            pending.sent_in = None;
        }
        self.mark_owners_changed();
    }

    pub(super) fn mark_owners_changed(&mut self) {
        self.routed_generation = None;
    }

    /// Drops the publications that have waited too long. Returns how many of them were acknowledged.
    pub(super) fn expire(&mut self, cx: &mut Context<'_>) -> u64 {
        let now = cx.now;

        // These outlive their requests: see `ttl_ms`.
        for pending in self
            .pending
            .values_mut()
            .filter(|pending| pending.has_sent_key && now >= pending.deadline())
        {
            if let Some(request) = pending.request.take() {
                cx.reply(request, Reply::Failed(ErrorCode::Internal));
            }
        }

        let mut dropped = 0;
        for (_, pending) in self.pending.extract_if(.., |_, pending| now >= pending.deadline()) {
            self.bytes -= pending.bytes;
            match pending.request {
                Some(request) => cx.reply(request, Reply::Failed(ErrorCode::Internal)),
                None => dropped += 1,
            }
        }

        debug_assert_eq!(
            self.pending.is_empty(),
            self.bytes == 0,
            "{} bytes are pending",
            self.bytes
        );
        dropped
    }

    /// Compares this node's promises with those of the preferred owners, for the publications that are overdue.
    pub(super) fn compare_promises(&mut self, cx: &mut Context<'_>) {
        if is_disabled(Rule::ComparePromises) {
            return;
        }

        let placement = &cx.ownership.cluster_state().placement;
        let mut overdue: BTreeMap<Incarnation, BTreeSet<Slot>> = BTreeMap::new();
        for pending in self.pending.values_mut().filter(|pending| cx.now >= pending.compare_at) {
            pending.compare_at = cx.now + cx.now.since(pending.published_at) / 2;
            let slot = pending.publication.slot;
            if let Some(owner) = placement.preferred_owner(slot) {
                overdue.entry(owner).or_default().insert(slot);
            }
        }

        for (owner, slots) in overdue {
            let slots = slots
                .into_iter()
                .map(|slot| SlotEpoch { slot, epoch: cx.ownership.promised(slot) })
                .collect();
            cx.out.send(owner, Lane::Control, PeerFrame::ComparePromises { slots });
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn is_idle(&self) -> bool {
        self.pending.values().all(|pending| pending.sent_in.is_some() && pending.request.is_none())
    }
}

impl PendingPublication {
    fn was_sent_to(&self, owner: Incarnation) -> bool {
        self.sent_in.is_some_and(|epoch| epoch.owner == owner)
    }

    fn deadline(&self) -> Millis {
        // Requests expire in rounds, and their error must precede the SDK's timeout.
        self.published_at
            + if self.request.is_some() {
                OWNER_TIMEOUT_MS - ROUND_MS
            } else {
                ttl_ms(self.key.is_some())
            }
    }
}

/// The epoch that this node has promised for a slot, if its owner is live.
fn current_epoch(slot: Slot, cx: &Context<'_>) -> Option<Epoch> {
    let epoch = cx.ownership.promised(slot);
    (epoch != Epoch::NONE && cx.ownership.cluster_state().is_live(epoch.owner)).then_some(epoch)
}
