//! Tests of intact, truncated and corrupted segments.
use proptest::prelude::*;

use crate::owner::replay::RecoveredState;
use orbweb_protocol::disk::FORMAT_MAX;
use orbweb_protocol::disk::*;
use orbweb_protocol::ids::{Epoch, Incarnation, Slot};
use orbweb_protocol::message::OperationId;
use orbweb_protocol::peer::SlotSnapshot;

fn header() -> Record {
    let (cluster, node) = ("shop".to_owned(), "n1".parse().expect("a name"));
    Record::Header(SegmentHeader {
        format: FORMAT,
        cluster,
        slots: 64,
        node,
        cluster_time_ms: 7,
        first_file_of_run: 1,
    })
}

/// One of the two parts of a slot snapshot. It contains only an operation number.
fn part(slot: u16, part: u32, number: u64) -> Record {
    let applied = vec![OperationId { requester: Incarnation(1), number }];
    let (streams, detached, keys, users) = (vec![], vec![], vec![], vec![]);
    let snapshot = SlotSnapshot {
        slot: Slot(slot),
        applied,
        streams,
        detached,
        keys,
        users,
        extensions: None,
    };
    let promised = Epoch { term: number, owner: Incarnation(1) };
    Record::Slot { promised, part, parts: 2, snapshot }
}

fn segment(records: &[Record]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for record in records {
        append(&mut bytes, record).expect("records can be encoded");
    }
    bytes
}

fn read(bytes: &[u8]) -> (Vec<Record>, Option<SegmentError>) {
    let mut records = Vec::new();
    match SegmentReader::open(bytes) {
        Err(error) => return (records, Some(error)),
        Ok(segment) => {
            for record in segment {
                match record {
                    Ok(record) => records.push(record),
                    Err(error) => return (records, Some(error)),
                }
            }
        }
    }
    (records, None)
}

fn some_records() -> Vec<Record> {
    let names = vec!["n1".parse().expect("a name"), "n2".parse().expect("a name")];
    vec![header(), Record::Members { names }, part(3, 0, 1), part(3, 1, 2), Record::CleanShutdown]
}

#[test]
fn a_snapshot_is_used_once_all_parts_are_read() {
    let last = |records: &[Record]| {
        let mut on_disk = RecoveredState::default();
        for record in records {
            on_disk.add(record.clone());
        }
        let (_, slot_data) = on_disk.slot_data().next().expect("a slot");
        slot_data.applied().last(Incarnation(1))
    };
    let intact = [header(), part(3, 0, 5), part(3, 1, 6), part(3, 0, 8)];
    assert_eq!(last(&intact), 6, "the second snapshot is truncated");
    assert_eq!(last(&[&intact[..], &[part(3, 0, 7), part(3, 1, 7)]].concat()), 7);
}

#[test]
fn changes_after_corruption_are_ignored_until_a_full_snapshot() {
    let committed = |number| {
        let Record::Slot { snapshot, .. } = part(3, 0, number) else {
            unreachable!("it is a part")
        };
        Record::MergedSnapshot { snapshot, from_owner: false }
    };
    let mut on_disk = RecoveredState::default();
    let mut last = |records: &[Record], corrupt_file: Option<u64>| {
        for record in records {
            on_disk.add(record.clone());
        }
        if let Some(file) = corrupt_file {
            on_disk.mark_corrupt(file);
        }
        on_disk.slot_data().next().map(|(_, slot_data)| slot_data.applied().last(Incarnation(1)))
    };
    assert_eq!(last(&[header(), committed(5)], Some(1)), Some(5));
    assert_eq!(last(&[committed(6)], None), Some(5), "something may be missing between them");
    assert_eq!(last(&[part(3, 0, 7), part(3, 1, 7), committed(8)], None), Some(8));
}

#[test]
fn earlier_versions_and_this_one_read_the_same_recent_members() {
    let names = |names: &[&str]| names.iter().map(|name| name.parse().expect("a name")).collect();
    let members =
        Members { last_known: names(&["n1"]), stable: names(&["n1", "n2"]), ..Members::default() };
    let read = |records: &[Record]| {
        let mut on_disk = RecoveredState::default();
        for record in records {
            on_disk.add(record.clone());
        }
        on_disk.members
    };
    let [_, last, ..] = members.records();
    assert_eq!(
        last,
        Record::Members { names: names(&["n1"]) },
        "earlier versions read only this record"
    );
    let both = [&[header()][..], &members.records()[..], &[Record::ClusterTime { ms: 1 }]].concat();
    assert_eq!(read(&both), members);
    let earlier = [both, vec![Record::Members { names: names(&["n3"]) }]].concat();
    assert_eq!(read(&earlier), Members { last_known: names(&["n3"]), ..Members::default() });
}

#[test]
fn a_file_of_a_newer_version_is_reported_as_unsupported() {
    let Record::Header(mut newer) = header() else { unreachable!("it is a header") };
    newer.format = FORMAT_MAX + 1;
    let (_, error) = read(&segment(&[Record::Header(newer)]));
    assert_eq!(error, Some(SegmentError::UnsupportedFormat(FORMAT_MAX + 1)));
    assert_eq!(read(b"something else").1, Some(SegmentError::MissingHeader));
    assert_eq!(read(&segment(&[Record::CleanShutdown])).1, Some(SegmentError::MissingHeader));
}

proptest! {
    /// Wherever a file is truncated or corrupted, exactly the records before that offset are read.
    #[test]
    fn corruption_loses_only_the_records_after_it(offset in 0_usize..2_000, bit in 0_u8..8, truncate in any::<bool>()) {
        let records = some_records();
        let intact = segment(&records);
        let offset = offset % intact.len();
        let mut bytes = intact.clone();
        if truncate {
            bytes.truncate(offset);
        } else {
            bytes[offset] ^= 1 << bit;
        }
        let before = (1..=records.len()).take_while(|count| segment(&records[..*count]).len() <= offset);
        let valid = before.count();
        let (read, error) = read(&bytes);
        prop_assert_eq!(&read[..], records.get(1..valid).unwrap_or_default());
        let truncated_between_records = truncate && valid > 0 && segment(&records[..valid]).len() == offset;
        prop_assert_eq!(error.is_some(), !truncated_between_records, "{:?}", error);
    }
}
