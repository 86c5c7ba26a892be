//! Unions, intersections and differences of sets and sorted sets: `SUNION`, `ZINTERSTORE` and their variants.
use std::collections::BTreeMap;

use bytes::Bytes;

use super::sets::set_reply;
use super::sorted_sets::with_scores;
use super::{count_arg, score};
use crate::errors::{SYNTAX, WRONG_TYPE, quoted};
use crate::resp::Resp;
use crate::values::{PlanResult, ValueCall, ValueOverlay, ValuePlan};
use orbweb_protocol::collection::{Collection, CollectionKind, Member, Pair, Score};
use orbweb_protocol::value::ValueKey;

/// How the inputs are combined.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Operator {
    Union,
    Intersection,
    Difference,
}

/// What a command does with the result.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Output {
    Members,
    /// It replaces the value of the first key.
    Store,
    Count,
}

/// A parsed command.
struct Combination {
    kind: CollectionKind,
    operator: Operator,
    inputs: Vec<ValueKey>,
    /// The factor for the scores of each input.
    weights: Vec<f64>,
    aggregate: fn(f64, f64) -> f64,
    with_scores: bool,
    limit: usize,
    /// An invalid option. Redis checks the types of the inputs first.
    error: Option<Resp>,
}

impl Combination {
    fn new(kind: CollectionKind, operator: Operator, inputs: Vec<ValueKey>) -> Self {
        let (weights, aggregate) = (vec![1.0; inputs.len()], sum);
        Self {
            kind,
            operator,
            inputs,
            weights,
            aggregate,
            with_scores: false,
            limit: usize::MAX,
            error: None,
        }
    }

    /// Parses the options from an index on.
    fn parse_options(
        &mut self,
        call: &ValueCall<'_>,
        mut index: usize,
        output: Output,
    ) -> Result<(), Resp> {
        let takes_weights = output != Output::Count && self.operator != Operator::Difference;
        while let Some([_, rest @ ..]) = call.args.get(index..) {
            if takes_weights && call.is(index, "weights") && rest.len() >= self.weights.len() {
                for (weight, arg) in self.weights.iter_mut().zip(rest) {
                    *weight = score::parse(arg)
                        .ok_or(Resp::static_error("ERR weight value is not a float"))?
                        .get();
                }
                index += self.weights.len();
            } else if takes_weights && call.is(index, "aggregate") {
                index += 1;
                let functions =
                    [("sum", sum as fn(_, _) -> _), ("min", f64::min), ("max", f64::max)];
                self.aggregate = functions.iter().find(|it| call.is(index, it.0)).ok_or(SYNTAX)?.1;
            } else if output == Output::Members && call.is(index, "withscores") {
                self.with_scores = true;
            } else if let (Output::Count, true, [limit, ..]) =
                (output, call.is(index, "limit"), rest)
            {
                let limit = count_arg(limit, 0, Resp::static_error("ERR LIMIT can't be negative"))?;
                self.limit = usize::try_from(limit).ok().filter(|it| *it > 0).unwrap_or(usize::MAX);
                index += 1;
            } else {
                return Err(SYNTAX);
            }
            index += 1;
        }
        Ok(())
    }

