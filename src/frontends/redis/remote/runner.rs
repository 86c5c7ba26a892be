//! Runs the work that other nodes, or this one, have sent to the slots that this node owns. Every node has a runner,
//! with or without a Redis port.
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::batcher::BATCH_BYTES;
use super::{OwnedSlot, RemoteReply, RemoteRequest, Work, encode};
use crate::resp::Resp;
use crate::script::{CompiledScripts, ScriptLimits};
use crate::values::{PartResult, PlanPart, ValueOverlay, complete_interrupted_moves, run_parts};
use orbweb_client::bus::Bus;
use orbweb_client::store::Store;
use orbweb_protocol::time::{OWNER_TIMEOUT_MS, WallClock};
use orbweb_protocol::value::{
    ClusterLayout, ScriptJob, ScriptResult, StepOutcome, TRANSACTION_BYTES_MAX, ValueEdit,
    ValueKey, ValueStep,
};
use orbweb_runtime::memory::MemoryBudget;
use orbweb_runtime::offload::offload;

/// The maximum number of jobs that run at the same time, each on its own thread.
const RUNNING_MAX: usize = 4;
/// A larger reply is stored as values, from which the sender reads it.
const REPLY_BYTES_MAX: usize = TRANSACTION_BYTES_MAX / 2;
/// The state machine has given up on a job that hasn't started after this time.
const JOB_TIMEOUT: Duration = Duration::from_millis(OWNER_TIMEOUT_MS);

/// A batch starts no further command after this time, so that the first ones get their replies.
const BATCH_TIME: Duration = Duration::from_millis(10);

/// Runs the jobs of the engine.
#[derive(Debug)]
pub struct RemoteRunner {
    store: Store,
    scripts: CompiledScripts,
    limits: ScriptLimits,
}

/// The result of a job, before it is committed.
struct Finished {
    result: ScriptResult,
    /// During a conversion, its layout and the keys that the job has used.
    used: Option<(Arc<ClusterLayout>, Vec<ValueKey>)>,
}

impl From<RemoteReply> for Finished {
    fn from(reply: RemoteReply) -> Self {
        Self {
            result: ScriptResult { reply: encode(&reply), ..ScriptResult::default() },
            used: None,
        }
    }
}

impl RemoteRunner {
    /// Creates a runner for the values of `store`. Scripts ask `bus` for the numbers of subscribers.
    pub fn new(store: Store, bus: Bus, wall_clock: WallClock, memory: &MemoryBudget) -> Self {
        let limits = ScriptLimits::for_node(memory);
        Self { store, scripts: CompiledScripts::new(bus, wall_clock), limits }
    }

    /// Runs until the engine stops. Each job comes with the time of its arrival.
    pub async fn run(self, mut jobs: mpsc::Receiver<(ScriptJob, Instant)>) {
        let runner = Arc::new(self);
        let jobs = stream::poll_fn(|context| jobs.poll_recv(context));
        tokio::select! {
            biased;
            () = jobs.for_each_concurrent(RUNNING_MAX, |(job, queued_at)| runner.clone().finish(job, queued_at)) => {}
            () = complete_interrupted_moves(&runner.store) => {}
        }
    }

    async fn finish(self: Arc<Self>, job: ScriptJob, queued_at: Instant) {
        if queued_at.elapsed() >= JOB_TIMEOUT {
            return;
        }
        let (runner, input) = (self.clone(), job.clone());
        let failed = |_| {
            RemoteReply::Failed(Resp::error("ERR the node couldn't run the script; see its log"))
        };
        let run = offload(move || runner.execute(&input));
        let finished = self.store.with_heartbeats(&job, run).await.map_err(failed);
        let mut finished = finished.flatten().unwrap_or_else(Finished::from);
        if let Some((layout, keys)) = &finished.used {
            let unmoved = self.store.unmoved_keys(layout, keys.iter()).await;
            if !unmoved.is_empty() {
                finished = RemoteReply::NeedsKeys(unmoved).into();
            }
        }
        self.store.finish_script(job, finished.result).await;
    }

