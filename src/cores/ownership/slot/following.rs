//! Following: a node holds copies of slots that another node owns. It takes the owner's changes as they come,
//! and tells the owner what it holds. The data from before these changes comes as a whole copy
//! (`across/copying.rs`). A promise to another node ends the role: the follower then takes nothing more from the
//! owner.
use std::collections::{HashSet, VecDeque};
use std::sync::Arc;

use crate::ownership::data::holding::{Committed, Holding};
use crate::ownership::slot::host::SlotContext;
use crate::ownership::slot::log::ChangePlace;
use crate::ownership::slot::out::Out;
use crate::ownership::slot::requests::delivery_frame;
use crate::ownership::slot::state::SlotState;
use crate::ownership::slot::values::WaitingValues;
use crate::protocol::channel::Channel;
use crate::protocol::ids::{Incarnation, Position, Slot};
use crate::protocol::peer::{Change, Lane, Outcome, PeerFrame, SlotTail, TailAck};
use crate::protocol::time::Millis;

/// Changes of a slot that are remembered until their commit is known. Above it, the oldest are forgotten. If
/// this node then claims the slot, it takes them for uncommitted, and commits them again before it shows
/// them.
const PENDING_MAX: usize = 16_384;
/// With this many copies, one follower is enough to commit a change: the owner is the other holder.
pub(crate) const ENOUGH_COPIES: u8 = 2;

/// How far this node holds the changes of a slot's owner.
#[derive(Debug)]
pub(crate) struct Following {
    from: u64,
    index: u64,
    committed: u64,
    /// Publications after this index, up to `index`, were shown to clients here before the owner heard that
    /// they are held.
    shown_after: u64,
    /// The changes that aren't known to be committed, by index.
    pending: VecDeque<(u64, ChangePlace)>,
}

impl Following {
    /// Begins with the changes after an index.
    pub(crate) fn new(from: u64) -> Self {
        let (committed, pending) = (0, VecDeque::new());
        Self { from, index: from, committed, shown_after: from, pending }
    }

    /// This node holds the changes after the first index, up to the second.
    pub(crate) fn reach(&self) -> (u64, u64) {
        (self.from, self.index)
    }

    /// Changes up to this index are committed.
    pub(crate) fn committed(&self) -> u64 {
        self.committed
    }

    /// Publications from the owner that may have no place in this node's stream yet.
    pub(crate) fn unplaced(&self) -> HashSet<(&Channel, Position)> {
        let places = self.pending.iter().filter_map(|(_, place)| match place {
            ChangePlace::Stream(channel, position) => Some((channel, *position)),
            ChangePlace::User(..) | ChangePlace::Nowhere(..) | ChangePlace::Values(_) => None,
        });
        places.collect()
    }

    /// Gives back room that isn't needed.
    pub(crate) fn shrink(&mut self) {
        if self.pending.is_empty() {
            self.pending = VecDeque::new();
        }
    }

    /// Notes that the next change is held.
    fn note(&mut self, change: &Change) {
        self.index += 1;
        let place = match change {
            Change::Publish { channel, entry, .. } => {
                ChangePlace::Stream(channel.clone(), entry.publication.position())
            }
            Change::User { user, stamped, .. } => ChangePlace::User(user.clone(), stamped.clone()),
            Change::Values { change, .. } => {
                ChangePlace::Values(WaitingValues::new(change.clone(), self.index))
            }
            _ => return,
        };
        if self.pending.capacity() == 0 {
            self.pending.reserve_exact(1);
        }
        self.pending.push_back((self.index, place));
    }

    /// Applies changes from the disk again: those after the index `after`.
    pub(crate) fn repeat(
        &mut self,
        holding: &mut Holding,
        (after, changes): (u64, &[Arc<Change>]),
        committed: u64,
        now: Millis,
    ) {
        self.index = after;
        for change in changes {
            holding.apply(change, now);
            if let Change::User { user, stamped, .. } = &**change {
                holding.note_event(user, stamped, now);
            }
            self.note(change);
        }
        self.committed = self.committed.max(committed);
        self.commit(holding);
    }

    /// Notes in the data which changes are committed. Publications that have no place on a line yet must wait
    /// for it.
    fn commit(&mut self, holding: &mut Holding) {
        let committed = self.committed;
        self.pending.retain(|(index, place)| match place {
            _ if *index > committed => true,
            ChangePlace::Stream(channel, position) => {
                holding.commit(channel, *position).is_none()
                    && !holding.has_removed(channel, *position)
            }
            ChangePlace::User(user, stamped) => {
                holding.commit_user(user, stamped);
                false
            }
            ChangePlace::Values(waiting) => {
                waiting.commit(holding);
                false
            }
            ChangePlace::Nowhere(..) => false,
        });
        let most = self.pending.len().saturating_sub(PENDING_MAX);
        self.pending.drain(..most);
    }

    /// Notes that a whole copy is here. It has all changes up to the index `copied`.
    fn complete(&mut self, holding: Option<&mut Holding>, copied: u64) {
        holding.into_iter().for_each(|holding| self.commit(holding));
        self.pending.retain(|(index, _)| *index > copied);
    }

