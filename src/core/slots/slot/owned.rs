//! The owner's state for a slot, besides that of the replication protocol. It is part of the role, so it is dropped as
//! soon as the slot is promised to another node.
use std::collections::{BTreeMap, VecDeque};
use std::ops::Deref;

use super::decisions::Decisions;
use super::exports::Exports;
use super::node_state::{Log, NodeState, Owner, Shared, SlotContext, Slots};
use super::results::OperationResult;
use super::running_script::RunningScript;
use super::sessions::OfflineTimers;
use crate::data::slot_data::SlotData;
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{Epoch, Incarnation, Slot};
use orbweb_protocol::message::OperationId;
use orbweb_protocol::peer::ChangeRange;
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::Stamp;
use orbweb_replication::Replica;
use orbweb_users::subscribers::{RequesterNodes, Subscribers};
use orbweb_values::paged_reads::PagedReads;
use orbweb_values::workers::IdleWorkers;

/// How long an owner keeps the tombstones of records for unreachable replicas: one day. Otherwise nodes that never
/// return would cost memory forever.
const TOMBSTONE_RETENTION_MS: u64 = 24 * 3_600_000;

/// An owner's state for a slot. Most slots of an idle node have none of it.
#[derive(Debug, Default)]
pub(crate) struct OwnerState {
    /// The index of the last change that has a `ChangeRange`; 0 = none.
    last_tracked: u64,
    /// Nodes whose interest is unknown: they didn't report it when the slot was won, or have departed since.
    pub(crate) unreported_requesters: Vec<Incarnation>,
    /// The requesters that subscribe to channels of the slot. `None` until the first one subscribes.
    pub(crate) subscribers: Option<Box<Subscribers>>,
    /// The digests that anti-entropy has asked for. They are valid until the slot changes; the scan then clears them.
    pub(crate) cached_digests: Vec<(Incarnation, RequesterDigests)>,
    /// For the first seconds of a continuation: the latest time of a publication that its subscribers have got.
    pub(super) delivered_times: BTreeMap<Channel, u64>,
    pub(super) offline_timers: OfflineTimers,
    /// The workers that wait for jobs or members. `None` while there are none.
    pub(crate) workers: Option<Box<IdleWorkers>>,
    /// The versions that large reads use. `None` while there are none.
    pub(crate) paged_reads: Option<Box<PagedReads>>,
    /// The script that writes to values wait for.
    pub(crate) script: Option<Box<RunningScript>>,
    pub(super) exports: Exports,
    /// `None` until the first operation.
    pub(super) decisions: Option<Box<Decisions>>,
    pub(crate) value_writes: ValueWrites,
}

/// The fingerprints of what an owner has for one requester in one slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct RequesterDigests {
    /// Its channels, and its clients in their presence.
    pub(super) interest: u64,
    /// The last positions of these channels, and the states of their users.
    pub(super) positions: u64,
    /// The member lists of these channels.
    pub(super) members: u64,
}

/// An owner's state for the writes of values.
#[derive(Debug, Default)]
pub(crate) struct ValueWrites {
    /// When this owner last committed one.
    pub(super) committed_at: Millis,
    /// Whether the journal has yet to record that commit.
    pub(super) has_new_commit: bool,
    /// The results that wait for a confirmation of the replica set: those of the writes that were in flight when it was
    /// chosen, or that followed a pause.
    pub(super) held_results: Vec<OperationResult>,
    /// The index of the first change of the last set that had to be confirmed again.
    pub(super) confirmed_set: Option<u64>,
    /// The operations whose early replies wait for a lease, each with the time at which it ran.
    pub(super) early_replies: VecDeque<(OperationId, Millis)>,
    /// The index at which the latest change in parts ends, and when it was made.
    pub(crate) last_large_change: (u64, Millis),
}

impl OwnerState {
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
        node.app.pending.requesters.insert(requester);
        self.subscribers.get_or_insert_with(|| {
            node.app.pending.with_subscribers.insert(slot);
            Box::default()
        })
    }
}

/// The owner's handle to a slot.
pub(crate) struct OwnedSlot<'a> {
    pub(crate) id: Slot,
    /// The epoch under which this node owns it.
    pub(crate) epoch: Epoch,
    pub(crate) owner: &'a mut Owner,
    pub(crate) state: &'a mut OwnerState,
    pub(super) replica: &'a mut Replica<Shared>,
}

impl<'a> From<orbweb_replication::OwnedSlot<'a, Shared>> for OwnedSlot<'a> {
    fn from(slot: orbweb_replication::OwnedSlot<'a, Shared>) -> Self {
        Self {
            id: slot.id,
            epoch: slot.epoch,
            owner: slot.owner,
            state: slot.app,
            replica: slot.replica,
        }
    }
}

impl<'a> OwnedSlot<'a> {
    /// The handle to a slot, if this node owns it.
    pub(crate) fn of(slots: &'a mut Slots, slot: Slot) -> Option<Self> {
        slots.owned(slot).map(Self::from)
    }

    /// The handle for the steps of the replication protocol.
    pub(crate) fn protocol(&mut self) -> orbweb_replication::OwnedSlot<'_, Shared> {
        let Self { id, epoch, owner, state, replica } = self;
        orbweb_replication::OwnedSlot { id: *id, epoch: *epoch, owner, app: state, replica }
    }

    pub(crate) fn data(&self) -> Option<&SlotData> {
        self.replica.data().map(Deref::deref)
    }

    /// Returns the log. Opens it first if the slot never had data.
    pub(crate) fn log_or_open(&mut self, cx: &mut SlotContext<'_>) -> &mut Log {
        self.protocol().ensure_log(cx);
        self.owner.log_mut().expect("it was just opened")
    }

    /// Whether an unreachable node may have any data that this node doesn't have. Unlike with `may_miss_data`, that
    /// data needn't be committed.
    pub(crate) fn may_miss_replica(&self, now: Millis) -> bool {
        !is_disabled(Rule::NoGapWhileIncomplete) && self.owner.is_incomplete(now)
    }

    /// Whether missing nodes may have whole streams and records that this owner lacks, however long ago they have failed.
    pub(super) fn is_in_outage(&self, node: &NodeState, now: Millis) -> bool {
        node.departures.outages.affect(self.id, now)
    }

    /// Whether so many nodes were unreachable when the slot was won that only they may have some user records, and
    /// these nodes may still return.
    pub(super) fn awaits_unreachable_replicas(&self, node: &NodeState, now: Millis) -> bool {
        let won_at = self.owner.won_at();
        let may_be_all_replicas = node.cluster.absent.len() >= node.cluster.replication_factor();
        (self.owner.may_miss_data(won_at) || may_be_all_replicas)
            && now.since(won_at) < TOMBSTONE_RETENTION_MS
            || self.is_in_outage(node, now)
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
        self.owner.next_stamp(self.epoch)
    }
}
