//! The scripts that workloads send, and the values that one reads and writes while it runs.
use std::collections::BTreeMap;

use bytes::Bytes;

use orbweb_delivery::state_machine::StateMachine;
use orbweb_protocol::collection::{CollectionOp, Pair, Returned};
use orbweb_protocol::time::Millis;
use orbweb_protocol::value::{
    ScriptRequest, ScriptResult, StoredValue, Transaction, ValueGuard, ValueKey, ValueRequest,
    ValueStep,
};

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

impl<'a> ScriptRun<'a> {
    pub(super) fn new(machine: &'a StateMachine, now: Millis) -> Self {
        Self { machine, now, values: BTreeMap::new(), transaction: Transaction::default() }
    }

    pub(super) fn finish(self, reply: Bytes) -> ScriptResult {
        ScriptResult { transaction: self.transaction, reply }
    }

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
