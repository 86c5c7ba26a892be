//! Records and checks the histories of a round. A series is a sequence of histories of one workload: when a history
//! gets too long for the checker, the clients of the series continue with new keys.
use std::collections::BTreeMap;
use std::{fmt, mem};

use anyhow::{Context as _, ensure};
use serde::Serialize;

use super::workload::Workload;
use crate::checkers::serializable::{Outcome, Transaction};
use crate::harness::setup::node_name;
use crate::value_clients::observer::FaultObserver;
use simulator::linearizable::{Call, Completion, Operation, Response, ValueHistory};

/// A history with this many calls gets no new ones, except for the final reads.
pub(super) const CALLS_MAX: usize = 300;
/// The same limit for writes with an unknown outcome. Each may double the states of the search, and each client may add
/// one more.
pub(super) const UNKNOWN_WRITES_MAX: usize = 6;

/// The histories of the current round.
#[derive(Default)]
pub(super) struct Recorder {
    /// The histories by number. Later rounds never reuse a number.
    histories: BTreeMap<usize, History>,
    next_history: usize,
    /// The current history of each series.
    current_by_series: Vec<usize>,
}

struct History {
    workload: Workload,
    calls: ValueHistory,
    /// The node of each call.
    nodes: Vec<usize>,
    unknown_writes: usize,
}

/// Counts of operations on values.
#[derive(Clone, Default, Debug, Serialize)]
pub(crate) struct ValueCounts {
    acknowledged: usize,
    refused: usize,
    unknown: usize,
    /// The acknowledged operations that had to be linearizable.
    checked: usize,
    /// The checked operations that changed a value.
    checked_writes: BTreeMap<Workload, usize>,
    /// The checked scripts and transactions that appended to lists more than once.
    checked_transactions: usize,
}

impl Recorder {
    /// Adds a series, and returns its number.
    pub(super) fn add_series(&mut self, workload: Workload) -> usize {
        let history = self.add_history(workload);
        self.current_by_series.push(history);
        self.current_by_series.len() - 1
    }

    /// The history for the next operation of a series.
    pub(super) fn current(&mut self, series: usize) -> (usize, Workload) {
        let history = &self.histories[&self.current_by_series[series]];
        let workload = history.workload;
        if history.nodes.len() >= CALLS_MAX || history.unknown_writes >= UNKNOWN_WRITES_MAX {
            self.current_by_series[series] = self.add_history(workload);
        }
        (self.current_by_series[series], workload)
    }

    pub(super) fn histories(&self) -> Vec<(usize, Workload)> {
        self.histories.iter().map(|(number, history)| (*number, history.workload)).collect()
    }

    /// Records an invocation. Returns the number of the call for [`Self::complete`].
    pub(super) fn invoke(
        &mut self,
        history: usize,
        node: usize,
        now_us: u64,
        operation: Operation,
    ) -> usize {
        let history = self.history_mut(history);
        history.nodes.push(node);
        history.calls.invoke(now_us, operation)
    }

    pub(super) fn complete(&mut self, history: usize, call: usize, completion: Completion) {
        let history = self.history_mut(history);
        if completion == Completion::Unknown && is_write(&history.calls.calls()[call]) {
            history.unknown_writes += 1;
        }
        history.calls.complete(call, completion);
    }

    /// Checks each history, with the losses that the observer allows, and clears all histories. Prints the first one that
    /// fails.
    pub(super) fn check_round(&mut self, observer: &FaultObserver) -> anyhow::Result<ValueCounts> {
        self.current_by_series.clear();
        let mut counts = ValueCounts::default();
        for (number, history) in mem::take(&mut self.histories) {
            let title = format!("history {{h{number}}} of {:?}", history.workload);
            let required = observer.with_losses(&history.calls);
            let decision = required.check();
            if decision.is_err() {
                println!("{title}, in microseconds:\n{history}{observer:?}");
            }
            decision.context(title)?;
            counts.count(&history, &required);
        }
        Ok(counts)
    }

    fn add_history(&mut self, workload: Workload) -> usize {
        let (number, calls) = (self.next_history, ValueHistory::default());
        self.next_history += 1;
        let history = History { workload, calls, nodes: Vec::new(), unknown_writes: 0 };
        self.histories.insert(number, history);
        number
    }

    fn history_mut(&mut self, number: usize) -> &mut History {
        self.histories.get_mut(&number).expect("clients stop before their round is checked")
    }
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut calls = self.nodes.iter().zip(self.calls.calls());
        calls.try_for_each(|(node, call)| writeln!(f, "{}: {call}", node_name(*node)))
    }
}

impl ValueCounts {
    /// The counts for a history of transactions, of which `required` was checked.
    pub(super) fn of_transactions(all: &[Transaction], required: &[Transaction]) -> Self {
        let count = |outcome| all.iter().filter(|it| it.outcome == outcome).count();
        let (refused, unknown) = (count(Outcome::Refused), count(Outcome::Unknown));
        let checked = required.iter().filter(|it| it.observations().is_some());
        Self {
            acknowledged: all.len() - refused - unknown,
            refused,
            unknown,
            checked: checked.clone().count(),
            checked_writes: BTreeMap::new(),
            checked_transactions: checked.filter(|it| it.appends().count() > 1).count(),
        }
    }

    pub(crate) fn add(&mut self, other: &Self) {
        self.acknowledged += other.acknowledged;
        self.refused += other.refused;
        self.unknown += other.unknown;
        self.checked += other.checked;
        self.checked_transactions += other.checked_transactions;
        for (workload, writes) in &other.checked_writes {
            *self.checked_writes.entry(*workload).or_default() += writes;
        }
    }

    /// Fails unless each workload has a write that was acknowledged and checked. Without one, its histories prove
    /// nothing.
    pub(crate) fn check_coverage(&self) -> anyhow::Result<()> {
        for workload in Workload::ALL {
            ensure!(
                self.checked_writes.contains_key(&workload),
                "vacuous run: no write of {workload:?} was acknowledged and checked"
            );
        }
        ensure!(
            self.checked_transactions > 0,
            "vacuous run: no transaction on lists was acknowledged and checked"
        );
        Ok(())
    }

    fn count(&mut self, history: &History, required: &ValueHistory) {
        for call in history.calls.calls() {
            match call.completion {
                Completion::Ok(..) => self.acknowledged += 1,
                Completion::Refused => self.refused += 1,
                Completion::Unknown => self.unknown += 1,
            }
        }
        for call in required.calls() {
            let Some((_, response)) = call.response() else { continue };
            self.checked += 1;
            if is_write(call) && *response != Response::Changed(false) {
                *self.checked_writes.entry(history.workload).or_default() += 1;
            }
        }
    }
}

impl fmt::Display for ValueCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { acknowledged, refused, unknown, checked, .. } = self;
        write!(f, "{checked} of {acknowledged} acknowledged operations checked")?;
        write!(f, ", {refused} refused, {unknown} unknown")
    }
}

fn is_write(call: &Call) -> bool {
    !matches!(call.operation, Operation::Read(_))
}
