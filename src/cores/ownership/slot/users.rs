//! The owner's work on users' records: it changes them, reads them, and forgets what was deleted.
//! `attendance` notes who is connected.
use super::host::SlotContext;
use super::log::ChangePlace;
use super::out::Out;
use super::owned::OwnedSlot;
use crate::ownership::data::holding::Holding;
use crate::ownership::data::user::{RECORD_TTL_MIN_MS, UserNews, UserRecord};
use crate::protocol::channel::Channel;
use crate::protocol::codes::ErrorCode;
use crate::protocol::message::OperationId;
use crate::protocol::peer::{Change, Lane, Outcome, PeerFrame};
use crate::protocol::time::Millis;
use crate::protocol::user::{Stamp, Stamped, Status, UserChange, UserState};

impl OwnedSlot<'_> {
    /// Changes a record for an operation, once: `known` says that it was applied before. The user's inbox
    /// keeps publications for `ttl_ms`. `None`: the sender is told once the change is committed.
    pub(super) fn change_user(
        &mut self,
        (id, known): (OperationId, bool),
        (user, ttl_ms): (Channel, u64),
        change: UserChange,
        cx: &mut SlotContext<'_>,
    ) -> Option<Outcome> {
        if known {
            return self.changed_before(id, &user, &change, cx);
        }
        let record = self.holding().and_then(|holding| holding.user(&user));
        let refused = record.and_then(|record| record.refuses(&change));
        // A deletion that replaces a value adds nothing.
        let deletes = change.is_tombstone()
            && record.is_some_and(|record| record.last(&change.field()).is_some());
        let refused = refused.or_else(|| match deletes {
            true => (!self.notes.takes_changes()).then_some(ErrorCode::TooManyRequests),
            false => self.notes.refuses_more(self.id, false, cx.node),
        });
        if let Some(code) = refused {
            return Some(Outcome::Failed(code));
        }
        self.log_new(Some(id), (user, ttl_ms), change, cx);
        self.tell_last(id);
        None
    }

    /// Changes a record without an operation, because the owner itself has noticed something. False if that
    /// can't be done now.
    pub(super) fn log_user_change(
        &mut self,
        user: &Channel,
        change: UserChange,
        cx: &mut SlotContext<'_>,
    ) -> bool {
        let may = self.notes.may_log(cx.node);
        if may {
            self.log_new(None, (user.clone(), 0), change, cx);
        }
        may
    }

    /// Makes and logs a change with a new stamp.
    fn log_new(
        &mut self,
        operation: Option<OperationId>,
        (user, ttl_ms): (Channel, u64),
        change: UserChange,
        cx: &mut SlotContext<'_>,
    ) {
        let range = if change.is_tracked() { self.next_range(cx.node) } else { None };
        let (epoch, index) = self.next_index();
        let stamped = Stamped { stamp: Stamp { epoch, index }, change };
        let ttl_ms = ttl_ms.max(RECORD_TTL_MIN_MS).max(cx.node.sessions.ttl_ms);
        let (new, now) = (stamped.clone(), cx.now);
        let tells = cx.node.wanted.has_change(&user, &new.change);
        self.change(cx.node, |holding| {
            if tells {
                holding.note_event(&user, &new, now);
            }
            holding.note_range(range, now);
            holding.change_user(&user, ttl_ms, operation, new, now);
        });
        if tells {
            self.look_for_events(cx.node);
        }
        let place = Some(ChangePlace::User(user.clone(), stamped.clone()));
        let change = Change::User { user, ttl_ms, operation, stamped, range };
        self.log_change(index, change, place, cx);
    }

    /// The outcome of an operation that was applied before. A record keeps no operations, so the changed
    /// field must tell it. A node that knows the operation's number also has what it did, because copies
    /// bring records first. So the field is as the operation left it, or a later change has replaced that for
    /// good. Once enough nodes hold the field as it is now, the operation is committed. If the field's last
    /// change isn't committed, it waits in the log. This also holds after a change of owner, because the new
    /// owner logs again everything that it doesn't know to be committed.
    fn changed_before(
        &mut self,
        id: OperationId,
        user: &Channel,
        change: &UserChange,
        cx: &mut SlotContext<'_>,
    ) -> Option<Outcome> {
        cx.node.counts.repeated += 1;
        let field = change.field();
        if let Some(waiting) = self.log_mut().and_then(|log| log.waiting_for_field(user, &field)) {
            let waits = waiting.tell(id.gateway, id.number);
            return (!waits).then_some(Outcome::NotOwner(None));
        }
        let copies = self.notes.copies();
        if usize::from(copies) >= cx.node.outlook.required() {
            return Some(Outcome::Changed { copies });
        }
        // The change has lost holders since, so it is logged again.
        let record = self.holding().and_then(|holding| holding.user(user));
        let last = record.and_then(|record| record.last(&field)).cloned();
        if last.is_some_and(|stamped| self.log_user_again(user, stamped, cx)) {
            self.tell_last(id);
            return None;
        }
        Some(Outcome::NotOwner(None))
    }

    /// Logs a change under the stamp that it has. False if it is waiting to be committed already.
    pub(super) fn log_user_again(
        &mut self,
        user: &Channel,
        stamped: Stamped,
        cx: &mut SlotContext<'_>,
    ) -> bool {
        if self.log_mut().is_some_and(|log| log.waits_for_change(user, &stamped)) {
            return false;
        }
        let record = self.holding().and_then(|holding| holding.user(user));
        let ttl_ms = record.map_or(RECORD_TTL_MIN_MS, UserRecord::ttl_ms);
        let (_, index) = self.next_index();
        let place = Some(ChangePlace::User(user.clone(), stamped.clone()));
        let (user, operation) = (user.clone(), None);
        let change = Change::User { user, ttl_ms, operation, stamped, range: None };
        self.log_change(index, change, place, cx);
        true
    }

    /// Notes that a change is committed, and has the gateways that follow the user ask for the new state.
    pub(super) fn show_user(&mut self, user: Channel, stamped: &Stamped, out: &mut Out) {
        let channel = match self.holding_mut().map(|it| it.commit_user(&user, stamped)) {
            None | Some(UserNews::None) => return,
            Some(UserNews::Connections) => user,
            // Only the backend is told whether a channel has subscribers.
            Some(UserNews::Status) if user.inbox_user().is_none() => return,
            Some(UserNews::Status) => user.status_of_inbox(),
        };
        let gateways = self.notes.gateways(&channel);
        out.send_all(&gateways, Lane::Data, PeerFrame::UserChanged { slot: self.id, channel });
    }

    /// The state of a user that subscribers of the user's channel are told. `Err`: another node may have a
    /// record that isn't known here.
    pub(super) fn user_state(
        &self,
        channel: &Channel,
        now: Millis,
    ) -> Result<UserState, ErrorCode> {
        match self.holding().and_then(|holding| known_user_state(holding, channel, now)) {
            Some(state) => Ok(state),
            None if channel.user().is_some() && self.notes.may_miss_a_holder(now) => {
                Err(ErrorCode::Internal)
            }
            None if channel.status_user().is_some() => Ok(UserState::Status(Status::Unknown)),
            None if channel.inbox_user().is_some() => Ok(UserState::Subscriptions(Vec::new())),
            None => Ok(UserState::None),
        }
    }
}

/// The state of a user that subscribers of the user's channel are told, if there is a record.
pub(super) fn known_user_state(
    holding: &Holding,
    channel: &Channel,
    now: Millis,
) -> Option<UserState> {
    if channel.status_user().is_some() {
        let record = holding.user(&channel.inbox_of_status())?;
        return Some(UserState::Status(record.status(now)));
    }
    holding.user(channel).filter(|_| channel.inbox_user().is_some()).map(UserRecord::state)
}
