//! Clients whose operations on values are recorded for the linearizability checker. The keys of one history share a
//! hash tag, so they are in one slot.
use anyhow::{bail, ensure};

use orbweb_delivery::event::{Reply, RequestKind};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::ids::{Incarnation, Slot};
use orbweb_protocol::peer::Query;
use orbweb_protocol::value::{
    Condition, KeySpace, StepOutcome, StepStatus, StoredValue, Transaction, Ttl, ValueEdit,
    ValueKey, ValueQuery, ValueReply, ValueRequest, ValueResponse, ValueStep,
};

use super::World;
use super::value_workload::to_request_kind;
use crate::checkers::linearizable::{Completion, Key, Operation, Response};
use crate::clients::PendingRequest;

impl World {
    /// A client of a node invokes an operation on the keys of a history.
    pub(super) fn invoke(
        &mut self,
        node: Incarnation,
        history: usize,
        operation: Operation,
    ) -> anyhow::Result<()> {
        let kind = match &operation {
            Operation::Read(keys) if keys.len() == 1 => {
                RequestKind::Read(Query::Values(ValueQuery::Read(key(history, keys[0]))))
            }
            operation => {
                let steps = steps(history, operation).into();
                to_request_kind(ValueRequest::Run(Transaction { guards: Vec::new(), steps }))
            }
        };
        let call = self.clients.histories.entry(history).or_default().invoke(self.now, operation);
        self.send_request(
            node,
            Channel::anonymous(),
            kind,
            Some(PendingRequest::Recorded { history, call }),
        )
    }

    /// Records the reply to an operation.
    pub(super) fn record_reply(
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
                ensure!(code.is_temporary(), "I18: {operation:?} got {code:?}");
                Completion::Refused
            }
            reply => Completion::Ok(self.now, response(operation, reply)?),
        };
        if matches!(completion, Completion::Ok(..)) {
            self.observe_response(node, self.slot_of(history), committed);
        }
        let recorded = self.clients.histories.entry(history).or_default();
        recorded.complete(call, completion);
        let call = &self.clients.histories[&history].calls()[call];
        self.log(format_args!("{node:?}, history {history}: {call}"));
        Ok(())
    }

    pub(super) fn slot_of(&self, history: usize) -> Slot {
        key(history, 0).slot(self.config.slots)
    }
}

fn key(history: usize, key: Key) -> ValueKey {
    let name = format!("{{h{history}}}{key}");
    ValueKey::new(KeySpace::Database(0), name.as_bytes()).expect("a short key")
}

fn steps(history: usize, operation: &Operation) -> Vec<ValueStep> {
    let step = |index: Key, edit| ValueStep::new(key(history, index), edit);
    let set = |value: i64| ValueEdit::Set(value.to_string().into(), Ttl::Infinite);
    match *operation {
        Operation::Read(ref keys) => {
            keys.iter().map(|key| step(*key, ValueEdit::ReadOnly).returning_previous()).collect()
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
        Operation::LoseAll => unreachable!("clients never invoke LoseAll"),
    }
}

fn response(operation: &Operation, reply: Reply) -> anyhow::Result<Response> {
    let outcomes = match reply {
        Reply::Value(ValueResponse::State(state)) => {
            return Ok(Response::Values(vec![parse_number(state.value.as_ref())?]));
        }
        Reply::Values(ValueReply::Executed(outcomes)) => outcomes,
        reply => bail!("I18: {reply:?} is not a valid reply to {operation:?}"),
    };
    let value = |outcome: &StepOutcome| match (operation, outcome.status) {
        (Operation::Read(_), _) => parse_number(outcome.previous.as_ref()),
        (_, StepStatus::Done(sum)) => Ok(Some(sum)),
        _ => bail!("I18: {operation:?} failed with {outcome:?}"),
    };
    Ok(match operation {
        Operation::Read(_) | Operation::Add(..) | Operation::Transfer { .. } => {
            Response::Values(outcomes.iter().map(value).collect::<anyhow::Result<_>>()?)
        }
        _ => Response::Changed(outcomes.iter().all(StepOutcome::is_done)),
    })
}

fn parse_number(value: Option<&StoredValue>) -> anyhow::Result<Option<i64>> {
    value.map(|value| Ok(str::from_utf8(&value.bytes)?.parse()?)).transpose()
}
