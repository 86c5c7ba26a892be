//! Each anomaly must fail, and what a single server does must pass.
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{Rng as _, SeedableRng as _};

use super::{Element, List, Observation, Outcome, Step, Transaction, check};

const A: List = 0;
const B: List = 1;

fn append(list: List, element: Element, length: usize) -> (Step, Observation) {
    (Step::Append(list, element), Observation::Length(length))
}

fn read(list: List, elements: &[Element]) -> (Step, Observation) {
    (Step::Read(list), Observation::Elements(elements.to_vec()))
}

/// A transaction that takes 5 units of time.
fn committed(invoked: u64, pairs: &[(Step, Observation)]) -> Transaction {
    let (steps, observations) = pairs.iter().cloned().unzip();
    Transaction {
        pipeline_position: 0,
        invoked,
        steps,
        outcome: Outcome::Committed(invoked + 5, observations),
    }
}

/// Appends 1 to `A` and 2 to `B`.
fn both(invoked: u64, outcome: Outcome) -> Transaction {
    Transaction {
        pipeline_position: 0,
        invoked,
        steps: vec![Step::Append(A, 1), Step::Append(B, 2)],
        outcome,
    }
}

#[track_caller]
fn assert_fails(history: &[Transaction], cause: &str) {
    let error = format!("{:#}", check(history).unwrap_err());
    assert!(error.contains(cause), "{error}");
}

#[test]
fn a_read_must_not_overtake_a_write_of_its_pipeline() {
    let writer = committed(0, &[append(A, 1, 1)]);
    let reader = committed(0, &[read(A, &[])]);
    check(&[writer.clone(), reader.clone()]).unwrap();
    assert_fails(&[writer, Transaction { pipeline_position: 1, ..reader }], "not serializable");
}

#[test]
fn a_reader_must_not_see_half_of_a_transaction() {
    let writer = committed(0, &[append(A, 1, 1), append(B, 2, 1)]);
    check(&[writer.clone(), committed(0, &[read(A, &[]), read(B, &[])])]).unwrap();
    assert_fails(&[writer, committed(0, &[read(A, &[1]), read(B, &[])])], "not serializable");
}

#[test]
fn writers_must_have_the_same_order_in_all_lists() {
    let first = committed(0, &[append(A, 1, 1), append(B, 2, 2)]);
    assert_fails(&[first, committed(0, &[append(A, 3, 2), append(B, 4, 1)])], "not serializable");
}

#[test]
fn write_skew_fails() {
    let first = committed(0, &[read(A, &[]), append(B, 1, 1)]);
    assert_fails(&[first, committed(0, &[read(B, &[]), append(A, 2, 1)])], "not serializable");
}

#[test]
fn readers_must_agree_on_the_order_of_independent_writes() {
    let history = [
        committed(0, &[append(A, 1, 1)]),
        committed(0, &[append(B, 2, 1)]),
        committed(0, &[read(A, &[1]), read(B, &[])]),
        committed(0, &[read(A, &[]), read(B, &[2])]),
    ];
    check(&history[..3]).unwrap();
    assert_fails(&history, "[2, 1, 3]");
}

#[test]
fn a_read_may_miss_a_write_only_until_it_is_acknowledged() {
    let history = |at| [committed(0, &[append(A, 1, 1)]), committed(at, &[read(A, &[])])];
    check(&history(5)).unwrap();
    assert_fails(&history(6), "not serializable");
}

#[test]
fn a_lost_a_repeated_and_an_invented_element_fail() {
    let first = committed(0, &[append(A, 1, 1)]);
    assert_fails(&[first.clone(), committed(9, &[append(A, 2, 1)])], "has both 1 and 2");
    assert_fails(&[first.clone(), committed(9, &[read(A, &[1, 1])])], "1 is at both");
    assert_fails(&[first, committed(9, &[read(A, &[1, 7])])], "never appended");
}

#[test]
fn a_transaction_sees_its_own_writes_and_nothing_between_its_steps() {
    assert_fails(&[committed(0, &[append(A, 1, 1), read(A, &[])])], "misses the earlier");
    assert_fails(&[committed(0, &[read(A, &[1]), append(A, 1, 1)])], "misses the earlier");
    let between = committed(0, &[append(A, 1, 1)]);
    assert_fails(&[between, committed(0, &[read(A, &[]), read(A, &[1])])], "not serializable");
}

#[test]
fn a_refused_transaction_leaves_nothing() {
    assert_fails(&[both(0, Outcome::Refused), committed(9, &[read(A, &[1])])], "was refused");
}

#[test]
fn an_unknown_transaction_runs_as_a_whole_after_its_invocation_or_never() {
    let (nothing, all) = ([read(A, &[]), read(B, &[])], [read(A, &[1]), read(B, &[2])]);
    check(&[both(0, Outcome::Unknown), committed(10, &nothing), committed(20, &all)]).unwrap();
    check(&[both(0, Outcome::Unknown), committed(10, &nothing)]).unwrap();
    assert_fails(&[both(20, Outcome::Unknown), committed(10, &all)], "not serializable");
    for later in [read(B, &[]), append(B, 3, 1)] {
        let seen = committed(10, &[read(A, &[1])]);
        assert_fails(
            &[both(0, Outcome::Unknown), seen, committed(20, &[later])],
            "not serializable",
        );
    }
    let seen = committed(10, &[read(A, &[1])]);
    check(&[both(0, Outcome::Unknown), seen, committed(20, &[append(B, 3, 2)])]).unwrap();
}

/// Runs random transactions one after the other. Their times overlap, and some clients get no response.
fn serial_history(rng: &mut StdRng) -> Vec<Transaction> {
    let (mut lists, mut history, mut elements) = (vec![Vec::new(); 4], Vec::new(), 0..);
    for instant in (100..).step_by(10).take(40) {
        let mut pairs = Vec::new();
        for _ in 0..rng.random_range(1..=4) {
            let (list, element) = (rng.random_range(0..lists.len()), elements.next().unwrap());
            pairs.push(if rng.random_bool(0.5) {
                lists[list].push(element);
                append(list, element, lists[list].len())
            } else {
                read(list, &lists[list])
            });
        }
        let (steps, observations) = pairs.into_iter().unzip();
        let outcome = match rng.random_bool(0.2) {
            true => Outcome::Unknown,
            false => Outcome::Committed(instant + rng.random_range(0..50), observations),
        };
        history.push(Transaction {
            pipeline_position: 0,
            invoked: instant - rng.random_range(0..50),
            steps,
            outcome,
        });
    }
    history.shuffle(rng);
    history
}

#[test]
fn histories_of_a_single_server_pass_and_fail_with_one_stale_read() {
    for seed in 0..200 {
        let mut history = serial_history(&mut StdRng::seed_from_u64(seed));
        check(&history).unwrap_or_else(|error| panic!("seed {seed}: {error:#}"));
        history.push(committed(1_000, &[read(A, &[]), read(B, &[])]));
        assert_fails(&history, "not serializable");
    }
}
