//! A slot as its owner sees it. The owner's notes beside the data are a part of its role, so they are gone as soon as
//! the slot is promised to another node.
use std::collections::{BTreeMap, BTreeSet};

use super::attendance::Away;
use super::audience::{Audience, Gateways};
use super::host::SlotHost;
use super::lease::Lease;
use super::log::{Log, WaitingChange};
use super::state::hold;
use super::values::{FreeWorkers, ValueNotes};
use crate::mutant::{Rule, without};
use crate::ownership::cluster::departures::Missing;
use crate::ownership::data::holding::Holding;
use crate::protocol::channel::Channel;
use crate::protocol::ids::{Epoch, Incarnation, Position, Slot};
use crate::protocol::peer::{ChangeRange, SlotTerm};
use crate::protocol::time::Millis;

/// For how long an owner keeps the tombstones of records for missing holders: a day. Nodes that are gone for good would
/// otherwise cost memory for ever.
const AWAITED_MS: u64 = 24 * 3_600_000;

/// An owner's notes on a slot. Most slots of an idle node have neither a log nor an audience.
#[derive(Debug)]
pub(crate) struct Owned {
    /// The index that the next change of the slot gets.
    next: u64,
    /// The index of the last change that has a range; 0 = none.
    tracked: u64,
    /// When this node won the slot.
    pub(crate) won: Millis,
    /// Until when this owner may not know everything.
    pub(crate) missing: Missing,
    /// Nodes that hadn't told their interest when the slot was won, and still haven't.
    pub(crate) unheard: Vec<Incarnation>,
    pub(crate) lease: Lease,
    /// `None` while the slot is empty.
    pub(crate) log: Option<Box<Log>>,
    /// The gateways that want channels of the slot. `None` until the first one comes.
    pub(crate) audience: Option<Box<Audience>>,
    /// Users without a connection, by inbox.
    pub(crate) away: BTreeMap<Channel, Away>,
    /// The workers that wait for jobs. `None` while there are none.
    pub(crate) workers: Option<Box<FreeWorkers>>,
    pub(crate) values: ValueNotes,
}

impl Owned {
    /// The state of a slot that was just won.
    pub(crate) fn new(won: Millis, missing: Missing) -> Self {
        Self {
            next: 1,
            tracked: 0,
            won,
            missing,
            unheard: vec![],
            lease: Lease::default(),
            log: None,
            audience: None,
            away: BTreeMap::new(),
            workers: None,
            values: ValueNotes::default(),
        }
    }

    /// The epoch and the index that the next change gets, if the slot is owned under `epoch`.
    pub(crate) fn peek_index(&self, mut epoch: Epoch) -> (Epoch, u64) {
        if without(Rule::IncarnationInEpoch) {
            epoch.owner = Incarnation(0);
        }
        (epoch, self.next)
    }

    /// Whether the slot was won a moment ago while a node was missing.
    pub(crate) fn is_incomplete(&self, now: Millis) -> bool {
        now < self.missing.incomplete_until
    }

    /// Whether the slot was won a moment ago while so many nodes were missing that only they may hold the last
    /// acknowledged data. Then the data here isn't shown as complete.
    pub(crate) fn may_lack_data(&self, now: Millis) -> bool {
        now < self.missing.lacking_until
    }

    /// Whether the slot was won without so many nodes that only they may hold some records, and these may still come back.
    pub(crate) fn awaits_holders(&self, node: &SlotHost, now: Millis) -> bool {
        (self.missing.lacking_until > self.won || node.outlook.may_miss_all_holders())
            && now.since(self.won) < AWAITED_MS
    }

    /// Whether a missing node may hold something that isn't known here.
    pub(crate) fn may_miss_a_holder(&self, now: Millis) -> bool {
        !without(Rule::NoVerdictWhileIncomplete) && self.is_incomplete(now)
    }

    /// Whether the slot takes one more change.
    pub(crate) fn takes_changes(&self) -> bool {
        self.log.as_deref().is_none_or(Log::has_room)
    }

    /// Whether any gateway wants a channel.
    pub(crate) fn wants(&self, channel: &Channel) -> bool {
        self.audience.as_deref().is_some_and(|audience| audience.wants(channel))
    }

    /// The gateways that want a channel.
    pub(crate) fn gateways(&self, channel: &Channel) -> Gateways {
        let audience = self.audience.as_deref();
        audience.map(|it| it.gateways(channel).iter().copied().collect()).unwrap_or_default()
    }

    /// The audience. It is made if there is none yet.
    pub(crate) fn audience_mut(&mut self, slot: Slot, node: &mut SlotHost) -> &mut Audience {
        self.audience.get_or_insert_with(|| {
            node.agenda.heard.insert(slot);
            Box::default()
        })
    }

    /// Finds a publication that waits to be committed, with the gateways and requests that wait for it.
    pub(crate) fn waiting_for(&mut self, position: Position) -> Option<&mut WaitingChange> {
        self.log.as_mut()?.waiting_for(position)
    }

    /// Whether the owner can make a change by itself now.
    pub(crate) fn may_log(&self, node: &SlotHost) -> bool {
        self.takes_changes() && node.outlook.required() > 0
    }

    /// How many nodes hold what is committed, this one included.
    pub(crate) fn copies(&self) -> u8 {
        self.log.as_deref().map_or(1, Log::committed_copies).min(255) as u8
    }
}

/// See the module.
pub(crate) struct OwnedSlot<'a> {
    pub(crate) id: Slot,
    /// The epoch under which this node owns it.
    pub(crate) epoch: Epoch,
    pub(crate) notes: &'a mut Owned,
    pub(super) holding: &'a mut Option<Box<Holding>>,
}

impl OwnedSlot<'_> {
    pub(crate) fn holding(&self) -> Option<&Holding> {
        self.holding.as_deref()
    }

    pub(crate) fn holding_mut(&mut self) -> Option<&mut Holding> {
        self.holding.as_deref_mut()
    }

    /// The holding. It is made if there is none yet, and noted among those that are `held`.
    pub(crate) fn hold(&mut self, held: &mut BTreeSet<Slot>) -> &mut Holding {
        hold(self.id, self.holding, held)
    }

    pub(crate) fn log_mut(&mut self) -> Option<&mut Log> {
        self.notes.log.as_deref_mut()
    }

    /// The log, to change it, and the data.
    pub(crate) fn log_and_holding(&mut self) -> Option<(&mut Log, &Holding)> {
        self.notes.log.as_deref_mut().zip(self.holding.as_deref())
    }

    /// The slot and the term in which this node owns it.
    pub(crate) fn term(&self) -> SlotTerm {
        SlotTerm { slot: self.id, term: self.epoch.term }
    }

    /// The range of the next change, which must be a tracked one. Nodes of version 4 know no ranges.
    pub(crate) fn next_range(&mut self, node: &SlotHost) -> Option<ChangeRange> {
        let (epoch, last) = self.notes.peek_index(self.epoch);
        let is_known = !node.outlook.has_older_nodes;
        let after =
            match std::mem::replace(&mut self.notes.tracked, if is_known { last } else { 0 }) {
                0 => last - 1,
                tracked => tracked,
            };
        let (term, owner) = epoch.short();
        is_known.then_some(ChangeRange { term, owner, after, last })
    }

    /// Takes the index of the next change, and returns it with the epoch.
    pub(crate) fn next_index(&mut self) -> (Epoch, u64) {
        let next = self.notes.peek_index(self.epoch);
        self.notes.next += 1;
        next
    }
}
