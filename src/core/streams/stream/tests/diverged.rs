//! Tests of merging diverged branches: positions on both branches, and gaps.
use std::collections::HashSet;

use proptest::prelude::*;

use super::*;

/// The operation numbers of the publications that a client recovers from this position.
fn numbers(stream: &Stream, position: Position) -> Vec<u64> {
    match stream.resume(position, READ_LEN_MAX) {
        Resume::Recovered(all) => all.iter().map(|p| p.message.time_ms).collect(),
        other => panic!("not recovered: {other:?}"),
    }
}

/// Two branches that share three publications.
fn diverged(size: u32) -> (Stream, Stream) {
    let mut ours = stream(size, 1..=3);
    let mut theirs = ours.clone();
    (4..=5).for_each(|number| _ = publish(&mut theirs, 2, number));
    (6..=7).for_each(|number| _ = publish(&mut ours, 3, number));
    (ours, theirs)
}

#[test]
fn a_position_on_a_diverged_branch_resumes_exactly() {
    let (mut ours, theirs) = diverged(10);
    let (common, four, five) =
        (theirs.position_at(3), theirs.position_at(4), theirs.position_at(5));
    assert_eq!(ours.resume(four, READ_LEN_MAX), Resume::UnknownEpoch);
    assert!(
        matches!(ours.merge(snapshot(&theirs, 0), NOW), MergeOutcome::Diverged(missing) if missing.len() == 2)
    );
    for number in 4..=5 {
        publish(&mut ours, 4, number);
    }
    assert_eq!(numbers(&ours, common), [6, 7, 4, 5]);
    assert_eq!(numbers(&ours, four), [6, 7, 5]);
    assert_eq!(numbers(&ours, five), [6, 7]);
    // Pages would include 4 and 5.
    assert_eq!(ours.resume(five, 1), Resume::Unrecoverable);
    assert_eq!(ours.resume(common, 1), Resume::TooMany(3));
    // A position beyond the known part of that branch resumes from the last known one.
    let beyond = Position { offset: 9, ..five };
    assert_eq!(numbers(&ours, beyond), [6, 7]);
    assert!(ours.lags_behind(beyond) && !ours.lags_behind(five));
}

#[test]
fn a_client_on_a_fork_that_is_too_long_to_track_gets_a_gap_instead_of_repeats() {
    let mut ours = stream(10_000, 1..=3);
    let mut theirs = ours.clone();
    let append = |stream: &mut Stream, term, number| {
        let message = Arc::new(Message { time_ms: number, ..Message::default() });
        stream.publish(stamp(term, number), options(10_000), operation(number), message, NOW);
        stream.commit(u64::MAX);
    };
    let fork = 10..=10 + FORK_POSITIONS_MAX as u64;
    for number in fork.clone() {
        append(&mut theirs, 2, number);
    }
    append(&mut ours, 3, 4);

    assert!(matches!(ours.merge(snapshot(&theirs, 0), NOW), MergeOutcome::Diverged(_)));
    for number in fork {
        append(&mut ours, 4, number);
    }
    assert_eq!(ours.resume(theirs.position(), READ_LEN_MAX), Resume::Unrecoverable);
}

#[test]
fn a_client_on_a_fork_waits_until_the_shared_prefix_is_committed() {
    let mut ours = stream(10, 1..=3);
    let append = |stream: &mut Stream, term, number| {
        let message = Arc::new(Message { time_ms: number, ..Message::default() });
        stream.publish(stamp(term, number), options(10), operation(number), message, NOW);
    };
    append(&mut ours, 1, 4);
    let mut theirs = ours.clone();
    let saved = publish(&mut theirs, 2, 5);
    append(&mut ours, 3, 6);
    assert!(
        matches!(ours.merge(snapshot(&theirs, 0), NOW), MergeOutcome::Diverged(missing) if missing.len() == 1)
    );
    assert_eq!(ours.committed().offset, 3);
    assert_eq!(ours.resume(saved, READ_LEN_MAX), Resume::Ahead(ours.position_at(4)));
    ours.commit(5);
    assert_eq!(numbers(&ours, saved), [6]);
}

#[test]
fn a_fork_of_a_fork_resumes_too() {
    let (mut ours, mut theirs) = diverged(20);
    let mut third = theirs.clone();
    publish(&mut third, 5, 8);
    let saved = third.position();
    publish(&mut theirs, 6, 9);
    theirs.merge(snapshot(&third, 0), NOW);
    ours.merge(snapshot(&theirs, 0), NOW);
    // Their branch has the highest epoch: 1 to 5, 9.
    for (term, number) in [(7, 8), (7, 6), (7, 7)] {
        publish(&mut ours, term, number);
    }
    assert_eq!(numbers(&ours, saved), [9, 6, 7]);
}

