//! Executes one request on a slot's values, and collects its writes. The table itself isn't modified.
mod draft;
mod member_draft;

use smallvec::SmallVec;

use crate::mutant::{Rule, is_disabled};
use crate::table::ValueTable;
use draft::{Draft, Write};
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::collection::PAGE_BYTES;
use orbweb_protocol::peer::{ValueDelta, ValueSnapshot, ValuesSnapshot};
use orbweb_protocol::small_map::SmallMap;
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::Stamp;
use orbweb_protocol::value::{
    Condition, JOB_LEASE_MS, KeySpace, LeasedJob, QueueName, SCRIPT_CHANGE_BYTES_MAX,
    STEP_OVERHEAD_BYTES, ScriptResult, StepOutcome, StepStatus, StoredValue, TRANSACTION_BYTES_MAX,
    Transaction, ValueEdit, ValueGuard, ValueKey, ValueReply, ValueRequest, ValueStep, WriteBatch,
};

/// A request that removes members may add this many times their size, and still counts as moving them.
const MOVE_FACTOR: usize = 4;
/// It may also add this many bytes, for the collections that it creates.
const NEW_KEYS_BYTES: usize = 1 << 10;

/// A reply that has read more than this isn't worth its space on a disk. A smaller one fits into the page that the
/// change needs anyway.
const LARGE_READ_BYTES: usize = 512;

/// How a request changes the size of the stored data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Growth {
    /// It doesn't grow.
    None,
    /// It grows a little while members move, as when a worker reserves a job.
    ByMove,
    /// It grows.
    Yes,
}

/// The conditions that determine how a slot's changes are written.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct WriteMode {
    /// Whether missing replicas may have keys that aren't in the table. Deleting such a key leaves a tombstone.
    pub is_partial: bool,
    /// Whether expired and evicted values leave tombstones.
    pub needs_tombstones: bool,
    /// Whether the node is notified of expired keys.
    pub reports_expiry: bool,
}

/// The effect that a request would have on the table.
#[derive(Debug)]
pub struct Executed {
    /// What the sender gets once the change is committed.
    pub reply: ValueReply,
    /// Whether the reply is large, and has only data that the table still has. A disk then needs no copy of it.
    pub is_large_read: bool,
    /// `None` if no step could have added data.
    pub growth: Option<Growth>,
    /// The change for the replication log, without the reply.
    pub change: ValuesSnapshot,
    /// The size of the change.
    pub bytes: usize,
    /// The expired keys that the node is notified of.
    pub expired: Vec<ValueKey>,
}

/// The execution of one request.
pub struct Execution<'a> {
    table: &'a ValueTable,
    /// The stamp of its writes.
    stamp: Stamp,
    now: Millis,
    mode: WriteMode,
    written: SmallMap<ValueKey, Draft, 1>,
    /// The expired and evicted keys.
    removed: SmallMap<ValueKey, ()>,
    /// A key of each flushed key space.
    flushed: Vec<ValueKey>,
    /// Whether a step could have added data.
    may_grow: bool,
    /// The size of what the steps that only read have returned.
    read_bytes: usize,
    /// Whether the reply may have the only copy of data that the request removes, such as a job.
    returns_removed: bool,
    /// The keys that the request has found expired.
    expired: SmallMap<ValueKey, ()>,
}

impl<'a> Execution<'a> {
    /// Starts with the table as it is at `now`. The writes get this `stamp`.
    pub fn new(table: &'a ValueTable, mode: WriteMode, stamp: Stamp, now: Millis) -> Self {
        let (written, removed) = (SmallMap::new(), SmallMap::new());
        Self {
            table,
            stamp,
            now,
            mode,
            written,
            removed,
            flushed: Vec::new(),
            may_grow: false,
            read_bytes: 0,
            returns_removed: false,
            expired: SmallMap::new(),
        }
    }

    /// Runs a request. The TTLs of the result count from `now`.
    ///
    /// # Errors
    /// If the reply or the change is too large.
    pub fn run_request(
        mut self,
        request: &ValueRequest,
        now: Millis,
    ) -> Result<Executed, ErrorCode> {
        let reply = self.execute(request);
        self.finish(reply, TRANSACTION_BYTES_MAX, now)
    }

    /// Like [`Self::run_request`], for the writes of a script that has finished.
    pub fn run_script(mut self, script: ScriptResult, now: Millis) -> Result<Executed, ErrorCode> {
        let script_bytes = script.reply.len();
        let reply = match self.run(&script.transaction, SCRIPT_CHANGE_BYTES_MAX) {
            Some(ValueReply::Executed(_)) => Some(ValueReply::Script(script.reply)),
            refusal => refusal,
        };

        // The script has done its reads elsewhere, and its steps return nothing of what they remove.
        self.read_bytes = script_bytes;
        self.returns_removed |=
            self.written.values().any(|draft| !draft.exists() || draft.removed_member_bytes() > 0);
        self.finish(reply, SCRIPT_CHANGE_BYTES_MAX, now)
    }

