//! Tests of a stream's positions, limits and snapshots.
use std::sync::Arc;

use bytes::Bytes;

use super::*;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{Epoch, Incarnation};
use orbweb_protocol::message::{HistoryQuery, Message, Publication};
use orbweb_protocol::peer::StreamSnapshot;

mod continuation;
mod diverged;
mod repeats;

const NOW: Millis = Millis(1_000);

impl Stream {
    /// Appends a publication as an owner does.
    fn publish(
        &mut self,
        stamp: Stamp,
        options: ChannelOptions,
        operation: OperationId,
        message: Arc<Message>,
        now: Millis,
    ) -> Position {
        let position @ Position { epoch, offset } = self.next_position(stamp);
        let publication = Publication { epoch, offset, message };
        let entry = Entry { publication, operation, expires_at: now + options.history_ttl_ms };
        self.set_options(options);
        self.append(self.position(), entry, now).expect("the next entry");
        self.continue_epoch();
        position
    }

    /// Merges a snapshot that doesn't come from the slot's owner.
    fn merge(&mut self, snapshot: StreamSnapshot, now: Millis) -> MergeOutcome {
        self.merge_from(snapshot, false, now)
    }
}

fn options(size: u32) -> ChannelOptions {
    ChannelOptions { history_size: size, history_ttl_ms: 1_000, ..ChannelOptions::default() }
}

fn epoch(term: u64) -> Epoch {
    Epoch { term, owner: Incarnation(u128::from(term)) }
}

fn stamp(term: u64, index: u64) -> Stamp {
    Stamp { epoch: epoch(term), index }
}

fn operation(number: u64) -> OperationId {
    OperationId { requester: Incarnation(9), number }
}

fn publish(stream: &mut Stream, term: u64, number: u64) -> Position {
    let options = stream.options;
    let message = Arc::new(Message { time_ms: number, ..Message::default() });
    let position = stream.publish(stamp(term, number), options, operation(number), message, NOW);
    stream.commit(position.offset);
    position
}

fn stream(size: u32, numbers: std::ops::RangeInclusive<u64>) -> Stream {
    let first = StreamEpoch { epoch: epoch(1), index: 0 };
    let mut stream = Stream::new(options(size), first, NOW);
    for number in numbers {
        publish(&mut stream, 1, number);
    }
    stream
}

fn offsets(resume: Resume) -> Vec<u64> {
    match resume {
        Resume::Recovered(publications) => publications.iter().map(|p| p.offset).collect(),
        other => panic!("not recovered: {other:?}"),
    }
}

fn snapshot(stream: &Stream, after: u64) -> StreamSnapshot {
    stream.snapshot(&Channel::parse("c").expect("a name"), after, NOW)
}

#[test]
fn a_position_resumes_across_an_owner_change() {
    let mut stream = stream(10, 1..=3);
    let saved = stream.position();
    let next = publish(&mut stream, 2, 4);
    assert_ne!(saved.epoch, next.epoch);
    assert_eq!(offsets(stream.resume(saved, READ_LEN_MAX)), [4]);
    assert_eq!(offsets(stream.resume(Position { offset: 1, ..saved }, READ_LEN_MAX)), [2, 3, 4]);
    assert_eq!(offsets(stream.resume(next, READ_LEN_MAX)), [0u64; 0]);
}

#[test]
fn an_empty_stream_of_another_side_precedes_all_publications_even_if_it_was_never_merged() {
    let mut stream = stream(10, 1..=3);
    let empty = Stream::new(options(10), StreamEpoch { epoch: epoch(2), index: 1 }, NOW);
    assert_eq!(stream.offset_at(empty.position()), 0);
    assert_eq!(stream.offset_at(Position { offset: 1, ..empty.position() }), 3);

    stream.merge(snapshot(&empty, 0), NOW);
    assert_eq!(stream.offset_at(empty.position()), 0);
}

