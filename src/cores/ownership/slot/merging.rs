//! Takes in a copy of a slot that this node has pulled.
use super::host::SlotHost;
use super::state::SlotState;
use crate::protocol::channel::Channel;
use crate::protocol::ids::{Epoch, Incarnation};
use crate::protocol::peer::SlotCopy;
use crate::protocol::time::Millis;

/// The result of merging a copy.
pub(crate) struct MergedCopy {
    /// Whether the data has changed.
    pub(crate) changed: bool,
    /// Whether all of the copy fitted to what was here.
    pub(crate) whole: bool,
    /// The highest epoch in the streams and records that it names.
    pub(crate) epoch: Option<Epoch>,
}

impl SlotState {
    /// Merges a copy from a node with what is held.
    pub(crate) fn merge(
        &mut self,
        mut copy: SlotCopy,
        from: Incarnation,
        now: Millis,
        node: &mut SlotHost,
    ) -> MergedCopy {
        if let Some(log) = self.log() {
            log.keep_waiting(&mut copy);
        }
        let streams = copy.streams.iter().map(|stream| &stream.channel);
        let users = copy.users.iter().map(|user| &user.user);
        let channels: Vec<Channel> = streams.chain(users).cloned().collect();
        let promised = self.promised();
        let owner = promised.owner == from;
        // The disk knows less of what is committed, and may lack early changes. So it could merge two tables differently.
        let has_table = copy.rare.as_ref().is_some_and(|rare| rare.table_part.is_some());
        let table = self.holding().map(|holding| &holding.values).filter(|_| has_table);
        if table.is_some_and(|table| !table.is_empty() || table.has_early_changes()) {
            node.journal.mark(self.id);
        }
        node.journal.copy(&copy, owner);
        let holding = self.hold(&mut node.held);
        let (before, bytes) = (holding.digest(), holding.bytes());
        let fits = holding.merge_from(copy, owner, now);
        // The owner's changes must continue its table.
        let has_gap = owner && has_table && holding.values.early_epoch() == Some(promised);
        let whole = fits && !has_gap;
        node.memory.usage.note(holding, bytes);
        MergedCopy {
            changed: holding.digest() != before,
            whole,
            epoch: holding.epoch_of(&channels),
        }
    }
}
