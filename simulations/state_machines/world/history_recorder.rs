//! Clients whose operations on values are recorded for the linearizability checker. The keys of one history share a
//! hash tag, so they are in one slot. In some histories they are the fields of a hash, and in others lists of at most one
//! element, which scripts change.
use anyhow::{bail, ensure};

use bytes::Bytes;
use orbweb_delivery::event::{Reply, RequestKind};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::collection::CollectionKind::{Hash, List};
use orbweb_protocol::collection::{
    CollectionOp, HashOp, MemberOp, Parts, RangeRead, Returned, Selection,
};
use orbweb_protocol::ids::{Incarnation, Slot};
use orbweb_protocol::peer::Query;
use orbweb_protocol::value::{
    Condition, KeySpace, StepOutcome, StepStatus, StoredValue, Transaction, Ttl, ValueEdit,
    ValueKey, ValueQuery, ValueReply, ValueRequest, ValueResponse, ValueStep,
};

use super::World;
use super::clients::PendingRequest;
use super::collection_workload::{pop, push};
use super::script_run::{Script, ScriptRun, encode};
use super::value_workload::to_request_kind;
use simulator::linearizable::{Completion, Key, Operation, Response};

/// How the keys of a history are stored.
#[derive(Clone, Copy)]
enum Layout {
    Strings,
    Fields,
    Lists,
}

impl Layout {
    fn of(history: usize) -> Self {
        [Self::Strings, Self::Fields, Self::Strings, Self::Lists][history % 4]
    }
}

impl World {
    /// A client of a node invokes an operation on the keys of a history.
    pub(super) fn invoke(
        &mut self,
        node: Incarnation,
        history: usize,
        operation: Operation,
    ) -> anyhow::Result<()> {
        let call = self.clients.histories.entry(history).or_default().invoke(self.now, operation);
        self.send_call(node, history, call)
    }

