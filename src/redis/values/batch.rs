//! Runs the plans of a transaction, or one plan with several keys. The work on one slot is atomic. Slots that a watch or
//! a computed plan ties together go first; then all others run side by side.
use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;

use super::commit::{REQUESTS_AT_ONCE, StepResult, commit, in_part, outcome_of_read};
use super::{ContendedTries, ValueOverlay, ValuePlan};
use crate::protocol::ids::Slot;
use crate::protocol::value::{StepOutcome, ValueGuard, ValueKey, ValueStep};
use crate::redis::errors::{ANSWER_BYTES_MAX, is_try_again, long_answer};
use crate::redis::resp::Resp;
use crate::store::Store;

/// What plans have come to.
pub(in crate::redis) struct PlanAnswers {
    /// The answer of each.
    pub answers: Vec<Resp>,
    /// The first reason for which the cluster didn't do a part of them.
    pub failure: Option<Resp>,
    /// The keys that they are known to have changed.
    pub written: Vec<ValueKey>,
}

/// The smallest part of a plan that can run by itself.
#[derive(Clone, Copy)]
enum Chore<'a> {
    Step(&'a ValueStep),
    Computed(&'a ValuePlan),
}

#[derive(Clone)]
enum ChoreEnd {
    Step(StepOutcome),
    /// With those of its keys that are changed by then.
    Computed(Resp, Vec<ValueKey>),
    Failed(Resp),
}

/// Chores that run together.
#[derive(Default)]
struct ChoreGroup<'a> {
    chores: Vec<Chore<'a>>,
    /// The place of each among all.
    places: Vec<usize>,
}

/// Runs plans if no watched key has changed. Otherwise it returns `None`, and nothing is written.
pub(in crate::redis) async fn run_plans(
    store: &Store,
    plans: &[ValuePlan],
    watched: &[ValueGuard],
) -> Result<Option<PlanAnswers>, Resp> {
    let mut groups = grouped(store, plans, watched);
    let mut ends = ChoreEnds::new(groups.values().map(|group| group.chores.len()).sum());
    let tied = groups.remove(&None).unwrap_or_default();
    match tied.run(store, watched).await {
        Ok(None) => return Ok(None),
        Err(error) if !watched.is_empty() => return Err(error),
        ran => ends.note(&tied, ran),
    }
    let groups: Vec<_> = groups.into_values().collect();
    for groups in groups.chunks(REQUESTS_AT_ONCE) {
        let runs: Vec<_> = groups.iter().map(|group| group.run(store, &[])).collect();
        groups.iter().zip(join_all(runs).await).for_each(|(group, ran)| ends.note(group, ran));
    }
    Ok(Some(ends.answers(plans)))
}

/// The chores of each slot; those of tied slots stand under `None`.
fn grouped<'a>(
    store: &Store,
    plans: &'a [ValuePlan],
    watched: &[ValueGuard],
) -> BTreeMap<Option<Slot>, ChoreGroup<'a>> {
    let mut tied: BTreeSet<_> = watched.iter().map(|guard| store.slot(&guard.key)).collect();
    let mut chores = Vec::new();
    for plan in plans {
        match plan {
            ValuePlan::Steps(steps, _) => chores.extend(steps.iter().map(Chore::Step)),
            ValuePlan::Computed(keys, _) if keys.is_empty() => {}
            ValuePlan::Computed(keys, _) => {
                tied.extend(keys.iter().filter(|_| keys.len() > 1).map(|key| store.slot(key)));
                chores.push(Chore::Computed(plan));
            }
        }
    }
    let mut groups = BTreeMap::<_, ChoreGroup<'_>>::new();
    for (at, chore) in chores.into_iter().enumerate() {
        let slot = chore.keys().first().map(|key| store.slot(key));
        let group = groups.entry(slot.filter(|slot| !tied.contains(slot))).or_default();
        group.chores.push(chore);
        group.places.push(at);
    }
    groups
}

impl<'a> Chore<'a> {
    fn keys(self) -> &'a [ValueKey] {
        match self {
            Self::Step(step) => std::slice::from_ref(&step.key),
            Self::Computed(ValuePlan::Computed(keys, _)) => keys,
            Self::Computed(ValuePlan::Steps(..)) => &[],
        }
    }

    fn step(&self) -> Option<ValueStep> {
        if let Self::Step(step) = self { Some((*step).clone()) } else { None }
    }

    fn run_on(self, values: &mut ValueOverlay) -> ChoreEnd {
        match self {
            Self::Step(step) => ChoreEnd::Step(values.run(step)),
            Self::Computed(plan) => {
                let answer = plan.run_on(values);
                let written = plan.keys().filter(|key| values.has_written(key));
                ChoreEnd::Computed(answer, written.cloned().collect())
            }
        }
    }
}

