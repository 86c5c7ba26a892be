//! The checker rejects invalid histories, and accepts every effect that unknown operations may have.
use std::ops::Range;

use super::Operation::{Add, Delete, Set, SetIfAbsent, Transfer};
use super::*;

const TRANSFER: Operation = Transfer { from: 0, to: 1, amount: 10 };

impl ValueHistory {
    fn ok(mut self, during: Range<u64>, operation: Operation, response: Response) -> Self {
        let call = self.invoke(during.start, operation);
        self.complete(call, Completion::Ok(during.end, response));
        self
    }

    fn changes(self, during: Range<u64>, operation: Operation) -> Self {
        self.ok(during, operation, Response::Changed(true))
    }

    fn adds(self, during: Range<u64>, amount: i64, sum: i64) -> Self {
        self.ok(during, Add(0, amount), Response::Values(vec![Some(sum)]))
    }

    /// Reads the first keys.
    fn reads(self, during: Range<u64>, values: &[Option<i64>]) -> Self {
        let read = Operation::Read((0..values.len()).collect());
        self.ok(during, read, Response::Values(values.to_vec()))
    }

    fn unknown(mut self, at: u64, operation: Operation) -> Self {
        self.invoke(at, operation);
        self
    }

    fn passes(self) -> bool {
        self.check().is_ok()
    }
}

/// A history in which the first key is set to 100 at time 0.
fn at_100() -> ValueHistory {
    ValueHistory::default().changes(0..1, Set(0, 100))
}

#[test]
fn concurrent_operations_take_effect_in_any_order() {
    assert!(at_100().adds(2..9, 1, 106).adds(3..8, 5, 105).reads(4..5, &[Some(100)]).passes());
    assert!(!at_100().adds(2..3, 1, 106).adds(4..8, 5, 105).passes());
}

#[test]
fn a_stale_read_fails() {
    assert!(at_100().changes(2..4, Set(0, 7)).reads(4..5, &[Some(100)]).passes());
    let error = at_100().changes(2..3, Set(0, 7)).reads(4..5, &[Some(100)]).check().unwrap_err();
    assert!(error.to_string().contains("Read([0]) at 4"), "{error}");
}

#[test]
fn a_lock_has_one_holder() {
    let held = || ValueHistory::default().changes(0..5, SetIfAbsent(0, 1));
    assert!(held().ok(1..2, SetIfAbsent(0, 2), Response::Changed(false)).passes());
    assert!(!held().changes(1..2, SetIfAbsent(0, 2)).passes());
    assert!(held().unknown(6, Delete(0)).changes(7..8, SetIfAbsent(0, 2)).passes());
}

#[test]
fn a_counter_that_goes_back_fails() {
    let seen = || at_100().unknown(2, Add(0, 5)).unknown(3, Add(0, 1)).reads(4..5, &[Some(105)]);
    assert!(seen().reads(6..7, &[Some(106)]).passes());
    assert!(!seen().reads(6..7, &[Some(101)]).passes());
}

#[test]
fn a_deleted_value_that_comes_back_fails() {
    let deleted = || at_100().changes(2..3, Delete(0)).reads(4..5, &[None]);
    assert!(deleted().passes());
    assert!(!deleted().reads(6..7, &[Some(100)]).passes());
}

#[test]
fn half_a_transfer_fails() {
    let found = |values| at_100().unknown(2, TRANSFER).reads(3..4, values).passes();
    assert!(found(&[Some(100), None]) && found(&[Some(90), Some(10)]));
    assert!(!found(&[Some(90), None]) && !found(&[Some(100), Some(10)]));
}

#[test]
fn an_operation_that_is_applied_twice_fails() {
    assert!(!at_100().adds(2..3, 1, 101).reads(4..5, &[Some(102)]).passes());
    assert!(!at_100().unknown(2, Add(0, 1)).reads(4..5, &[Some(102)]).passes());
}

#[test]
fn an_unknown_operation_takes_effect_at_any_later_time_or_never() {
    let waiting = || at_100().unknown(4, Add(0, 1)).reads(5..6, &[Some(100)]);
    assert!(waiting().passes() && waiting().reads(900..901, &[Some(101)]).passes());
    assert!(!at_100().reads(2..3, &[Some(101)]).unknown(4, Add(0, 1)).passes());
}

#[test]
fn a_refused_operation_has_no_effect() {
    let mut history = at_100();
    let call = history.invoke(2, Add(0, 1));
    history.complete(call, Completion::Refused);
    assert!(!history.reads(4..5, &[Some(101)]).passes());
}

#[test]
fn values_are_lost_once_and_all_together() {
    let lost = || {
        let mut history = at_100().changes(2..3, Set(1, 7));
        history.lose_all(4);
        history
    };
    assert!(lost().adds(5..6, 1, 1).passes());
    assert!(!lost().reads(5..6, &[None, Some(7)]).passes());
    assert!(!lost().adds(5..6, 1, 1).adds(7..8, 1, 1).passes());
}

#[test]
fn a_prefix_of_a_history_can_be_checked() {
    let invalid = at_100().adds(2..9, 1, 55).reads(3..4, &[Some(101)]);
    assert!(invalid.before(9).passes() && !invalid.before(10).passes());
}

#[test]
fn many_equal_unknown_operations_are_cheap() {
    let history = (0..500).fold(at_100(), |history, at| history.unknown(2 + at, Add(0, 1)));
    let error = history.reads(600..601, &[Some(601)]).check().unwrap_err();
    assert!(error.to_string().contains("not linearizable"), "{error}");
}