    fn send_call(&mut self, node: Incarnation, history: usize, call: usize) -> anyhow::Result<()> {
        let operation = self.clients.histories[&history].calls()[call].operation.clone();
        let query = |query| RequestKind::Read(Query::Values(query));
        let run = |steps: Vec<_>| {
            to_request_kind(ValueRequest::Run(Transaction {
                guards: Vec::new(),
                steps: steps.into(),
            }))
        };
        let kind = match (Layout::of(history), &operation) {
            (Layout::Strings, Operation::Read(keys)) if keys.len() == 1 => {
                query(ValueQuery::Read(key(history, keys[0])))
            }
            (Layout::Strings, operation) => run(steps(history, operation)),
            (Layout::Fields, Operation::Read(_)) => {
                query(ValueQuery::Members(key(history, 0), field_ops(&operation).remove(0).into()))
            }
            (Layout::Fields, operation) => run(field_ops(operation)
                .into_iter()
                .map(|op| ValueStep::new(key(history, 0), op.into()))
                .collect()),
            (Layout::Lists, Operation::Delete(list)) => {
                run(vec![ValueStep::new(key(history, *list), pop().into())])
            }
            (Layout::Lists, Operation::Read(lists)) if lists.len() > 1 => run(lists
                .iter()
                .map(|list| ValueStep::new(key(history, *list), read_list().into()))
                .collect()),
            (Layout::Lists, _) => {
                to_request_kind(Script::Call { history, call }.to_request(key(history, 0)))
            }
        };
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
        history: usize,
        call: usize,
        reply: Reply,
    ) -> anyhow::Result<()> {
        let committed = matches!(reply, Reply::Values(_));
        let operation = &self.clients.histories[&history].calls()[call].operation;
        let completion = match reply {
            Reply::Failed(ErrorCode::Internal) => Completion::Unknown,
            // The Redis frontend runs such a script again.
            Reply::Values(ValueReply::Conflict) => return self.send_call(node, history, call),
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

pub(super) fn key(history: usize, key: Key) -> ValueKey {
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

fn read_list() -> CollectionOp {
    CollectionOp::Any(List, MemberOp::Read(RangeRead::new(Selection::ALL, Parts::Values)))
}

fn field_ops(operation: &Operation) -> Vec<CollectionOp> {
    let text = |number: &dyn ToString| Bytes::from(number.to_string());
    let add = |field: &Key, amount| CollectionOp::Hash(HashOp::Add(text(field), amount));
    vec![match operation {
        Operation::Read(fields) => {
            CollectionOp::Any(Hash, MemberOp::Get(fields.iter().map(|it| text(it)).collect()))
        }
        Operation::Add(field, amount) => add(field, *amount),
        Operation::Set(field, value) => {
            CollectionOp::Hash(HashOp::Set(vec![(text(field), text(value))]))
        }
        Operation::SetIfAbsent(field, value) => {
            CollectionOp::Any(Hash, MemberOp::Insert(vec![(text(field), text(value))]))
        }
        Operation::Delete(field) => CollectionOp::Any(Hash, MemberOp::Remove(vec![text(field)])),
        Operation::Transfer { from, to, amount } => {
            return vec![add(from, -amount), add(to, *amount)];
        }
        Operation::LoseAll => unreachable!("clients never invoke LoseAll"),
    }]
}

/// The script for an operation on lists. It returns the values that it has read or computed, or for a write, one value
/// if it has changed the list.
pub(super) fn run_on_lists(
    run: &mut ScriptRun<'_>,
    history: usize,
    operation: &Operation,
) -> anyhow::Result<Bytes> {
    let mut update =
        |list: Key, change: &dyn Fn(Option<i64>) -> Option<i64>| -> anyhow::Result<_> {
            let list = key(history, list);
            let before = parse_bytes(run.run(&list, read_list()).pop().map(|it| it.1).as_ref())?;
            if let Some(after) = change(before) {
                run.run(&list, pop());
                run.run(&list, push(after.to_string().into()));
            }
            Ok((before, change(before)))
        };
    let add = |amount: i64| move |before: Option<i64>| Some(before.unwrap_or(0) + amount);
    Ok(encode(&match *operation {
        Operation::Read(ref lists) => lists
            .iter()
            .map(|list| Ok(update(*list, &|_| None)?.0))
            .collect::<anyhow::Result<Vec<_>>>()?,
        Operation::Add(list, amount) => vec![update(list, &add(amount))?.1],
        Operation::Set(list, value) => vec![update(list, &|_| Some(value))?.1],
        Operation::SetIfAbsent(list, value) => {
            vec![update(list, &|before| before.is_none().then_some(value))?.1]
        }
        Operation::Transfer { from, to, amount } => {
            vec![update(from, &add(-amount))?.1, update(to, &add(amount))?.1]
        }
        Operation::Delete(_) | Operation::LoseAll => bail!("{operation:?} needs no script"),
    }))
}

fn response(operation: &Operation, reply: Reply) -> anyhow::Result<Response> {
    let outcomes = match reply {
        Reply::Value(ValueResponse::State(state)) => {
            return Ok(Response::Values(vec![parse_number(state.value.as_ref())?]));
        }
        Reply::Value(ValueResponse::Outcome(outcome)) => {
            let Some(Returned::Values(values)) = outcome.output.and_then(|it| it.returned) else {
                bail!("I18: {operation:?} returns no values");
            };
            return Ok(Response::Values(
                values.iter().map(|it| parse_bytes(it.as_ref())).collect::<Result<_, _>>()?,
            ));
        }
        Reply::Values(ValueReply::Script(reply)) => {
            let values: Vec<Option<i64>> = serde_json::from_slice(&reply)?;
            let is_set = matches!(operation, Operation::Set(..) | Operation::SetIfAbsent(..));
            return Ok(if is_set {
                Response::Changed(values[0].is_some())
            } else {
                Response::Values(values)
            });
        }
        Reply::Values(ValueReply::Executed(outcomes)) => outcomes,
        reply => bail!("I18: {reply:?} is not a valid reply to {operation:?}"),
    };
    let value = |outcome: &StepOutcome| match (operation, outcome.status) {
        (Operation::Read(_), _) => {
            match outcome.output.as_ref().and_then(|it| it.returned.as_ref()) {
                Some(Returned::Members(elements)) => parse_bytes(elements.last().map(|it| &it.1)),
                _ => parse_number(outcome.previous.as_ref()),
            }
        }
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
    parse_bytes(value.map(|value| &value.bytes))
}

fn parse_bytes(bytes: Option<&Bytes>) -> anyhow::Result<Option<i64>> {
    bytes.map(|bytes| Ok(str::from_utf8(bytes)?.parse()?)).transpose()
}
