//! Tests a node's log on a disk that fails, loses power, or is damaged.
use orbweb_protocol::disk::{FORMAT, Members, Record, SegmentHeader, WriteTime, append};
use orbweb_protocol::ids::{Epoch, Incarnation, Slot};
use orbweb_protocol::membership::{Predecessor, Votes};
use orbweb_protocol::message::OperationId;
use orbweb_protocol::peer::SlotSnapshot;
use orbweb_wal::DataDirContents;
use orbweb_wal::DiskLog;
use rand::SeedableRng;

use super::*;

/// A slot snapshot that contains only one applied operation id.
fn snapshot(slot: u16, number: u64) -> SlotSnapshot {
    let applied = vec![OperationId { requester: Incarnation(1), number }];
    let (streams, detached, keys, users) = (vec![], vec![], vec![], vec![]);
    SlotSnapshot { slot: Slot(slot), applied, streams, detached, keys, users, extensions: None }
}

fn slot_record(slot: u16) -> Record {
    Record::Slot { promised: Epoch::NONE, part: 0, parts: 1, snapshot: snapshot(slot, 1) }
}

fn header(first_file_of_run: u64) -> SegmentHeader {
    let node = "n1".parse().expect("a valid node name");
    SegmentHeader {
        format: FORMAT,
        cluster: String::new(),
        slots: 4,
        node,
        cluster_time_ms: 0,
        first_file_of_run,
    }
}

fn read(disk: &Disk) -> DataDirContents {
    DataDirContents::read(disk).expect("the disk is readable")
}

fn open(disk: &Disk) -> DiskLog<Disk> {
    DiskLog::new(disk.clone(), header(1), &read(disk)).expect("the disk is readable")
}

/// The votes of a run that syncs before each acknowledgement.
fn votes() -> Record {
    let runs = vec![Predecessor { incarnation: Incarnation(1), is_complete: true }];
    Record::Votes(Votes { runs, ..Votes::default() }.into())
}

fn is_complete(disk: &Disk) -> bool {
    read(disk).on_disk.votes.is_some_and(|votes| votes.runs[0].is_complete)
}

/// A disk with two segments, and its log.
fn written_disk() -> (Disk, DiskLog<Disk>) {
    let disk = Disk::default();
    let mut log = open(&disk);
    for slot in 0..4 {
        log.write(vec![slot_record(slot), votes()], WriteTime::default(), &Members::default())
            .expect("the write succeeds");
        log.force_compaction();
    }
    disk.complete_sync();
    assert!(is_complete(&disk) && disk.state().files.len() == 2);
    (disk, log)
}

#[test]
fn a_flip_or_a_cut_at_any_offset_makes_the_disk_incomplete() {
    let (intact, _) = written_disk();
    let mut rng = StdRng::seed_from_u64(1);
    for number in [1, 2] {
        let bytes = intact.read(number).expect("the file exists");
        for offset in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[offset] ^= 1 << rng.random_range(0..8);
            let zeroed = [&bytes[..offset], &vec![0; bytes.len() - offset]].concat();

            for damaged in [flipped, zeroed, bytes[..offset].to_vec()] {
                let disk = intact.snapshot();
                disk.state().files.entry(number).or_default().bytes = damaged;
                assert!(!is_complete(&disk), "file {number}, offset {offset}");
                assert_eq!(
                    read(&disk).on_disk.votes.is_some(),
                    number == 1,
                    "only the last file has the latest votes"
                );
            }
        }

        let disk = intact.snapshot();
        disk.state().files.remove(&number);
        assert!(!is_complete(&disk), "without file {number}");
    }
}

#[test]
fn one_intact_copy_of_the_manifest_is_needed() {
    let (intact, _) = written_disk();
    for offset in 0..intact.read_manifest(0).expect("it exists").len() {
        let disk = intact.snapshot();
        for copy in 0..MANIFEST_COPIES {
            assert!(is_complete(&disk), "offset {offset}");
            disk.state().manifests[copy][offset] ^= 0x80;
        }
        assert!(!is_complete(&disk), "offset {offset}");
    }
}

#[test]
fn power_losses_leave_the_disk_complete() {
    for seed in 0..100 {
        let mut rng = StdRng::seed_from_u64(seed);
        let (disk, mut log) = written_disk();
        for _ in 0..5 {
            for _ in 0..rng.random_range(0..6) {
                disk.complete_sync();
                log.force_compaction();
                log.write(
                    vec![slot_record(rng.random_range(0..4))],
                    WriteTime::default(),
                    &Members::default(),
                )
                .expect("the write succeeds");
            }
            disk.lose_power(&mut rng);

            // A file system may have extended the file without writing it.
            disk.clone().append(&vec![0; rng.random_range(0..30)]).expect("enough free space");
            assert!(is_complete(&disk), "seed {seed}: {:?}", read(&disk).corrupt);
            log = open(&disk);
        }
    }
}

#[test]
fn the_manifest_does_not_apply_to_the_files_of_a_rolled_back_node() {
    let (disk, _) = written_disk();
    let mut bytes = Vec::new();
    for record in [Record::Header(header(3)), votes(), Record::ClusterTime { ms: 1 }] {
        append(&mut bytes, &record).expect("it can be encoded");
    }
    disk.state().files = [(3, File { bytes, ..File::default() })].into();
    assert!(is_complete(&disk) && read(&disk).corrupt.is_empty());

    disk.clone().append(&[1]).expect("enough free space");
    assert!(!is_complete(&disk), "nothing proves that the unreadable end wasn't synced");
}

#[test]
fn a_power_loss_in_the_first_write_after_an_upgrade_leaves_the_disk_complete() {
    let mut bytes = Vec::new();
    for record in
        [Record::Header(header(1)), votes(), Record::ClusterTime { ms: 1 }, slot_record(1)]
    {
        append(&mut bytes, &record).expect("it can be encoded");
    }

    for seed in 0..50 {
        let disk = Disk::default();
        disk.state().files =
            [(1, File { bytes: bytes.clone(), synced_before: bytes.len(), ..File::default() })]
                .into();
        open(&disk)
            .write(vec![slot_record(2)], WriteTime::default(), &Members::default())
            .expect("the write succeeds");
        disk.lose_power(&mut StdRng::seed_from_u64(seed));
        assert!(is_complete(&disk), "seed {seed}");
    }
}

#[test]
fn a_file_that_compaction_has_replaced_is_not_read() {
    let (disk, _) = written_disk();
    disk.state().files.insert(0, File { bytes: vec![1; 100], ..File::default() });
    assert!(is_complete(&disk) && read(&disk).corrupt.is_empty());
}

#[test]
fn data_synced_after_a_failed_sync_survives_a_power_loss() {
    for seed in 0..50 {
        let disk = Disk::default();
        let mut log = open(&disk);
        let mut write = |record| log.write(vec![record], Default::default(), &Members::default());
        write(slot_record(1)).expect("the write succeeds");
        disk.set_fault(Some(Fault::BrokenOnce));
        write(slot_record(2)).expect_err("the sync fails");
        write(Record::MergedSnapshot { snapshot: snapshot(1, 2), from_owner: true })
            .expect("the next write succeeds");
        disk.complete_sync();
        disk.lose_power(&mut StdRng::seed_from_u64(seed));
        let DataDirContents { on_disk: recovered, .. } =
            DataDirContents::read(&disk).expect("the disk is readable");
        let applied = recovered.slot_data().map(|(_, data)| data.applied().last(Incarnation(1)));
        assert_eq!(applied.collect::<Vec<_>>(), [2], "seed {seed}");
    }
}
