//! I18: a history of transactions is strictly serializable. Each takes effect as a whole at one instant between its
//! invocation and its response, so a single Redis could have given all responses.
//!
//! Transactions append unique elements to lists, and read whole lists. The responses then reveal the order of all
//! accesses to a list, and the check needs no search: these orders, that of real time and that of each pipeline must
//! form no cycle (Kingsbury and Alvaro, "Elle", 2020).
use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, bail, ensure};

#[cfg(test)]
mod tests;

/// The index of a list.
pub(crate) type List = usize;
/// No element is appended twice in a history.
pub(crate) type Element = u64;

/// One command of a transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Step {
    Append(List, Element),
    Read(List),
}

/// The response to a step.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Observation {
    /// The length after an append.
    Length(usize),
    Elements(Vec<Element>),
}

/// The outcome of a transaction, as its client knows it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Outcome {
    /// It ran, and an observation for each step arrived at this time.
    Committed(u64, Vec<Observation>),
    /// It never runs.
    Refused,
    /// It may run at any time after its invocation, at most once.
    Unknown,
}

/// A transaction on initially empty lists. All times of a history come from one clock.
#[derive(Clone, Debug)]
pub(crate) struct Transaction {
    pub(crate) invoked: u64,
    /// How many of the transactions right before it in the history are earlier ones of its pipeline.
    pub(crate) pipeline_position: usize,
    pub(crate) steps: Vec<Step>,
    pub(crate) outcome: Outcome,
}

/// Fails with a response that no serial order explains. The error names transactions by their index.
pub(crate) fn check(history: &[Transaction]) -> anyhow::Result<()> {
    let mut lists = Lists::default();
    for (index, transaction) in history.iter().enumerate() {
        lists.observe(transaction).with_context(|| format!("I18: transaction {index}"))?;
    }
    lists.check_origins(history)?;
    let mut accesses = BTreeMap::new();
    for (index, transaction) in history.iter().enumerate() {
        let own = lists.accesses(transaction);
        check_sequence(&own).with_context(|| format!("I18: transaction {index}"))?;
        if !own.is_empty() {
            accesses.insert(index, own);
        }
    }
    let precedes = |first: usize, second: usize| {
        let returned = history[first].observations().map(|(returned, _)| returned);
        let later = &accesses[&second];
        let is_earlier = |it: &Access| later.iter().any(|other| it.precedes(other));
        let pipeline = second - history[second].pipeline_position..second;
        returned.is_some_and(|at| at < history[second].invoked || pipeline.contains(&first))
            || accesses[&first].iter().any(is_earlier)
    };
    match find_cycle(accesses.keys().copied().collect(), precedes) {
        Some(cycle) => bail!(
            "I18: not serializable: each of the transactions {cycle:?} must precede the next, and the last the first"
        ),
        None => Ok(()),
    }
}

impl Transaction {
    /// The time of the response, and each step with its observation, if the transaction is known to have run.
    pub(crate) fn observations(&self) -> Option<(u64, impl Iterator<Item = (Step, &Observation)>)> {
        match &self.outcome {
            Outcome::Committed(at, seen) => Some((*at, self.steps.iter().copied().zip(seen))),
            Outcome::Refused | Outcome::Unknown => None,
        }
    }

    pub(crate) fn appends(&self) -> impl Iterator<Item = (List, Element)> {
        self.steps.iter().filter_map(|step| match *step {
            Step::Append(list, element) => Some((list, element)),
            Step::Read(_) => None,
        })
    }
}

/// A step that ran, by the length of its list before and after it.
#[derive(Clone, Copy, Debug)]
struct Access {
    list: List,
    before: usize,
    after: usize,
}

impl Access {
    /// The length for an append that follows all observed ones.
    const LAST: usize = usize::MAX;

    fn precedes(&self, other: &Self) -> bool {
        self.list == other.list && self.before < other.after
    }
}

/// The contents of the lists, as far as responses have revealed them. Positions begin at 1.
#[derive(Default)]
struct Lists {
    elements: BTreeMap<List, BTreeMap<usize, Element>>,
    places: BTreeMap<Element, (List, usize)>,
}

