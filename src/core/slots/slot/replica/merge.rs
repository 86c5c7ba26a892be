//! Adds data that isn't in the replication log to a replica: a pulled snapshot, or the data of a disk. Also removes the
//! detached publications that a merge leaves behind.
use std::collections::{BTreeSet, HashSet};

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::catch_up::CatchUp;
use super::{AnySlot, update};
use crate::data::slot_data::{AssembledPart, NewPublication, SlotData};
use crate::mutant::{Rule, is_disabled};
use crate::slot::followed::FollowedSlot;
use crate::slot::node_state::{NodeState, Shared, SlotContext};
use crate::slot::owned::OwnedSlot;
use crate::slot::pending_changes::PendingChanges;
use crate::slot::waiters::limit_committed;
use orbweb_primitives::lazy_box::LazyBox;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{Incarnation, Slot};
use orbweb_protocol::peer::SlotSnapshot;
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::Stamp;
use orbweb_replication::{Merged, Replica};
use orbweb_streams::stream::Stream;
use orbweb_values::table::ValueTable;

impl AnySlot<'_> {
    /// Merges a snapshot from a node into the local data.
    pub(crate) fn merge(
        &mut self,
        AssembledPart { mut snapshot, table: assembled }: AssembledPart,
        from: Incarnation,
        now: Millis,
        node: &mut NodeState,
    ) -> Merged {
        // An owner has no detached publications.
        let is_from_non_owner = !snapshot.detached.is_empty();
        let before = self.0.replica.open(self.0.id, node).data.digest();
        let catch_up = self.catch_up(&mut snapshot, from, now, node);
        if let Some(log) = self.0.log() {
            limit_committed(log, &mut snapshot);
        }

        let streams = snapshot.streams.iter().map(|stream| &stream.channel);
        let users = snapshot.users.iter().map(|user| &user.user);
        let channels: Vec<Channel> = streams.chain(users).cloned().collect();
        let promised = self.0.promised();
        let from_owner = promised.owner == from;

        // The disk knows less about what is committed, and may be missing out-of-order changes. So a replay could merge
        // two value tables differently.
        let has_table =
            snapshot.extensions.as_ref().is_some_and(|extensions| extensions.table_part.is_some());
        let table = self.data().map(|data| &data.values).filter(|_| has_table);
        let is_owner = promised.owner == node.me;
        // A replay would also merge the values that a follower refuses.
        let has_values =
            snapshot.extensions.as_ref().is_some_and(|extensions| extensions.values.is_some());
        if assembled.is_some()
            || table.is_some_and(|table| !table.is_empty() || table.has_buffered_changes())
            || has_values && !is_owner && !from_owner
        {
            node.app.journal.mark_for_rewrite(self.0.id);
        }
        node.app.journal.append_snapshot(&snapshot, from_owner, &mut node.disk);

        let stored = self.0.replica.open(self.0.id, node);
        let last_merge = stored.data.values.merge_id();
        let ends_table = has_table || assembled.is_some() || catch_up == Some(CatchUp::Complete);
        let mut part = AssembledPart { snapshot, table: assembled };
        let result = stored.update(&mut node.app.memory.usage, |data| {
            let is_refused = catch_up == Some(CatchUp::Refused)
                || !is_owner && !install_values(&mut data.values, &mut part, from_owner, now);
            let is_applied = data.merge_from(part, from_owner, now);

            node.app.counters.value_conflicts +=
                data.values.existing_mut().map_or(0, ValueTable::take_conflicts);

            // The owner's changes must continue its table.
            let has_gap = !is_refused
                && from_owner
                && ends_table
                && data.values.buffered_epoch() == Some(promised)
                && !data.values.is_catching_up();
            let lacks_values = catch_up == Some(CatchUp::Incomplete);
            Merged {
                has_changed: data.digest() != before,
                is_complete: is_applied && !has_gap && !lacks_values,
                lacks_registered_data: lacks_values,
                refused_as: is_refused.then(|| refused_digest(data)),
                is_from_non_owner,
                epoch: data.max_epoch_of(&channels),
            }
        });

        let merge = stored.data.values.merge_id();
        node.app.counters.values_merged +=
            u64::from(is_owner && merge.is_some() && merge != last_merge);

        if ends_table && !is_owner {
            self.classify_size(now, node);
        }
        result
    }

    /// Makes the data of a disk the slot's data. The slot has none yet.
    pub(crate) fn restore_data(&mut self, restored: SlotData, node: &mut NodeState) {
        debug_assert!(self.data().is_none(), "{:?} is restored twice", self.0.id);
        self.0
            .replica
            .open(self.0.id, node)
            .update(&mut node.app.memory.usage, |data| *data = restored);
    }

    /// Drops detached publications from before the current epoch. Call this only if the epoch's owner has all data that
    /// was here, and this node has all of the owner's data. The owner has then appended those publications again, and
    /// may have evicted them since. Detached publications from the owner's replication log are kept, because they count
    /// as stored.
    pub(crate) fn drop_reappended(&mut self, node: &mut NodeState) {
        let (slot, promised) = (self.0.id, self.0.promised());
        let (follower, replica) = match self.0.followed() {
            Some(followed) => (Some(&*followed.app), followed.replica),
            None => (None, &mut self.0.replica),
        };
        drop_detached(replica, slot, node, |data| {
            let in_owner_log: HashSet<_> =
                follower.into_iter().flat_map(PendingChanges::pending_publications).collect();
            data.drop_detached(|channel, position| {
                position.epoch.epoch < promised && !in_owner_log.contains(&(channel, position))
            });
        });
    }
}