#[test]
fn a_position_beyond_its_epoch_gets_duplicates_rather_than_losses() {
    let mut stream = stream(10, 1..=3);
    let beyond = Position { offset: 7, ..stream.position() };
    publish(&mut stream, 2, 4);
    assert_eq!(offsets(stream.resume(beyond, READ_LEN_MAX)), [4]);
    let read = |reverse| -> Vec<u64> {
        let history = HistoryQuery { limit: 10, since: Some(beyond), reverse, bytes: u32::MAX };
        stream.read(history).iter().map(|publication| publication.offset).collect()
    };
    assert_eq!([read(false), read(true)], [vec![4], vec![3, 2, 1]]);
}

#[test]
fn a_response_fits_in_a_frame() {
    let mut stream = stream(10, 1..=1);
    let saved = stream.position();
    let data = Bytes::from(vec![b' '; READ_BYTES_MAX / 3]);
    for number in 2..=4 {
        let message = Arc::new(Message { data: data.clone(), ..Message::default() });
        let id = operation(number);
        let appended = stream.publish(stamp(1, number), options(10), id, message, NOW);
        stream.commit(appended.offset);
    }
    let read =
        |since| stream.read(HistoryQuery { limit: 10, since, reverse: false, bytes: u32::MAX });
    let read = |since| read(since).iter().map(|p| p.offset).collect::<Vec<_>>();
    assert_eq!(read(Some(saved)), [2, 3]);
    assert_eq!(read(Some(Position { offset: 3, ..saved })), [4]);
    let count_within =
        |bytes| stream.read(HistoryQuery { limit: 10, since: None, reverse: false, bytes }).len();
    let all = READ_BYTES_MAX as u32;
    assert_eq!(
        [0, all / 2, all].map(count_within),
        [1, 2, 3],
        "limited by the requester's byte budget"
    );
    // Recovery returns all missed publications or none.
    assert_eq!(stream.resume(saved, READ_LEN_MAX), Resume::TooMany(1));
    assert_eq!(offsets(stream.resume(Position { offset: 2, ..saved }, READ_LEN_MAX)), [3, 4]);
}

#[test]
fn a_read_scans_only_the_entries_it_returns() {
    let stream = stream(10_000, 1..=12_000);
    let position_at = |offset| Some(Position { offset, ..stream.position() });
    let mut pages = 0;
    for (since, reverse) in
        [(None, false), (None, true), (position_at(11_990), false), (position_at(7_000), true)]
    {
        let mut next = since;
        loop {
            let history = HistoryQuery { limit: 100, since: next, reverse, bytes: u32::MAX };
            let (range, page) = (stream.read_range(history), stream.read(history));
            assert_eq!(range.end - range.start, page.len() as u64);
            let Some(last) = page.last() else { break };
            next = Some(last.position());
            pages += 1;
        }
        let end = if reverse { 2_001 } else { 12_000 };
        assert_eq!(next.map(|position| position.offset), Some(end));
    }
    assert_eq!(pages, 100 + 100 + 1 + 50, "each publication is read once");
    for beyond in [position_at(12_001), position_at(u64::MAX)] {
        let read = |reverse| {
            stream.read(HistoryQuery { limit: 1, since: beyond, reverse, bytes: u32::MAX }).len()
        };
        assert_eq!([false, true].map(read), [0, 1]);
    }
}

#[test]
fn a_read_is_truncated_at_the_limit_and_recovery_is_all_or_nothing() {
    let max = READ_LEN_MAX as u64;
    let stream = stream(2 * READ_LEN_MAX as u32, 1..=max + 1);
    let position_at = |offset| Position { offset, ..stream.position() };
    assert_eq!(stream.resume(position_at(0), READ_LEN_MAX), Resume::TooMany(0));
    assert_eq!(
        offsets(stream.resume(position_at(1), READ_LEN_MAX)),
        (2..=max + 1).collect::<Vec<_>>()
    );
    let read = |since, reverse| -> Vec<u64> {
        let history = HistoryQuery { limit: u32::MAX, since, reverse, bytes: u32::MAX };
        stream.read(history).iter().map(|p| p.offset).collect()
    };
    assert_eq!(read(None, false), (1..=max).collect::<Vec<_>>());
    assert_eq!(read(Some(position_at(max)), false), [max + 1]);
    assert_eq!(read(None, true), (2..=max + 1).rev().collect::<Vec<_>>());
}

