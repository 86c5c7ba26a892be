//! The replies that operations on values got. A gateway sends an operation again until it is answered, also to the next
//! owner, and must get the first reply: otherwise a counter would count twice, or a caller would find its own lock taken.
//!
//! Replies are a part of the table. If two tables are merged key by key, only the replies of the later one count. Of the
//! other operations it is only known that they may have run.
use crate::protocol::ids::Epoch;
use crate::protocol::message::OperationId;
use crate::protocol::peer::{ReplyCopy, ValuesCopy};
use crate::protocol::time::{Millis, PARKED_MS};
use crate::protocol::value::ValueReply;
use crate::small_map::SmallMap;

/// How long a reply is kept. The operation's sender has given up by then.
pub const REPLY_MS: u64 = 2 * PARKED_MS;

#[derive(Clone, Debug)]
struct KeptReply {
    reply: Option<ValueReply>,
    until: Millis,
}

impl KeptReply {
    fn weight(&self) -> usize {
        size_of::<(OperationId, Self)>() + self.reply.as_ref().map_or(0, ValueReply::bytes)
    }
}

/// The replies of a table, by operation.
#[derive(Clone, Debug)]
pub struct KeptReplies {
    by_operation: SmallMap<OperationId, KeptReply>,
    bytes: usize,
}

impl KeptReplies {
    pub(super) const fn new() -> Self {
        Self { by_operation: SmallMap::new(), bytes: 0 }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_operation.is_empty()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn is_weighed(&self) -> bool {
        self.bytes == self.by_operation.values().map(KeptReply::weight).sum::<usize>()
    }

    /// Whether an operation has run, or may have.
    pub fn has(&self, operation: OperationId) -> bool {
        self.by_operation.contains_key(&operation)
    }

    /// The reply of an operation that counts.
    pub fn of(&self, operation: OperationId) -> Option<&ValueReply> {
        self.by_operation.get(&operation)?.reply.as_ref()
    }

    /// All of them.
    pub fn copies(&self, now: Millis) -> impl Iterator<Item = ReplyCopy> {
        self.by_operation.iter().map(move |(operation, kept)| ReplyCopy {
            operation: *operation,
            reply: kept.reply.clone(),
            ttl_ms: kept.until.since(now),
        })
    }

    /// Adds the replies of a change or a copy to those of a table of this `epoch`.
    pub(super) fn merge(&mut self, copy: &ValuesCopy, epoch: Epoch, lowest: u64, now: Millis) {
        if copy.epoch > epoch {
            self.by_operation.values_mut().for_each(|kept| kept.reply = None);
            self.weigh();
        }
        for ReplyCopy { operation, reply, ttl_ms } in &copy.replies {
            self.forget_before(OperationId { number: lowest, ..*operation });
            let reply = reply.as_ref().filter(|_| copy.epoch >= epoch);
            if reply.is_some() || !self.has(*operation) {
                let kept = KeptReply { reply: reply.cloned(), until: now + *ttl_ms };
                self.bytes += kept.weight();
                self.bytes -=
                    self.by_operation.insert(*operation, kept).map_or(0, |it| it.weight());
            }
        }
    }

    /// Forgets the earlier operations of a gateway.
    fn forget_before(&mut self, lowest: OperationId) {
        let before_all = OperationId { number: 0, ..lowest };
        loop {
            let first = self.by_operation.behind(&before_all).next().map(|(first, _)| *first);
            let Some(first) = first.filter(|first| *first < lowest) else { return };
            self.bytes -= self.by_operation.remove(&first).map_or(0, |kept| kept.weight());
        }
    }

    pub(super) fn expire(&mut self, now: Millis) {
        self.by_operation.retain(|_, kept| kept.until > now);
        self.weigh();
    }

    fn weigh(&mut self) {
        self.bytes = self.by_operation.values().map(KeptReply::weight).sum();
    }
}
