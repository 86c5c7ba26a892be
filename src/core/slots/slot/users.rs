//! The owner's operations on user records: changes, reads and deletions. `slot/presence.rs` tracks who is online.
use super::headroom::NewData;
use super::node_state::{NodeState, SlotContext};
use super::outcomes::SequencedOperation;
use super::owned::OwnedSlot;
use super::waiters::Waiters;
use crate::data::slot_data::SlotData;
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::message::OperationId;
use orbweb_protocol::peer::{Change, Lane, Outcome, PeerFrame};
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::{
    PROTOCOL_OF_PARTIAL_RECORDS, StampedChange, Status, UserChange, UserState,
};
use orbweb_users::record::{RECORD_TTL_MIN_MS, StateParts, UserNotification, UserRecord};

impl OwnedSlot<'_> {
    /// Applies an operation to a record, once.  `ttl_ms` is the history TTL of the
    /// user's inbox. `None`: the sender gets the result once the change is committed.
    pub(super) fn change_user(
        &mut self,
        SequencedOperation { id, status, .. }: SequencedOperation,
        user: Channel,
        ttl_ms: u64,
        change: UserChange,
        cx: &mut SlotContext<'_>,
    ) -> Option<Outcome> {
        let is_retry = status.is_retry();

        // Connections learn of a revocation by reading the record.
        if change.is_revocation()
            && (self.owner.may_miss_registered_data(cx.node, cx.now)
                || self.may_miss_revocations(cx))
        {
            return Some(Outcome::Failed(if is_retry {
                ErrorCode::Internal
            } else {
                ErrorCode::NoReplica
            }));
        }
        if is_retry {
            return self.previous_user_outcome(id, &user, &change, cx);
        }

        let record = self.data().and_then(|data| data.user(&user));
        if let Some(deletion) = record.and_then(|it| it.displaced_revocation(&change, cx.now)) {
            self.log_user_change(&user, deletion, cx);
        }

        let record = self.data().and_then(|data| data.user(&user));
        let refusal = record.and_then(|record| record.check_limits(&change));
        // A deletion that replaces a value adds nothing.
        let deletes = change.is_tombstone()
            && record.is_some_and(|record| record.last(&change.field()).is_some());
        let refusal = refusal.or_else(|| match deletes {
            true => (!self.owner.accepts_changes()).then_some(ErrorCode::TooManyRequests),
            false if change.is_revocation() => self.check_capacity(NewData::Revocation, cx.node),
            false => self.check_capacity(NewData::Record, cx.node),
        });
        if let Some(code) = refusal {
            return Some(Outcome::Failed(code));
        }

        if change.is_revocation() {
            self.owner.track_next_change();
        }
        let change = match self.data().and_then(|data| data.user(&user)) {
            Some(record) => record.keep_start(change),
            None => change,
        };
        self.propose_user_change(Some(id), user, ttl_ms, change, cx).operations.push(id);
        None
    }

    /// Changes a record on the owner's own initiative, without an operation. Returns false if that isn't possible yet.
    pub(super) fn log_user_change(
        &mut self,
        user: &Channel,
        change: UserChange,
        cx: &mut SlotContext<'_>,
    ) -> bool {
        let can_append = self.owner.can_append(cx.node);
        if can_append {
            self.propose_user_change(None, user.clone(), 0, change, cx);
        }
        can_append
    }

    /// Proposes a change with a new stamp.
    pub(super) fn propose_user_change(
        &mut self,
        operation: Option<OperationId>,
        user: Channel,
        ttl_ms: u64,
        change: UserChange,
        cx: &mut SlotContext<'_>,
    ) -> &mut Waiters {
        let range = change.is_tracked().then(|| self.next_range());
        let stamped = StampedChange { stamp: self.next_stamp(), change };
        let ttl_ms = ttl_ms.max(RECORD_TTL_MIN_MS).max(cx.node.app.sessions.ttl_ms);
        self.propose(Change::User { user, ttl_ms, operation, stamped, range }, cx)
    }

    /// The outcome of an operation that was applied before. A record stores no operations, so the outcome follows from
    /// the changed field. A node that knows the operation's number also has its effect, because snapshots carry records
    /// first. So the field is as the operation left it, or a later change has replaced it permanently. Once enough
    /// nodes store the field's current state, the operation is committed. If the field's last change is uncommitted, it
    /// is in the replication log. This is also true after a change of owner, because the new owner logs again
    /// everything that it doesn't know to be committed.
    fn previous_user_outcome(
        &mut self,
        id: OperationId,
        user: &Channel,
        change: &UserChange,
        cx: &mut SlotContext<'_>,
    ) -> Option<Outcome> {
        cx.node.app.counters.duplicate_operations += 1;
        let field = change.field();
        if let Some(waiting) = self.find_uncommitted_field(user, &field) {
            let is_waiting = waiting.add_operation(id);
            return (!is_waiting).then_some(Outcome::NotOwner(None));
        }
        let replicas = self.owner.committed_replicas();
        if self.owner.has_required_replicas(cx.node) {
            return Some(Outcome::Changed { replicas });
        }
        // The change has lost replicas since, so it is logged again.
        let record = self.data().and_then(|data| data.user(user));
        let last = record.and_then(|record| record.last(&field)).cloned();
        if let Some(waiters) = last.and_then(|stamped| self.relog_user_change(user, stamped, cx)) {
            waiters.operations.push(id);
            return None;
        }
        Some(Outcome::NotOwner(None))
    }

    /// Logs a change again under its existing stamp. Returns `None` if it is already in the log and uncommitted.
    pub(super) fn relog_user_change(
        &mut self,
        user: &Channel,
        stamped: StampedChange,
        cx: &mut SlotContext<'_>,
    ) -> Option<&mut Waiters> {
        if self.is_uncommitted(user, &stamped) {
            return None;
        }
        let record = self.data().and_then(|data| data.user(user));
        let ttl_ms = record.map_or(RECORD_TTL_MIN_MS, UserRecord::ttl_ms);

        let (user, operation) = (user.clone(), None);
        let change = Change::User { user, ttl_ms, operation, stamped, range: None };
        Some(self.append_to_log(change, cx))
    }

    /// Notifies the requesters that subscribe to a user of a committed change, so that they query the new state.
    pub(super) fn notify_user_change(
        &self,
        user: &Channel,
        notification: UserNotification,
        cx: &mut SlotContext<'_>,
    ) {
        let channel = match notification {
            UserNotification::None => return,
            UserNotification::Attributes if !cx.node.app.sessions.pushes_attributes => return,
            UserNotification::Connections | UserNotification::Attributes => user.clone(),
            // Only the backend is notified of whether a channel has subscribers.
            UserNotification::Status if user.inbox_user().is_none() => return,
            UserNotification::Status => user.to_status_channel(),
        };
        let requesters = self.state.requesters(&channel);
        cx.out.send_all(&requesters, Lane::Data, PeerFrame::UserChanged { slot: self.id, channel });
    }

    /// Whether only missing nodes may have acknowledged changes of records.
    pub(super) fn may_miss_records(&self, cx: &SlotContext<'_>) -> bool {
        self.owner.may_miss_data(cx.now) || self.may_miss_revocations(cx)
    }

    /// The user state that subscribers of the user's channel get. `Err`: another node may have a record that this node
    /// doesn't have.
    pub(super) fn user_state(
        &self,
        channel: &Channel,
        cx: &SlotContext<'_>,
    ) -> Result<UserState, ErrorCode> {
        if channel.inbox_user().is_some() && self.may_miss_records(cx) {
            // Requesters retry the first error at once, but the second can last.
            let is_brief = self.owner.may_miss_data(cx.now);
            return Err(if is_brief { ErrorCode::Internal } else { ErrorCode::NoReplica });
        }

        let (parts, now) = (state_parts(cx.node), cx.now);
        match self.data().and_then(|data| known_user_state(data, channel, parts, now)) {
            Some(state) => Ok(self.qualify(state, channel, cx)),
            None if channel.user().is_some() && self.may_miss_replica(now) => {
                Err(ErrorCode::Internal)
            }
            None if channel.status_user().is_some() => Ok(UserState::Status(Status::Unknown)),
            None if channel.inbox_user().is_some() => {
                Ok(self.qualify(empty_user_state(cx), channel, cx))
            }
            None => Ok(UserState::None),
        }
    }

    /// Adds to the state of an inbox what this owner may lack of its record.
    pub(super) fn qualify(
        &self,
        state: UserState,
        inbox: &Channel,
        cx: &SlotContext<'_>,
    ) -> UserState {
        let state = self.with_loss(state, cx);
        let is_partial = self.is_in_outage(cx.node, cx.now)
            && cx.node.cluster.protocol_version >= PROTOCOL_OF_PARTIAL_RECORDS
            && !is_disabled(Rule::MissingRecordIsUnknown);
        if !is_partial {
            return state;
        }

        let record = self.data().and_then(|data| data.user(inbox));
        state.into_partial(record.map(UserRecord::deletions).unwrap_or_default())
    }
}

/// The user state that subscribers of the user's channel get, if there is a record.
pub(super) fn known_user_state(
    data: &SlotData,
    channel: &Channel,
    parts: StateParts,
    now: Millis,
) -> Option<UserState> {
    if channel.status_user().is_some() {
        let record = data.user(&channel.to_inbox())?;
        return Some(UserState::Status(record.status(now)));
    }
    data.user(channel).filter(|_| channel.inbox_user().is_some()).map(|record| record.state(parts))
}

/// The state of a user without a record.
pub(super) fn empty_user_state(cx: &SlotContext<'_>) -> UserState {
    UserRecord::new(cx.now).state(state_parts(cx.node))
}

/// The parts of a user's state that requesters get.
pub(super) fn state_parts(node: &NodeState) -> StateParts {
    StateParts { starts: true, attributes: node.app.sessions.pushes_attributes }
}
