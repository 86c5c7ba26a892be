//! The owner applies operations: each once, in the order of its gateway's numbers. It logs each, and answers
//! when it is committed. An operation that comes again is answered from the data that is held.
use std::sync::Arc;

use crate::mutant::{Rule, without};
use crate::ownership::data::stream::Stream;
use crate::ownership::slot::host::SlotContext;
use crate::ownership::slot::log::ChangePlace;
use crate::ownership::slot::owned::OwnedSlot;
use crate::ownership::slot::values::{JudgedOperation, OwnedValues};
use crate::protocol::channel::{Channel, ChannelOptions};
use crate::protocol::codes::ErrorCode;
use crate::protocol::ids::{Incarnation, Position};
use crate::protocol::message::{Message, OperationId};
use crate::protocol::peer::{Body, Change, EntryCopy, Lane, Operation, Outcome, PeerFrame};
use crate::protocol::user::Stamp;

/// The state of an operation that has come again.
pub(super) enum Repeated {
    /// It has this outcome.
    Known(Outcome),
    /// Its sender is told once it is committed.
    Waits,
    /// It wasn't applied: it is applied now.
    New,
}

impl Repeated {
    /// Its outcome, if that is known now.
    pub(super) fn outcome(self) -> Option<Outcome> {
        match self {
            Self::Known(outcome) => Some(outcome),
            Self::Waits | Self::New => None,
        }
    }

    /// Turns the outcome of a change into that of a publication that has no position.
    pub(super) fn of_publication(self) -> Self {
        match self {
            Self::Known(Outcome::Changed { copies }) => {
                Self::Known(Outcome::Published { position: None, copies })
            }
            other => other,
        }
    }
}

/// Where an appended publication comes from.
pub(crate) struct PublicationOrigin {
    /// The operation that made it.
    pub(crate) operation: OperationId,
    /// The idempotency key that it used.
    pub(crate) key: Option<Arc<str>>,
    /// Whether it was never on a stream before. Only then it makes an event.
    pub(crate) is_new: bool,
}

