//! Tests of multipart snapshots between replicas that are ahead, behind or diverged.
use std::sync::Arc;

use bytes::Bytes;

use super::{ChangeSource, DETACHED_LIMIT_MIN, NewPublication, SlotData, SnapshotAssembler};
use orbweb_protocol::backend::EventFilter;
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::ids::{Epoch, Incarnation, Position, Slot, StreamEpoch};
use orbweb_protocol::message::{Message, OperationId, Publication};
use orbweb_protocol::peer::{
    Change, DetachedPublication, DetachedSnapshot, EntrySnapshot, KeySnapshot, SlotSnapshot,
};
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::Stamp;
use orbweb_protocol::version::version_key;
use orbweb_streams::idempotency::{IDEMPOTENCY_KEYS_MAX, IDEMPOTENCY_TTL_MS, KEYS_AFTER_MERGE_MAX};
use orbweb_streams::stream::Stream;

const NOW: Millis = Millis(5);
const OPTIONS: ChannelOptions = ChannelOptions {
    history_size: 10_000,
    history_ttl_ms: 60_000,
    presence: false,
    join_leave: false,
};

impl SlotData {
    /// Appends a publication as an owner does. Returns the previous position, and the new one.
    pub(super) fn append(
        &mut self,
        new: NewPublication,
        stamp: Stamp,
        now: Millis,
    ) -> (Position, Position) {
        let channel = new.channel.clone();
        let last =
            |data: &Self| data.stream(&channel).map_or(Stream::start(stamp), Stream::position);
        let (previous, change) = (last(self), self.next_publication(new, stamp));
        self.apply(&change, ChangeSource::Proposal(&EventFilter::default()), now);
        (previous, last(self))
    }

    /// Merges a snapshot that doesn't come from the slot's owner.
    fn merge(&mut self, snapshot: impl Into<super::AssembledPart>, now: Millis) -> bool {
        self.merge_from(snapshot, false, now)
    }
}

fn with_publications(publications: u64, bytes: usize) -> SlotData {
    let mut slot_data = SlotData::default();
    let channel = Channel::parse("big").expect("a name");
    for number in 1..=publications {
        let epoch = Epoch { term: 1 + number / 700, owner: Incarnation(1) };
        let operation = OperationId { requester: Incarnation(2), number };
        let message = Message { data: Bytes::from(vec![b'x'; bytes]), ..Message::default() };
        let (stamp, message) = (Stamp { epoch, index: number }, Arc::new(message));
        slot_data.append(
            NewPublication::new(channel.clone(), OPTIONS, operation, message),
            stamp,
            NOW,
        );
    }
    slot_data
}

#[test]
fn a_multipart_snapshot_yields_equal_slot_data() {
    let ours = with_publications(2_000, 1_000);
    let parts = ours.snapshot_parts(Slot(1), &[], NOW);
    assert!(parts.len() > 5, "{} parts", parts.len());
    let (mut theirs, mut assembler) = (SlotData::default(), SnapshotAssembler::default());
    for part in parts {
        let part = assembler.push(part, NOW).expect("consecutive parts");
        assert!(theirs.merge(part, NOW));
    }
    assert_eq!(theirs, ours);
    assert_eq!(theirs.digest(), ours.digest());
}

#[test]
fn an_empty_stream_is_superseded_by_that_of_a_later_owner() {
    let mut slot_data = SlotData::default();
    let channel = Channel::parse("c").expect("a name");
    let stream_epoch =
        |term| StreamEpoch { epoch: Epoch { term, owner: Incarnation(1) }, index: 1 };
    for (term, expected) in [(3, 3), (4, 4), (2, 4)] {
        let (options, epoch, channel) = (OPTIONS, stream_epoch(term), channel.clone());
        slot_data.apply(&Change::CreateStream { channel, options, epoch }, ChangeSource::Disk, NOW);
        assert_eq!(
            slot_data.last_positions()[0].position,
            Position { epoch: stream_epoch(expected), offset: 0 }
        );
    }
    let operation = OperationId { requester: Incarnation(2), number: 1 };
    let stamp = Stamp { epoch: stream_epoch(4).epoch, index: 2 };
    slot_data.append(
        NewPublication::new(channel.clone(), OPTIONS, operation, Arc::default()),
        stamp,
        NOW,
    );
    let (options, epoch) = (OPTIONS, stream_epoch(5));
    slot_data.apply(&Change::CreateStream { channel, options, epoch }, ChangeSource::Disk, NOW);
    assert_eq!(
        slot_data.last_positions()[0].position,
        Position { epoch: stream_epoch(4), offset: 1 }
    );
}