#[test]
fn dropped_publications_are_not_recovered() {
    let mut stream = stream(2, 1..=5);
    let last = stream.position();
    assert_eq!(stream.resume(Position { offset: 2, ..last }, READ_LEN_MAX), Resume::Unrecoverable);
    assert_eq!(offsets(stream.resume(Position { offset: 3, ..last }, READ_LEN_MAX)), [4, 5]);
    stream.expire(NOW + 1_000, false);
    assert!(stream.is_empty() && !stream.is_idle(NOW + 1_000));
    assert_eq!(stream.resume(Position { offset: 4, ..last }, READ_LEN_MAX), Resume::Unrecoverable);
    assert_eq!(offsets(stream.resume(last, READ_LEN_MAX)), [0u64; 0]);
    assert!(stream.is_idle(NOW + 2_000));
}

#[test]
fn an_uncommitted_publication_outlives_its_ttl() {
    let mut stream = stream(10, 1..=2);
    publish(&mut stream, 1, 3);
    let message = Arc::new(Message::default());
    stream.publish(stamp(1, 4), options(10), operation(4), message, NOW);
    let remaining = |mut stream: Stream, after_ms, is_owner| {
        stream.expire(NOW + after_ms, is_owner);
        stream.entries().map(|entry| entry.publication.offset).collect::<Vec<_>>()
    };
    let retry_window = 1_000 + PARKED_TIMEOUT_MS;
    for (after_ms, is_owner, expected) in [
        (1_000, true, vec![4]),
        (1_000, false, vec![4]),
        (retry_window, false, vec![4]),
        (retry_window + 1, false, vec![]),
        (retry_window + 1, true, vec![4]),
    ] {
        assert_eq!(
            remaining(stream.clone(), after_ms, is_owner),
            expected,
            "{after_ms} {is_owner}"
        );
    }
    stream.commit(4);
    for is_owner in [true, false] {
        assert!(remaining(stream.clone(), 1_000, is_owner).is_empty(), "{is_owner}");
    }
}

#[test]
fn a_recreated_stream_does_not_know_old_positions() {
    let old = stream(10, 1..=3);
    let new = Stream::new(options(10), StreamEpoch { epoch: epoch(1), index: 9 }, NOW);
    assert_eq!(new.resume(old.position(), READ_LEN_MAX), Resume::UnknownEpoch);
}

#[test]
fn history_reads_in_both_directions() {
    let stream = stream(10, 1..=5);
    let position_at = |offset| Some(Position { offset, ..stream.position() });
    let read = |limit, since, reverse| -> Vec<u64> {
        stream
            .read(HistoryQuery { limit, since, reverse, bytes: u32::MAX })
            .iter()
            .map(|p| p.offset)
            .collect()
    };
    assert_eq!(read(2, None, false), [1, 2]);
    assert_eq!(read(2, position_at(2), false), [3, 4]);
    assert_eq!(read(2, None, true), [5, 4]);
    assert_eq!(read(9, position_at(3), true), [2, 1]);
    assert_eq!(read(0, None, false), [0u64; 0]);
}

