//! Tests that recorded histories pass or fail depending on the observed faults.
use orbweb_redis::resp::Resp;

use super::commands::decode;
use super::recorder::{CALLS_MAX, UNKNOWN_WRITES_MAX};
use super::{FaultObserver, Recorder, Setup, ValueCounts, Workload};
use simulator::linearizable::{Completion, Operation};

/// A time between the two increments of [`run_counter`].
const FAULT_AT: u64 = 15;
const REFUSAL: Resp = Resp::static_error("TRYAGAIN the node doesn't serve");
const UNKNOWN: Resp = Resp::static_error("ERR the outcome is unknown");

/// An observer for five nodes with a replication factor of 2.
fn observer() -> FaultObserver {
    FaultObserver::new(&Setup { copies: 2, ..Setup::generate(1) })
}

/// Node 0 adds 1 to a counter and gets 1. Then it adds 1 again and gets `second`. Then it reads `last`.
fn run_counter(observer: FaultObserver, second: Resp, last: &str) -> anyhow::Result<ValueCounts> {
    let mut recorder = Recorder::default();
    let series = recorder.add_series(Workload::Counter);
    for (at, operation, reply) in [
        (10, Operation::Add(0, 1), Resp::Integer(1)),
        (20, Operation::Add(0, 1), second),
        (30, Workload::Counter.read(), Resp::bulk(last)),
    ] {
        let (history, completion) =
            (recorder.current(series).0, decode(&operation, &[reply], at + 1)?);
        let call = recorder.invoke(history, 0, at, operation);
        recorder.complete(history, call, completion);
    }
    recorder.check_round(&observer)
}

fn allows_a_lost_write(observer: FaultObserver) -> bool {
    run_counter(observer, Resp::Integer(1), "1").is_ok()
}

#[test]
fn a_non_linearizable_history_fails() {
    let counts = run_counter(observer(), Resp::Integer(2), "2").unwrap();
    assert!(counts.to_string().starts_with("3 of 3 "), "{counts}");
    let error = run_counter(observer(), Resp::Integer(2), "1").unwrap_err();
    assert!(format!("{error:#}").contains("not linearizable"), "{error:#}");
}

#[test]
fn a_refused_write_must_not_be_visible_but_an_unknown_one_may_be() {
    let passes = |reply, last| run_counter(observer(), reply, last).is_ok();
    assert!(passes(REFUSAL, "1") && !passes(REFUSAL, "2"));
    assert!(passes(UNKNOWN, "1") && passes(UNKNOWN, "2") && !passes(UNKNOWN, "3"));
}

#[test]
fn a_transaction_is_refused_only_as_a_whole() {
    let completion = |exec| {
        let replies = [Resp::OK, Resp::status("QUEUED"), Resp::status("QUEUED"), exec];
        decode(&Operation::Transfer { from: 0, to: 1, amount: 1 }, &replies, 0).unwrap()
    };
    assert_eq!(completion(REFUSAL), Completion::Refused);
    assert_eq!(completion(Resp::Array(vec![REFUSAL, REFUSAL])), Completion::Refused);
    assert_eq!(completion(Resp::Array(vec![Resp::Integer(-1), REFUSAL])), Completion::Unknown);
}

#[test]
fn values_may_be_lost_only_when_kills_reach_the_replication_factor() {
    let after_kills = |killed: &[usize]| {
        let mut observer = observer();
        for node in killed.iter() {
            observer.observe_kill(*node, FAULT_AT);
        }
        observer
    };
    assert!(!allows_a_lost_write(after_kills(&[3])));
    assert!(allows_a_lost_write(after_kills(&[3, 4])));
}

#[test]
fn a_run_fails_unless_each_workload_has_an_acknowledged_write() {
    assert!(ValueCounts::default().check_coverage().is_err());
    let counts = run_counter(observer(), Resp::Integer(2), "2").unwrap();
    assert!(counts.check_coverage().unwrap_err().to_string().contains("Lock"));
}

#[test]
fn a_series_gets_new_keys_before_its_history_is_too_hard_to_check() {
    for (completion, calls) in
        [(Completion::Refused, CALLS_MAX), (Completion::Unknown, UNKNOWN_WRITES_MAX)]
    {
        let mut recorder = Recorder::default();
        let series = recorder.add_series(Workload::Counter);
        for _ in 0..calls {
            assert_eq!(recorder.current(series).0, 0);
            let call = recorder.invoke(0, 0, 0, Operation::Add(0, 1));
            recorder.complete(0, call, completion.clone());
        }
        assert_eq!(recorder.current(series).0, 1);
    }
}