#[test]
fn a_part_that_does_not_continue_the_pending_chunk_is_rejected() {
    let mut parts = with_publications(1_000, 1_000).snapshot_parts(Slot(1), &[], NOW);
    let mut assembler = SnapshotAssembler::default();
    assert!(assembler.push(parts.remove(0), NOW).is_some());
    let other = SlotSnapshot { streams: vec![], ..parts[0].clone() };
    assert!(assembler.push(other, NOW).is_none(), "the next part doesn't continue the stream");
}

#[test]
fn long_diverged_branches_converge_on_both_replicas() {
    let (ours, mut theirs) = (with_publications(2_000, 1_000), with_publications(650, 1_000));
    let channel = Channel::parse("big").expect("a name");
    for number in 1..=500 {
        let epoch = Epoch { term: 2, owner: Incarnation(9) };
        let operation = OperationId { requester: Incarnation(3), number };
        let message = Message { data: Bytes::from(vec![b'y'; 1_000]), ..Message::default() };
        let (stamp, message) = (Stamp { epoch, index: number }, Arc::new(message));
        theirs.append(
            NewPublication::new(channel.clone(), OPTIONS, operation, message),
            stamp,
            NOW,
        );
    }
    let merged = |mut one: SlotData, other: &SlotData| {
        let mut assembler = SnapshotAssembler::default();
        for part in other.snapshot_parts(Slot(1), &one.last_positions(), NOW) {
            let part = assembler.push(part, NOW).expect("consecutive parts");
            assert!(one.merge(part, NOW));
        }
        one
    };
    let (one, other) = (merged(ours.clone(), &theirs), merged(theirs, &ours));
    assert_eq!(one, other);
    assert_eq!((one.detached_count(), one.last_positions()), (500, ours.last_positions()));
}

#[test]
fn a_snapshot_contains_only_missing_entries() {
    let ours = with_publications(100, 10);
    let mut theirs = with_publications(90, 10);
    let parts = ours.snapshot_parts(Slot(1), &theirs.last_positions(), NOW);
    let transferred: usize = parts.iter().flat_map(|p| &p.streams).map(|s| s.entries.len()).sum();
    assert_eq!(transferred, 10);
    for part in parts {
        assert!(theirs.merge(part, NOW));
    }
    assert_eq!(theirs, ours);
    let parts = ours.snapshot_parts(Slot(1), &theirs.last_positions(), NOW);
    assert!(parts.iter().flat_map(|p| &p.streams).all(|stream| stream.entries.is_empty()));
}

#[test]
fn a_replica_that_lags_sends_no_publications() {
    let (lagging, mut ahead) = (with_publications(99, 10), with_publications(100, 10));
    for part in lagging.snapshot_parts(Slot(1), &ahead.last_positions(), NOW) {
        assert!(part.streams.iter().all(|stream| stream.entries.is_empty()));
        assert!(ahead.merge(part, NOW));
    }
    assert_eq!(ahead, with_publications(100, 10));
}

fn append_idempotent(slot_data: &mut SlotData, number: u64, now: Millis) -> OperationId {
    let channel = Channel::parse("keyed").expect("a name");
    let operation = OperationId { requester: Incarnation(2), number };
    let stamp = Stamp { epoch: Epoch { term: 1, owner: Incarnation(1) }, index: number };
    let message = Arc::new(Message::default());
    slot_data.append(
        NewPublication {
            key: Some("order-7".into()),
            ..NewPublication::new(channel.clone(), OPTIONS, operation, message)
        },
        stamp,
        now,
    );
    operation
}

#[test]
fn an_idle_stream_is_restored_while_there_may_be_interest_in_it() {
    for (has_key, seconds, from_owner, stored) in [
        (false, 121, false, 1),
        (false, 140, false, 0),
        (false, 140, true, 1),
        (true, 140, false, 1),
        (true, 301, false, 0),
    ] {
        let mut ours = with_publications(u64::from(!has_key), 10);
        if has_key {
            append_idempotent(&mut ours, 1, NOW);
        }
        let now = NOW + seconds * 1_000;
        ours.expire(now, false);
        let mut theirs = SlotData::default();
        for part in ours.snapshot_parts(Slot(1), &[], now) {
            assert!(theirs.merge_from(part, from_owner, now));
        }
        assert_eq!(theirs.last_positions().len(), stored, "{has_key} {seconds} {from_owner}");
    }
}

