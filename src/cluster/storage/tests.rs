//! Tests of data directories: writes, compaction, failed writes, foreign data and corruption.
use std::fs;
use std::path::Path;

use tempfile::tempdir;

use super::dry_run::DryRunStorage;
use super::secret_fingerprints::SecretFingerprints;
use super::storage::{FsStorage, Storage as _};
use super::*;
use orbweb_protocol::disk::{
    FORMAT, Members, Record, SegmentError, SegmentHeader, SegmentReader, WriteTime, append,
};
use orbweb_protocol::ids::{Epoch, Incarnation, NodeName, Slot};
use orbweb_protocol::message::OperationId;
use orbweb_protocol::peer::SlotSnapshot;
use orbweb_slots::replay::RecoveredState;
use orbweb_wal::{DataDirContents, DiskLog};

fn header(cluster: &str) -> SegmentHeader {
    let node = "n1".parse().expect("a name");
    SegmentHeader {
        format: FORMAT,
        cluster: cluster.to_owned(),
        slots: 64,
        node,
        cluster_time_ms: 60_000,
        first_file_of_run: 1,
    }
}

fn names(names: &[&str]) -> Vec<NodeName> {
    names.iter().map(|name| name.parse().expect("a name")).collect()
}

fn members(last_known: &[&str], stable: &[&str]) -> Members {
    Members { last_known: names(last_known), stable: names(stable), ..Members::default() }
}

fn at(cluster_time_ms: u64) -> WriteTime {
    WriteTime { cluster_time_ms, unix_ms: 0 }
}

fn no_members() -> Members {
    Members::default()
}

/// A snapshot of a slot that contains only the id of one operation.
fn snapshot_record(slot: u16, number: u64) -> Record {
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
    Record::Slot { promised: Epoch::NONE, part: 0, parts: 1, snapshot }
}

fn open(path: &Path) -> (DiskLog<DataDir>, RecoveredState) {
    let mut dir = DataDir::open(path).expect("an unlocked directory");
    let contents = contents::load_for_cluster(&mut dir, path, "shop", 64);
    let contents = contents.expect("it belongs to this cluster");
    let log = DiskLog::new(dir, header("shop"), &contents).expect("it can be listed");
    (log, contents.on_disk)
}

fn files(path: &Path) -> Vec<u64> {
    DataDir::read_only(path).list().expect("it is there")
}

#[test]
fn a_restart_continues_the_log_and_old_files_are_deleted_once_all_slots_are_rewritten() {
    let temp_dir = tempdir().expect("a temporary directory");
    let path = temp_dir.path().join("data");
    let (mut log, on_disk) = open(&path);
    assert!(on_disk.is_empty() && log.slots().is_empty());
    log.write(
        vec![snapshot_record(1, 5), snapshot_record(2, 6)],
        at(70_000),
        &members(&["n1", "n2"], &["n1", "n3"]),
    )
    .expect("enough free space");
    drop(log);
    let (mut log, on_disk) = open(&path);
    assert_eq!(
        (on_disk.cluster_time_ms, on_disk.members, on_disk.stopped_cleanly),
        (70_000, members(&["n1", "n2"], &["n1", "n3"]), false)
    );
    assert_eq!(log.slots(), [1, 2].map(Slot));
    log.write(vec![snapshot_record(2, 7)], at(80_000), &no_members()).expect("enough free space");
    assert_eq!(files(&path), [1, 2], "slot 1 starts in the old file");
    log.write(vec![snapshot_record(1, 8)], at(80_100), &no_members()).expect("enough free space");
    assert_eq!(files(&path), [2]);
    assert!(log.slots_to_compact(80_100).is_empty(), "the file is small and new");
    assert_eq!(
        log.slots_to_compact(80_000 + 3_600_000),
        [1, 2].map(Slot),
        "expired payloads must be deleted"
    );
    log.write(vec![snapshot_record(1, 8), snapshot_record(2, 7)], at(4_000_000), &no_members())
        .expect("enough free space");
    assert_eq!(files(&path), [3]);
    log.write(vec![Record::CleanShutdown], at(4_000_000), &no_members())
        .expect("enough free space");
    drop(log);
    assert!(open(&path).1.stopped_cleanly);
}