    /// Shows new publications to this node's clients without waiting for the owner, if they are committed as soon as
    /// this node holds them (`enough`). Publishers among its clients are answered. The frames are those that the
    /// owner would send, and the owner then leaves them out. If this node can't show all of the publications, it
    /// shows none, and the owner shows them.
    fn show(
        &mut self,
        (slot, holding): (Slot, &mut Holding),
        enough: bool,
        asks: &impl Fn(Slot, &Channel) -> bool,
        (me, out): (Incarnation, &mut Out),
    ) {
        let (committed, index) = (self.committed, self.index);
        let new = self.pending.iter().filter(|(index, _)| *index > committed);
        let mut places = new.map(|(_, place)| place);
        // Only the owner knows what to tell of users and values.
        let is_plain = |place: &ChangePlace| match place {
            ChangePlace::Stream(channel, _) => !asks(slot, channel),
            ChangePlace::User(..) | ChangePlace::Nowhere(..) | ChangePlace::Values(_) => false,
        };
        let before = out.sends.len();
        let mut show = |place: &ChangePlace| {
            let ChangePlace::Stream(channel, position) = place else { return false };
            let Some(committed) = holding.commit(channel, *position) else { return false };
            let Committed { follows, publication, operation } = committed;
            let position = Some(publication.position());
            out.send(me, Lane::Data, delivery_frame(slot, channel, follows, publication));
            if operation.gateway == me {
                let outcome = Outcome::Published { position, copies: ENOUGH_COPIES };
                let number = operation.number;
                out.send(me, Lane::Data, PeerFrame::Result { slot, number, outcome });
            }
            true
        };
        let shows = enough && index > committed;
        if !(shows && places.clone().all(is_plain) && places.all(&mut show)) {
            out.sends.truncate(before);
            self.shown_after = index;
            return;
        }
        self.shown_after = self.shown_after.min(committed);
        self.committed = index;
        self.pending.retain(|(index, _)| *index <= committed);
    }
}

impl SlotState {
    /// Takes changes from the owner to which the slot is promised. `asks` says whether this node waits for the owner's
    /// answer about a channel's position. If it waits for a channel that has a new publication, the owner shows all of
    /// the slot's new publications instead.
    pub(crate) fn take_tail(
        &mut self,
        tail: SlotTail,
        asks: &impl Fn(Slot, &Channel) -> bool,
        cx: &mut SlotContext<'_>,
    ) {
        let SlotTail { slot, term, from, after, changes, committed, enough } = tail;
        let owner = self.promised().owner;
        if !changes.is_empty() {
            self.note_source(owner, self.holds(), cx.now, cx.node);
        }
        let Some(following) = self.follow(from) else { return };
        if from < following.from {
            // This tail is from before the owner began anew with this node: `from` only ever grows.
            return;
        }
        if from > following.from {
            let pending = std::mem::take(&mut following.pending);
            *following = Following { pending, ..Following::new(from) };
        }
        let behind = after > following.index;
        if !behind {
            let known = (following.index - after) as usize;
            self.take_changes(changes.get(known..).unwrap_or_default(), cx);
        }
        let unsynced = cx.node.journal.unsynced.is_on();
        let enough = enough && !unsynced && !cx.node.was_held_up(cx.now);
        let Some((following, holding)) = self.following_mut() else { return };
        following.committed = following.committed.max(committed);
        if let Some(holding) = holding {
            following.commit(holding);
            following.show((slot, holding), enough, asks, (cx.node.me, cx.out));
        }
        let Following { mut index, shown_after, .. } = *following;
        if unsynced && !changes.is_empty() {
            cx.node.journal.unsynced.add(slot);
        }
        if unsynced {
            // The rest is told once the disk has it.
            index = from;
        }
        // A tail that only tells commits is answered only if something was missed.
        if behind || !changes.is_empty() && !unsynced {
            let ack = TailAck { slot, term, from, index, behind, shown_after };
            cx.node.owed.ack(owner, ack);
        }
    }

    fn take_changes(&mut self, new: &[Arc<Change>], cx: &mut SlotContext<'_>) {
        let (slot, epoch) = (self.id, self.promised());
        for change in new {
            let holding = self.hold(&mut cx.node.held);
            let before = holding.bytes();
            holding.apply(change, cx.now);
            if let Change::User { user, stamped, .. } = &**change
                && cx.node.wanted.has_change(user, &stamped.change)
            {
                holding.note_event(user, stamped, cx.now);
            }
            cx.node.memory.usage.note(holding, before);
            if let Some((following, _)) = self.following_mut() {
                following.note(change);
                let (index, committed) = (following.index, following.committed);
                cx.node.journal.change(slot, (epoch, index), committed, change);
            }
        }
    }

    /// Notes that a whole copy is here that the owner wanted this node to pull. It has all changes up to the index
    /// `copied`. `owner_has_it`: the owner had all that was here when it asked for this.
    pub(crate) fn complete_copy(
        &mut self,
        copied: u64,
        owner_has_it: bool,
        cx: &mut SlotContext<'_>,
    ) {
        if let Some((following, holding)) = self.following_mut() {
            following.complete(holding, copied);
        }
        if let Some(holding) = self.holding_mut() {
            let before = holding.loose();
            holding.drop_known(cx.now);
            if holding.loose() != before {
                cx.node.journal.mark(self.id);
            }
        }
        if owner_has_it && self.coverage().owner_has_it() {
            self.drop_taken_over(cx.node);
        }
    }
}