/// The end of each chore of a group; `None` if a watched key has changed.
type GroupResult = Result<Option<Vec<ChoreEnd>>, Resp>;

impl ChoreGroup<'_> {
    async fn run(&self, store: &Store, watched: &[ValueGuard]) -> GroupResult {
        let steps: Option<Vec<_>> = self.chores.iter().map(Chore::step).collect();
        match steps {
            Some(steps) if watched.is_empty() && steps.len() == 1 && !steps[0].writes() => {
                let state = store.read(steps[0].key.clone()).await?;
                Ok(Some(vec![ChoreEnd::Step(outcome_of_read(state))]))
            }
            Some(steps) => {
                let end = |it: StepResult| it.map_or_else(ChoreEnd::Failed, ChoreEnd::Step);
                let results = commit(store, watched.to_vec(), steps).await?;
                Ok(results.map(|results| results.into_iter().map(end).collect()))
            }
            None => Box::pin(self.compute(store, watched)).await,
        }
    }

    async fn compute(&self, store: &Store, watched: &[ValueGuard]) -> GroupResult {
        let mut keys: Vec<_> = watched.iter().map(|guard| &guard.key).collect();
        self.chores.iter().for_each(|chore| keys.extend(chore.keys()));
        let mut attempts = ContendedTries::default();
        loop {
            let mut values = ValueOverlay::default();
            values.load(store, keys.clone()).await?;
            if !watched.iter().all(|guard| values.satisfies(guard)) {
                return Ok(None);
            }
            let ends = (self.chores.iter())
                .map(|chore| values.check_size().map(|()| chore.run_on(&mut values)))
                .collect::<Result<_, _>>()?;
            if values.commit(store).await? {
                return Ok(Some(ends));
            }
            attempts.again().await?;
        }
    }
}

/// The ends of all chores, in their order.
struct ChoreEnds {
    ends: Vec<ChoreEnd>,
    /// The bytes of the values in them.
    bytes: usize,
    written: Vec<ValueKey>,
}

impl ChoreEnds {
    fn new(chores: usize) -> Self {
        Self { ends: vec![ChoreEnd::Failed(Resp::Nil); chores], bytes: 0, written: Vec::new() }
    }

    fn note(&mut self, group: &ChoreGroup<'_>, ran: GroupResult) {
        let ends =
            ran.unwrap_or_else(|error| Some(vec![ChoreEnd::Failed(error); group.chores.len()]));
        let chores = group.places.iter().zip(&group.chores);
        for ((at, chore), mut end) in chores.zip(ends.into_iter().flatten()) {
            match (chore, &mut end) {
                (Chore::Step(step), ChoreEnd::Step(it)) if step.writes() && it.is_done() => {
                    self.written.push(step.key.clone());
                }
                (_, ChoreEnd::Computed(_, written)) => self.written.append(written),
                _ => {}
            }
            if let ChoreEnd::Step(StepOutcome { before: Some(value), .. }) = &end {
                self.bytes += value.bytes.len();
                if self.bytes > ANSWER_BYTES_MAX && !value.bytes.is_empty() {
                    end = ChoreEnd::Failed(long_answer());
                }
            }
            self.ends[*at] = end;
        }
    }

    fn answers(self, plans: &[ValuePlan]) -> PlanAnswers {
        let failure = self.ends.iter().find_map(|end| match end {
            ChoreEnd::Failed(error) => Some(error.clone()),
            _ => None,
        });
        let mut ends = self.ends.into_iter();
        let answers = plans.iter().map(|plan| answer(plan, &mut ends)).collect();
        PlanAnswers { answers, failure, written: self.written }
    }
}

/// The answer of a plan, whose ends come next.
fn answer(plan: &ValuePlan, ends: &mut impl Iterator<Item = ChoreEnd>) -> Resp {
    if plan.keys().next().is_none() {
        return plan.run_on(&mut ValueOverlay::default());
    }
    let (mut outcomes, mut whole) = (Vec::new(), None);
    let chores = if let ValuePlan::Steps(steps, _) = plan { steps.len() } else { 1 };
    for end in ends.take(chores) {
        match end {
            ChoreEnd::Step(outcome) => outcomes.push(outcome),
            ChoreEnd::Computed(answer, _) | ChoreEnd::Failed(answer) => {
                // If one slot has refused, the outcome in another may still be unknown.
                whole = whole.filter(|first| !is_try_again(first)).or(Some(answer));
            }
        }
    }
    match (plan, whole) {
        (ValuePlan::Steps(_, shape), None) => shape.answer(outcomes.into_iter()),
        (ValuePlan::Steps(steps, _), Some(error)) if steps[0].writes() && !outcomes.is_empty() => {
            in_part(error)
        }
        (_, whole) => whole.unwrap_or(Resp::Nil),
    }
}
