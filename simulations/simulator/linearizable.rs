//! I18: a history of operations on values is linearizable. Each operation takes effect at one instant between its
//! invocation and its response, and the responses are those of a single replica (Herlihy and Wing, 1990).
//!
//! The checker knows nothing about nodes, so histories may come from the state machines or from real processes. Keys
//! that no operation uses together can have separate histories, which are much faster to check.
use std::collections::BTreeMap;
use std::fmt;

mod search;
#[cfg(test)]
mod tests;

/// The index of a key.
pub type Key = usize;
/// The keys that have a value.
type Values = BTreeMap<Key, i64>;

/// An operation on keys of one slot. For arithmetic, an absent key counts as 0.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Operation {
    /// Responds with the values of these keys.
    Read(Vec<Key>),
    /// Responds with the sum.
    Add(Key, i64),
    /// Responds with `Changed(true)`.
    Set(Key, i64),
    /// Acquires a lock. Responds with whether the key was absent.
    SetIfAbsent(Key, i64),
    /// Responds with whether the key had a value.
    Delete(Key),
    /// Responds with the new values of `from` and `to`.
    Transfer { from: Key, to: Key, amount: i64 },
    /// All values are lost. No client invokes this: see [`ValueHistory::lose_all`].
    LoseAll,
}

/// The response to an operation that ran.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Response {
    Values(Vec<Option<i64>>),
    Changed(bool),
}

/// The outcome of an operation, as its client knows it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Completion {
    /// It ran, and the response arrived at this time.
    Ok(u64, Response),
    /// It never runs.
    Refused,
    /// It may take effect at any time after its invocation, at most once.
    Unknown,
}

/// An operation in a history.
#[derive(Clone, Debug)]
pub struct Call {
    pub invoked: u64,
    pub operation: Operation,
    pub completion: Completion,
}

/// The operations of all clients on a set of initially absent keys. All times come from one clock, in any unit.
#[derive(Clone, Default, Debug)]
pub struct ValueHistory {
    calls: Vec<Call>,
}

impl ValueHistory {
    /// Adds an operation whose outcome is still unknown. Returns its index for [`Self::complete`].
    pub fn invoke(&mut self, now: u64, operation: Operation) -> usize {
        self.calls.push(Call { invoked: now, operation, completion: Completion::Unknown });
        self.calls.len() - 1
    }

    pub fn complete(&mut self, call: usize, completion: Completion) {
        self.calls[call].completion = completion;
    }

    pub fn calls(&self) -> &[Call] {
        &self.calls
    }

    /// The history up to `time`. Operations with later responses become unknown.
    pub fn before(&self, time: u64) -> Self {
        let mut calls = self.calls.clone();
        calls.retain(|call| call.invoked < time);
        for call in &mut calls {
            if call.response().is_some_and(|(returned, _)| returned >= time) {
                call.completion = Completion::Unknown;
            }
        }
        Self { calls }
    }

    /// Allows all values to be lost at `time` or later. A write whose response comes after that time may also have run
    /// once before it, because the deduplication state is lost, too.
    pub fn lose_all(&mut self, time: u64) {
        let is_pending = |call: &&Call| {
            call.invoked <= time && call.response().is_some_and(|(returned, _)| returned >= time)
        };
        let as_unknown = |call: &Call| Call { completion: Completion::Unknown, ..call.clone() };
        let repeated: Vec<Call> = self.calls.iter().filter(is_pending).map(as_unknown).collect();
        self.calls.extend(repeated);
        self.invoke(time, Operation::LoseAll);
    }

    /// Fails with the first response that no order of the operations explains.
    pub fn check(&self) -> anyhow::Result<()> {
        search::linearize(&self.calls)
    }
}

impl Call {
    /// The response and its time, if the operation is known to have run.
    pub fn response(&self) -> Option<(u64, &Response)> {
        match &self.completion {
            Completion::Ok(returned, response) => Some((*returned, response)),
            Completion::Refused | Completion::Unknown => None,
        }
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} at {}", self.operation, self.invoked)?;
        match self.response() {
            Some((returned, response)) => write!(f, " got {response:?} at {returned}"),
            None => write!(f, " is {:?}", self.completion),
        }
    }
}

impl Operation {
    /// Applies the operation to a single replica. This is the sequential specification.
    fn apply(&self, values: &mut Values) -> Response {
        let mut add = |key: Key, amount: i64| {
            let value = values.entry(key).or_default();
            *value += amount;
            Some(*value)
        };
        match *self {
            Self::Add(key, amount) => Response::Values(vec![add(key, amount)]),
            Self::Transfer { from, to, amount } => {
                Response::Values(vec![add(from, -amount), add(to, amount)])
            }
            Self::Read(ref keys) => {
                Response::Values(keys.iter().map(|key| values.get(key).copied()).collect())
            }
            Self::SetIfAbsent(key, _) if values.contains_key(&key) => Response::Changed(false),
            Self::Set(key, value) | Self::SetIfAbsent(key, value) => {
                values.insert(key, value);
                Response::Changed(true)
            }
            Self::Delete(key) => Response::Changed(values.remove(&key).is_some()),
            Self::LoseAll => {
                values.clear();
                Response::Changed(true)
            }
        }
    }
}
