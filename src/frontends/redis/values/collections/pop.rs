//! The commands that take members from the first of several keys that has any, move an element, or block: `BLPOP`,
//! `LMPOP`, `LMOVE`, `BZPOPMIN` and their variants. In a transaction or a script they don't block.
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;

use super::count_arg;
use super::lists::read_range;
use super::sorted_sets::with_scores;
use crate::errors::SYNTAX;
use crate::resp::Resp;
use crate::values::moves::{Place, move_member};
use crate::values::{
    ConflictRetry, OpResult, PlanResult, Procedure, ValueCall, ValueOverlay, ValuePlan, decimal,
    run_op,
};
use orbweb_client::store::Store;
use orbweb_protocol::collection::CollectionKind::{self, List};
use orbweb_protocol::collection::{CollectionOp, End, ListOp, MemberOp, Pair, Search};
use orbweb_protocol::value::{StepOutcome, ValueKey, ValueStep};

/// Each key of a blocked client is a pending request of its node.
const BLOCKING_KEYS_MAX: usize = 1024;
const LIST_ENDS: [&str; 2] = ["left", "right"];

/// A parsed command.
#[derive(Debug)]
pub(crate) struct Pop {
    pub(crate) kind: CollectionKind,
    /// The keys, in the order in which they are tried.
    pub(crate) sources: Vec<ValueKey>,
    end: End,
    action: PopAction,
    /// How long it blocks; `None` if it doesn't, and zero if it blocks without a limit.
    pub(crate) timeout: Option<Duration>,
}

#[derive(Debug)]
enum PopAction {
    /// Returns the key and one member.
    One,
    /// Returns the key and an array of up to this many members.
    Many(u64),
    /// Pushes one element to an end of another list, and returns it.
    Move(ValueKey, End),
}

impl Pop {
    fn into_plan(self) -> PlanResult {
        if self.timeout.is_some() && self.sources.len() > BLOCKING_KEYS_MAX {
            return Err(Resp::error(format!(
                "ERR a blocking pop may have at most {BLOCKING_KEYS_MAX} keys"
            )));
        }
        let target =
            if let PopAction::Move(target, _) = &self.action { Some(target) } else { None };
        let keys = self.sources.iter().chain(target).cloned().collect();
        let pop = Arc::new(self);
        let procedure = Procedure::Pop(pop.clone());
        Ok(ValuePlan::read_modify_write(keys, move |values| pop.apply(values))
            .with_procedure(procedure))
    }

    /// The reply if no key has members.
    pub(crate) fn nothing(&self) -> Resp {
        if matches!(self.action, PopAction::Move(..)) { Resp::Nil } else { Resp::NilArray }
    }

    /// Whether it takes one member from one key, which any request can carry.
    pub(crate) fn takes_one(&self) -> bool {
        self.sources.len() == 1 && matches!(self.action, PopAction::One | PopAction::Many(1))
    }

    /// Whether none of the keys exists. An error counts as no.
    pub(crate) async fn lacks_sources(&self, store: &Store) -> bool {
        let reads = self.sources.iter().map(|key| store.read_after(None, key.clone(), false));
        try_join_all(reads).await.is_ok_and(|states| states.iter().all(|it| !it.version.exists))
    }

    /// The step that takes the member, if the command needs no other.
    pub(crate) fn single_step(&self) -> Option<ValueStep> {
        match (&self.sources[..], &self.action) {
            ([source], PopAction::One | PopAction::Many(_)) => {
                Some(ValueStep::new(source.clone(), self.removal().into()))
            }
            _ => None,
        }
    }

    /// The reply for the outcome of [`Self::single_step`].
    pub(crate) fn step_reply(&self, outcome: StepOutcome) -> Resp {
        match OpResult::try_from(outcome) {
            Ok(result) => self.reply(&self.sources[0], result.members()).unwrap_or(self.nothing()),
            Err(error) => error,
        }
    }

    fn removal(&self) -> CollectionOp {
        let count = if let PopAction::Many(count) = self.action { count } else { 1 };
        CollectionOp::Any(self.kind, MemberOp::Pop(self.end, count))
    }

    /// The reply for the members that were taken from a key, if there are any.
    fn reply(&self, source: &ValueKey, members: Vec<Pair>) -> Option<Resp> {
        let items = |member: Pair| match self.kind {
            List => vec![Resp::Bulk(member.1)],
            _ => with_scores(vec![member]),
        };
        let (key, first) = (Resp::bulk(source.name()), members.first()?.clone());
        Some(match self.action {
            PopAction::One => Resp::Array([vec![key], items(first)].concat()),
            PopAction::Many(_) => {
                let item = |it: Pair| {
                    if self.kind == List { Resp::Bulk(it.1) } else { Resp::Array(items(it)) }
                };
                Resp::Array(vec![key, Resp::Array(members.into_iter().map(item).collect())])
            }
            PopAction::Move(..) => Resp::Bulk(first.1),
        })
    }