impl OwnedSlot<'_> {
    /// Adds a snapshot that the claim has made, before the log opens.
    pub(in crate::slot) fn add_snapshot(
        &mut self,
        snapshot: SlotSnapshot,
        cx: &mut SlotContext<'_>,
    ) {
        assert!(self.owner.log().is_none(), "{:?} changes beside its log", self.id);
        cx.node.app.journal.append_snapshot(&snapshot, false, &mut cx.node.disk);
        let stored = self.replica.open(self.id, cx.node);
        stored
            .update(&mut cx.node.app.memory.usage, |data| data.merge_from(snapshot, false, cx.now));
    }

    /// Records in the values that this owner continues them without a registered replica. Like a merge, that isn't a
    /// change of the log: followers get it with a snapshot.
    pub(in crate::slot) fn record_unclean_failover(&mut self, cx: &mut SlotContext<'_>) {
        let epoch = self.epoch;
        update(self.replica, &mut cx.node.app.memory.usage, |data| {
            data.record_unclean_failover(epoch)
        });
        cx.node.app.journal.mark_for_rewrite(self.id);
    }

    /// Appends detached publications again. Each keeps its idempotency key, which followers wouldn't know otherwise.
    pub(in crate::slot) fn reappend_detached(&mut self, cx: &mut SlotContext<'_>) {
        let mut detached = Vec::new();
        drop_detached(self.replica, self.id, cx.node, |data| detached = data.take_detached(cx.now));
        let channels: BTreeSet<Channel> = detached.iter().map(|(it, ..)| it.clone()).collect();
        for (channel, options, entry) in detached {
            cx.node.app.counters.publications_reappended += 1;
            let key = self.open_data(cx.node).idempotency_keys().find(entry.operation).cloned();
            let new =
                NewPublication::new(channel, options, entry.operation, entry.publication.message);
            self.propose_publication(NewPublication { key, ..new }, cx);
        }

        // A follower that took over with these publications, but before its snapshot, would deliver them.
        for channel in channels {
            let gaps = self.data().and_then(|data| data.stream(&channel)).map(Stream::listed_gaps);
            if let Some(gaps) = gaps.filter(|_| !is_disabled(Rule::ReplicateGaps)) {
                self.propose_gaps(&channel, gaps, None, cx);
            }
        }
    }
}

/// Moves the values of a snapshot into a follower's table. Returns false if they are refused: they aren't from the
/// owner, or the owner must merge this table first.
fn install_values(
    table: &mut LazyBox<ValueTable>,
    part: &mut AssembledPart,
    from_owner: bool,
    now: Millis,
) -> bool {
    let (whole, snapshot) = (part.take_table(now), &mut part.snapshot);
    let is_installed = match (whole, snapshot.extensions.as_mut().and_then(|it| it.values.take())) {
        (None, None) => true,
        _ if !from_owner => false,
        (Some(owners), _) => table.install_table(*owners, now),
        (None, Some(values)) => {
            table.merge_part(&values, now);
            true
        }
    };
    if !is_installed {
        // A node that knows an operation's number must have its effects.
        snapshot.applied.clear();
    }
    is_installed
}

impl FollowedSlot<'_> {
    /// Drops the detached publications that the streams make redundant. Call this only if the streams match the owner's.
    pub(in crate::slot) fn drop_redundant_detached(&mut self, now: Millis, node: &mut NodeState) {
        drop_detached(self.replica, self.id, node, |data| data.drop_redundant_detached(now));
    }
}

/// Runs `drop` if there are detached publications. The journal can't express their removal, so the slot is rewritten.
fn drop_detached(
    replica: &mut Replica<Shared>,
    slot: Slot,
    node: &mut NodeState,
    drop: impl FnOnce(&mut SlotData),
) {
    let Some(stored) = replica.data_mut().filter(|it| it.has_detached()) else { return };
    let before = stored.detached_count();
    stored.update(&mut node.app.memory.usage, drop);
    if stored.detached_count() != before {
        node.app.journal.mark_for_rewrite(slot);
    }
}

/// The digest under which a replica is reported that has refused values. It includes what is committed: the owner may have
/// pulled an equal table from a node that didn't know that.
fn refused_digest(data: &SlotData) -> u64 {
    let Stamp { epoch, index } = data.values.committed();
    xxh3_64_with_seed(&epoch.term.to_le_bytes(), data.digest() ^ index)
}
