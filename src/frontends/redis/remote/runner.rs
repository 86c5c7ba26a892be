//! Runs the work that other nodes, or this one, have sent to the slots that this node owns. Every node has a runner,
//! with or without a Redis port.
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use super::{RemoteReply, RemoteRequest, Work, encode};
use crate::resp::Resp;
use crate::script::{CompiledScripts, KeyLoader};
use crate::values::{ValueOverlay, run_parts};
use orbweb_client::bus::Bus;
use orbweb_client::store::Store;
use orbweb_protocol::time::{OWNER_TIMEOUT_MS, WallClock};
use orbweb_protocol::value::{
    ScriptJob, ScriptResult, TRANSACTION_BYTES_MAX, Transaction, ValueKey, ValueRequest,
};

/// The maximum number of jobs that run at the same time, each on its own thread.
const RUNNING_MAX: usize = 4;
/// Larger unions and intersections would hold up the slot's writes, so their senders compute them.
const COMBINED_MEMBERS_MAX: i64 = 30_000;
/// The state machine has given up on a job after this time.
const JOB_TIMEOUT: Duration = Duration::from_millis(OWNER_TIMEOUT_MS);

/// Runs the jobs of the engine.
#[derive(Debug)]
pub struct RemoteRunner {
    store: Store,
    scripts: CompiledScripts,
}

impl RemoteRunner {
    /// Creates a runner for the values of `store`. Scripts ask `bus` for the numbers of subscribers.
    pub fn new(store: Store, bus: Bus, wall_clock: WallClock) -> Self {
        Self { store, scripts: CompiledScripts::new(bus, wall_clock) }
    }

    /// Runs until the engine stops. Each job comes with the time of its arrival.
    pub async fn run(self, mut jobs: mpsc::Receiver<(ScriptJob, Instant)>) {
        let runner = Arc::new(self);
        let jobs = stream::poll_fn(|context| jobs.poll_recv(context));
        jobs.for_each_concurrent(RUNNING_MAX, |(job, queued_at)| {
            runner.clone().finish(job, queued_at)
        })
        .await;
    }

    async fn finish(self: Arc<Self>, job: ScriptJob, queued_at: Instant) {
        if queued_at.elapsed() >= JOB_TIMEOUT {
            return;
        }
        let (runner, input) = (self.clone(), job.clone());
        let failed = || {
            without_effect(&RemoteReply::Failed(Resp::error(
                "ERR the node couldn't run the script; see its log",
            )))
        };
        let result =
            spawn_blocking(move || runner.execute(&input)).await.unwrap_or_else(|_| failed());
        self.store.finish_script(job, result).await;
    }

    fn execute(&self, job: &ScriptJob) -> ScriptResult {
        let result = self.try_execute(job).and_then(|(reply, transaction)| {
            let (reply, request) = (encode(&reply), ValueRequest::Run(transaction));
            match (request.check(), request) {
                (Ok(()), ValueRequest::Run(transaction))
                    if reply.len() <= TRANSACTION_BYTES_MAX / 2 =>
                {
                    Ok(ScriptResult { transaction, reply })
                }
                _ => Err(RemoteReply::Declined),
            }
        });
        result.unwrap_or_else(|reply| without_effect(&reply))
    }

    fn try_execute(&self, job: &ScriptJob) -> Result<(RemoteReply, Transaction), RemoteReply> {
        let RemoteRequest { work, watched, group } =
            rmp_serde::from_slice(&job.code).map_err(|_| RemoteReply::Declined)?;
        let (store, slot) = (self.store.clone(), job.slot);
        let load: KeyLoader = Box::new(move |key: &ValueKey| {
            let is_here =
                store.slot(key) == slot && (key.group().is_none() || key.group() == group);
            is_here.then(|| store.value_for_script(key)).flatten()
        });
        for guard in &watched {
            if load(&guard.key)
                .ok_or(RemoteReply::Declined)?
                .version
                .has_changed_since(&guard.version)
            {
                return Err(RemoteReply::WatchedKeyChanged);
            }
        }
        let mut values = ValueOverlay::with_member_budget(COMBINED_MEMBERS_MAX);
        let (reply, values) = match work {
            Work::Parts(parts) => {
                let is_loaded = parts
                    .iter()
                    .flat_map(|part| part.keys())
                    .all(|key| values.load_with(key, &load));
                is_loaded.then_some(()).ok_or(RemoteReply::Declined)?;
                let results = run_parts(&parts, self.store.groups(), &mut values);
                (RemoteReply::Parts(results.map_err(RemoteReply::Failed)?), values)
            }
            Work::Script(call) => {
                self.scripts.run(call, self.store.groups().clone(), values, load)?
            }
        };
        if values.is_over_budget() {
            return Err(RemoteReply::Declined);
        }
        let mut transaction = values.into_transaction();
        transaction.guards.extend(watched);
        Ok((reply, transaction))
    }
}

fn without_effect(reply: &RemoteReply) -> ScriptResult {
    ScriptResult { transaction: Transaction::default(), reply: encode(reply) }
}
