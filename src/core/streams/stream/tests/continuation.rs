//! Tests of a stream that stands in for one whose replicas are missing.
use super::*;

fn continuation_of(original: &Stream) -> Stream {
    Stream::continuation(original.options, original.position(), NOW)
}

/// Merges another replica as a claimant does, and appends what has diverged.
fn absorb(ours: &mut Stream, theirs: &Stream) {
    let outcome = ours.merge(snapshot(theirs, 0), NOW);
    assert_ne!(outcome, MergeOutcome::Incomplete);
    let MergeOutcome::Diverged(missing) = outcome else { return };

    ours.skip_repeats(&Vec::from_iter(missing.iter().map(|(_, it)| it.publication.position())));
    for (_, entry) in missing {
        publish(ours, 9, entry.operation.number);
    }
}

fn numbers_after(stream: &Stream, position: Position) -> Option<Vec<u64>> {
    let Resume::Recovered(missed) = stream.resume(position, 100) else { return None };
    Some(missed.iter().map(|it| it.message.time_ms).collect())
}

#[test]
fn subscribers_get_each_publication_once_and_the_history_is_whole_again() {
    for (seen, other_term, merges_at_original) in [0, 1, 3]
        .into_iter()
        .flat_map(|seen| [(seen, 1, true), (seen, 1, false), (seen, 3, true), (seen, 3, false)])
    {
        let mut original = stream(10, 1..=seen);
        let (start, mut continuation) = (original.position(), continuation_of(&original));
        let position = publish(&mut continuation, 2, 20);
        assert_eq!(numbers_after(&continuation, start), Some(vec![20]));
        publish(&mut original, other_term, 30);

        let (mut merged, other) =
            if merges_at_original { (original, continuation) } else { (continuation, original) };
        absorb(&mut merged, &other);
        assert!(!merged.is_continuation() && merged.is_size_consistent());
        assert_eq!(numbers_after(&merged, position), Some(vec![30]), "{merged:?}");
        assert_eq!(merged.len() as u64, seen + 2);
    }
}

#[test]
fn a_publication_that_was_appended_again_costs_no_earlier_one() {
    let original = stream(10, 1..=3);
    let mut continuation = continuation_of(&original);
    publish(&mut continuation, 2, 3);

    absorb(&mut continuation, &original);
    assert_eq!(Vec::from_iter(continuation.entries().map(|it| it.operation.number)), [3, 1, 2]);
}

#[test]
fn a_continuation_that_has_the_latest_publications_gets_the_others_once() {
    let whole = stream(10, 1..=5);
    for returning in 2..=5 {
        let mut continuation = continuation_of(&stream(10, 1..=2));
        for (previous, entry) in (3..=5).filter_map(|offset| whole.entry(offset)) {
            continuation.append(previous, entry.clone(), NOW).expect("it is the next one");
        }
        continuation.commit(5);

        absorb(&mut continuation, &stream(10, 1..=returning));
        assert_eq!(continuation, whole);
    }
}

#[test]
fn an_earlier_part_of_the_continued_epoch_is_kept_and_repeats_nothing() {
    for returning in 1..5 {
        let mut continuation = continuation_of(&stream(10, 1..=5));
        let (position, stale) = (continuation.position(), stream(10, 1..=returning));
        assert!(!continuation.has_evicted(stale.position()));

        absorb(&mut continuation, &stale);
        assert_eq!(continuation.len() as u64, returning);
        assert_eq!(numbers_after(&continuation, position), None);
        assert_eq!(numbers_after(&continuation, continuation.position()), Some(vec![]));
    }
}

#[test]
fn a_replica_that_returns_before_the_continued_one_is_in_the_history_once() {
    let stale = stream(10, 1..=3);
    let mut original = stale.clone();
    publish(&mut original, 2, 4);
    let mut continuation = continuation_of(&original);
    publish(&mut continuation, 3, 20);
    absorb(&mut continuation, &stale);
    let position = continuation.position();

    for (mut merged, other) in
        [(continuation.clone(), &original), (original.clone(), &continuation)]
    {
        absorb(&mut merged, other);
        let mut follower = stale.clone();
        follower.merge_from(snapshot(&merged, 0), true, NOW);

        for replica in [merged, follower] {
            let numbers = Vec::from_iter(replica.entries().map(|it| it.operation.number));
            assert_eq!(numbers, [20, 1, 2, 3, 4]);
            for seen in [position, stale.position(), original.position()] {
                assert_eq!(numbers_after(&replica, seen), None, "{seen:?}");
            }
        }
    }
}

#[test]
fn a_quiet_continuation_becomes_its_original() {
    let original = stream(10, 1..=3);
    let mut continuation = continuation_of(&original);
    assert!(continuation.fork_positions().ne(original.fork_positions()));

    absorb(&mut continuation, &original);
    assert_eq!(continuation, original);
}

#[test]
fn a_branch_that_lacks_the_continued_position_repeats_nothing() {
    let mut continuation = continuation_of(&stream(10, 1..=3));
    let position = publish(&mut continuation, 2, 20);
    let mut unrelated = Stream::new(options(10), StreamEpoch { epoch: epoch(1), index: 5 }, NOW);
    publish(&mut unrelated, 1, 3);

    absorb(&mut continuation, &unrelated);
    assert_eq!(numbers_after(&continuation, position), None);
}

#[test]
fn the_loss_of_the_beginning_is_one_gap() {
    for seen in [0, 3] {
        let mut continuation = continuation_of(&stream(10, 1..=seen));
        let (before, next) = (continuation.position(), StreamEpoch { epoch: epoch(2), index: 7 });
        let gaps =
            [continuation.gap_for_lost_beginning(next), continuation.new_loss_marker(next.epoch)];
        continuation.add_gaps(&gaps);
        continuation.start_empty_epoch(next, NOW);
        assert!(!continuation.awaits_beginning());
        assert_eq!(numbers_after(&continuation, before), None);

        let after = continuation.committed();
        publish(&mut continuation, 2, 20);
        assert_eq!(numbers_after(&continuation, after), Some(vec![20]));
    }
}
