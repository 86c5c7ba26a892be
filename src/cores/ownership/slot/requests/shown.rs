//! Publications with an idempotency key that skip the history of their channel. The owner logs only the key,
//! and shows the publication when that is committed: once, and behind all that was published before. If the slot moves
//! before that, the old owner shows it at once. After a cut of the network, the new owner may not know the key, and then
//! it comes twice. If the owner dies at that moment, subscribers may miss the publication, as any that isn't kept.
use std::sync::Arc;

use super::operations::Repeated;
use crate::mutant::{Rule, without};
use crate::ownership::slot::host::{SlotContext, SlotHost};
use crate::ownership::slot::log::ChangePlace;
use crate::ownership::slot::owned::{Owned, OwnedSlot};
use crate::protocol::channel::Channel;
use crate::protocol::codes::ErrorCode;
use crate::protocol::message::{Message, OperationId};
use crate::protocol::peer::{Change, Outcome};

impl Owned {
    /// The operation `again` repeats `first`. Returns the outcome of `first`, which has no position in a stream.
    /// `sure`: `first` was applied. If that isn't sure, an earlier owner may have refused it, so the outcome is an
    /// error.
    pub(super) fn done_before(
        &mut self,
        (first, sure): (OperationId, bool),
        again: OperationId,
        node: &SlotHost,
    ) -> Repeated {
        let waiting = self.log.as_deref_mut().and_then(|log| log.waiting_with(first));
        if let Some(waiting) = waiting {
            return match waiting.tell(again.gateway, again.number) {
                true => Repeated::Waits,
                false => Repeated::Known(Outcome::NotOwner(None)),
            };
        }
        if !sure {
            return Repeated::Known(Outcome::Failed(ErrorCode::Internal));
        }
        let copies = self.copies();
        // If it has lost holders since, the sender tries again when there are new ones.
        Repeated::Known(match usize::from(copies) >= node.outlook.required() {
            true => Outcome::Changed { copies },
            false => Outcome::NotOwner(None),
        })
    }
}

impl OwnedSlot<'_> {
    /// Shows a publication, for an operation, unless its key was used before. `known`: this operation or a later one of
    /// its gateway was judged before. `None`: the sender is told once the key is committed.
    pub(super) fn show_once(
        &mut self,
        (id, known): (OperationId, bool),
        (channel, key): (Channel, Arc<str>),
        message: Arc<Message>,
        cx: &mut SlotContext<'_>,
    ) -> Option<Outcome> {
        let holding = self.hold(&mut cx.node.held);
        let repeated = match holding.operation_of_key(&channel, &key, cx.now) {
            Some(first) => self.repeated(&channel, first, id, cx),
            None if known => {
                let sure = holding.applied().has(id);
                self.notes.done_before((id, sure), id, cx.node).of_publication()
            }
            None => Repeated::New,
        };
        if !matches!(repeated, Repeated::New) {
            cx.node.counts.repeated += 1;
            return repeated.outcome();
        }
        if let Some(code) = self.refuses_key(cx.node) {
            return Some(Outcome::Failed(code));
        }
        let range = self.next_range(cx.node).filter(|_| !without(Rule::KeysAreCompared));
        let change = Change::Key { channel: channel.clone(), key, operation: id, range };
        let index = self.make(change, Some(ChangePlace::Nowhere(channel, message)), cx);
        self.tell_last(id);
        if let Some(log) = self.log_mut() {
            log.owner_shows = index;
        }
        None
    }

    /// The error with which a publication with a new idempotency key is refused; `None` if there is room.
    pub(super) fn refuses_key(&mut self, node: &mut SlotHost) -> Option<ErrorCode> {
        let full = !self.hold(&mut node.held).keys().has_room();
        let full = full.then_some(ErrorCode::TooManyRequests);
        full.or_else(|| self.notes.refuses_more(self.id, true, node))
    }
}
