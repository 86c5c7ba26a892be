//! The owner's state for a slot. Everything except the data is part of the role, so it is dropped as soon as the slot
//! is promised to another node.
use super::exports::Exports;
use super::lease::Lease;
use super::log::{Log, UncommittedChange};
use super::node_state::NodeState;
use super::presence::DisconnectedUser;
use super::replica::Replica;
use super::requests::RequesterDigests;
use super::values::{OwnerValueState, RunningScript};
use crate::data::slot_data::SlotData;
use crate::mutant::{Rule, is_disabled};
use orbweb_members::departures::MissingDataWindow;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{Epoch, Incarnation, Position, Slot};
use orbweb_protocol::peer::{ChangeRange, SlotTerm};
use orbweb_protocol::small_map::SmallMap;
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::Stamp;
use orbweb_users::subscribers::{RequesterNodes, Subscribers};
use orbweb_values::paged_reads::PagedReads;
use orbweb_values::workers::IdleWorkers;

/// How long an owner keeps the tombstones of records for unreachable replicas: one day. Otherwise nodes that never
/// return would cost memory forever.
const TOMBSTONE_RETENTION_MS: u64 = 24 * 3_600_000;

/// An owner's state for a slot. Most slots of an idle node have neither a replication log nor subscribers.
#[derive(Debug)]
pub(crate) struct OwnerState {
    /// The index of the last change that has a `ChangeRange`; 0 = none.
    last_tracked: u64,
    /// When this node won the slot.
    pub(crate) won_at: Millis,
    /// Until when missing nodes may have data that this owner doesn't have.
    pub(crate) missing: MissingDataWindow,
    /// Nodes whose interest is unknown: they didn't report it when the slot was won, or have departed since.
    pub(crate) unreported_requesters: Vec<Incarnation>,
    pub(crate) lease: Lease,
    /// `None` while the slot is empty.
    pub(crate) log: Option<Box<Log>>,
    /// The requesters that subscribe to channels of the slot. `None` until the first one subscribes.
    pub(crate) subscribers: Option<Box<Subscribers>>,
    /// The digests that anti-entropy has asked for. They are valid until the slot changes; the scan then clears them.
    pub(crate) cached_digests: Vec<(Incarnation, RequesterDigests)>,
    /// Users without a connection, by inbox.
    pub(crate) disconnected_users: SmallMap<Channel, DisconnectedUser>,
    /// The workers that wait for jobs or members. `None` while there are none.
    pub(crate) workers: Option<Box<IdleWorkers>>,
    /// The versions that large reads use. `None` while there are none.
    pub(crate) paged_reads: Option<Box<PagedReads>>,
    /// The script that writes to values wait for.
    pub(crate) script: Option<Box<RunningScript>>,
    pub(crate) values: OwnerValueState,
    pub(super) exports: Exports,
}

impl OwnerState {
    /// Creates the state of a slot that was just won.
    pub(crate) fn new(won_at: Millis, missing: MissingDataWindow) -> Self {
        Self {
            last_tracked: 0,
            won_at,
            missing,
            unreported_requesters: vec![],
            lease: Lease::default(),
            log: None,
            subscribers: None,
            cached_digests: Vec::new(),
            disconnected_users: SmallMap::default(),
            workers: None,
            paged_reads: None,
            script: None,
            values: OwnerValueState::default(),
            exports: Exports::default(),
        }
    }

    /// Whether the slot was won recently while a node was missing.
    pub(crate) fn is_incomplete(&self, now: Millis) -> bool {
        now < self.missing.incomplete_until
    }

    /// Whether the slot was won recently while so many nodes were missing that only they may have the last acknowledged
    /// data. The local data is then not served as complete.
    pub(crate) fn may_miss_data(&self, now: Millis) -> bool {
        now < self.missing.committed_missing_until
    }

    /// Whether so many nodes were unreachable when the slot was won that only they may have some user records, and
    /// these nodes may still return.
    pub(crate) fn awaits_unreachable_replicas(&self, node: &NodeState, now: Millis) -> bool {
        (self.missing.committed_missing_until > self.won_at || node.cluster.may_miss_all_replicas())
            && now.since(self.won_at) < TOMBSTONE_RETENTION_MS
    }