impl OwnedSlot<'_> {
    pub(super) fn apply(
        &mut self,
        gateway: Incarnation,
        operation: Operation,
        cx: &mut SlotContext<'_>,
    ) {
        let number = operation.number;
        if let Some(outcome) = self.outcome_of(gateway, operation, cx) {
            let frame = PeerFrame::Result { slot: self.id, number, outcome };
            cx.out.send(gateway, Lane::Data, frame);
        }
    }

    /// Applies an operation in its turn. `None`: the sender is told once the change is committed.
    fn outcome_of(
        &mut self,
        gateway: Incarnation,
        operation: Operation,
        cx: &mut SlotContext<'_>,
    ) -> Option<Outcome> {
        let Operation { lowest, number, channel, options, body, .. } = operation;
        let id = OperationId { gateway, number };
        let applied = self.hold(&mut cx.node.held).applied().last(gateway);
        let judged = self.log_mut().map_or(0, |log| log.last_judged(gateway));
        let expected = lowest.max(applied.max(judged) + 1);
        if number > expected {
            return Some(Outcome::Expected(expected));
        }
        if let Some(code) = self.log_mut().and_then(|log| log.refusal(id, lowest)) {
            return Some(Outcome::Failed(code));
        }
        let (known, ttl_ms) = (number < expected, options.history_ttl_ms);
        let outcome = match body {
            Body::Publish { message, key } => {
                return self.publish((id, known), (channel, options), key, message, cx);
            }
            Body::User(change)
                if known
                    && self
                        .holding()
                        .and_then(|it| it.user(&channel))
                        .is_some_and(|it| it.may_have_undone(&change)) =>
            {
                return Some(Outcome::Failed(ErrorCode::Internal));
            }
            Body::User(change) => self.change_user((id, known), (channel, ttl_ms), change, cx),
            Body::Values(operation) => {
                let (mut values, judged) =
                    (OwnedValues(self), JudgedOperation { id, lowest, known });
                if values.is_doubtful(judged) {
                    return Some(Outcome::Failed(ErrorCode::Internal));
                }
                values.apply(judged, &operation.request, cx)
            }
            Body::RemoveHistory => self.remove_history((id, known), (channel, ttl_ms), cx),
            Body::Show { message, key } => {
                let holding = self.hold(&mut cx.node.held);
                let is_repeat = holding.operation_of_key(&channel, &key, cx.now).is_some();
                let outcome = self.show_once((id, known), (channel, key), message, cx);
                let is_judged = match outcome {
                    Some(Outcome::Failed(_)) => true,
                    Some(Outcome::NotOwner(None)) => is_repeat,
                    _ => false,
                };
                self.note_outcome(id, outcome.as_ref(), cx);
                if is_judged {
                    // As for a publication that is kept, those behind it needn't be sent again.
                    self.log_mut().into_iter().for_each(|log| log.judge(id));
                }
                return outcome;
            }
        };
        self.note_outcome(id, outcome.as_ref(), cx);
        outcome
    }

    /// Publishes to a channel that keeps publications, or at least their keys. `known`: this operation or a later one of
    /// its gateway was judged before.
    fn publish(
        &mut self,
        (id, known): (OperationId, bool),
        (channel, options): (Channel, ChannelOptions),
        key: Option<Arc<str>>,
        message: Arc<Message>,
        cx: &mut SlotContext<'_>,
    ) -> Option<Outcome> {
        let holding = self.hold(&mut cx.node.held);
        let keyed = key.as_ref().and_then(|key| holding.operation_of_key(&channel, key, cx.now));
        // A known key also shows that the operation was applied, not refused.
        let sure = keyed.is_some()
            || holding.applied().has(id)
            || self.log_mut().is_some_and(|log| log.has_judged(id));
        // Check the idempotency key first: such a repeat has a number of its own, which no log contains.
        for first in keyed.into_iter().chain(known.then_some(id)) {
            let repeated = self.repeated(&channel, first, id, cx);
            cx.node.counts.repeated += u64::from(!matches!(repeated, Repeated::New));
            let is_judged = match &repeated {
                // An earlier owner may have refused it, and have taken later ones.
                Repeated::Known(Outcome::Published { position: None, .. }) if !sure => {
                    return Some(Outcome::Failed(ErrorCode::Internal));
                }
                Repeated::Known(Outcome::Published { .. }) | Repeated::Waits => true,
                // When it comes again, its key answers it. Until then, it needn't hold up those behind it.
                Repeated::Known(Outcome::NotOwner(None)) => keyed.is_some(),
                Repeated::Known(_) | Repeated::New => false,
            };
            if let (true, Some(log)) = (is_judged, self.log_mut()) {
                log.judge(id);
            }
            if !matches!(repeated, Repeated::New) {
                return repeated.outcome();
            }
        }
        let refused = match key.is_some() && keyed.is_none() {
            true => self.refuses_key(cx.node),
            false => self.notes.refuses_more(self.id, true, cx.node),
        };
        if let Some(code) = refused {
            if let Some(log) = self.log(cx) {
                log.judge(id);
                log.refuse(id, code);
            }
            return Some(Outcome::Failed(code));
        }
        if known {
            // Later operations of the gateway were taken before this one: it was refused, and its gateway
            // taken for dead before it heard so.
            let stream = self.hold(&mut cx.node.held).stream_mut(&channel);
            stream.into_iter().for_each(|mut stream| stream.keep_order(id));
        }
        let origin = PublicationOrigin { operation: id, key, is_new: true };
        let position = self.append(&channel, options, origin, message, cx);
        if let Some(log) = self.log_mut() {
            log.judge(id);
            // There is room, because nothing else waits for this new change.
            log.waiting_for(position).map(|waiting| waiting.tell(id.gateway, id.number));
        }
        None
    }

    /// Notes what has become of an operation that appends nothing to a stream.
    fn note_outcome(
        &mut self,
        id: OperationId,
        outcome: Option<&Outcome>,
        cx: &mut SlotContext<'_>,
    ) {
        match outcome {
            // The gateway's next operation isn't taken before the gateway knows of the refusal. Otherwise another
            // owner would take the refused one for one that was applied.
            Some(Outcome::Failed(code)) => {
                self.log(cx).into_iter().for_each(|log| log.refuse(id, *code));
            }
            None
            | Some(Outcome::Changed { .. } | Outcome::Published { .. } | Outcome::Values(_)) => {
                self.log(cx).into_iter().for_each(|log| log.judge(id));
            }
            Some(_) => {}
        }
    }

    /// The operation `again` repeats `first`. Returns the outcome of `first`, as far as it is known here. Success is
    /// only told while enough nodes hold the publication.
    pub(super) fn repeated(
        &mut self,
        channel: &Channel,
        first: OperationId,
        again: OperationId,
        cx: &mut SlotContext<'_>,
    ) -> Repeated {
        if self.holding().is_some_and(|held| held.keys().has_only_shown(channel, first)) {
            return self.notes.done_before((first, true), again, cx.node).of_publication();
        }
        let copies = self.notes.copies();
        let safe = usize::from(copies) >= cx.node.outlook.required();
        let stream = self.holding().and_then(|holding| holding.stream(channel));
        let position = stream.and_then(|stream| stream.find(first));
        let committed = stream.map_or(0, |stream| stream.committed().offset);
        let has_dropped = stream.is_some_and(Stream::has_dropped);
        // A pulled copy may have told that it is committed before this node's log knows it. How many nodes
        // hold it isn't known then.
        let waits = position.is_some_and(|position| self.notes.waiting_for(position).is_some());
        match position {
            _ if without(Rule::DedupOfHeld) => {
                Repeated::Known(Outcome::Published { position, copies })
            }
            Some(position) if position.offset <= committed && safe && !waits => {
                Repeated::Known(Outcome::Published { position: Some(position), copies })
            }
            Some(_) if !self.notes.takes_changes() && !waits => {
                Repeated::Known(Outcome::Failed(ErrorCode::Internal))
            }
            Some(position) => {
                // It isn't committed, or has lost holders since. It is logged again, if there is room, and
                // answered once enough nodes hold it.
                self.log_again(channel, position, cx);
                let waiting = self.notes.waiting_for(position);
                match waiting.is_some_and(|it| it.tell(again.gateway, again.number)) {
                    true => Repeated::Waits,
                    false => Repeated::Known(Outcome::NotOwner(None)),
                }
            }
            // A position is only told while enough nodes know it. The sender tries again soon.
            None if has_dropped && !safe => Repeated::Known(Outcome::NotOwner(None)),
            // It was committed, and the stream has dropped it since by its limits.
            None if has_dropped => {
                let position = self.holding().and_then(|holding| holding.place_of(channel, first));
                Repeated::Known(Outcome::Published { position, copies })
            }
            None => Repeated::New,
        }
    }

    /// Appends a publication to a stream. It is delivered when it is committed.
    pub(crate) fn append(
        &mut self,
        channel: &Channel,
        options: ChannelOptions,
        PublicationOrigin { operation, key, is_new }: PublicationOrigin,
        message: Arc<Message>,
        cx: &mut SlotContext<'_>,
    ) -> Position {
        let (epoch, index) = self.next_index();
        let (at, its_key, now) = ((epoch, index), key.clone(), cx.now);
        let makes_event = is_new && cx.node.wanted.has_publications(channel);
        let event = makes_event.then_some(Stamp { epoch, index });
        let (follows, publication) = self.change(cx.node, |holding| {
            let appended = holding.append(channel, options, at, operation, message, its_key, now);
            if let Some(stamp) = event {
                holding.note_publication(channel, stamp, &appended.1, now);
            }
            appended
        });
        if event.is_some() {
            self.look_for_events(cx.node);
        }
        let position = publication.position();
        let plain = follows.epoch == position.epoch && follows.offset + 1 == position.offset;
        let follows = (!plain).then_some(follows);
        let entry = EntryCopy { publication, operation, ttl_ms: options.history_ttl_ms };
        let channel = channel.clone();
        let place = Some(ChangePlace::Stream(channel.clone(), position));
        let event = event.map(Box::new);
        let change = Change::Publish { channel, options, follows, entry, key, event };
        self.log_change(index, change, place, cx);
        position
    }
}