#[test]
fn a_client_of_an_empty_branch_resumes_on_its_replacement() {
    let empty = Stream::new(options(3), StreamEpoch { epoch: epoch(1), index: 0 }, NOW);
    let saved = empty.position();
    let new_epoch = StreamEpoch { epoch: epoch(2), index: 5 };
    let mut restarted = empty.clone();
    restarted.restart(options(3), new_epoch, NOW);
    let mut other = Stream::new(options(3), new_epoch, NOW);
    assert_eq!(other.resume(saved, READ_LEN_MAX), Resume::UnknownEpoch);
    let mut both_empty = empty.clone();
    assert_eq!(both_empty.merge(snapshot(&other, 0), NOW), MergeOutcome::Diverged(vec![]));
    publish(&mut other, 2, 6);
    let mut filled = empty.clone();
    assert_eq!(filled.merge(snapshot(&other, 0), NOW), MergeOutcome::Extended);
    assert_eq!(other.merge(snapshot(&empty, 0), NOW), MergeOutcome::Unchanged);
    assert_eq!(filled, other);
    for mut branch in [restarted, both_empty, filled, other] {
        let first = branch.position().offset + 1;
        (first..=3).for_each(|number| _ = publish(&mut branch, 2, number + 5));
        assert_eq!(numbers(&branch, saved), [6, 7, 8]);
        publish(&mut branch, 2, 9);
        assert_eq!(
            branch.resume(saved, READ_LEN_MAX),
            Resume::Unrecoverable,
            "the first one was dropped"
        );
        branch.expire(NOW, false);
        assert!(!branch.knows_epoch(saved));
    }
}

#[test]
fn a_fork_is_pruned_when_its_divergence_point_is_dropped() {
    let (mut ours, theirs) = diverged(4);
    let (fork_position, end, options) = (theirs.position_at(4), theirs.position(), ours.options());
    ours.merge(snapshot(&theirs, 0), NOW);
    let reason = "two positions, the fork's start, and its merged offset";
    assert!(ours.knows_epoch(fork_position) && ours.fork_positions().count() == 4, "{reason}");
    for number in 8..=12 {
        let (id, message) = (operation(number), Arc::default());
        let position = ours.publish(stamp(4, number), options, id, message, NOW);
        ours.commit(position.offset);
    }
    assert!(ours.expire(NOW, false) && !ours.knows_epoch(fork_position));
    assert_eq!(ours.fork_positions().collect::<Vec<_>>(), [end], "only the merged offset remains");
    assert_eq!(ours.resume(fork_position, READ_LEN_MAX), Resume::UnknownEpoch);
}

#[test]
fn publications_dropped_by_another_branch_are_reported_as_a_gap() {
    let (mut ours, mut theirs) = diverged(4);
    for number in 8..=12 {
        publish(&mut theirs, 2, number);
    }
    let saved = ours.position();
    assert_eq!(numbers(&ours, saved), [0u64; 0]);
    let third = ours.clone();
    ours.merge(snapshot(&theirs, 0), NOW);
    for (expects_gap, number) in [(true, 21), (false, 22)] {
        let position = publish(&mut ours, 3, number);
        let (previous, _) = ours.entry(position.offset).expect("the last one");
        assert_eq!(ours.previous_for_clients(previous) != previous, expects_gap);
    }
    let dropped = theirs.dropped_up_to;
    for position in
        [saved, Position { offset: 4, epoch: saved.epoch }, theirs.position_at(dropped - 1)]
    {
        assert_eq!(ours.resume(position, READ_LEN_MAX), Resume::Unrecoverable);
    }
    // A client that is past the dropped publications has no gap.
    assert_eq!(numbers(&ours, theirs.position()), [6, 7, 21, 22]);
    // Merging the same replica again reports nothing new, even if it has dropped more since.
    let gaps = |stream: &Stream| (stream.gaps().max(), stream.position());
    let reported = gaps(&ours);
    ours.merge(snapshot(&theirs, 0), NOW);
    assert_eq!(gaps(&ours), reported);
    let mut expired = theirs.clone();
    expired.expire(Millis(u64::MAX), false);
    assert!(expired.dropped_up_to > dropped);
    ours.merge(snapshot(&expired, 0), NOW);
    assert_eq!(gaps(&ours), reported);
    // A follower adopts the gap and reports none of its own.
    let mut follower = third.clone();
    follower.merge(snapshot(&ours, 0), NOW);
    assert_eq!(gaps(&follower), reported);
    // But a node that advanced without knowing of the gap reports it after the publications that it has delivered.
    let (mut informed, mut advanced) = (third.clone(), third.clone());
    informed.merge(snapshot(&theirs, 0), NOW);
    let last_position = [21, 22].map(|number| publish(&mut advanced, 3, number))[1];
    advanced.merge(snapshot(&informed, 0), NOW);
    assert_eq!(advanced.resume(last_position, READ_LEN_MAX), Resume::Unrecoverable);
    assert_eq!(advanced.previous_for_clients(last_position).epoch, StreamEpoch::NONE);
    // A branch that replaces this one learns of the gap without ever merging the branch that dropped publications.
    let mut winner = third;
    publish(&mut winner, 9, 20);
    let last_position = winner.position();
    winner.merge(snapshot(&ours, 0), NOW);
    assert_eq!(winner.resume(last_position, READ_LEN_MAX), Resume::Unrecoverable);
}