#[test]
fn a_key_reused_after_its_ttl_maps_to_the_new_operation() {
    let (channel, key) = (Channel::parse("keyed").expect("a name"), Arc::from("order-7"));
    let mut slot_data = SlotData::default();
    let first = append_idempotent(&mut slot_data, 1, NOW);
    assert_eq!(
        slot_data.operation_of_key(&channel, &key, NOW + (IDEMPOTENCY_TTL_MS - 1)),
        Some(first)
    );
    let later = NOW + IDEMPOTENCY_TTL_MS;
    assert_eq!(slot_data.operation_of_key(&channel, &key, later), None);
    let second = append_idempotent(&mut slot_data, 2, later);
    assert_eq!(slot_data.operation_of_key(&channel, &key, later), Some(second));
    slot_data.expire(later, false);
    assert_eq!(slot_data.idempotency_keys().find(second), Some(&key));
    assert_eq!(slot_data.idempotency_keys().find(first), None);
}

#[test]
fn a_key_with_two_operations_maps_to_the_stored_one() {
    let (channel, key) = (Channel::parse("keyed").expect("a name"), Arc::from("order-7"));
    let mut slot_data = SlotData::default();
    let stored = append_idempotent(&mut slot_data, 2, NOW);
    let dropped = OperationId { requester: Incarnation(1), number: 1 };
    let snapshot = KeySnapshot {
        channel: channel.clone(),
        key: Arc::clone(&key),
        operation: dropped,
        ttl_ms: IDEMPOTENCY_TTL_MS,
        position: None,
    };
    let keys = vec![snapshot];
    let (applied, streams, detached, users) = (vec![], vec![], vec![], vec![]);
    let slot = Slot(1);
    slot_data.merge(
        SlotSnapshot { slot, applied, streams, detached, keys, users, extensions: None },
        NOW,
    );
    assert_eq!(slot_data.operation_of_key(&channel, &key, NOW), Some(stored));
    assert_eq!(slot_data.idempotency_keys().find(dropped), Some(&key));
}

#[test]
fn publications_that_two_owners_accepted_with_one_key_are_deduplicated() {
    let channel = Channel::parse("keyed").expect("a name");
    let (mut ours, mut theirs) = (SlotData::default(), SlotData::default());
    append_idempotent(&mut ours, 1, NOW);
    let operation = OperationId { requester: Incarnation(3), number: 1 };
    let stamp = Stamp { epoch: Epoch { term: 2, owner: Incarnation(7) }, index: 1 };
    let (message, key) = (Arc::new(Message::default()), Some("order-7".into()));
    theirs.append(
        NewPublication { key, ..NewPublication::new(channel.clone(), OPTIONS, operation, message) },
        stamp,
        NOW,
    );
    for part in ours.snapshot_parts(Slot(1), &[], NOW) {
        theirs.merge(part, NOW);
    }
    assert_eq!(theirs.detached_count(), 1, "the other branch's publication is detached");
    // A follower drops a detached publication if its owner has one with the same key.
    let mut follower = theirs.clone();
    follower.drop_redundant_detached(NOW);
    assert_eq!(follower.detached_count(), 0);
    assert_eq!(theirs.take_detached(NOW), vec![]);
    assert_eq!(theirs.operation_of_key(&channel, &"order-7".into(), NOW), Some(operation));
}

/// Slot data in which an owner of this term has published these versions, each with an operation of `requester`.
fn with_versions(
    term: u64,
    requester: u128,
    history_size: u32,
    versions: impl Iterator<Item = u64>,
) -> SlotData {
    let (channel, options) = (state_channel(), ChannelOptions { history_size, ..OPTIONS });
    let mut slot_data = SlotData::default();
    for (number, version) in (1..).zip(versions) {
        let operation = OperationId { requester: Incarnation(requester), number };
        let stamp = Stamp { epoch: Epoch { term, owner: Incarnation(requester) }, index: number };
        let (message, key) = (Arc::new(Message::default()), Some(version_key("", version)));
        let (_, position) = slot_data.append(
            NewPublication {
                key,
                ..NewPublication::new(channel.clone(), options, operation, message)
            },
            stamp,
            NOW,
        );
        slot_data.commit_publication(&channel, position);
    }
    slot_data
}