    fn finish(
        self,
        reply: Option<ValueReply>,
        bytes_max: usize,
        now: Millis,
    ) -> Result<Executed, ErrorCode> {
        let reply = reply.ok_or(ErrorCode::LimitExceeded)?;
        let is_large_read = self.read_bytes > LARGE_READ_BYTES && !self.returns_removed;
        let growth = self.growth();
        let (change, expired) = self.into_change(now);

        let bytes = change.size_bytes();
        if bytes > bytes_max {
            return Err(ErrorCode::LimitExceeded);
        }
        Ok(Executed { reply, is_large_read, growth, change, bytes, expired })
    }

    /// Returns `None` if the reply would be too large.
    fn execute(&mut self, request: &ValueRequest) -> Option<ValueReply> {
        Some(match request {
            ValueRequest::Run(transaction) if transaction.guards.is_empty() => {
                return self.run(transaction, budget_of(&transaction.steps));
            }
            ValueRequest::Run(transaction) => return self.run(transaction, TRANSACTION_BYTES_MAX),
            ValueRequest::Batch(batch) => return self.run_batch(batch),
            // Without a result, the sender must run it again.
            ValueRequest::Script(_) => ValueReply::Conflict,
            ValueRequest::Enqueue { queue, job } => {
                let key = queue.job_key(self.stamp);
                self.may_grow = true;
                let job = Some(StoredValue::string(job.clone(), None));
                self.written.insert(key.clone(), Draft::default().set(job));
                ValueReply::Queued(key)
            }
            ValueRequest::Take(queue) => ValueReply::Leased(self.lease_job(queue)),
        })
    }

    /// Runs a transaction. Returns `None` if its steps would return more than `bytes_max`.
    fn run(&mut self, transaction: &Transaction, bytes_max: usize) -> Option<ValueReply> {
        let Transaction { guards, steps } = transaction;
        // A transaction that moves keys depends on one version of the layout instead.
        if transaction.keys().any(|key| self.table.is_misplaced(key))
            && !guards.iter().any(|guard| guard.key.is_layout())
        {
            return Some(ValueReply::Misplaced);
        }
        let has_changed = |it: &ValueGuard| {
            self.table.state(&it.key, self.now).version.has_changed_since(&it.version)
        };
        if guards.iter().any(has_changed) && !is_disabled(Rule::CheckGuards) {
            return Some(ValueReply::Conflict);
        }
        for guard in guards {
            self.remove_if_expired(&guard.key);
        }
        self.execute_steps(steps, bytes_max).map(ValueReply::Executed)
    }

    /// Runs commands until they have returned a page. Returns `None` if one of them is too large for this request.
    fn run_batch(&mut self, batch: &WriteBatch) -> Option<ValueReply> {
        if batch.transaction.keys().any(|key| self.table.is_misplaced(key)) {
            return Some(ValueReply::Misplaced);
        }

        let mut all = SmallVec::with_capacity(batch.transaction.steps.len());
        let mut returned_bytes = 0;
        for steps in batch.commands() {
            let budget = budget_of(steps).min(TRANSACTION_BYTES_MAX - returned_bytes);
            let outcomes = self.execute_steps(steps, budget)?;
            returned_bytes += outcomes.iter().map(StepOutcome::returned_bytes).sum::<usize>();
            all.extend(outcomes);
            if returned_bytes >= PAGE_BYTES {
                break;
            }
        }
        Some(ValueReply::Executed(all))
    }

    /// Stops as soon as the steps have returned or copied too many bytes, so that the work is bounded.
    fn execute_steps(
        &mut self,
        steps: &[ValueStep],
        mut budget: usize,
    ) -> Option<SmallVec<[StepOutcome; 1]>> {
        self.may_grow |= steps.iter().any(|step| step.edit.may_grow());
        let outcomes = steps.iter().map(|step| {
            let outcome = self.execute_step(step, budget)?;
            let bytes = outcome.returned_bytes();
            budget = budget.checked_sub(bytes + STEP_OVERHEAD_BYTES)?;
            if step.writes() {
                self.returns_removed |= bytes > 0 || step.edit == ValueEdit::Delete;
            } else {
                self.read_bytes += bytes;
            }
            Some(outcome)
        });
        outcomes.collect()
    }

    fn execute_step(&mut self, step: &ValueStep, budget: usize) -> Option<StepOutcome> {
        if step.edit == ValueEdit::FlushSpace {
            self.flushed.push(step.key.clone());
            return Some(StepOutcome::new(StepStatus::Done(0), None));
        }
        let (table, stamp, now) = (self.table, self.stamp, self.now);
        let run = |draft: &mut Draft| match &step.edit {
            ValueEdit::Collection(op) => {
                let outcome = draft.run_op(op, stamp.into(), budget).ok()?;
                outcome.rest().is_none().then_some(outcome)
            }
            ValueEdit::CopyCollection(source) => {
                let collection = table.value(source, now).and_then(|value| value.collection);
                let copied = collection.map(|collection| draft.copy(source, collection));
                Some(StepOutcome::new(
                    copied.map_or(StepStatus::Skipped, |()| StepStatus::Done(0)),
                    None,
                ))
            }
            _ => Some(draft.run(step)),
        };
        if let Some(draft) = self.written.get_mut(&step.key) {
            return run(draft);
        }
        let value = self.table.step_input(&step.key, !step.is_blind_write(), self.now);
        if value.is_none() {
            self.remove_if_expired(&step.key);
        }
        let mut draft = Draft::new(value);
        let outcome = run(&mut draft)?;
        let deletes_unseen = self.mode.is_partial
            && (&step.edit, &step.condition) == (&ValueEdit::Delete, &Condition::Always);
        if step.writes() && outcome.is_done() || deletes_unseen {
            self.removed.remove(&step.key);
            self.written.insert(step.key.clone(), draft);
        }
        Some(outcome)
    }

