//! Scripts on the node of a slot's owner. A script reads when it starts, and its result arrives a little later.
use std::collections::BTreeMap;

use anyhow::bail;
use bytes::Bytes;
use rand::Rng;

use orbweb_delivery::state_machine::StateMachine;
use orbweb_protocol::collection::{CollectionOp, Pair, Returned};
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::time::Millis;
use orbweb_protocol::value::{
    ScriptJob, ScriptRequest, ScriptResult, StoredValue, Transaction, ValueGuard, ValueKey,
    ValueRequest, ValueStep,
};

use super::{SimEvent, World, collection_workload, history_recorder};

/// The longest time that a script runs.
const DURATION_MS_MAX: u64 = 20;

/// What a script does.
#[derive(Clone, Copy)]
pub(super) enum Script {
    /// It moves the first element of a queue's list to its sorted set, as Laravel's workers do.
    Reserve { queue: usize },
    /// It runs an operation of a recorded history.
    Call { history: usize, call: usize },
}

impl Script {
    /// The request to the slot of a key.
    pub(super) fn to_request(self, key: ValueKey) -> ValueRequest {
        let numbers = match self {
            Self::Reserve { queue } => vec![queue],
            Self::Call { history, call } => vec![history, call],
        };
        ValueRequest::Script(ScriptRequest { key, code: encode(&numbers) })
    }
}

pub(super) fn encode(value: &impl serde::Serialize) -> Bytes {
    serde_json::to_vec(value).expect("plain data").into()
}

/// The values that a running script has read, and its writes.
pub(super) struct ScriptRun<'a> {
    machine: &'a StateMachine,
    now: Millis,
    values: BTreeMap<ValueKey, Option<StoredValue>>,
    transaction: Transaction,
}

impl ScriptRun<'_> {
    /// Runs an operation, and returns the members that it returns.
    pub(super) fn run(&mut self, key: &ValueKey, op: CollectionOp) -> Vec<Pair> {
        let value = self.values.entry(key.clone()).or_insert_with(|| {
            let state = self.machine.value_for_script(key, self.now);
            self.transaction.guards.push(ValueGuard { key: key.clone(), version: state.version });
            state.value
        });
        let step = ValueStep::new(key.clone(), op.into());
        let outcome = step.run(value);
        self.transaction.steps.extend((step.writes() && outcome.is_done()).then_some(step));
        match outcome.output.and_then(|output| output.returned) {
            Some(Returned::Members(members)) => members,
            _ => Vec::new(),
        }
    }
}

impl World {
    pub(super) fn start_script(&mut self, node: Incarnation, job: ScriptJob) -> anyhow::Result<()> {
        let Some(machine) = self.nodes.get(&node).map(|node| &node.machine) else { return Ok(()) };
        let (now, values, transaction) =
            (Millis(self.now), BTreeMap::new(), Transaction::default());
        let mut run = ScriptRun { machine, now, values, transaction };
        let reply = match serde_json::from_slice::<Vec<usize>>(&job.code)?[..] {
            [queue] => collection_workload::reserve(&mut run, queue),
            [history, call] => {
                let operation = &self.clients.histories[&history].calls()[call].operation;
                history_recorder::run_on_lists(&mut run, history, operation)?
            }
            _ => bail!("no client has sent {job:?}"),
        };
        let finished = Box::new((job, ScriptResult { transaction: run.transaction, reply }));
        let delay_ms = self.rng.random_range(0..=DURATION_MS_MAX);
        self.schedule(SimEvent::FinishScript(node, finished), delay_ms);
        Ok(())
    }
}