    /// Whether an unreachable node may have any data that this node doesn't have. Unlike with `may_miss_data`, that
    /// data needn't be committed.
    pub(crate) fn may_miss_replica(&self, now: Millis) -> bool {
        !is_disabled(Rule::NoGapWhileIncomplete) && self.is_incomplete(now)
    }

    /// Whether the replication log has capacity for one more change.
    pub(crate) fn accepts_changes(&self) -> bool {
        self.log.as_deref().is_none_or(Log::has_capacity)
    }

    /// Whether any requester subscribes to a channel.
    pub(crate) fn has_subscribers(&self, channel: &Channel) -> bool {
        self.subscribers.as_deref().is_some_and(|subscribers| subscribers.has_subscribers(channel))
    }

    /// The requesters that subscribe to a channel.
    pub(crate) fn requesters(&self, channel: &Channel) -> RequesterNodes {
        let subscribers = self.subscribers.as_deref();
        subscribers.map(|it| it.requesters(channel).iter().copied().collect()).unwrap_or_default()
    }

    /// Returns the subscribers, so that `requester` can be added. Creates them if there are none yet.
    pub(crate) fn subscribers_for(
        &mut self,
        slot: Slot,
        requester: Incarnation,
        node: &mut NodeState,
    ) -> &mut Subscribers {
        node.pending.requesters.insert(requester);
        self.subscribers.get_or_insert_with(|| {
            node.pending.with_subscribers.insert(slot);
            Box::default()
        })
    }

    /// Finds an uncommitted publication, with the operations and queries that wait for it.
    pub(crate) fn find_uncommitted(
        &mut self,
        position: Position,
    ) -> Option<&mut UncommittedChange> {
        self.log.as_mut()?.find_uncommitted(position)
    }

    /// Whether the owner can append a change of its own.
    pub(crate) fn can_append(&self, node: &NodeState) -> bool {
        self.accepts_changes() && node.cluster.required_replicas() > 0
    }

    /// How many nodes store all committed changes, including this one.
    pub(crate) fn committed_replicas(&self) -> u8 {
        self.log.as_deref().map_or(1, Log::committed_replicas).min(255) as u8
    }
}

/// The owner's handle to a slot: its owner state and its data.
pub(crate) struct OwnedSlot<'a> {
    pub(crate) id: Slot,
    /// The epoch under which this node owns it.
    pub(crate) epoch: Epoch,
    pub(crate) state: &'a mut OwnerState,
    pub(super) replica: &'a mut Replica,
}

impl OwnedSlot<'_> {
    pub(crate) fn data(&self) -> Option<&SlotData> {
        self.replica.data()
    }

    pub(crate) fn log_mut(&mut self) -> Option<&mut Log> {
        self.state.log.as_deref_mut()
    }

    /// The slot and the term in which this node owns it.
    pub(crate) fn term(&self) -> SlotTerm {
        SlotTerm { slot: self.id, term: self.epoch.term }
    }

    /// The change range that ends with the next change. That must be a *tracked* change: one of an attribute, a
    /// subscription or an idempotency key.
    pub(crate) fn next_range(&mut self) -> ChangeRange {
        let Stamp { epoch, index: last } = self.next_stamp();
        let after = match std::mem::replace(&mut self.state.last_tracked, last) {
            0 => last - 1,
            tracked => tracked,
        };
        let (term, owner) = epoch.compact();
        ChangeRange { term, owner, after, last }
    }

    /// The epoch and the index of the next change.
    pub(crate) fn next_stamp(&self) -> Stamp {
        let owner =
            if is_disabled(Rule::IncarnationInEpoch) { Incarnation(0) } else { self.epoch.owner };
        let index = self.state.log.as_deref().map_or(0, Log::last) + 1;
        Stamp { epoch: Epoch { owner, ..self.epoch }, index }
    }
}