#[test]
fn a_follower_keeps_no_gap_for_publications_that_the_owner_has_merged() {
    let (mut owner, mut follower) = diverged(10);
    let saved = owner.position();

    // Their snapshots cross, and the follower drops a publication in between.
    let crossing = snapshot(&owner, 0);
    owner.merge(snapshot(&follower, 0), NOW);
    follower.drop_while(true, |position| position.offset <= 4);
    follower.merge_from(crossing, true, NOW);
    assert_eq!(follower.resume(saved, READ_LEN_MAX), Resume::Unrecoverable);

    for number in 4..=5 {
        publish(&mut owner, 4, number);
    }
    follower.merge_from(snapshot(&owner, 0), true, NOW);
    assert_eq!(numbers(&follower, saved), [4, 5]);
    assert_eq!(follower, owner);
}

#[test]
fn a_follower_keeps_its_gap_for_repeats_that_the_owner_does_not_know_of() {
    let (mut owner, fork) = diverged(10);
    owner.merge(snapshot(&fork, 0), NOW);
    let mut follower = owner.clone();
    let saved = owner.position();

    // Only the follower knows that a client from the fork may have continued on this branch.
    follower.add_gaps(&[follower.new_loss_marker(epoch(3))]);
    follower.skip_repeats(&[fork.position_at(4), fork.position_at(5)]);
    for number in 4..=5 {
        publish(&mut owner, 4, number);
        publish(&mut follower, 4, number);
    }

    follower.merge_from(snapshot(&owner, 0), true, NOW);
    assert_eq!(follower.resume(saved, READ_LEN_MAX), Resume::Unrecoverable);
}

/// A branch, and a fork that has dropped all but two of its eight publications.
fn branch_and_trimmed_fork() -> (Stream, Stream) {
    let (ours, mut fork) = diverged(100);
    fork.options.history_size = 2;
    (8..=13).for_each(|number| _ = publish(&mut fork, 2, number));
    (ours, fork)
}

#[test]
fn a_gap_moves_past_the_publications_of_a_replica_that_did_not_know_it() {
    let (branch, fork) = branch_and_trimmed_fork();
    let (mut lagging, mut owner) = (branch.clone(), branch);
    let last_position = [31, 32, 33].map(|number| publish(&mut owner, 3, number))[2];
    // The claimant merges the fork first, and then the publications that the last owner appended.
    lagging.merge(snapshot(&fork, 0), NOW);
    let mut claimant = lagging.clone();
    assert_eq!(claimant.merge(snapshot(&owner, 0), NOW), MergeOutcome::Extended);
    assert_eq!(claimant.resume(last_position, READ_LEN_MAX), Resume::Unrecoverable);
    // The opposite order gives the same result.
    let mut other = owner;
    other.merge(snapshot(&fork, 0), NOW);
    other.merge(snapshot(&lagging, 0), NOW);
    assert_eq!(other.gaps().max(), claimant.gaps().max());
}

