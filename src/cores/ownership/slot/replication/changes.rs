//! Writes the log of an owned slot: opens it when the slot is won, and adds each change.
use crate::ownership::slot::host::{SlotContext, SlotHost};
use crate::ownership::slot::log::{ChangePlace, Log};
use crate::ownership::slot::owned::OwnedSlot;
use crate::ownership::slot::values::OwnedValues;
use crate::protocol::channel::Channel;
use crate::protocol::ids::Position;
use crate::protocol::message::OperationId;
use crate::protocol::peer::Change;
use crate::protocol::time::Millis;

impl OwnedSlot<'_> {
    /// Makes the next change, and logs it. `place` is what is shown when the change is committed. Returns its index.
    pub(crate) fn make(
        &mut self,
        change: Change,
        place: Option<ChangePlace>,
        cx: &mut SlotContext<'_>,
    ) -> u64 {
        let (_, index) = self.next_index();
        self.change(cx.node, |holding| holding.apply(&change, cx.now));
        self.log_change(index, change, place, cx);
        index
    }

    /// Logs the next change. `place` is what is shown when the change is committed. The holding must have been changed
    /// before, under the index that [`OwnedSlot::next_index`] gave.
    pub(crate) fn log_change(
        &mut self,
        index: u64,
        change: Change,
        place: Option<ChangePlace>,
        cx: &mut SlotContext<'_>,
    ) {
        let (slot, epoch) = (self.id, self.epoch);
        let Some(log) = self.log(cx) else { return };
        let (change, committed) = (log.push(index, change, place), log.committed());
        cx.node.journal.change(slot, (epoch, index), committed, &change);
        cx.node.agenda.unsent.insert(slot);
        cx.node.agenda.unheld.insert(slot);
    }

    /// Notes that the gateway of an operation is to be told when the last change is committed.
    pub(crate) fn tell_last(&mut self, operation: OperationId) {
        self.log_mut().into_iter().for_each(|log| log.tell_last(operation));
    }

    /// The log. It is opened now if nothing was ever held of the slot.
    pub(crate) fn log(&mut self, cx: &mut SlotContext<'_>) -> Option<&mut Log> {
        if self.notes.log.is_none() {
            self.open_log(true, cx.now, cx.node);
        }
        self.log_mut()
    }

    /// Begins the log. `founded`: nothing was ever held of the slot.
    pub(crate) fn open_log(&mut self, founded: bool, now: Millis, node: &mut SlotHost) {
        debug_assert!(
            self.holding().is_some(),
            "logs are looked for among the slots that are held"
        );
        let unsynced = &mut node.journal.unsynced;
        self.notes.log = Some(Box::new(Log::new(founded, unsynced.is_on())));
        unsynced.add(self.id);
        self.plan_followers(now, node);
    }

    /// Logs everything that is held and isn't known to be committed, as if it were new.
    pub(crate) fn log_uncommitted(&mut self, cx: &mut SlotContext<'_>) {
        let streams = self.holding().into_iter().flat_map(|holding| holding.streams());
        let publications = streams.flat_map(|(channel, stream)| {
            let entries = stream.uncommitted();
            entries.map(move |entry| (channel.clone(), entry.publication.position()))
        });
        for (channel, position) in publications.collect::<Vec<_>>() {
            self.log_again(&channel, position, cx);
        }
        let records = self.holding().into_iter().flat_map(|holding| holding.users());
        let changes = records.flat_map(|(user, record)| {
            record.uncommitted().map(move |stamped| (user.clone(), stamped.clone()))
        });
        for (user, stamped) in changes.collect::<Vec<_>>() {
            self.log_user_again(&user, stamped, cx);
        }
        if cx.node.outlook.has_older_nodes {
            OwnedValues(self).log_taken_over(cx);
        }
    }

    /// Logs a publication under the name that it has, unless it is waiting to be committed.
    pub(crate) fn log_again(
        &mut self,
        channel: &Channel,
        position: Position,
        cx: &mut SlotContext<'_>,
    ) {
        if self.notes.waiting_for(position).is_some() {
            return;
        }
        let Some(holding) = self.holding() else { return };
        let Some(stream) = holding.stream(channel) else { return };
        let Some((follows, entry)) = stream.entry(position.offset) else { return };
        let key = holding.keys().find(entry.operation).cloned();
        let event = holding.events().of_publication(channel, position).map(Box::new);
        let (options, follows, entry) = (stream.options(), Some(follows), entry.copy(cx.now));
        let (_, index) = self.next_index();
        let place = Some(ChangePlace::Stream(channel.clone(), position));
        let channel = channel.clone();
        let change = Change::Publish { channel, options, follows, entry, key, event };
        self.log_change(index, change, place, cx);
    }

    /// Takes in that the data has grown beside the log. Followers then need new copies.
    pub(crate) fn take_in_growth(&mut self, cx: &mut SlotContext<'_>) {
        if let Some(log) = self.notes.log.as_deref_mut() {
            log.outdate();
            cx.node.journal.unsynced.add_anew(self.id);
        } else if self.holding().is_some_and(|holding| !holding.is_empty()) {
            self.open_log(false, cx.now, cx.node);
        }
        self.log_uncommitted(cx);
        cx.node.agenda.unfollowed.insert(self.id);
        cx.node.agenda.unreviewed.insert(self.id);
        self.adopt_loose(cx);
        self.look_for_events(cx.node);
    }
}