    fn execute(&self, job: &ScriptJob) -> Result<Finished, RemoteReply> {
        let RemoteRequest { work, watched, group, layout } =
            self.decode(&job.code).ok_or(RemoteReply::Declined)?;
        let layout = Arc::new(layout.ok_or(RemoteReply::Declined)?);
        let (store, bytes_max) = (self.store.clone(), self.limits.memory_bytes);
        let slot = OwnedSlot { store, slot: job.slot, layout: layout.clone(), group, bytes_max };
        for guard in &watched {
            if slot
                .read(&guard.key)
                .ok_or(RemoteReply::Declined)?
                .version
                .has_changed_since(&guard.version)
            {
                return Err(RemoteReply::WatchedKeyChanged);
            }
        }
        let mut values = ValueOverlay::on_slot(slot);
        let lists_written = matches!(work, Work::Script(_)) && !watched.is_empty();
        let run_script = |call, values: &mut _| {
            self.scripts.run(call, layout.clone(), values, self.limits, lists_written)
        };
        let run_command =
            |parts, values: &mut _| run_parts(parts, &layout.current, values, run_script);
        let reply = match work {
            Work::Parts(parts) => RemoteReply::Parts(run_command(parts, &mut values)?),
            Work::Script(call) => RemoteReply::Script(run_script(call, &mut values)?),
            Work::Batch(calls) => {
                let commands =
                    Vec::from_iter(calls.into_iter().map(|call| vec![PlanPart::Script(call)]));
                let replies = run_batch(&commands, &mut values, run_command);
                RemoteReply::Batch(replies.into_iter().map(RemoteReply::into_script).collect())
            }
            Work::Commands(commands) => {
                RemoteReply::Batch(run_batch(&commands, &mut values, run_command))
            }
            Work::Uploaded(_) => return Err(RemoteReply::Declined),
        };
        let used = layout
            .previous
            .is_some()
            .then(|| (layout.clone(), values.used_keys().cloned().collect()));
        let (mut transaction, mut reply) = (values.into_transaction(), encode(&reply));
        transaction.guards.extend(watched);
        if reply.len() > REPLY_BYTES_MAX {
            let steps = self.store.steps_to_upload(job.slot, &reply);
            reply =
                encode(&RemoteReply::Stored(steps.iter().map(|step| step.key.clone()).collect()));
            transaction.steps.extend(steps);
        }
        Ok(Finished { result: ScriptResult { transaction, reply }, used })
    }

    /// `None` if a later version has sent the request, or if its parts have expired.
    fn decode(&self, code: &[u8]) -> Option<RemoteRequest> {
        let request: RemoteRequest = orbweb_protocol::msgpack::decode(code).ok()?;
        let Work::Uploaded(keys) = &request.work else { return Some(request) };
        let parts = keys.iter().map(|key| Some(self.store.value_for_script(key)?.value?.bytes));
        orbweb_protocol::msgpack::decode(&parts.collect::<Option<Vec<_>>>()?.concat()).ok()
    }
}

/// Runs commands on one empty overlay, until one is aborted or the batch is large enough.
fn run_batch(
    mut commands: &[Vec<PlanPart>],
    values: &mut ValueOverlay,
    run_command: impl Fn(Vec<PlanPart>, &mut ValueOverlay) -> Result<Vec<PartResult>, RemoteReply>,
) -> Vec<RemoteReply> {
    let empty = values.clone();
    let started_at = Instant::now();
    let mut replies = Vec::new();
    let mut reply_bytes = 0;
    let mut failure = None;

    while let Some(parts) = commands.get(replies.len()) {
        if needs_pages(parts, values) {
            failure = Some(RemoteReply::Declined);
            break;
        }

        match run_command(parts.clone(), values) {
            Ok(results) => {
                reply_bytes += results.iter().map(PartResult::size_bytes).sum::<usize>();
                replies.push(RemoteReply::Parts(results));
            }
            Err(reply) => {
                // Its writes are mixed with those of the earlier commands. These have had no effect yet, and run again.
                commands = &commands[..replies.len()];
                replies.clear();
                *values = empty.clone();
                failure = Some(reply);
            }
        }

        let is_full =
            values.size_bytes() + reply_bytes >= BATCH_BYTES || started_at.elapsed() >= BATCH_TIME;
        if is_full && failure.is_none() {
            break;
        }
    }

    replies.extend(failure);
    replies
}

/// Whether a command reads more than a page of a collection. Its sender does that without locking the slot.
fn needs_pages(parts: &[PlanPart], values: &mut ValueOverlay) -> bool {
    let [PlanPart::Step(ValueStep { key, edit: ValueEdit::Collection(op), .. })] = parts else {
        return false;
    };
    op.may_read_many()
        && values.try_load(key)
        && StepOutcome::of_page(op, values.value(key)).rest().is_some()
}
