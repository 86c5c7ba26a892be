//! Merges a pulled snapshot into a slot's data.
use super::node_state::NodeState;
use super::state::SlotState;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{Epoch, Incarnation};
use orbweb_protocol::peer::{SlotSnapshot, TablePart};
use orbweb_protocol::time::Millis;

/// The result of merging a snapshot.
pub(crate) struct MergeResult {
    /// Whether the data has changed.
    pub(crate) changed: bool,
    /// Whether all of the snapshot could be applied to the local data.
    pub(crate) is_complete: bool,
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
        // two tables differently.
        let has_table = snapshot.extras.as_ref().is_some_and(|extras| extras.table_part.is_some());
        let table = self.data().map(|data| &data.values).filter(|_| has_table);
        if table.is_some_and(|table| !table.is_empty() || table.has_buffered_changes()) {
            node.journal.mark_for_rewrite(self.id);
        }
        node.journal.append_snapshot(&snapshot, from_owner);
        let owner_history = match snapshot.extras.as_ref().and_then(|it| it.table_part.as_ref()) {
            Some(TablePart::Last(version)) if from_owner => Some(version.history.clone()),
            _ => None,
        };
        let data = self.data_or_insert(&mut node.slots_with_data);
        let values_before = data.values.fingerprint();
        let (before, bytes) = (data.digest(), data.bytes());
        let is_applied = data.merge_from(snapshot, from_owner, now);
        // The owner's changes must continue its table.
        let has_gap = from_owner && has_table && data.values.buffered_epoch() == Some(promised);
        let is_complete = is_applied && !has_gap;
        node.memory.usage.record_resize(data, bytes);
        let result = MergeResult {
            changed: data.digest() != before,
            is_complete,
            epoch: data.max_epoch_of(&channels),
        };
        // A merge by key keeps uncommitted changes, which the owner may have dropped from the table that this node
        // reported before. So this node reports the merged table, too.
        if data.values.fingerprint() != values_before
            && owner_history.is_some_and(|history| data.values.extends(&history, promised.term))
        {
            self.handoff_mut().reported = None;
            node.pending.orphan_report.schedule_soon(now);
        }
        result
    }
}