#[test]
fn a_gap_is_reported_with_the_publications_after_it_even_if_the_branch_has_advanced() {
    for history_size in [100, 2] {
        let (mut owner, fork) = branch_and_trimmed_fork();
        owner.options.history_size = history_size;
        (21..=25).for_each(|number| _ = publish(&mut owner, 3, number));
        // A node on the other side of the partition learns of the gap before the owner does, and then follows the
        // owner.
        let mut follower = fork.clone();
        let outcome = follower.merge(snapshot(&owner, 0), NOW);
        let MergeOutcome::Diverged(missing) = outcome else { panic!("not diverged: {outcome:?}") };
        assert_eq!(
            follower.knows_epoch(fork.position()),
            history_size == 100,
            "only a long branch tracks the fork"
        );
        for number in 31..=33 {
            let previous = owner.position();
            publish(&mut owner, 3, number);
            let entry = owner.entries().last().cloned().expect("the last one");
            follower.append(previous, entry, NOW).expect("the next entry");
        }
        let last_position = owner.position();
        follower.commit(last_position.offset);
        assert_eq!(
            numbers(&follower, last_position),
            [0u64; 0],
            "nothing was appended after the gap yet"
        );
        // The follower becomes the owner, and appends the publications that only the other side has.
        follower.report_gaps_before(missing.iter().map(|(_, entry)| entry.publication.position()));
        assert_eq!(follower.previous_for_clients(last_position).epoch, StreamEpoch::NONE);
        assert_eq!(follower.resume(last_position, READ_LEN_MAX), Resume::Unrecoverable);
    }
}

#[test]
fn a_gap_that_a_branch_has_trimmed_past_is_not_reported_again_on_another() {
    let (mut branch, fork) = branch_and_trimmed_fork();
    branch.merge(snapshot(&fork, 0), NOW);
    let gap = branch.gaps().max().expect("a gap");
    branch.options.history_size = 4;
    (31..=40).for_each(|number| _ = publish(&mut branch, 3, number));
    let (too_old, last_position) =
        (branch.position_at(branch.dropped_up_to - 1), branch.position());
    assert!(branch.dropped_up_to > gap);
    // Another node recreated the channel without knowing this branch.
    let mut other = Stream::new(options(100), StreamEpoch { epoch: epoch(9), index: 0 }, NOW);
    (41..=42).for_each(|number| _ = publish(&mut other, 9, number));
    let other_position = other.position();
    for (mut one, two) in [(other.clone(), branch.clone()), (branch, other)] {
        one.merge(snapshot(&two, 0), NOW);
        assert_eq!(numbers(&one, last_position), [41, 42]);
        assert_eq!(one.resume(too_old, READ_LEN_MAX), Resume::Unrecoverable);
        assert_eq!(
            one.resume(other_position, READ_LEN_MAX),
            Resume::Unrecoverable,
            "it was notified of neither gap"
        );
    }
}

#[test]
fn a_follower_adopts_a_gap_as_its_owner_reported_it() {
    let (mut owner, fork) = branch_and_trimmed_fork();
    let mut follower = owner.clone();
    owner.merge(snapshot(&fork, 0), NOW);
    for number in 31..=33 {
        let position = publish(&mut owner, 4, number);
        follower.merge(snapshot(&owner, position.offset - 1), NOW);
        if number == 31 {
            // The snapshot stands in for a log entry, which carries no fork information.
            follower.forks = Forks::default();
        }
    }
    follower.forks = Forks::default();
    follower.merge_from(
        owner.metadata_snapshot(&Channel::parse("room").expect("a name"), NOW),
        true,
        NOW,
    );
    assert_eq!(follower.gaps().max(), owner.gaps().max());
}

#[test]
fn the_merged_offsets_of_a_losing_branch_do_not_apply_to_the_winner() {
    // A takeover on one side of a partition made the branch diverge: the old owner had kept appending, and its
    // publications were merged.
    let (mut branch, common) = (stream(100, 1..=3), stream(100, 1..=3));
    (4..=9).for_each(|number| _ = publish(&mut branch, 2, number));
    let mut before = branch.clone();
    (10..=12).for_each(|number| _ = publish(&mut before, 2, number));
    (13..=15).for_each(|number| _ = publish(&mut branch, 5, number));
    branch.merge(snapshot(&before, 0), NOW);
    // The branch has a short history, and has dropped some publications of the epoch that diverged.
    branch.options.history_size = 7;
    let mut other = common;
    (21..=22).for_each(|number| _ = publish(&mut other, 9, number));
    publish(&mut branch, 5, 16);
    assert!(branch.dropped_up_to > 3 && branch.dropped_up_to < 9, "{}", branch.dropped_up_to);
    for (mut one, two) in [(other.clone(), branch.clone()), (branch, other.clone())] {
        one.merge(snapshot(&two, 0), NOW);
        assert_eq!(one.epoch(), other.epoch());
        assert_eq!(one.resume(other.position(), READ_LEN_MAX), Resume::Unrecoverable);
    }
}