fn state_channel() -> Channel {
    Channel::parse("state").expect("a name")
}

#[test]
fn after_a_partition_no_version_is_appended_after_a_later_one() {
    let ours = with_versions(1, 3, 10, 1..=5);
    for (last, reappended) in [(7, 0), (4, 1)] {
        let mut theirs = with_versions(2, 7, 10, [2, last].into_iter());
        for part in ours.snapshot_parts(Slot(1), &[], NOW) {
            theirs.merge(part, NOW);
        }
        assert_eq!(theirs.detached_count(), 5, "the other branch's publications are detached");
        let taken = theirs.take_detached(NOW);
        assert_eq!(taken.len(), reappended, "{taken:?}");
    }
}

#[test]
fn versions_without_a_publication_are_pruned_except_the_last() {
    for (history_size, last, known) in [(3, 100, 3), (10_000, 6_000, 4_097)] {
        let mut slot_data = with_versions(1, 3, history_size, 1..=last);
        slot_data.expire(NOW, true);
        let parts = slot_data.snapshot_parts(Slot(1), &[], NOW);
        assert_eq!(parts.iter().map(|part| part.keys.len()).sum::<usize>(), known);
        let operation =
            |version| slot_data.operation_of_key(&state_channel(), &version_key("", version), NOW);
        for version in [1, last] {
            assert_eq!(operation(version).map(|latest| latest.number), Some(last));
        }
        assert_eq!(operation(last + 1), None);
        assert!(slot_data.is_size_consistent());
    }
    let mut slot_data = with_versions(1, 3, 3, 1..=100);
    let expired_at = NOW + IDEMPOTENCY_TTL_MS;
    slot_data.expire(expired_at, true);
    assert_eq!(slot_data.operation_of_key(&state_channel(), &version_key("", 1), expired_at), None);
}

#[test]
fn an_evicted_publication_is_not_appended_again() {
    let channel = Channel::parse("brief").expect("a name");
    let options = ChannelOptions { history_size: 3, ..OPTIONS };
    let mut slot_data = SlotData::default();
    let mut second = None;
    for number in 1..=6 {
        let operation = OperationId { requester: Incarnation(2), number };
        let stamp = Stamp { epoch: Epoch { term: 1, owner: Incarnation(1) }, index: number };
        let message = Arc::new(Message::default());
        let (previous, position) = slot_data.append(
            NewPublication::new(channel.clone(), options, operation, message),
            stamp,
            NOW,
        );
        slot_data.commit_publication(&channel, position);
        if number == 2 {
            let publication = Publication {
                epoch: position.epoch,
                offset: position.offset,
                message: Arc::default(),
            };
            let entry = EntrySnapshot { publication, operation, ttl_ms: 60_000 };
            second = Some(DetachedPublication { options, previous, entry });
        }
    }
    // A node that never had the predecessor kept this publication detached.
    let detached = vec![DetachedSnapshot { channel, publication: second.expect("the second") }];
    let (applied, streams, keys, users) = (vec![], vec![], vec![], vec![]);
    slot_data.merge(
        SlotSnapshot { slot: Slot(1), applied, streams, detached, keys, users, extensions: None },
        NOW,
    );
    assert_eq!(slot_data.detached_count(), 0);
    assert_eq!(slot_data.take_detached(NOW), vec![]);
}

#[test]
fn merged_keys_are_bounded_and_those_that_expire_last_stay() {
    let mut slot_data = SlotData::default();
    let channel = Channel::parse("keyed").expect("a name");
    let key_name = |number: usize| Arc::from(format!("order-{number}"));
    let key = |number: usize| KeySnapshot {
        channel: channel.clone(),
        key: key_name(number),
        operation: OperationId { requester: Incarnation(2), number: number as u64 },
        ttl_ms: number as u64,
        position: None,
    };
    let mut merge = |numbers: std::ops::RangeInclusive<usize>| {
        let keys = numbers.map(key).collect();
        let (applied, streams, detached, users) = (vec![], vec![], vec![], vec![]);
        slot_data.merge(
            SlotSnapshot {
                slot: Slot(1),
                applied,
                streams,
                detached,
                keys,
                users,
                extensions: None,
            },
            NOW,
        );
        let known = |number| slot_data.operation_of_key(&channel, &key_name(number), NOW).is_some();
        (slot_data.idempotency_keys().has_capacity(), known(1), known(IDEMPOTENCY_KEYS_MAX - 1))
    };
    assert_eq!(merge(1..=IDEMPOTENCY_KEYS_MAX - 1), (true, true, true));
    assert_eq!(merge(IDEMPOTENCY_KEYS_MAX..=KEYS_AFTER_MERGE_MAX), (false, true, true));
    assert_eq!(merge(KEYS_AFTER_MERGE_MAX + 1..=KEYS_AFTER_MERGE_MAX + 1), (false, false, true));
}