#[test]
fn a_snapshot_and_its_tail_make_an_equal_stream() {
    let mut owner = stream(10, 1..=3);
    let mut learner = Stream::from_snapshot(snapshot(&owner, 0), NOW).expect("a complete snapshot");
    publish(&mut owner, 2, 4);
    assert_eq!(learner.merge(snapshot(&owner, 3), NOW), MergeOutcome::Extended);
    assert_eq!(learner, owner);
    assert_eq!(learner.merge(snapshot(&owner, 0), NOW), MergeOutcome::Unchanged);
    assert_eq!(owner.merge(snapshot(&learner, 0), NOW), MergeOutcome::Unchanged);
}

#[test]
fn a_tail_after_missing_entries_is_rejected() {
    let owner = stream(10, 1..=5);
    let mut learner = stream(10, 1..=2);
    assert_eq!(learner.merge(snapshot(&owner, 4), NOW), MergeOutcome::Incomplete);
    assert_eq!(learner.merge(snapshot(&owner, 2), NOW), MergeOutcome::Extended);
    assert_eq!(learner, owner);
}

#[test]
fn merging_diverged_branches_loses_nothing() {
    let base = stream(10, 1..=2);
    let (mut left, mut right) = (base.clone(), base);
    publish(&mut left, 1, 3);
    publish(&mut right, 2, 4);
    let missing = |outcome| match outcome {
        MergeOutcome::Diverged(missing) => {
            missing.iter().map(|(_, e): &(Position, Entry)| e.operation.number).collect::<Vec<_>>()
        }
        other => panic!("not diverged: {other:?}"),
    };
    let (left_snapshot, right_snapshot) = (snapshot(&left, 0), snapshot(&right, 0));
    assert_eq!(missing(left.merge(right_snapshot, NOW)), [3]);
    assert_eq!(missing(right.merge(left_snapshot, NOW)), [3]);
    assert_eq!(left, right);
}

#[test]
fn uncommitted_publications_are_retained_but_not_visible() {
    let mut stream = stream(2, 1..=2);
    let saved = stream.committed();
    let message = Arc::new(Message::default());
    for number in 3..=5 {
        stream.publish(stamp(2, number), options(2), operation(number), message.clone(), NOW);
    }
    assert_eq!((stream.committed(), stream.len()), (saved, 3));
    assert_eq!(offsets(stream.resume(saved, READ_LEN_MAX)), [0u64; 0]);
    let last = stream.position();
    assert_eq!(stream.resume(last, READ_LEN_MAX), Resume::Ahead(last));
    assert_eq!(stream.uncommitted().count(), 3);
    stream.commit(4);
    let committed = stream.committed();
    assert_eq!((committed.offset, stream.len()), (4, 2));
    assert_eq!(offsets(stream.resume(Position { offset: 3, ..committed }, READ_LEN_MAX)), [4]);
}

#[test]
fn a_snapshot_carries_the_committed_offset() {
    let mut ours = stream(10, 1..=3);
    let message = Arc::new(Message::default());
    ours.publish(stamp(1, 4), options(10), operation(4), message, NOW);
    let mut theirs = Stream::from_snapshot(snapshot(&ours, 0), NOW).expect("a complete snapshot");
    assert_eq!(theirs.committed().offset, 3);
    ours.commit(4);
    assert_eq!(theirs.merge(snapshot(&ours, 4), NOW), MergeOutcome::Unchanged);
    assert_eq!(theirs, ours);
}

#[test]
fn a_replicated_entry_is_appended_only_after_its_predecessor() {
    let mut ours = stream(10, 1..=2);
    let mut theirs = ours.clone();
    publish(&mut ours, 2, 3);
    publish(&mut ours, 2, 4);
    let (previous, last) = ours.entry(4).expect("the last one");
    let early = theirs.append(previous, last.clone(), NOW).expect_err("its predecessor is missing");
    let (previous, first) = ours.entry(3).expect("the one before");
    assert_eq!(theirs.append(previous, first.clone(), NOW), Ok(()));
    let previous = theirs.position();
    assert_eq!(theirs.append(previous, early, NOW), Ok(()));
    theirs.commit(4);
    assert_eq!(theirs, ours);
}