proptest! {
    /// Invariant I11 of `docs/explanations/guarantees.md`: merging snapshots of branches gives the same branch and the
    /// same forks in any order.
    #[test]
    fn branches_converge_in_any_merge_order(
        steps in proptest::collection::vec((0..4_usize, 1..4_u64, 0..4_usize), 4..12),
        order in Just([0, 1, 2, 3]).prop_shuffle(),
        repeated in 0..4_usize,
    ) {
        let mut branches = vec![stream(100, 1..=3); 4];
        let (mut term, mut number) = (1, 3);
        for (branch, count, from) in steps {
            // Another node may replicate the branch before the branch continues under its own epoch.
            if from != branch && branches[from].position() < branches[branch].position() {
                branches[from] = branches[branch].clone();
            }
            term += 1;
            for _ in 0..count {
                number += 1;
                publish(&mut branches[branch], term, number);
            }
        }
        let merge_all = |order: &[usize]| {
            let mut result = branches[order[0]].clone();
            for index in &order[1..] {
                result.merge(snapshot(&branches[*index], 0), NOW);
            }
            result
        };
        let one = merge_all(&[0, 1, 2, 3]);
        let mut other = merge_all(&order);
        prop_assert_eq!(&one, &other);
        other.merge(snapshot(&branches[repeated], 0), NOW);
        prop_assert_eq!(&one, &other);
        let pair = merge_all(&order[2..]);
        let mut grouped = merge_all(&order[..2]);
        grouped.merge(snapshot(&pair, 0), NOW);
        prop_assert_eq!(&one, &grouped);
    }

    /// Invariant I1: a resuming client gets everything that it hasn't seen, or is notified that it can't resume. This
    /// holds wherever the branches diverged, whatever each dropped for its size limit, and in any merge order.
    #[test]
    fn no_client_skips_dropped_publications_without_notice(
        size in 3..7_u32,
        steps in proptest::collection::vec((0..4_usize, 1..5_u64, 0..4_usize), 4..12),
        order in Just([0, 1, 2, 3]).prop_shuffle(),
        pairs in any::<bool>(),
    ) {
        let first: Vec<u64> = (1..=3).collect();
        let mut branches = vec![(stream(size, 1..=3), first); 4];
        let (mut term, mut number) = (1, 3);
        for (branch, count, from) in steps {
            if from != branch && branches[from].0.position() < branches[branch].0.position() {
                branches[from] = branches[branch].clone();
            }
            term += 1;
            for _ in 0..count {
                number += 1;
                publish(&mut branches[branch].0, term, number);
                branches[branch].1.push(number);
            }
        }
        let mut detached = Vec::new();
        let mut merge_pair = |one: &Stream, other: &Stream| {
            let mut result = one.clone();
            if let MergeOutcome::Diverged(missing) = result.merge(snapshot(other, 0), NOW) {
                detached.extend(missing.into_iter().map(|(_, entry)| entry));
            }
            result
        };
        let [a, b, c, d] = order.map(|index| &branches[index].0);
        let mut result = match pairs {
            true => {
                let (one, other) = (merge_pair(a, b), merge_pair(c, d));
                merge_pair(&one, &other)
            }
            false => [c, d].into_iter().fold(merge_pair(a, b), |result, other| merge_pair(&result, other)),
        };
        for Entry { publication, operation, .. } in detached {
            if result.find(operation).is_none() && !result.has_evicted(publication.position()) {
                publish(&mut result, term + 1, operation.number);
            }
        }
        let all: HashSet<u64> = branches.iter().flat_map(|(_, delivered)| delivered.iter().copied()).collect();
        for (branch, delivered) in &branches {
            if let Resume::Recovered(more) = result.resume(branch.position(), READ_LEN_MAX) {
                let more = more.iter().map(|publication| publication.message.time_ms);
                let seen: HashSet<u64> = delivered.iter().copied().chain(more).collect();
                let mut skipped: Vec<&u64> = all.difference(&seen).collect();
                skipped.sort_unstable();
                prop_assert!(skipped.is_empty(), "{skipped:?} of {:?} at {:?}", result, branch.position());
            }
        }
    }
}