#[test]
fn many_keys_are_swept_less_often() {
    let mut slot_data = SlotData::default();
    let channel = Channel::parse("keyed").expect("a name");
    for number in 1..=16_000 {
        let operation = OperationId { requester: Incarnation(2), number };
        slot_data.record_key_only(&channel, format!("order-{number}").into(), operation, NOW);
    }
    let mut has_keys_at = |ms| {
        slot_data.expire(NOW + ms, true);
        slot_data.idempotency_keys().has_any_for(&channel)
    };
    let sweep_times = [
        IDEMPOTENCY_TTL_MS - 1,
        IDEMPOTENCY_TTL_MS,
        IDEMPOTENCY_TTL_MS + 998,
        IDEMPOTENCY_TTL_MS + 999,
    ];
    assert_eq!(sweep_times.map(&mut has_keys_at), [true, true, true, false]);
}

#[test]
fn the_latest_detached_publications_stay() {
    let channel = Channel::parse("brief").expect("a name");
    let options = ChannelOptions { history_size: 3, ..OPTIONS };
    let epoch = StreamEpoch { epoch: Epoch { term: 1, owner: Incarnation(1) }, index: 1 };
    let max = DETACHED_LIMIT_MIN as u64;
    let snapshots = (2..=max + 11).map(|offset| {
        let publication = Publication { offset, epoch, message: Arc::default() };
        let operation = OperationId { requester: Incarnation(2), number: offset };
        let previous = Position { epoch, offset: offset - 1 };
        let entry = EntrySnapshot { publication, operation, ttl_ms: 60_000 };
        let publication = DetachedPublication { options, previous, entry };
        DetachedSnapshot { channel: channel.clone(), publication }
    });
    let (applied, streams, keys, users) = (vec![], vec![], vec![], vec![]);
    let detached = snapshots.collect();
    let mut slot_data = SlotData::default();
    slot_data.merge(
        SlotSnapshot { slot: Slot(1), applied, streams, detached, keys, users, extensions: None },
        NOW,
    );
    assert_eq!(slot_data.detached_count(), DETACHED_LIMIT_MIN);
    let (_, _, first) = &slot_data.take_detached(NOW)[0];
    assert_eq!(first.publication.offset, 12);
}

#[test]
fn a_reappended_publication_starts_a_new_epoch() {
    let channel = Channel::parse("keyed").expect("a name");
    let mut slot_data = SlotData::default();
    append_idempotent(&mut slot_data, 7, NOW);
    let current = slot_data.last_positions()[0].position;
    // Its sender sent it earlier, and another owner accepted it.
    let epoch = StreamEpoch { epoch: Epoch { term: 1, owner: Incarnation(9) }, index: 1 };
    let publication = Publication { offset: 1, epoch, message: Arc::default() };
    let operation = OperationId { requester: Incarnation(2), number: 1 };
    let entry = EntrySnapshot { publication, operation, ttl_ms: 60_000 };
    let previous = Position { epoch, offset: 0 };
    let publication = DetachedPublication { options: OPTIONS, previous, entry };
    let detached = vec![DetachedSnapshot { channel: channel.clone(), publication }];
    let (applied, streams, keys, users) = (vec![], vec![], vec![], vec![]);
    slot_data.merge(
        SlotSnapshot { slot: Slot(1), applied, streams, detached, keys, users, extensions: None },
        NOW,
    );
    assert_eq!(slot_data.take_detached(NOW).len(), 1);
    let stamp = Stamp { epoch: current.epoch.epoch, index: 8 };
    let (previous, position) = slot_data.append(
        NewPublication::new(channel.clone(), OPTIONS, operation, Arc::default()),
        stamp,
        NOW,
    );
    assert_eq!((previous, position.epoch.index), (current, 8));
}
