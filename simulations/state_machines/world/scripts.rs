//! Scripts on the node of a slot's owner. A script reads when it starts, and its result arrives a little later.
use std::ops::Range;

use anyhow::bail;
use rand::Rng;

use orbweb_delivery::event::{Event, SCRIPT_HEARTBEAT_MS};
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::time::{Millis, OWNER_TIMEOUT_MS};
use orbweb_protocol::value::{ScriptJob, ScriptResult};

use super::script_run::ScriptRun;
use super::{SimEvent, World, collection_workload, history_recorder};

/// The longest time that most scripts run.
const DURATION_MS_MAX: u64 = 20;
/// A few outlast the timeout of requests, or even the TTL of cached replies.
const LONG_MS: Range<u64> = OWNER_TIMEOUT_MS - 500..3 * OWNER_TIMEOUT_MS;
/// One in this many does, if it then ends before the faults do.
const LONG_ONE_IN: u32 = 200;

impl World {
    pub(super) fn start_script(&mut self, node: Incarnation, job: ScriptJob) -> anyhow::Result<()> {
        let Some(machine) = self.nodes.get(&node).map(|node| &node.machine) else { return Ok(()) };
        let mut run = ScriptRun::new(machine, Millis(self.now));
        let reply = match serde_json::from_slice::<Vec<usize>>(&job.code)?[..] {
            [queue] => collection_workload::reserve(&mut run, queue),
            [history, call] => {
                let operation = &self.clients.histories[&history].calls()[call].operation;
                history_recorder::run_on_lists(&mut run, history, operation)?
            }
            _ => bail!("no client has sent {job:?}"),
        };
        let finished = Box::new((job.clone(), run.finish(reply)));
        let mut delay_ms = self.rng.random_range(0..=DURATION_MS_MAX);
        if self.rng.random_ratio(1, LONG_ONE_IN) {
            let long_ms = self.rng.random_range(LONG_MS);
            if self.now + long_ms < self.config.fault_phase_ms {
                self.outcome.mark("long script", 1);
                delay_ms = long_ms;
            }
        }
        for count in 1..=delay_ms / SCRIPT_HEARTBEAT_MS {
            let heartbeat = SimEvent::ContinueScript(node, job.clone().into());
            self.schedule(heartbeat, count * SCRIPT_HEARTBEAT_MS);
        }
        self.schedule(SimEvent::FinishScript(node, finished), delay_ms);
        Ok(())
    }

    /// A large write takes a while longer, as on a node's second thread.
    pub(super) fn finish_script(
        &mut self,
        node: Incarnation,
        job: ScriptJob,
        result: ScriptResult,
    ) -> anyhow::Result<()> {
        let running = self.nodes.get_mut(&node).filter(|node| node.paused.is_none());
        let Some(write) = running
            .and_then(|node| node.machine.start_large_write(&job, &result, Millis(self.now)))
        else {
            return self.dispatch(node, Event::ScriptFinished((job, result).into()));
        };

        self.outcome.mark("large write", 1);
        let delay_ms = self.rng.random_range(0..=DURATION_MS_MAX);
        self.schedule(SimEvent::FinishWrite(node, (job, write.prepare(result)).into()), delay_ms);
        Ok(())
    }
}