    /// The names in the result, with their scores.
    fn evaluate(&self, values: &ValueOverlay) -> Result<Vec<(Bytes, f64)>, Resp> {
        let empty = Collection::new(self.kind);
        let mut inputs = Vec::with_capacity(self.inputs.len());
        for (key, weight) in self.inputs.iter().zip(&self.weights) {
            let collection = values.value(key).map_or(Some(&empty), |it| it.collection.as_deref());
            let collection =
                collection.filter(|it| [self.kind, CollectionKind::Set].contains(&it.kind()));
            inputs.push(Input(collection.ok_or(WRONG_TYPE)?, *weight));
        }
        self.error.clone().map_or(Ok(()), Err)?;
        if self.operator != Operator::Difference {
            // An intersection then visits few members. Redis also adds scores in this order.
            inputs.sort_by_key(|input| input.0.len());
        }
        let Some((first, others)) = inputs.split_first() else { return Ok(Vec::new()) };
        Ok(match self.operator {
            Operator::Union => {
                let mut all = BTreeMap::new();
                for (name, score) in inputs.iter().flat_map(Input::members) {
                    all.entry(name)
                        .and_modify(|it| *it = (self.aggregate)(*it, score))
                        .or_insert(score);
                }
                all.into_iter().collect()
            }
            Operator::Intersection => {
                let in_all = first.members().filter_map(|(name, score)| {
                    let add = |sum, input: &Input<'_>| {
                        Some((self.aggregate)(sum, input.score(&input.0.get(&name)?)))
                    };
                    others.iter().try_fold(score, add).map(|score| (name, score))
                });
                in_all.take(self.limit).collect()
            }
            Operator::Difference => first
                .members()
                .filter(|(name, _)| others.iter().all(|it| it.0.get(name).is_none()))
                .collect(),
        })
    }

    fn to_pair(&self, name: Bytes, score: f64) -> Pair {
        let score = Score::new(score).filter(|_| self.kind == CollectionKind::SortedSet);
        (name, score.map(Score::to_bytes).unwrap_or_default())
    }

    fn into_plan(self, call: &ValueCall<'_>, output: Output) -> PlanResult {
        let target = (output == Output::Store).then(|| call.key(1)).transpose()?;
        let keys = target.iter().chain(&self.inputs).cloned().collect();
        Ok(ValuePlan::read_modify_write(keys, move |values| {
            let mut members: Vec<_> = self
                .evaluate(values)?
                .into_iter()
                .map(|(name, score)| self.to_pair(name, score))
                .collect();
            Ok(match &target {
                Some(target) => values.store_members(target, self.kind, members),
                None if output == Output::Count => Resp::count(members.len()),
                None if self.kind == CollectionKind::Set => {
                    set_reply(members.into_iter().map(|it| it.0).collect())
                }
                None => {
                    members.sort_unstable_by(|a, b| (&a.1, &a.0).cmp(&(&b.1, &b.0)));
                    match self.with_scores {
                        true => Resp::Pairs(with_scores(members)),
                        false => {
                            Resp::Array(members.into_iter().map(|it| Resp::Bulk(it.0)).collect())
                        }
                    }
                }
            })
        }))
    }
}

/// A collection and its weight.
struct Input<'a>(&'a Collection, f64);

impl Input<'_> {
    /// A member of a set has the score 1.
    fn score(&self, member: &Member<'_>) -> f64 {
        let score = if self.0.kind() == CollectionKind::Set {
            1.0
        } else {
            Score::from_bytes(member.value).get()
        };
        zero_if_nan(score * self.1)
    }

    fn members(&self) -> impl Iterator<Item = (Bytes, f64)> {
        self.0.iter().map(|member| (member.name_bytes(), self.score(&member)))
    }
}

fn sum(first: f64, second: f64) -> f64 {
    zero_if_nan(first + second)
}

fn zero_if_nan(number: f64) -> f64 {
    if number.is_nan() { 0.0 } else { number }
}

/// `SUNION`, `SINTER`, `SDIFF` and their `STORE` variants.
pub(crate) fn of_sets(call: &ValueCall<'_>, operator: Operator, output: Output) -> PlanResult {
    let inputs = call.keys_in(1 + usize::from(output == Output::Store)..call.args.len())?;
    Combination::new(CollectionKind::Set, operator, inputs).into_plan(call, output)
}

pub(crate) fn sintercard(call: &ValueCall<'_>) -> PlanResult {
    let end = call.key_count(1)?.saturating_add(2);
    if end > call.args.len() {
        return Err(Resp::static_error("ERR Number of keys can't be greater than number of args"));
    }
    let mut combination =
        Combination::new(CollectionKind::Set, Operator::Intersection, call.keys_in(2..end)?);
    combination.parse_options(call, end, Output::Count)?;
    combination.into_plan(call, Output::Count)
}

/// `ZUNION`, `ZINTER`, `ZDIFF`, their `STORE` variants, and `ZINTERCARD`.
pub(crate) fn of_sorted_sets(
    call: &ValueCall<'_>,
    operator: Operator,
    output: Output,
) -> PlanResult {
    let first = 2 + usize::from(output == Output::Store);
    let count = usize::try_from(call.integer(first - 1)?)
        .ok()
        .filter(|count| *count > 0)
        .ok_or_else(|| {
            let command = quoted(call.args[0]).to_ascii_lowercase();
            Resp::error(format!("ERR at least 1 input key is needed for '{command}' command"))
        })?;
    let end =
        Some(first.saturating_add(count)).filter(|end| *end <= call.args.len()).ok_or(SYNTAX)?;
    let mut combination =
        Combination::new(CollectionKind::SortedSet, operator, call.keys_in(first..end)?);
    combination.error = combination.parse_options(call, end, output).err();
    combination.into_plan(call, output)
}