#[test]
fn a_failed_write_loses_no_synced_data() {
    let temp_dir = tempdir().expect("a temporary directory");
    let (mut log, _) = open(temp_dir.path());
    log.write(vec![snapshot_record(1, 5)], at(1), &no_members()).expect("enough free space");
    let before = fs::read(temp_dir.path().join("0000000001.orbweb")).expect("it was just written");
    // An existing file with the same name makes the creation fail.
    fs::write(temp_dir.path().join("0000000002.orbweb"), "in the way").expect("enough free space");
    log.slots_to_compact(3_600_001);
    let error = log
        .write(vec![snapshot_record(1, 6), snapshot_record(2, 6)], at(2), &no_members())
        .expect_err("it can't be created");
    assert!([1, 2].map(Slot).iter().all(|slot| error.slots.contains(slot)));
    assert_eq!(fs::read(temp_dir.path().join("0000000001.orbweb")).expect("it is there"), before);
    log.write(vec![snapshot_record(1, 6), snapshot_record(2, 6)], at(3), &no_members())
        .expect("the next number is free");
    assert_eq!(files(temp_dir.path()), [2, 3]);
    drop(log);
    assert_eq!(open(temp_dir.path()).0.slots(), [1, 2].map(Slot));
}

#[test]
fn only_segments_and_blank_files_are_deleted() {
    let temp_dir = tempdir().expect("a temporary directory");
    let write = |expected: &[u64]| {
        let (mut log, _) = open(temp_dir.path());
        log.write(vec![snapshot_record(1, 5)], at(1), &no_members()).expect("enough free space");
        assert_eq!(files(temp_dir.path()), expected);
    };
    write(&[1]);
    let backup = include_bytes!("../../../tests/fixtures/backup-1.orbweb");
    let others: [(&str, &[u8]); 4] = [
        ("0000000002.orbweb", backup),
        ("1767000000.orbweb", backup),
        ("1767000001.orbweb", b""),
        ("20260101.orbweb", backup),
    ];
    for (name, bytes) in others.into_iter().chain([("0000000003.orbweb", &[0; 100][..])]) {
        fs::write(temp_dir.path().join(name), bytes).expect("enough free space");
    }
    write(&[2, 4]);
    write(&[2, 5]);
    for (name, bytes) in others {
        assert_eq!(fs::read(temp_dir.path().join(name)).expect("it is there"), bytes);
    }
}

#[test]
fn a_log_whose_files_are_deleted_acknowledges_nothing_and_is_written_again() {
    let deletions: [fn(&Path) -> io::Result<()>; 3] = [
        |dir| fs::remove_dir_all(dir),
        |dir| fs::remove_file(segment_path(dir, 1)),
        |dir| fs::write(segment_path(dir, 1), ""),
    ];
    for delete in deletions {
        let temp_dir = tempdir().expect("a temporary directory");
        let path = &temp_dir.path().join("data");
        let has_lost_records = || {
            DataDirContents::read(&DataDir::read_only(path))
                .expect("it can be listed")
                .has_lost_records
        };
        let (mut log, _) = open(path);
        let mut write = |slot| log.write(vec![snapshot_record(slot, 5)], at(1), &no_members());
        write(1).expect("enough free space");

        delete(path).expect("it was just written");
        assert_eq!(write(2).expect_err("the file is gone").slots, [2, 1].map(Slot));

        write(2).expect("a new file");
        assert!(has_lost_records(), "slot 1 is still missing");
        write(1).expect("enough free space");
        assert!(!has_lost_records());
        assert!(matches!(DataDir::open(path), Err(DataDirError::Locked(_))));
    }
}