    /// Once a request has seen a key as expired, no later owner may serve its value again.
    fn remove_if_expired(&mut self, key: &ValueKey) {
        if self.table.has_expired(key, self.now) {
            self.remove(key.clone());
        }
    }

    /// Removes an expired or evicted key.
    pub fn remove(&mut self, key: ValueKey) {
        if self.mode.reports_expiry && self.table.has_expired(&key, self.now) {
            self.expired.insert(key.clone(), ());
        }
        self.removed.insert(key, ());
    }

    fn lease_job(&mut self, queue: &QueueName) -> Option<LeasedJob> {
        let key = self.table.next_job(queue, self.now)?.clone();
        let job = self.table.step_input(&key, true, self.now)?;
        let bytes = job.value.bytes.clone();
        let leased = StoredValue::string(bytes.clone(), Some(JOB_LEASE_MS));
        let leased = Some(leased).filter(|_| !is_disabled(Rule::JobsAreLeased));
        self.written.insert(key.clone(), Draft::new(Some(job)).set(leased));
        Some(LeasedJob { key, bytes })
    }

    /// How the writes change the size of the stored data; `None` if no step could have added any.
    fn growth(&self) -> Option<Growth> {
        let growth = |(key, draft): (&ValueKey, &Draft)| {
            // A full node must be able to reverse a conversion, and to delete keys during one.
            if key.space() == KeySpace::LAYOUT {
                0
            } else {
                draft.growth(key.name().len() + STEP_OVERHEAD_BYTES)
            }
        };
        let removed = self.written.values().map(Draft::removed_member_bytes).sum::<usize>();
        self.may_grow.then(|| {
            match usize::try_from(self.written.iter().map(growth).sum::<isize>()) {
                Ok(0) | Err(_) => Growth::None,
                Ok(bytes) if removed > 0 && bytes <= MOVE_FACTOR * removed + NEW_KEYS_BYTES => {
                    Growth::ByMove
                }
                Ok(_) if self.only_holds_messages() => Growth::ByMove,
                Ok(_) => Growth::Yes,
            }
        })
    }

    /// Whether it only stores a large request or reply for a moment. A full node must still read and remove members.
    fn only_holds_messages(&self) -> bool {
        self.written
            .iter()
            .all(|(key, draft)| key.space() == KeySpace::UPLOADS && !draft.changes_members())
    }

    /// The change for the replication log, without the reply, and the expired keys that the node is notified of. Its
    /// TTLs count from `now`.
    pub fn into_change(self, now: Millis) -> (ValuesSnapshot, Vec<ValueKey>) {
        let Self { stamp, mode, .. } = self;
        let snapshot = |key, value| ValueSnapshot {
            key,
            stamp,
            value,
            deleted_ago_ms: 0,
            committed: false,
            in_transaction: false,
        };
        let mut change = ValuesSnapshot::new(stamp.epoch);
        change.deltas.extend(self.flushed.into_iter().map(|key| ValueDelta::FlushSpace { key }));
        for (key, mut draft) in self.written {
            draft.age(now.since(self.now));
            match draft.into_write(key.space() != KeySpace::Jobs) {
                Write::Replace(value) => change.values.push(snapshot(key, value)),
                Write::Members(members, ttl_ms) => {
                    change.deltas.push(members.into_delta(key, ttl_ms))
                }
                Write::Patch(patches, ttl_ms) => {
                    change.deltas.push(ValueDelta::Patch {
                        key,
                        patches,
                        ttl_ms,
                        in_transaction: false,
                    });
                }
                Write::Update(StoredValue { bytes: appended, ttl_ms, .. }) => {
                    change.deltas.push(ValueDelta::Update {
                        key,
                        appended,
                        ttl_ms,
                        in_transaction: false,
                    });
                }
            }
        }
        for (key, ()) in self.removed {
            change.deltas.push(ValueDelta::Remove { key, needs_tombstone: mode.needs_tombstones });
        }
        (change, self.expired.into_iter().map(|(key, ())| key).collect())
    }
}

/// A single removal of many members is refused early. Its sender then makes it a large write.
fn budget_of(steps: &[ValueStep]) -> usize {
    match steps {
        [ValueStep { edit: ValueEdit::Collection(op), .. }] if op.removes_ranking_range() => {
            PAGE_BYTES
        }
        _ => TRANSACTION_BYTES_MAX,
    }
}
