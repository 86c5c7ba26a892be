//! Recorded histories pass or fail by what was observed.
use orbweb::config::Partition;
use orbweb::redis::resp::Resp;

use super::commands::decode;
use super::record::{CALLS_MAX, UNKNOWN_WRITES_MAX};
use super::{Observer, Record, Setup, ValueCounts, Workload};
use crate::chaos::setup;
use crate::checkers::linearizable::{Completion, Operation};
use crate::cluster::conditions::{Conditions, Cut};

/// Between the two additions of [`count`].
const FAULT_AT: u64 = 15;
const REFUSAL: Resp = Resp::fixed_error("TRYAGAIN the node doesn't serve");
const UNKNOWN: Resp = Resp::fixed_error("ERR the outcome is unknown");

/// Of five nodes with two copies.
fn observer(partition: Partition) -> Observer {
    Observer::new(&Setup { copies: 2, ..setup::draw(1, partition) })
}

fn after_cut(partition: Partition, part: &[usize]) -> Observer {
    let (mut observer, mut conditions) = (observer(partition), Conditions::default());
    conditions.cut(part, 5, Cut::BothWays);
    observer.observe_network(&conditions, FAULT_AT);
    observer
}

/// Node 0 adds 1 to a counter and gets 1. Then it adds 1 again and gets `second`. Then it reads `last`.
fn count(mut observer: Observer, second: Resp, last: &str) -> anyhow::Result<ValueCounts> {
    let mut record = Record::default();
    let lane = record.add_lane(Workload::Counter);
    for (at, operation, reply) in [
        (10, Operation::Add(0, 1), Resp::Integer(1)),
        (20, Operation::Add(0, 1), second),
        (30, Workload::Counter.read(), Resp::bulk(last)),
    ] {
        let (history, completion) = (record.current(lane).0, decode(&operation, &[reply], at + 1)?);
        let call = record.invoke(history, 0, at, operation);
        record.complete(history, call, completion);
    }
    observer.observe_answer(0);
    record.check_round(&observer)
}

fn allows_a_lost_write(observer: Observer) -> bool {
    count(observer, Resp::Integer(1), "1").is_ok()
}

#[test]
fn a_spoiled_history_fails() {
    let counts = count(observer(Partition::Majority), Resp::Integer(2), "2").unwrap();
    assert!(counts.to_string().starts_with("3 of 3 "), "{counts}");
    let error = count(observer(Partition::Majority), Resp::Integer(2), "1").unwrap_err();
    assert!(format!("{error:#}").contains("not linearizable"), "{error:#}");
}

#[test]
fn a_refused_write_must_not_show_and_an_unknown_one_may() {
    let passes = |reply, last| count(observer(Partition::Majority), reply, last).is_ok();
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
fn a_cut_excuses_only_the_default_and_only_if_a_part_may_fork() {
    assert!(allows_a_lost_write(after_cut(Partition::Serve, &[0, 1])));
    assert!(!allows_a_lost_write(after_cut(Partition::Majority, &[0, 1])));
    assert!(!allows_a_lost_write(after_cut(Partition::Serve, &[0])));
    assert!(!allows_a_lost_write(after_cut(Partition::Serve, &[4])));
}

#[test]
fn values_may_be_lost_only_when_as_many_nodes_are_killed_as_there_are_copies() {
    let after_kills = |killed: &[usize]| {
        let mut observer = observer(Partition::Majority);
        killed.iter().for_each(|node| observer.observe_kill(*node, FAULT_AT));
        observer
    };
    assert!(!allows_a_lost_write(after_kills(&[3])));
    assert!(allows_a_lost_write(after_kills(&[3, 4])));
}

#[test]
fn a_run_fails_unless_each_workload_has_an_acknowledged_write() {
    assert!(ValueCounts::default().check_coverage().is_err());
    let counts = count(observer(Partition::Majority), Resp::Integer(2), "2").unwrap();
    assert!(counts.check_coverage().unwrap_err().to_string().contains("Lock"));
}

#[test]
fn a_lane_gets_new_keys_before_its_history_is_too_hard_to_check() {
    for (completion, calls) in
        [(Completion::Refused, CALLS_MAX), (Completion::Unknown, UNKNOWN_WRITES_MAX)]
    {
        let mut record = Record::default();
        let lane = record.add_lane(Workload::Counter);
        for _ in 0..calls {
            assert_eq!(record.current(lane).0, 0);
            let call = record.invoke(0, 0, 0, Operation::Add(0, 1));
            record.complete(0, call, completion.clone());
        }
        assert_eq!(record.current(lane).0, 1);
    }
}
