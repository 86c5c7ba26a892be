//! Scripts on the node of a slot's owner. A script reads when it starts, and its result arrives a little later.
use anyhow::bail;
use rand::Rng;

use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::time::Millis;
use orbweb_protocol::value::ScriptJob;

use super::script_run::ScriptRun;
use super::{SimEvent, World, collection_workload, history_recorder};

/// The longest time that a script runs.
const DURATION_MS_MAX: u64 = 20;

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
        let finished = Box::new((job, run.finish(reply)));
        let delay_ms = self.rng.random_range(0..=DURATION_MS_MAX);
        self.schedule(SimEvent::FinishScript(node, finished), delay_ms);
        Ok(())
    }
}
