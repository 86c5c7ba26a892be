//! Executes one request on a slot's values, and collects its writes. The table itself isn't modified.
use smallvec::SmallVec;

use crate::data::values::ValueTable;
use orbweb_protocol::mutant::{Rule, is_disabled};
use orbweb_protocol::peer::ValueSnapshot;
use orbweb_protocol::small_map::SmallMap;
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::Stamp;
use orbweb_protocol::value::{
    Condition, JOB_LEASE_MS, LeasedJob, QueueName, StepOutcome, StoredValue, Transaction,
    ValueEdit, ValueGuard, ValueKey, ValueReply, ValueRequest, ValueStep,
};

/// The execution of one request.
pub(super) struct Execution<'a> {
    table: &'a ValueTable,
    /// The stamp of its writes.
    stamp: Stamp,
    now: Millis,
    /// Whether missing replicas may have keys that aren't in the table. Deleting such a key leaves a tombstone.
    is_partial: bool,
    written: SmallMap<ValueKey, Option<StoredValue>>,
    /// Whether a step has changed a value that was written by a multi-key transaction.
    continues_transaction: bool,
}

impl<'a> Execution<'a> {
    pub(super) fn new(table: &'a ValueTable, is_partial: bool, stamp: Stamp, now: Millis) -> Self {
        Self {
            table,
            stamp,
            now,
            is_partial,
            written: SmallMap::new(),
            continues_transaction: false,
        }
    }

    pub(super) fn execute(&mut self, request: &ValueRequest) -> ValueReply {
        match request {
            ValueRequest::Run(Transaction { guards, steps }) => {
                let is_satisfied =
                    |it: &ValueGuard| self.table.state(&it.key, self.now).version == it.version;
                match guards.iter().all(is_satisfied) || is_disabled(Rule::CheckGuards) {
                    true => ValueReply::Executed(
                        steps.iter().map(|step| self.execute_step(step)).collect(),
                    ),
                    false => ValueReply::Conflict,
                }
            }
            ValueRequest::Enqueue { queue, job } => {
                let key = queue.job_key(self.stamp);
                self.written
                    .insert(key.clone(), Some(StoredValue { bytes: job.clone(), ttl_ms: None }));
                ValueReply::Queued(key)
            }
            ValueRequest::Take(queue) => ValueReply::Leased(self.lease_job(queue)),
        }
    }

    fn execute_step(&mut self, step: &ValueStep) -> StepOutcome {
        let written = self.written.get(&step.key).map(|value| (value.clone(), false));
        let (mut value, in_transaction) =
            written.unwrap_or_else(|| self.table.value(&step.key, self.now));
        let outcome = step.run(&mut value);
        let deletes_unseen = self.is_partial && value.is_none() && step.edit == ValueEdit::Delete;
        if step.writes() && outcome.is_done()
            || deletes_unseen && step.condition == Condition::Always
        {
            self.continues_transaction |= in_transaction && value.is_some();
            self.written.insert(step.key.clone(), value);
        } else if value.is_none() {
            self.confirm_expiry(&step.key);
        }
        outcome
    }

    /// Deletes an expired key, so that no later owner serves it again.
    pub(super) fn confirm_expiry(&mut self, key: &ValueKey) {
        if self.table.has_expired(key, self.now) {
            self.written.insert(key.clone(), None);
        }
    }

    fn lease_job(&mut self, queue: &QueueName) -> Option<LeasedJob> {
        let key = self.table.next_job(queue, self.now)?.clone();
        let bytes = self.table.state(&key, self.now).value?.bytes;
        let leased = StoredValue { bytes: bytes.clone(), ttl_ms: Some(JOB_LEASE_MS) };
        self.written
            .insert(key.clone(), Some(leased).filter(|_| !is_disabled(Rule::JobsAreLeased)));
        Some(LeasedJob { key, bytes })
    }

    /// The changes for the replication log.
    pub(super) fn into_written(self) -> SmallVec<[ValueSnapshot; 1]> {
        let stamp = self.stamp;
        let in_transaction = self.written.len() > 1 || self.continues_transaction;
        let to_change = |(key, value)| ValueSnapshot {
            key,
            stamp,
            value,
            deleted_ago_ms: 0,
            committed: false,
            in_transaction,
        };
        self.written.into_iter().map(to_change).collect()
    }
}
