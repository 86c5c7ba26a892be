//! The operations whose outcome an owner knows: those that it has taken, and those that it has refused.
use super::Log;
use crate::protocol::codes::ErrorCode;
use crate::protocol::ids::Incarnation;
use crate::protocol::message::OperationId;

/// Refused operations remembered for a slot: as many as one gateway may wait for.
const REFUSED_MAX: usize = 8_192;

impl Log {
    /// Notes that the outcome of an operation is known. The gateway's next operation can follow.
    pub(crate) fn mark_decided(&mut self, operation: OperationId) {
        let (first, last) = self.decided.get_or_default(operation.gateway);
        if operation.number > *last + 1 {
            *first = operation.number;
        }
        *last = operation.number.max(*last);
    }

    /// Whether the outcome of an operation is known. If it isn't, an earlier owner may have refused the
    /// operation, which nobody else knows.
    pub(crate) fn is_decided(&self, operation: OperationId) -> bool {
        let decided = self.decided.get(&operation.gateway);
        decided.is_some_and(|(first, last)| (*first..=*last).contains(&operation.number))
    }

    /// The last of a gateway's operations whose outcome is known here; 0 = none.
    pub(crate) fn last_decided(&self, gateway: Incarnation) -> u64 {
        self.decided.get(&gateway).map_or(0, |(_, last)| *last)
    }

    /// Notes that an operation is refused for good, and why.
    pub(crate) fn refuse(&mut self, operation: OperationId, code: ErrorCode) {
        self.refused.insert(operation, code);
        if self.refused.len() > REFUSED_MAX
            && let Some((evicted, _)) = self.refused.pop_first()
            && let Some((first, _)) = self.decided.get_mut(&evicted.gateway)
        {
            *first = (evicted.number + 1).max(*first);
        }
    }

    /// Why an operation was refused, if it was. Also forgets the gateway's refusals before `lowest`: the
    /// gateway doesn't wait for those any more.
    pub(crate) fn refusal(&mut self, operation: OperationId, lowest: u64) -> Option<ErrorCode> {
        let OperationId { gateway, .. } = operation;
        let id_of = |number| OperationId { gateway, number };
        while let Some((&obsolete, _)) = self.refused.range(id_of(0)..id_of(lowest)).next() {
            self.refused.remove(&obsolete);
        }
        self.refused.get(&operation).copied()
    }

    /// Forgets the numbers of gateways that are not `is_live`.
    pub(crate) fn retain_gateways(&mut self, is_live: impl Fn(Incarnation) -> bool) {
        self.decided.retain(|gateway, _| is_live(*gateway));
        self.refused.retain(|operation, _| is_live(operation.gateway));
    }
}
