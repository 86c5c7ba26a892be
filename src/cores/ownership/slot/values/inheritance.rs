//! While the cluster has nodes of version 4, a new owner logs the values that it has taken over from earlier ones. This
//! module makes these changes.
use crate::ownership::data::holding::COPY_BYTES;
use crate::ownership::data::values::ValueTable;
use crate::protocol::ids::Epoch;
use crate::protocol::peer::{ReplyCopy, ValuesCopy};
use crate::protocol::time::Millis;

/// The changes to log, in this order:
///
/// 1. The operations that may have run. A follower may become the next owner, and must not run them again.
/// 2. The values that aren't known to be committed, under the stamps that they have.
/// 3. The replies that count, if the owner `vouches` for them.
pub(super) fn inherited(
    table: &ValueTable,
    epoch: Epoch,
    vouches: bool,
    now: Millis,
) -> Vec<ValuesCopy> {
    let mut changes = InheritedChanges { epoch, done: Vec::new(), bytes: 0 };
    let mut values =
        table.copies(now).filter(|it| !it.committed && it.stamp.epoch < epoch).peekable();
    if values.peek().is_some() {
        for doubt in table.replies().copies(now).map(|it| ReplyCopy { reply: None, ..it }) {
            changes.room(doubt.bytes()).replies.push(doubt);
        }
    }
    values.for_each(|value| changes.room(value.bytes()).values.push(value));
    if vouches && table.epoch() < epoch {
        for reply in table.replies().copies(now).filter(|it| it.reply.is_some()) {
            changes.room(reply.bytes()).replies.push(reply);
        }
    }
    changes.done
}

/// Changes of about [`COPY_BYTES`] each, while they are made.
struct InheritedChanges {
    epoch: Epoch,
    done: Vec<ValuesCopy>,
    /// The bytes of the last one.
    bytes: usize,
}

impl InheritedChanges {
    /// A change that has room for so many bytes more.
    fn room(&mut self, bytes: usize) -> &mut ValuesCopy {
        if self.done.is_empty() || self.bytes + bytes > COPY_BYTES {
            self.done.push(ValuesCopy::new(self.epoch));
            self.bytes = 0;
        }
        self.bytes += bytes;
        let last = self.done.len() - 1;
        &mut self.done[last]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::ids::Incarnation;
    use crate::protocol::message::OperationId;
    use crate::protocol::peer::ValueCopy;
    use crate::protocol::user::Stamp;
    use crate::protocol::value::{KeySpace, StoredValue, ValueKey, ValueReply};

    #[test]
    fn a_follower_never_has_a_result_without_knowing_of_its_operation() {
        let (epoch, now) = (|term| Epoch { term, owner: Incarnation(1) }, Millis(0));
        let operation = OperationId { gateway: Incarnation(2), number: 1 };
        let key = ValueKey::new(KeySpace::Database(0), b"counter").unwrap();
        let mut made = ValuesCopy::new(epoch(1));
        made.values.push(ValueCopy {
            key: key.clone(),
            stamp: Stamp { epoch: epoch(1), index: 1 },
            // It fills a change by itself.
            value: Some(StoredValue { bytes: vec![0; COPY_BYTES].into(), ttl_ms: None }),
            gone_ms: 0,
            committed: false,
            in_transaction: false,
        });
        made.replies.push(ReplyCopy {
            operation,
            reply: Some(ValueReply::Outdated),
            ttl_ms: 1_000,
        });
        // In the second case, the owner of term 2 didn't know the reply, so it no longer counts.
        for (last_term, counts) in [(1, true), (2, false)] {
            let (mut owner, mut follower) = (ValueTable::default(), ValueTable::default());
            owner.merge_part(&made, now);
            owner.merge_part(&ValuesCopy::new(epoch(last_term)), now);
            for change in inherited(&owner, epoch(3), true, now) {
                follower.merge_part(&change, now);
                assert!(follower.replies().has(operation), "after term {last_term}");
            }
            assert!(follower.state(&key, now).value.is_some());
            assert_eq!(follower.replies().of(operation).is_some(), counts);
        }
    }
}