    fn apply(&self, values: &mut ValueOverlay) -> Result<Resp, Resp> {
        for source in &self.sources {
            if values.collection(source, self.kind)?.is_none() {
                continue;
            }
            if let PopAction::Move(target, end) = &self.action {
                // The push comes first: it may fail, and a list that is rotated keeps its TTL.
                let read = CollectionOp::Any(List, self.read_of_end());
                let is_unchanged = target == source && *end == self.end;
                let members = values.run_op(source, read)?.members();
                if let Some((_, element)) = members.first().filter(|_| !is_unchanged) {
                    values.run_op(target, push(*end, element))?;
                    values.run_op(source, self.removal())?;
                }
                return Ok(self.reply(source, members).unwrap_or(Resp::Nil));
            }
            let members = values.run_op(source, self.removal())?.members();
            return Ok(self.reply(source, members).unwrap_or(Resp::NilArray));
        }
        Ok(self.nothing())
    }

    fn read_of_end(&self) -> MemberOp {
        let index = if self.end == End::Front { 0 } else { -1 };
        read_range(index, index)
    }

    /// Takes members from one key, without reading its collection. `None` if it has none.
    pub(crate) async fn take_from(
        &self,
        store: &Store,
        source: &ValueKey,
    ) -> Result<Option<Resp>, Resp> {
        let PopAction::Move(target, end) = &self.action else {
            return Ok(self.reply(source, run_op(store, source, self.removal()).await?.members()));
        };
        let mut retry = ConflictRetry::default();
        loop {
            let members =
                run_op(store, source, CollectionOp::Any(List, self.read_of_end())).await?.members();
            let Some((_, element)) = members.first() else { return Ok(None) };
            // This fails if the target has another type.
            run_op(store, target, CollectionOp::Any(List, MemberOp::Lengths(Vec::new()))).await?;
            let at_end = Search { scan_max: 1, ..Search::first(element.clone(), self.end) };
            let places = [(source, self.end), (target, *end)]
                .map(|(key, end)| Place { key: key.clone(), end: Some(end) });
            if move_member(store, places, element, CollectionOp::List(ListOp::RemoveEqual(at_end)))
                .await?
            {
                return Ok(self.reply(source, members));
            }
            retry.backoff().await?;
        }
    }
}

fn push(end: End, element: &Bytes) -> CollectionOp {
    CollectionOp::List(ListOp::Push { end, elements: vec![element.clone()], if_exists: false })
}

impl ValueCall<'_> {
    /// Parses a timeout in seconds.
    fn timeout(&self, index: usize) -> Result<Duration, Resp> {
        let seconds = decimal::parse_float(self.args[index]);
        let ms = seconds
            .map_err(|_| Resp::static_error("ERR timeout is not a float or out of range"))?
            * 1e3;
        if ms < 0.0 {
            Err(Resp::static_error("ERR timeout is negative"))
        } else if ms >= (i64::MAX - self.now_ms) as f64 {
            Err(Resp::static_error("ERR timeout is out of range"))
        } else {
            Ok(Duration::from_millis(ms.ceil() as u64))
        }
    }

    /// Parses the number of keys that follow.
    pub(super) fn key_count(&self, index: usize) -> Result<usize, Resp> {
        let count = count_arg(
            self.args[index],
            1,
            Resp::static_error("ERR numkeys should be greater than 0"),
        )?;
        Ok(usize::try_from(count).unwrap_or(usize::MAX))
    }
}

/// `BLPOP`, `BRPOP`, `BZPOPMIN` and `BZPOPMAX`.
pub(crate) fn blocking(call: &ValueCall<'_>, kind: CollectionKind, end: End) -> PlanResult {
    let last = call.args.len() - 1;
    let timeout = Some(call.timeout(last)?);
    Pop { kind, sources: call.keys_in(1..last)?, end, action: PopAction::One, timeout }.into_plan()
}

/// `LMPOP` and `ZMPOP`, and with `blocks`, `BLMPOP` and `BZMPOP`.
pub(crate) fn many(call: &ValueCall<'_>, kind: CollectionKind, blocks: bool) -> PlanResult {
    let first = 2 + usize::from(blocks);
    let last = first.saturating_add(call.key_count(first - 1)?);
    let end = call.end(last, if kind == List { LIST_ENDS } else { ["min", "max"] })?;
    let count = match call.args[last + 1..] {
        [] => 1,
        [_, count, ..] if call.is(last + 1, "count") => {
            count_arg(count, 1, Resp::static_error("ERR count should be greater than 0"))?
        }
        _ => return Err(SYNTAX),
    };
    if call.args.len() > last + 3 {
        return Err(SYNTAX);
    }
    let timeout = blocks.then(|| call.timeout(1)).transpose()?;
    Pop { kind, sources: call.keys_in(first..last)?, end, action: PopAction::Many(count), timeout }
        .into_plan()
}

/// `LMOVE` and `BLMOVE`.
pub(crate) fn lmove(call: &ValueCall<'_>) -> PlanResult {
    move_element(call, call.end(3, LIST_ENDS)?, call.end(4, LIST_ENDS)?, 5)
}

/// `RPOPLPUSH` and `BRPOPLPUSH`.
pub(crate) fn rpoplpush(call: &ValueCall<'_>) -> PlanResult {
    move_element(call, End::Back, End::Front, 3)
}

/// The command blocks if it has an argument at the index `timeout`.
fn move_element(call: &ValueCall<'_>, from: End, to: End, timeout: usize) -> PlanResult {
    let timeout = (timeout < call.args.len()).then(|| call.timeout(timeout)).transpose()?;
    let action = PopAction::Move(call.key(2)?, to);
    Pop { kind: List, sources: vec![call.key(1)?], end: from, action, timeout }.into_plan()
}
