//! The reply cache for operations on values. A requester (the sending node, for any frontend) retries an operation until
//! it gets a reply, possibly with the next owner, and must get the original reply. Otherwise a counter would be
//! incremented twice, or a caller would find its own lock taken.
//!
//! Replies are part of the table. If two tables are merged key by key, only the replies of the later one stay valid.
//! The other operations are only known to have possibly run.
use orbweb_protocol::ids::{Epoch, Incarnation};
use orbweb_protocol::message::OperationId;
use orbweb_protocol::peer::{ReplySnapshot, ValuesSnapshot};
use orbweb_protocol::small_map::SmallMap;
use orbweb_protocol::time::{Millis, PARKED_TIMEOUT_MS, REQUEST_TIMEOUT_MS_MAX};
use orbweb_protocol::value::ValueReply;

/// How long a reply is cached. The operation's sender has got it by then, unless it is cut off.
pub const REPLY_TTL_MS: u64 = 2 * PARKED_TIMEOUT_MS;

#[derive(Clone, Debug)]
struct CachedReply {
    reply: Option<ValueReply>,
    expires_at: Millis,
    /// Whether it has outlived its TTL, because its requester was away.
    is_extended: bool,
}

impl CachedReply {
    fn memory_size(&self) -> usize {
        size_of::<(OperationId, Self)>() + self.reply.as_ref().map_or(0, ValueReply::size_bytes)
    }
}

/// The cached replies of a table, by operation.
#[derive(Clone, Debug)]
pub struct ReplyCache {
    by_operation: SmallMap<OperationId, CachedReply>,
    bytes: usize,
}

impl ReplyCache {
    pub(super) const fn new() -> Self {
        Self { by_operation: SmallMap::new(), bytes: 0 }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_operation.is_empty()
    }

    pub(super) fn next_expiry(&self) -> Millis {
        self.by_operation.values().map(|it| it.expires_at).fold(Millis::NEVER, Millis::min)
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn is_size_consistent(&self) -> bool {
        self.bytes == self.by_operation.values().map(CachedReply::memory_size).sum::<usize>()
    }

    /// Whether an operation has run, or may have.
    pub fn contains(&self, operation: OperationId) -> bool {
        self.by_operation.contains_key(&operation)
    }

    /// The reply of an operation, if it is still valid.
    pub fn get(&self, operation: OperationId) -> Option<&ValueReply> {
        self.by_operation.get(&operation)?.reply.as_ref()
    }

    /// All cached replies, for a snapshot.
    pub fn snapshot_entries(&self, now: Millis) -> impl Iterator<Item = ReplySnapshot> {
        self.by_operation.iter().map(move |(operation, cached)| ReplySnapshot {
            operation: *operation,
            reply: cached.reply.clone(),
            ttl_ms: cached.expires_at.since(now).min(REPLY_TTL_MS),
        })
    }

    /// Merges the replies of a change or a snapshot into those of a table of this `epoch`.
    pub(super) fn merge(
        &mut self,
        snapshot: &ValuesSnapshot,
        epoch: Epoch,
        lowest_pending: u64,
        now: Millis,
    ) {
        if snapshot.epoch > epoch {
            self.by_operation.values_mut().for_each(|cached| cached.reply = None);
            self.recompute_size();
        }
        for ReplySnapshot { operation, reply, ttl_ms } in &snapshot.replies {
            self.remove_before(OperationId { number: lowest_pending, ..*operation });
            let reply = reply.as_ref().filter(|_| snapshot.epoch >= epoch);
            if reply.is_some() || !self.contains(*operation) {
                let cached = CachedReply {
                    reply: reply.cloned(),
                    expires_at: now + *ttl_ms,
                    is_extended: false,
                };
                self.bytes += cached.memory_size();
                self.bytes -=
                    self.by_operation.insert(*operation, cached).map_or(0, |it| it.memory_size());
            }
        }
    }

    /// Removes a requester's earlier operations.
    fn remove_before(&mut self, lowest_pending: OperationId) {
        let lower_bound = OperationId { number: 0, ..lowest_pending };
        self.by_operation
            .remove_range(lower_bound..lowest_pending, |cached| self.bytes -= cached.memory_size());
    }

    /// Drops old replies. A requester that is away may return and retry, so its replies are extended once.
    pub(super) fn expire(&mut self, is_away: impl Fn(Incarnation) -> bool, now: Millis) {
        self.by_operation.retain(|operation, cached| {
            if cached.expires_at <= now && !cached.is_extended && is_away(operation.requester) {
                cached.expires_at = cached.expires_at + REQUEST_TIMEOUT_MS_MAX;
                cached.is_extended = true;
            }
            cached.expires_at > now
        });
        self.recompute_size();
    }

    fn recompute_size(&mut self) {
        self.bytes = self.by_operation.values().map(CachedReply::memory_size).sum();
    }
}
