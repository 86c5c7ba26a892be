//! Searches for an order of the operations that explains all responses: the algorithm of Wing and Gong, with Lowe's
//! memoisation of visited states.
use std::collections::{HashSet, VecDeque};

use anyhow::bail;

use super::{Call, Completion, Operation, Response, Values};

/// The search aborts after this many states. Each distinct unknown operation may double their number.
const STATES_MAX: usize = 2_000_000;

/// A prefix of a linearization.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Prefix {
    /// The prefix contains all completed calls before this index.
    first_pending: usize,
    /// The later completed calls that it contains, sorted.
    ahead: Vec<usize>,
    /// How many calls of each group of unknown calls it contains.
    unknown_used: Vec<usize>,
    values: Values,
}

struct Search<'a> {
    /// The calls that have a response, sorted by invocation time.
    completed: Vec<&'a Call>,
    /// Unknown writes, grouped by operation and sorted by invocation time. Equal operations are interchangeable, so
    /// only the first unused one of a group is tried.
    unknown: Vec<Vec<&'a Call>>,
}

/// Fails unless the calls are linearizable.
pub(super) fn linearize(calls: &[Call]) -> anyhow::Result<()> {
    let search = Search::new(calls);
    let unknown_used = vec![0; search.unknown.len()];
    let empty = Prefix { first_pending: 0, ahead: Vec::new(), unknown_used, values: Values::new() };
    let mut longest = empty.clone();
    let mut visited = HashSet::new();
    // Most unknown operations never ran, so prefixes with fewer of them come first.
    let mut queue = VecDeque::from([empty]);
    while let Some(prefix) = queue.pop_front() {
        if prefix.first_pending == search.completed.len() {
            return Ok(());
        }
        if !visited.insert(prefix.clone()) {
            continue;
        }
        if prefix.len() > longest.len() {
            longest = prefix.clone();
        }
        if visited.len() > STATES_MAX {
            bail!(
                "I18: no linearization found in {STATES_MAX} states: {}",
                search.describe_conflict(&longest)
            );
        }
        search.extend(&prefix, &mut queue);
    }
    bail!("I18: not linearizable: {}", search.describe_conflict(&longest))
}

impl<'a> Search<'a> {
    fn new(calls: &'a [Call]) -> Self {
        let mut calls: Vec<&Call> = calls.iter().collect();
        calls.sort_by_key(|call| call.invoked);
        let mut search = Self { completed: Vec::new(), unknown: Vec::new() };
        for call in calls {
            match (&call.completion, &call.operation) {
                (Completion::Ok(..), _) => search.completed.push(call),
                (Completion::Refused, _) | (_, Operation::Read(_)) => {}
                (Completion::Unknown, operation) => {
                    match search.unknown.iter_mut().find(|it| it[0].operation == *operation) {
                        Some(group) => group.push(call),
                        None => search.unknown.push(vec![call]),
                    }
                }
            }
        }
        search
    }

    /// The completed calls that may come next, and the time of their earliest response. No call invoked after that time
    /// may come next.
    fn candidates(&self, prefix: &Prefix) -> (Vec<usize>, u64) {
        let (mut candidates, mut deadline) = (Vec::new(), u64::MAX);
        for (index, call) in self.completed.iter().enumerate().skip(prefix.first_pending) {
            if call.invoked > deadline {
                break;
            }
            if !prefix.ahead.contains(&index) {
                deadline = deadline.min(returned_at(call));
                candidates.push(index);
            }
        }
        (candidates, deadline)
    }

    /// Queues the prefixes that have one more call.
    fn extend(&self, prefix: &Prefix, queue: &mut VecDeque<Prefix>) {
        let (candidates, deadline) = self.candidates(prefix);
        for index in candidates.into_iter().rev() {
            let (call, mut values) = (self.completed[index], prefix.values.clone());
            let response = call.operation.apply(&mut values);
            if call.response().is_none_or(|(_, recorded)| *recorded != response) {
                continue;
            }
            queue.push_front(prefix.with(index, values));
            // A call that changes nothing cannot affect other calls, so no other choice can be better.
            if matches!(call.operation, Operation::Read(_)) || response == Response::Changed(false)
            {
                return;
            }
        }
        for (group, calls) in self.unknown.iter().enumerate() {
            let next = calls.get(prefix.unknown_used[group]);
            let Some(call) = next.filter(|call| call.invoked <= deadline) else { continue };
            let mut longer = prefix.clone();
            call.operation.apply(&mut longer.values);
            longer.unknown_used[group] += 1;
            if longer.values != prefix.values {
                queue.push_back(longer);
            }
        }
    }

    /// Describes the response at which a prefix is stuck.
    fn describe_conflict(&self, prefix: &Prefix) -> String {
        let calls = self.candidates(prefix).0.into_iter().map(|index| self.completed[index]);
        let call = calls.min_by_key(|call| returned_at(call)).map(Call::to_string);
        format!("{}, after the values were {:?}", call.unwrap_or_default(), prefix.values)
    }
}

impl Prefix {
    fn len(&self) -> usize {
        self.first_pending + self.ahead.len()
    }

    /// This prefix extended by one completed call, which results in `values`.
    fn with(&self, index: usize, values: Values) -> Self {
        let (mut first_pending, mut ahead) = (self.first_pending, self.ahead.clone());
        ahead.insert(ahead.partition_point(|other| *other < index), index);
        while ahead.first() == Some(&first_pending) {
            ahead.remove(0);
            first_pending += 1;
        }
        Self { first_pending, ahead, unknown_used: self.unknown_used.clone(), values }
    }
}

fn returned_at(call: &Call) -> u64 {
    call.response().map_or(u64::MAX, |(returned, _)| returned)
}
