//! Clients whose operations on values are recorded for the linearizability checker. The keys of one history have one
//! tag, so they lie in one slot.
use anyhow::{bail, ensure};

use orbweb::delivery::event::{Ask, Reply};
use orbweb::protocol::channel::Channel;
use orbweb::protocol::codes::ErrorCode;
use orbweb::protocol::ids::{Incarnation, Slot};
use orbweb::protocol::peer::Query;
use orbweb::protocol::value::{
    Condition, KeySpace, Lifespan, StepEnd, StepOutcome, StoredValue, Transaction, ValueAnswer,
    ValueEdit, ValueKey, ValueQuery, ValueReply, ValueRequest, ValueStep,
};

use super::World;
use super::sharing::operation_of;
use crate::checkers::linearizable::{Completion, Key, Operation, Response};
use crate::clients::Asked;

impl World {
    /// A client of a node invokes an operation on the keys of a history.
    pub(super) fn invoke(
        &mut self,
        node: Incarnation,
        history: usize,
        operation: Operation,
    ) -> anyhow::Result<()> {
        let ask = match &operation {
            Operation::Read(keys) if keys.len() == 1 => {
                Ask::Read(Query::Values(ValueQuery::Read(key(history, keys[0]))))
            }
            operation => {
                let steps = steps(history, operation).into();
                operation_of(ValueRequest::Run(Transaction { guards: Vec::new(), steps }))
            }
        };
        let call = self.clients.histories.entry(history).or_default().invoke(self.now, operation);
        self.ask(node, Channel::of_anonymous(), ask, Some(Asked::Recorded { history, call }))
    }

    /// Records the reply to an operation.
    pub(super) fn record(
        &mut self,
        node: Incarnation,
        (history, call): (usize, usize),
        reply: Reply,
    ) -> anyhow::Result<()> {
        let committed = matches!(reply, Reply::Values(_));
        let operation = &self.clients.histories[&history].calls()[call].operation;
        let completion = match reply {
            Reply::Failed(ErrorCode::Internal) => Completion::Unknown,
            Reply::Failed(code) => {
                ensure!(code.temporary(), "I18: {operation:?} got {code:?}");
                Completion::Refused
            }
            reply => Completion::Ok(self.now, response(operation, reply)?),
        };
        if matches!(completion, Completion::Ok(..)) {
            self.observe_answer(node, self.slot_of(history), committed);
        }
        let recorded = self.clients.histories.entry(history).or_default();
        recorded.complete(call, completion);
        let call = &self.clients.histories[&history].calls()[call];
        self.log(format_args!("{node:?}, history {history}: {call}"));
        Ok(())
    }

    pub(super) fn slot_of(&self, history: usize) -> Slot {
        key(history, 0).slot(self.swarm.slots)
    }
}

fn key(history: usize, key: Key) -> ValueKey {
    let name = format!("{{h{history}}}{key}");
    ValueKey::new(KeySpace::Database(0), name.as_bytes()).expect("a short key")
}

fn steps(history: usize, operation: &Operation) -> Vec<ValueStep> {
    let step = |of: Key, edit| ValueStep::new(key(history, of), edit);
    let set = |value: i64| ValueEdit::Set(value.to_string().into(), Lifespan::Endless);
    match *operation {
        Operation::Read(ref keys) => {
            keys.iter().map(|key| step(*key, ValueEdit::Nothing).telling()).collect()
        }
        Operation::Add(key, amount) => vec![step(key, ValueEdit::Add(amount))],
        Operation::Set(key, value) => vec![step(key, set(value))],
        Operation::SetIfAbsent(key, value) => {
            vec![step(key, set(value)).only_if(Condition::Absent)]
        }
        Operation::Delete(key) => vec![step(key, ValueEdit::Delete)],
        Operation::Transfer { from, to, amount } => {
            vec![step(from, ValueEdit::Add(-amount)), step(to, ValueEdit::Add(amount))]
        }
        Operation::LoseAll => unreachable!("no client asks for a loss"),
    }
}

fn response(operation: &Operation, reply: Reply) -> anyhow::Result<Response> {
    let outcomes = match reply {
        Reply::Value(ValueAnswer::State(state)) => {
            return Ok(Response::Values(vec![number(state.value.as_ref())?]));
        }
        Reply::Values(ValueReply::Ran(outcomes)) => outcomes,
        reply => bail!("I18: {reply:?} doesn't answer {operation:?}"),
    };
    let value = |outcome: &StepOutcome| match (operation, outcome.end) {
        (Operation::Read(_), _) => number(outcome.before.as_ref()),
        (_, StepEnd::Done(sum)) => Ok(Some(sum)),
        _ => bail!("I18: {operation:?} has ended with {outcome:?}"),
    };
    Ok(match operation {
        Operation::Read(_) | Operation::Add(..) | Operation::Transfer { .. } => {
            Response::Values(outcomes.iter().map(value).collect::<anyhow::Result<_>>()?)
        }
        _ => Response::Changed(outcomes.iter().all(StepOutcome::is_done)),
    })
}

fn number(value: Option<&StoredValue>) -> anyhow::Result<Option<i64>> {
    value.map(|value| Ok(str::from_utf8(&value.bytes)?.parse()?)).transpose()
}
