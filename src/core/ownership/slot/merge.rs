//! Merges a pulled snapshot into a slot's data.
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::handoff::ReportedReplica;
use super::node_state::NodeState;
use super::state::SlotState;
use crate::data::lazy_box::LazyBox;
use crate::data::values::ValueTable;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{Epoch, Incarnation};
use orbweb_protocol::peer::{SlotSnapshot, TablePart};
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::Stamp;

/// The result of merging a snapshot.
pub(crate) struct MergeResult {
    /// Whether the data has changed.
    pub(crate) changed: bool,
    /// Whether all of the snapshot could be applied to the local data.
    pub(crate) is_complete: bool,
    /// Whether this node, which neither owns nor claims the slot, has refused the snapshot's values.
    pub(crate) is_refused: bool,
    /// The highest epoch in the streams and records that the snapshot contains.
    pub(crate) epoch: Option<Epoch>,
}

impl SlotState {
    /// Merges a snapshot from a node into the local data.
    pub(crate) fn merge(
        &mut self,
        mut snapshot: SlotSnapshot,
        from: Incarnation,
        now: Millis,
        node: &mut NodeState,
    ) -> MergeResult {
        if let Some(log) = self.log() {
            log.limit_committed(&mut snapshot);
        }
        let streams = snapshot.streams.iter().map(|stream| &stream.channel);
        let users = snapshot.users.iter().map(|user| &user.user);
        let channels: Vec<Channel> = streams.chain(users).cloned().collect();
        let promised = self.promised();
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
        if table.is_some_and(|table| !table.is_empty() || table.has_buffered_changes())
            || has_values && !is_owner && !from_owner
        {
            node.journal.mark_for_rewrite(self.id);
        }
        node.journal.append_snapshot(&snapshot, from_owner);
        let data = self.data_or_insert(&mut node.slots_with_data);
        let (before, bytes) = (data.digest(), data.size());
        let is_refused =
            !is_owner && !install_values(&mut data.values, &mut snapshot, from_owner, now);
        let is_applied = data.merge_from(snapshot, from_owner, now);
        // The owner's changes must continue its table.
        let has_gap = !is_refused
            && from_owner
            && has_table
            && data.values.buffered_epoch() == Some(promised);
        let is_complete = is_applied && !has_gap;
        node.memory.usage.record_resize(data, bytes);
        let result = MergeResult {
            changed: data.digest() != before,
            is_complete,
            is_refused,
            epoch: data.max_epoch_of(&channels),
        };
        if is_refused && from_owner {
            // The owner may have pulled an equal table from a node that didn't know which changes are committed.
            let Stamp { epoch, index } = data.values.committed();
            let digest = xxh3_64_with_seed(&epoch.term.to_le_bytes(), data.digest() ^ index);
            self.handoff_mut().reported = Some(ReportedReplica { digest, owner_has_data: false });
            node.pending.orphan_report.schedule_soon(now);
        }
        result
    }
}

/// Moves the values of a snapshot into a follower's table. Returns false if they are refused: they aren't from the
/// owner, or the owner must merge this table first.
fn install_values(
    table: &mut LazyBox<ValueTable>,
    snapshot: &mut SlotSnapshot,
    from_owner: bool,
    now: Millis,
) -> bool {
    let Some(extensions) = snapshot.extensions.as_deref_mut() else { return true };
    let Some(values) = extensions.values.take() else { return true };
    let is_installed = match extensions.table_part.take() {
        _ if !from_owner => false,
        Some(TablePart::Last(version)) => table.install_table(&values, version, now),
        _ => {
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