impl Lists {
    fn observe(&mut self, transaction: &Transaction) -> anyhow::Result<()> {
        for pair in transaction.observations().into_iter().flat_map(|(_, pairs)| pairs) {
            match pair {
                (Step::Append(list, element), Observation::Length(length @ 1..)) => {
                    self.place(list, *length, element)?;
                }
                (Step::Read(list), Observation::Elements(elements)) => {
                    for (position, element) in (1..).zip(elements) {
                        self.place(list, position, *element)?;
                    }
                }
                (step, observation) => bail!("{observation:?} is no response to {step:?}"),
            }
        }
        Ok(())
    }

    fn place(&mut self, list: List, position: usize, element: Element) -> anyhow::Result<()> {
        let known = *self.elements.entry(list).or_default().entry(position).or_insert(element);
        ensure!(known == element, "list {list} has both {known} and {element} at {position}");
        let known = *self.places.entry(element).or_insert((list, position));
        ensure!(
            known == (list, position),
            "{element} is at both {known:?} and {:?}",
            (list, position)
        );
        Ok(())
    }

    /// Each element must come from a transaction that may have run.
    fn check_origins(&self, history: &[Transaction]) -> anyhow::Result<()> {
        let possible = history.iter().filter(|it| it.outcome != Outcome::Refused);
        let appends: BTreeSet<_> = possible.flat_map(Transaction::appends).collect();
        for (element, (list, _)) in &self.places {
            ensure!(
                appends.contains(&(*list, *element)),
                "I18: list {list} has {element}, which was refused or never appended to it"
            );
        }
        Ok(())
    }

    /// The steps of a transaction whose place is known. Empty unless the transaction is known to have run.
    fn accesses(&self, transaction: &Transaction) -> Vec<Access> {
        if let Some((_, pairs)) = transaction.observations() {
            let access = |(step, observation): (Step, &Observation)| {
                let (Step::Append(list, _) | Step::Read(list)) = step;
                match observation {
                    Observation::Length(after) => Access { list, before: after - 1, after: *after },
                    Observation::Elements(it) => Access { list, before: it.len(), after: it.len() },
                }
            };
            return pairs.map(access).collect();
        }
        if !transaction.appends().any(|(_, element)| self.places.contains_key(&element)) {
            return Vec::new();
        }
        // One of its elements was seen, so it has run as a whole.
        let access = |(list, element)| match self.places.get(&element) {
            Some((_, after)) => Some(Access { list, before: after - 1, after: *after }),
            None if self.has_gaps(list) => None,
            None => Some(Access { list, before: Access::LAST, after: Access::LAST }),
        };
        transaction.appends().filter_map(access).collect()
    }

    /// Whether an element that nobody has seen may lie before one that somebody has.
    fn has_gaps(&self, list: List) -> bool {
        let known = self.elements.get(&list);
        known.is_some_and(|it| it.last_key_value().is_some_and(|(last, _)| *last > it.len()))
    }
}

/// The steps of a transaction must take effect in their order.
fn check_sequence(accesses: &[Access]) -> anyhow::Result<()> {
    for (index, first) in accesses.iter().enumerate() {
        if let Some(later) = accesses[index + 1..].iter().find(|later| later.precedes(first)) {
            bail!("{later:?} misses the earlier {first:?}");
        }
    }
    Ok(())
}

/// Returns a cycle of the relation, in which each node precedes the next. A node never precedes itself.
fn find_cycle(nodes: Vec<usize>, precedes: impl Fn(usize, usize) -> bool) -> Option<Vec<usize>> {
    let mut unvisited: BTreeSet<usize> = nodes.into_iter().collect();
    let mut path: Vec<usize> = Vec::new();
    loop {
        let Some(&last) = path.last() else {
            path.push(unvisited.pop_first()?);
            continue;
        };
        // Searching backwards finds the sources of a valid history first, which keeps the path short.
        let Some(next) = unvisited.iter().copied().find(|it| precedes(*it, last)) else {
            path.pop();
            continue;
        };
        let closes_at = path.iter().rposition(|it| precedes(*it, next));
        unvisited.remove(&next);
        path.push(next);
        if let Some(start) = closes_at {
            return Some(path[start..].iter().rev().copied().collect());
        }
    }
}