#[test]
fn a_locked_foreign_or_corrupt_directory_reports_the_cause() {
    let temp_dir = tempdir().expect("a temporary directory");
    let (mut log, _) = open(temp_dir.path());
    let second = DataDir::open(temp_dir.path()).expect_err("it is in use").to_string();
    assert!(second.contains("in use by another node"), "{second}");
    log.write(vec![snapshot_record(1, 5)], at(60_000), &members(&["n1"], &[]))
        .expect("enough free space");
    let read = |cluster| {
        contents::load_for_cluster(
            &mut DataDir::read_only(temp_dir.path()),
            temp_dir.path(),
            cluster,
            64,
        )
    };
    let foreign = read("other").expect_err("it belongs to another cluster").to_string();
    assert!(foreign.contains(r#"belongs to the cluster "shop" with 64 slots"#), "{foreign}");
    fs::write(segment_path(temp_dir.path(), 2), "not a segment").expect("enough free space");
    let contents = read("shop").expect("corruption doesn't prevent a start");
    assert_eq!(contents.corrupt, vec![(2, SegmentError::MissingHeader)]);
    let text = inspect::describe(temp_dir.path()).expect("it can be read");
    assert!(text.contains("cluster      shop\n") && text.contains("damaged "), "{text}");
}

#[test]
fn a_directory_opens_with_the_secrets_that_its_cluster_accepted() {
    let temp_dir = tempdir().expect("a temporary directory");
    let path = temp_dir.path();
    let fingerprints = |secrets: &[&str]| {
        SecretFingerprints::new(secrets.iter().map(|secret| (*secret).to_owned()))
    };
    let opens = |secrets: &[&str]| {
        let checked = FsStorage.check_secret(path, &fingerprints(secrets));
        checked.map(|()| FsStorage.mark(path, &fingerprints(secrets))).is_ok()
    };
    fs::write(segment_path(path, 1), "data").expect("enough free space");
    assert!(opens(&["old"]), "an earlier version wrote it, or another node made it just now");
    assert!(!opens(&["other"]) && !opens(&["new"]));
    let error = fingerprints(&["new"]).check(path).expect_err("it has data").to_string();
    assert!(error.contains("another secret") && error.contains("`previous_secret`"), "{error}");
    assert!(opens(&["new", "old"]) && opens(&["old"]), "the rotation can be rolled back");
    assert!(opens(&["new", "old"]) && opens(&["new"]) && !opens(&["old"]));
    assert!(opens(&[]), "a single node needs no secret");
    fs::remove_file(segment_path(path, 1)).expect("it is there");
    assert!(opens(&["other"]), "no data of the previous cluster is left");
}

#[test]
fn data_with_unreadable_fingerprints_is_refused() {
    let temp_dir = tempdir().expect("a temporary directory");
    let path = temp_dir.path();
    let fingerprints = SecretFingerprints::new(["secret".to_owned()]);
    fs::write(path.join("cluster"), [0xff]).expect("enough free space");
    fingerprints.check(path).expect("it has no data");
    fs::write(segment_path(path, 1), "data").expect("enough free space");
    assert!(matches!(fingerprints.check(path), Err(DataDirError::Io { .. })));
    fs::remove_file(path.join("cluster")).expect("it is there");
    fingerprints.check(path).expect("an earlier version wrote no fingerprints");
}

#[test]
fn a_version_1_directory_can_be_inspected() {
    let golden =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../tests/fixtures/golden/data-1");
    let text = inspect::describe(&golden).expect("it can be read");
    for line in [
        "format       1",
        "cluster      shop",
        "publications 3",
        "users        1",
        "complete     yes",
    ] {
        assert!(text.lines().any(|it| it == line), "{line} in {text}");
    }
    let bytes = fs::read(segment_path(&golden, 1)).expect("it belongs to the repository");
    assert_eq!(SegmentReader::open(&bytes).expect("it has a header").header.slots, 16);
}

/// One of three nodes wrote this directory after another had died and restarted. The first golden directory has the
/// record types that this one is missing.
#[test]
fn a_version_1_directory_with_snapshots_from_other_nodes_can_be_read() {
    let golden =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../tests/fixtures/golden/data-1-copies");
    let bytes = fs::read(segment_path(&golden, 1)).expect("it belongs to the repository");
    let records: Vec<Record> = SegmentReader::open(&bytes)
        .expect("it has a header")
        .map(|record| record.expect("nothing is corrupt"))
        .collect();
    let has_record = |matches_kind: fn(&Record) -> bool| records.iter().any(matches_kind);
    assert!(has_record(|record| matches!(record, Record::Members { .. })));
    assert!(has_record(|record| matches!(record, Record::MergedSnapshot { from_owner: true, .. })));
    assert!(has_record(|record| matches!(record, Record::Committed { .. })));
    let text = inspect::describe(&golden).expect("it can be read");
    for line in ["members      n1, n2, n3", "streams      8", "publications 25", "complete     yes"]
    {
        assert!(text.lines().any(|it| it == line), "{line} in {text}");
    }
}

#[test]
fn publications_that_have_expired_are_not_counted() {
    let temp_dir = tempdir().expect("a temporary directory");
    let golden =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../tests/fixtures/golden/data-1");
    let mut bytes = fs::read(segment_path(&golden, 1)).expect("it belongs to the repository");
    append(&mut bytes, &Record::ClusterTime { ms: 3_600_000 }).expect("the record can be encoded");
    fs::write(segment_path(temp_dir.path(), 1), bytes).expect("enough free space");
    let text = inspect::describe(temp_dir.path()).expect("it can be read");
    assert!(text.lines().any(|line| line == "publications 0"), "{text}");
}

#[test]
fn a_dry_run_detects_a_lock_that_a_node_could_not_take() {
    let temp_dir = tempdir().expect("a temporary directory");
    let path = temp_dir.path();
    DryRunStorage.open(path).expect("a node can create the lock");
    assert!(fs::read_dir(path).expect("it is there").next().is_none(), "a dry run creates nothing");
    // No user can open a directory as a file.
    fs::create_dir(path.join("lock")).expect("enough free space");
    let error = |opened: Result<_, DataDirError>| opened.err().map(|error| error.to_string());
    let message = error(DryRunStorage.open(path).map(drop)).expect("an error");
    assert_eq!(
        Some(message),
        error(DataDir::open(path).map(drop)),
        "a real start gives the same error"
    );
}

#[test]
fn a_crash_during_the_first_write_leaves_a_blank_directory() {
    let temp_dir = tempdir().expect("a temporary directory");
    let path = temp_dir.path();
    open(path).0.write(vec![], at(60_000), &no_members()).expect("enough free space");

    // This copy of the manifest is the last that the write creates.
    fs::remove_file(path.join("manifest.0")).expect("it exists");
    let segment = fs::read(segment_path(path, 1)).expect("it exists");
    for length in 0..=segment.len() {
        fs::write(segment_path(path, 1), &segment[..length]).expect("enough free space");
        let contents = contents::load(&DataDir::read_only(path), path).expect("it can be listed");
        assert!(contents.is_blank(), "after {length} bytes: {contents:?}");
    }
}

#[test]
fn only_a_failed_disk_with_data_is_used_read_only() {
    let temp_dir = tempdir().expect("a temporary directory");
    let dir = DataDir::read_only(temp_dir.path());
    let is_usable = |kind: io::ErrorKind| dir.is_usable_read_only(&kind.into());
    assert!(!is_usable(io::ErrorKind::ReadOnlyFilesystem), "it never worked");
    fs::write(segment_path(temp_dir.path(), 1), "data").expect("enough free space");
    assert!(is_usable(io::ErrorKind::ReadOnlyFilesystem) && is_usable(io::ErrorKind::StorageFull));
    assert!(!is_usable(io::ErrorKind::PermissionDenied), "only the operator can fix that");
}

/// Files of another user.
struct ForbiddenFiles;

impl LogFiles for ForbiddenFiles {
    fn list(&self) -> io::Result<Vec<u64>> {
        Ok(vec![1])
    }
    fn read(&self, _: u64) -> io::Result<Vec<u8>> {
        Err(io::ErrorKind::PermissionDenied.into())
    }
    fn read_manifest(&self, _: usize) -> io::Result<Vec<u8>> {
        Err(io::ErrorKind::NotFound.into())
    }
    fn has_bytes(&self, _: u64, _: u64) -> io::Result<bool> {
        Ok(true)
    }
    fn write_manifest(&mut self, _: usize, _: &[u8]) -> io::Result<()> {
        Ok(())
    }
    fn create(&mut self, _: u64) -> io::Result<()> {
        Ok(())
    }
    fn append(&mut self, _: &[u8]) -> io::Result<()> {
        Ok(())
    }
    fn sync(&mut self) -> io::Result<()> {
        Ok(())
    }
    fn truncate(&mut self, _: u64, _: u64) -> io::Result<()> {
        Ok(())
    }
    fn sync_file(&mut self, _: u64) -> io::Result<()> {
        Ok(())
    }
    fn delete(&mut self, _: u64) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn files_of_another_user_are_not_treated_as_corrupt() {
    let error = DataDirContents::read(&ForbiddenFiles).expect_err("they may be valid").to_string();
    assert!(error.starts_with("file 1: permission denied"), "{error}");
}

#[cfg(target_os = "linux")]
#[test]
fn fifos_in_place_of_files_do_not_block() {
    use rustix::fs::{CWD, FileType, Mode, mknodat};

    let temp_dir = tempdir().expect("a temporary directory");
    let pipe = |path: &Path| {
        mknodat(CWD, path, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0).expect("a pipe");
    };
    pipe(&segment_path(temp_dir.path(), 1));
    let contents =
        DataDirContents::read(&DataDir::read_only(temp_dir.path())).expect("it can be listed");
    assert!(matches!(&contents.corrupt[..], [(1, SegmentError::Io(_))]), "{:?}", contents.corrupt);
    pipe(&temp_dir.path().join("lock"));
    let error = DataDir::open(temp_dir.path()).expect_err("no lock").to_string();
    assert!(error.contains("not a file"), "{error}");
}
