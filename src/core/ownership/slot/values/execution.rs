//! Executes one request on a slot's values, and collects its writes. The table itself isn't modified.
use smallvec::SmallVec;

use super::draft::{Draft, Write};
use crate::data::values::ValueTable;
use orbweb_protocol::mutant::{Rule, is_disabled};
use orbweb_protocol::peer::{ValueDelta, ValueSnapshot, ValuesSnapshot};
use orbweb_protocol::small_map::SmallMap;
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::Stamp;
use orbweb_protocol::value::{
    Condition, JOB_LEASE_MS, KeySpace, LeasedJob, QueueName, STEP_OVERHEAD_BYTES, StepOutcome,
    StoredValue, TRANSACTION_BYTES_MAX, Transaction, ValueEdit, ValueGuard, ValueKey, ValueReply,
    ValueRequest, ValueStep,
};

/// The conditions that determine how a slot's changes are written.
#[derive(Clone, Copy)]
pub(super) struct WriteMode {
    /// Whether all replicas understand deltas.
    pub(super) allows_deltas: bool,
    /// Whether missing replicas may have keys that aren't in the table. Deleting such a key leaves a tombstone.
    pub(super) is_partial: bool,
    /// Whether expired and evicted values leave tombstones.
    pub(super) needs_tombstones: bool,
}

/// The execution of one request.
pub(super) struct Execution<'a> {
    table: &'a ValueTable,
    /// The stamp of its writes.
    stamp: Stamp,
    now: Millis,
    mode: WriteMode,
    written: SmallMap<ValueKey, Draft>,
    /// The expired and evicted keys.
    removed: SmallMap<ValueKey, ()>,
    /// Whether a step has changed a value that was written by a multi-key transaction.
    continues_transaction: bool,
}

impl<'a> Execution<'a> {
    pub(super) fn new(table: &'a ValueTable, mode: WriteMode, stamp: Stamp, now: Millis) -> Self {
        let (written, removed) = (SmallMap::new(), SmallMap::new());
        Self { table, stamp, now, mode, written, removed, continues_transaction: false }
    }

    /// Returns `None` if the reply would be too large.
    pub(super) fn execute(&mut self, request: &ValueRequest) -> Option<ValueReply> {
        Some(match request {
            ValueRequest::Run(Transaction { guards, steps }) => {
                let has_changed = |it: &ValueGuard| {
                    self.table.state(&it.key, self.now).version.has_changed_since(&it.version)
                };
                match guards.iter().any(has_changed) && !is_disabled(Rule::CheckGuards) {
                    true => ValueReply::Conflict,
                    false => ValueReply::Executed(self.execute_steps(steps)?),
                }
            }
            ValueRequest::Enqueue { queue, job } => {
                let key = queue.job_key(self.stamp);
                let job = Some(StoredValue { bytes: job.clone(), ttl_ms: None });
                self.written.insert(key.clone(), Draft::default().set(job));
                ValueReply::Queued(key)
            }
            ValueRequest::Take(queue) => ValueReply::Leased(self.lease_job(queue)),
        })
    }

    /// Stops as soon as the steps have returned or copied too many bytes, so that the work is bounded.
    fn execute_steps(&mut self, steps: &[ValueStep]) -> Option<SmallVec<[StepOutcome; 1]>> {
        let mut budget = TRANSACTION_BYTES_MAX;
        let outcomes = steps.iter().map(|step| {
            let outcome = self.execute_step(step);
            let returned = outcome.previous.as_ref().map_or(0, |value| value.bytes.len());
            budget = budget.checked_sub(returned + STEP_OVERHEAD_BYTES)?;
            Some(outcome)
        });
        outcomes.collect()
    }

    fn execute_step(&mut self, step: &ValueStep) -> StepOutcome {
        if let Some(draft) = self.written.get_mut(&step.key) {
            return draft.run(step);
        }
        let (value, in_transaction) = self.table.value(&step.key, self.now);
        let mut draft = Draft::new(value);
        let outcome = draft.run(step);
        let deletes_unseen = self.mode.is_partial
            && (&step.edit, &step.condition) == (&ValueEdit::Delete, &Condition::Always);
        if step.writes() && outcome.is_done() || deletes_unseen {
            self.continues_transaction |= in_transaction && draft.exists();
            self.removed.remove(&step.key);
            self.written.insert(step.key.clone(), draft);
        } else if !draft.exists() && self.table.has_expired(&step.key, self.now) {
            // No later owner may serve the value again.
            self.remove(step.key.clone());
        }
        outcome
    }

    /// Removes an expired or evicted key.
    pub(super) fn remove(&mut self, key: ValueKey) {
        self.removed.insert(key, ());
    }

    fn lease_job(&mut self, queue: &QueueName) -> Option<LeasedJob> {
        let key = self.table.next_job(queue, self.now)?.clone();
        let job = self.table.state(&key, self.now).value?;
        let leased = StoredValue { bytes: job.bytes.clone(), ttl_ms: Some(JOB_LEASE_MS) };
        let leased = Some(leased).filter(|_| !is_disabled(Rule::JobsAreLeased));
        self.written.insert(key.clone(), Draft::new(Some(job.clone())).set(leased));
        Some(LeasedJob { key, bytes: job.bytes })
    }

    /// Whether the writes make the stored data grow.
    pub(super) fn grows(&self) -> bool {
        let growth = |(key, draft): (&ValueKey, &Draft)| {
            draft.growth(key.name().len() + STEP_OVERHEAD_BYTES)
        };
        self.written.iter().map(growth).sum::<isize>() > 0
    }

    /// The change for the replication log, without the reply.
    pub(super) fn into_change(self) -> ValuesSnapshot {
        let Self { stamp, mode, .. } = self;
        let in_transaction = self.written.len() > 1 || self.continues_transaction;
        let snapshot = |key, value, in_transaction| ValueSnapshot {
            key,
            stamp,
            value,
            deleted_ago_ms: 0,
            committed: false,
            in_transaction,
        };
        let mut change = ValuesSnapshot::new(stamp.epoch);
        for (key, draft) in self.written {
            match draft.into_write(mode.allows_deltas && key.space() != KeySpace::Jobs) {
                Write::Replace(value) => change.values.push(snapshot(key, value, in_transaction)),
                Write::Update(StoredValue { bytes: appended, ttl_ms }) => {
                    change.deltas.push(ValueDelta::Update {
                        key,
                        appended,
                        ttl_ms,
                        in_transaction,
                    });
                }
            }
        }
        for (key, ()) in self.removed {
            let needs_tombstone = mode.needs_tombstones;
            match mode.allows_deltas {
                true => change.deltas.push(ValueDelta::Remove { key, needs_tombstone }),
                false => change.values.push(snapshot(key, None, false)),
            }
        }
        change
    }
}
