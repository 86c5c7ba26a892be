//! While the cluster has nodes with protocol version 4, a new owner appends to its replication log the values that it
//! has inherited from earlier owners. This module builds these changes.
use crate::data::slot_data::SNAPSHOT_PART_BYTES;
use crate::data::values::ValueTable;
use orbweb_protocol::ids::Epoch;
use orbweb_protocol::peer::{ReplySnapshot, ValuesSnapshot};
use orbweb_protocol::time::Millis;

/// The changes to append to the replication log, in this order:
///
/// 1. The operations that may have been executed. A follower may become the next owner, and must not execute them
///    again.
/// 2. The values that aren't known to be committed, under their existing stamps.
/// 3. The replies that are still valid, if the owner `trusts_replies`.
///
/// `trusts_replies` is false if the slot was won while so many nodes were missing that only they may have the last
/// acknowledged data. The cached replies may then be out of date.
pub(super) fn inherited_changes(
    table: &ValueTable,
    epoch: Epoch,
    trusts_replies: bool,
    now: Millis,
) -> Vec<ValuesSnapshot> {
    let mut builder = ChangeBuilder { epoch, changes: Vec::new(), bytes: 0 };
    let mut values =
        table.snapshot_entries(now).filter(|it| !it.committed && it.stamp.epoch < epoch).peekable();
    if values.peek().is_some() {
        for in_doubt in
            table.replies().snapshot_entries(now).map(|it| ReplySnapshot { reply: None, ..it })
        {
            builder.reserve(in_doubt.size_bytes()).replies.push(in_doubt);
        }
    }
    values.for_each(|value| builder.reserve(value.size_bytes()).values.push(value));
    if trusts_replies && table.epoch() < epoch {
        for reply in table.replies().snapshot_entries(now).filter(|it| it.reply.is_some()) {
            builder.reserve(reply.size_bytes()).replies.push(reply);
        }
    }
    builder.changes
}

/// Builds changes of about [`SNAPSHOT_PART_BYTES`] each.
struct ChangeBuilder {
    epoch: Epoch,
    changes: Vec<ValuesSnapshot>,
    /// The size of the last change.
    bytes: usize,
}

impl ChangeBuilder {
    /// Returns a change that has capacity for `bytes` more.
    fn reserve(&mut self, bytes: usize) -> &mut ValuesSnapshot {
        if self.changes.is_empty() || self.bytes + bytes > SNAPSHOT_PART_BYTES {
            self.changes.push(ValuesSnapshot::new(self.epoch));
            self.bytes = 0;
        }
        self.bytes += bytes;
        let last = self.changes.len() - 1;
        &mut self.changes[last]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweb_protocol::ids::Incarnation;
    use orbweb_protocol::message::OperationId;
    use orbweb_protocol::peer::ValueSnapshot;
    use orbweb_protocol::user::Stamp;
    use orbweb_protocol::value::{KeySpace, StoredValue, ValueKey, ValueReply};

    #[test]
    fn a_follower_never_has_a_result_without_knowing_of_its_operation() {
        let (epoch, now) = (|term| Epoch { term, owner: Incarnation(1) }, Millis(0));
        let operation = OperationId { requester: Incarnation(2), number: 1 };
        let key = ValueKey::new(KeySpace::Database(0), b"counter").unwrap();
        let mut original = ValuesSnapshot::new(epoch(1));
        original.values.push(ValueSnapshot {
            key: key.clone(),
            stamp: Stamp { epoch: epoch(1), index: 1 },
            // It fills a change by itself.
            value: Some(StoredValue::string(vec![0; SNAPSHOT_PART_BYTES].into(), None)),
            deleted_ago_ms: 0,
            committed: false,
            in_transaction: false,
        });
        original.replies.push(ReplySnapshot {
            operation,
            reply: Some(ValueReply::Conflict),
            ttl_ms: 1_000,
        });
        // In the second case, the owner of term 2 didn't know the reply, so the reply is invalid.
        for (last_term, is_valid) in [(1, true), (2, false)] {
            let (mut owner, mut follower) = (ValueTable::default(), ValueTable::default());
            owner.merge_part(&original, now);
            owner.merge_part(&ValuesSnapshot::new(epoch(last_term)), now);
            for change in inherited_changes(&owner, epoch(3), true, now) {
                follower.merge_part(&change, now);
                assert!(follower.replies().contains(operation), "after term {last_term}");
            }
            assert!(follower.state(&key, now).value.is_some());
            assert_eq!(follower.replies().get(operation).is_some(), is_valid);
        }
    }
}
