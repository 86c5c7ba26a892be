//! The *decided* operations, whose outcome an owner knows: those that it has applied, and those that it has refused.
use std::collections::{BTreeMap, BTreeSet};

use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::message::OperationId;
use orbweb_protocol::small_map::SmallMap;

/// The maximum number of refused operations that are remembered per slot: as many as one requester may have pending.
const REFUSED_MAX: usize = 8_192;

/// What one owner has decided. None of it is replicated.
#[derive(Debug, Default)]
pub(crate) struct Decisions {
    /// For each requester, the first and the last number of a contiguous range of operations. This owner knows the
    /// outcome of each. Some changed nothing, so they aren't in the log.
    decided: SmallMap<Incarnation, (u64, u64)>,
    /// Operations on values that haven't run, although later operations on channels have. The next owner doesn't know
    /// that, and reports their outcome as unknown.
    overtaken: BTreeSet<OperationId>,
    /// Operations that were refused. If a duplicate of one is still in flight, it is refused again.
    refused: BTreeMap<OperationId, ErrorCode>,
}

impl Decisions {
    /// Records that the outcome of an operation is known. The requester's next operation can follow.
    pub(crate) fn mark_decided(&mut self, operation: OperationId) {
        self.overtaken.remove(&operation);
        let (first, last) = self.decided.get_or_default(operation.requester);
        if operation.number > *last + 1 {
            *first = operation.number;
        }
        *last = operation.number.max(*last);
    }

    /// Whether the outcome of an operation is known. If it isn't, an earlier owner may have refused the operation,
    /// which no other node knows.
    pub(super) fn is_decided(&self, operation: OperationId) -> bool {
        let decided = self.decided.get(&operation.requester);
        decided.is_some_and(|(first, last)| (*first..=*last).contains(&operation.number))
    }

    /// The number of a requester's last operation whose outcome is known here; 0 = none.
    pub(super) fn last_decided(&self, requester: Incarnation) -> u64 {
        self.decided.get(&requester).map_or(0, |(_, last)| *last)
    }

    /// Records that an operation on values is still to run, whichever later ones on channels are decided.
    pub(super) fn mark_overtaken(&mut self, operation: OperationId) {
        self.overtaken.insert(operation);
    }

    /// The number of a requester's first overtaken operation. Drops those below `lowest`, which it has given up.
    pub(super) fn first_overtaken(&mut self, requester: Incarnation, lowest: u64) -> Option<u64> {
        let id_of = |number| OperationId { requester, number };
        loop {
            let first = *self.overtaken.range(id_of(0)..=id_of(u64::MAX)).next()?;
            if first.number >= lowest {
                return Some(first.number);
            }
            self.overtaken.remove(&first);
        }
    }

    /// Records that an operation is refused permanently, and why.
    pub(crate) fn refuse(&mut self, operation: OperationId, code: ErrorCode) {
        self.refused.insert(operation, code);
        if self.refused.len() > REFUSED_MAX
            && let Some((evicted, _)) = self.refused.pop_first()
            && let Some((first, _)) = self.decided.get_mut(&evicted.requester)
        {
            *first = (evicted.number + 1).max(*first);
        }
    }

    /// Returns why an operation was refused, if it was. Also drops the requester's refusals below `lowest`, its oldest
    /// pending operation, because the requester has stopped waiting for those.
    pub(super) fn refusal(&mut self, operation: OperationId, lowest: u64) -> Option<ErrorCode> {
        let OperationId { requester, .. } = operation;
        let id_of = |number| OperationId { requester, number };
        while let Some((&obsolete, _)) = self.refused.range(id_of(0)..id_of(lowest)).next() {
            self.refused.remove(&obsolete);
        }
        self.refused.get(&operation).copied()
    }

    /// Drops the state of requesters that aren't live.
    pub(crate) fn retain_requesters(&mut self, is_live: impl Fn(Incarnation) -> bool) {
        self.overtaken.retain(|operation| is_live(operation.requester));
        self.decided.retain(|requester, _| is_live(*requester));
        self.refused.retain(|operation, _| is_live(operation.requester));
    }
}
