//! Keeps the replicas of a large slot current without a copy of its table: decides which slots are large, and applies
//! the changes that a replica gets late. These are the recent changes of another node, and those that a follower has
//! buffered during a copy.
use std::sync::Arc;

use super::{AnySlot, update};
use crate::mutant::{Rule, is_disabled};
use crate::slot::followed::FollowedSlot;
use crate::slot::journal::Journal;
use crate::slot::node_state::{NodeState, SlotContext};
use orbweb_protocol::ids::{Incarnation, Slot};
use orbweb_protocol::peer::{
    Change, KnownTable, RecentChange, SlotSnapshot, TableChange, TablePart,
};
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::Stamp;
use orbweb_replication::Disk;

/// A slot needs spare replicas only if it has this many times the values of the node's average slot. Evenly sharded
/// values would otherwise all get them.
const AVERAGE_FACTOR: u64 = 4;

/// The result of a part of a snapshot that has changes instead of values.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum CatchUp {
    /// More parts follow.
    Continues,
    /// The table includes that of the sender.
    Complete,
    /// This node needs the whole table after all.
    Incomplete,
    /// This node takes values only from the slot's owner.
    Refused,
}

impl AnySlot<'_> {
    /// Decides whether the slot needs spare replicas. An owner then assigns its followers again.
    pub(crate) fn classify_size(&mut self, now: Millis, node: &mut NodeState) {
        let large_bytes = node.app.memory.value_settings.large_slot_bytes;
        if let Some(bytes) = large_bytes {
            update(&mut self.0.replica, &mut node.app.memory.usage, |data| {
                data.values.existing_mut().map(|table| table.set_large_bytes(bytes))
            });
        }
        let Some(table) = self.data().map(|data| &data.values) else { return };
        let is_above_average = || {
            let cluster = &node.cluster;
            let replicas = usize::from(cluster.placement.slots()) * cluster.replication_factor();
            let average = node.app.memory.usage.breakdown.values
                / (replicas / cluster.view.storing_len().max(1)).max(1) as u64;
            table.bytes() as u64 >= AVERAGE_FACTOR * average || large_bytes.is_some()
        };
        if table.is_large() && is_above_average() {
            self.0.set_large(true, now, node);
        } else if table.has_shrunk() {
            self.0.set_large(false, now, node);
        }
    }

    /// Takes the changes out of a part of a snapshot, and applies them. `None` if it is another kind of part.
    pub(super) fn catch_up(
        &mut self,
        snapshot: &mut SlotSnapshot,
        from: Incarnation,
        now: Millis,
        node: &mut NodeState,
    ) -> Option<CatchUp> {
        let extensions = snapshot.extensions.as_deref_mut()?;
        let is_catch_up = |it: &mut _| matches!(it, TablePart::Changes(_) | TablePart::Omitted(_));
        let part = extensions.table_part.take_if(is_catch_up)?;
        let (slot, owner) = (self.0.id, self.0.promised().owner);
        let epoch = extensions.values.take().map(|values| values.epoch);
        let result =
            update(&mut self.0.replica, &mut node.app.memory.usage, |data| match (part, epoch) {
                _ if owner != node.me && owner != from => CatchUp::Refused,
                (TablePart::Changes(changes), _) => {
                    for RecentChange { change, age_ms } in changes {
                        if data.values.try_apply(&change, now - age_ms) {
                            node.app.journal.append_late_change(
                                slot,
                                change,
                                age_ms,
                                &mut node.disk,
                            );
                        }
                    }
                    CatchUp::Continues
                }
                (TablePart::Omitted(version), Some(epoch)) => {
                    data.values.apply_buffered(0, |_, _| {});
                    match data.values.includes(KnownTable { epoch, version }, owner != node.me) {
                        true => CatchUp::Complete,
                        false => CatchUp::Incomplete,
                    }
                }
                _ => CatchUp::Incomplete,
            });
        let result = result.unwrap_or(CatchUp::Incomplete);
        if result != CatchUp::Complete {
            // A node that knows an operation's number must have its effects.
            snapshot.applied.clear();
        }
        Some(result)
    }
}

impl FollowedSlot<'_> {
    /// Applies a follower's buffered changes with about this many keys and members; `None` = those of one step.
    pub(in crate::slot) fn apply_buffered(
        &mut self,
        entries: Option<usize>,
        cx: &mut SlotContext<'_>,
    ) {
        let (now, node) = (cx.now, &mut *cx.node);
        let committed = self.follower.committed();
        let (slot, epoch) = (self.id, self.epoch);
        update(self.replica, &mut node.app.memory.usage, |data| {
            let Some(table) = data.values.existing_mut() else { return };
            let entries = entries.unwrap_or(table.step_entries());
            table.apply_buffered(entries, |change, at| {
                node.app.journal.append_late_change(slot, change, now.since(at), &mut node.disk)
            });
            let index = table.last_index(epoch);
            if (1..=committed).contains(&index) {
                table.commit(Stamp { epoch, index });
            }
        });
    }
}

impl Journal {
    /// A replay applies changes only in the order of the disk. So one that had to wait for others is appended again.
    /// Its TTLs then count from the time of that record, and must not include the `age_ms` that have passed.
    fn append_late_change(
        &mut self,
        slot: Slot,
        change: TableChange,
        age_ms: u64,
        disk: &mut Disk,
    ) {
        if !self.enabled || is_disabled(Rule::JournalLateChanges) {
            return;
        }
        let (stamp, change) = match change {
            // A replay doesn't use the index of a takeover.
            TableChange::TakeOver(epoch, base) => {
                (Stamp { epoch, index: 1 }, Change::TakeOverValues { epoch, base })
            }
            TableChange::Values(mut change, lowest_pending, link) => {
                Arc::make_mut(&mut change).age(age_ms);
                let stamp = Stamp { epoch: change.epoch, index: link.index };
                (stamp, Change::Values { change, lowest_pending, link: Some(link) })
            }
        };
        self.append_change(slot, stamp, 0, &Arc::new(change), disk);
    }
}
