//! Tests of steps on values, and of how keys map to slots.
use super::*;
use crate::ids::{Epoch, Incarnation};

fn key(name: &str) -> ValueKey {
    ValueKey::new(KeySpace::Database(0), name.as_bytes()).expect("a short key")
}

fn value(bytes: &'static str, ttl_ms: Option<u64>) -> Option<StoredValue> {
    Some(StoredValue::string(bytes.into(), ttl_ms))
}

#[test]
fn keys_with_one_tag_share_a_slot() {
    let slot = |name| key(name).slot(16_384);
    assert_eq!([slot("{7}:name"), slot("cart:{7}{8}")], [slot("7"); 2]);
    assert_ne!(slot("{}7"), slot("{}8"), "an empty tag is ignored");
    let both = |one, other| {
        let steps = [one, other].map(|name| ValueStep::new(key(name), ValueEdit::Delete));
        ValueRequest::Run(Transaction { guards: vec![], steps: steps.into_iter().collect() })
    };
    assert_eq!(both("a{7}", "b{7}").slot(16_384), Ok(slot("7")));
    assert_eq!(both("a", "b").slot(16_384), Err(ValueLimitError::CrossSlot));
}

#[test]
fn jobs_share_the_slot_of_their_queue_and_sort_by_stamp() {
    let queue = QueueName::new(b"mail{x}").expect("a short name");
    let job =
        |term, index| queue.job_key(Stamp { epoch: Epoch { term, owner: Incarnation(9) }, index });
    let jobs = [job(1, 2), job(1, 256), job(2, 1)];
    assert!(jobs.is_sorted());
    assert!(jobs.iter().all(|job| queue.contains(job) && job.slot(99) == queue.slot(99)));
    assert_eq!(jobs[0].queue().as_ref(), Some(&queue));
    assert_eq!(ValueKey::new(KeySpace::Jobs, jobs[0].name()).as_ref(), Ok(&jobs[0]));
    assert_eq!(key(&"x".repeat(40)).queue(), None);
}

#[test]
fn add_requires_a_canonical_integer_and_keeps_the_ttl() {
    let add = |mut value: Option<StoredValue>| {
        (ValueStep::new(key("n"), ValueEdit::Add(2)).run(&mut value).status, value)
    };
    assert_eq!(add(None), (StepStatus::Done(2), value("2", None)));
    assert_eq!(add(value("-2", Some(5))), (StepStatus::Done(0), value("0", Some(5))));
    for text in ["", "+1", "01", "-0", " 1", "1 ", "1.0", "9223372036854775808"] {
        assert_eq!(add(value(text, None)), (StepStatus::NotANumber, value(text, None)));
    }
    assert_eq!(add(value("9223372036854775806", None)).0, StepStatus::Overflow);
}

#[test]
fn a_step_changes_a_value_only_if_its_condition_is_met() {
    let expires_soon = || Condition::TtlWithin { min_ms: 0, max_ms: 9 };
    for (condition, before, is_met) in [
        (Condition::Absent, None, true),
        (Condition::Absent, value("", None), false),
        (Condition::Present, None, false),
        (Condition::Equals("a".into()), value("a", Some(1)), true),
        (Condition::Equals("".into()), None, false),
        (expires_soon(), value("a", Some(9)), true),
        (expires_soon(), value("a", None), false),
    ] {
        let step = ValueStep::new(key("k"), ValueEdit::Set("new".into(), Ttl::Ms(7)));
        let mut after = before.clone();
        let outcome = step.only_if(condition).returning_previous().run(&mut after);
        assert_eq!((outcome.is_done(), &outcome.previous), (is_met, &before));
        assert_eq!(after, if is_met { value("new", Some(7)) } else { before });
    }
}

#[test]
fn keys_values_and_transactions_have_limits() {
    let long = vec![b'x'; VALUE_KEY_BYTES_MAX + 1];
    assert_eq!(ValueKey::new(KeySpace::Variables, &long), Err(ValueLimitError::Key(long.len())));
    assert_eq!(QueueName::new(&long), Err(ValueLimitError::Key(long.len())));
    let set = |n| ValueStep::new(key("k"), ValueEdit::Set(vec![0; n].into(), Ttl::Infinite));
    assert_eq!(ValueRequest::Run(set(VALUE_BYTES_MAX).into()).check(), Ok(()));
    let over = VALUE_BYTES_MAX + 1;
    assert_eq!(ValueRequest::Run(set(over).into()).check(), Err(ValueLimitError::Value(over)));
    let two = Transaction { guards: vec![], steps: smallvec![set(VALUE_BYTES_MAX); 2] };
    assert!(matches!(ValueRequest::Run(two).check(), Err(ValueLimitError::Transaction(_))));
    let mut full = Some(StoredValue::string(vec![0; VALUE_BYTES_MAX].into(), None));
    let append = ValueStep::new(key("k"), ValueEdit::Append("x".into()));
    assert_eq!(append.run(&mut full).status, StepStatus::TooLong);
}
