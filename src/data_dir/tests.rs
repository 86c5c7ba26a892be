//! Data folders: written, tidied, interrupted, foreign and damaged.
use std::fs;
use std::path::Path;

use tempfile::tempdir;

use super::log::DiskLog;
use super::seal::SecretMarks;
use super::storage::{Folders, Storage as _};
use super::trial::Untouched;
use super::*;
use crate::disk::{Damage, FORMAT, Head, Members, Record, Segment, append};
use crate::ownership::replay::OnDisk;
use crate::protocol::ids::{Epoch, Incarnation, NodeName, Slot};
use crate::protocol::message::OperationId;
use crate::protocol::peer::SlotCopy;

fn head(cluster: &str) -> Head {
    let node = "n1".parse().expect("a name");
    Head { format: FORMAT, cluster: cluster.to_owned(), slots: 64, node, lived_ms: 60_000, run: 1 }
}

fn names(names: &[&str]) -> Vec<NodeName> {
    names.iter().map(|name| name.parse().expect("a name")).collect()
}

fn members(there: &[&str], stable: &[&str]) -> Members {
    Members { there: names(there), stable: names(stable) }
}

fn nobody() -> Members {
    Members::default()
}

/// All of a slot that holds nothing but the number of an operation.
fn whole(slot: u16, number: u64) -> Record {
    let applied = vec![OperationId { gateway: Incarnation(1), number }];
    let (streams, loose, keys, users) = (vec![], vec![], vec![], vec![]);
    let copy = SlotCopy { slot: Slot(slot), applied, streams, loose, keys, users, rare: None };
    Record::Slot { promised: Epoch::NONE, part: 0, parts: 1, copy }
}

fn open(path: &Path) -> (DiskLog<Folder>, OnDisk) {
    let folder = Folder::open(path).expect("a folder of our own");
    let found = FolderContents::of(&folder, path).and_then(|found| found.check(path, "shop", 64));
    let found = found.expect("it is of this cluster");
    let log = DiskLog::new(folder, head("shop"), &found.kept).expect("it can be listed");
    (log, found.kept)
}

fn files(path: &Path) -> Vec<u64> {
    Folder::look(path).list().expect("it is there")
}

#[test]
fn a_new_start_goes_on_and_old_files_go_once_all_is_written_anew() {
    let place = tempdir().expect("a folder for tests");
    let path = place.path().join("data");
    let (mut log, kept) = open(&path);
    assert!(kept.is_empty() && log.known().is_empty());
    log.write(vec![whole(1, 5), whole(2, 6)], 70_000, &members(&["n1", "n2"], &["n1", "n3"]))
        .expect("there is room");
    drop(log);
    let (mut log, kept) = open(&path);
    assert_eq!(
        (kept.lived_ms, kept.members, kept.stopped_cleanly),
        (70_000, members(&["n1", "n2"], &["n1", "n3"]), false)
    );
    assert_eq!(log.known(), [1, 2].map(Slot));
    log.write(vec![whole(2, 7)], 80_000, &nobody()).expect("there is room");
    assert_eq!(files(&path), [1, 2], "slot 1 begins in the old file");
    log.write(vec![whole(1, 8)], 80_100, &nobody()).expect("there is room");
    assert_eq!(files(&path), [2]);
    assert!(log.stale(80_100).is_empty(), "the file is short and new");
    assert_eq!(log.stale(80_000 + 3_600_000), [1, 2].map(Slot), "expired payloads must go");
    log.write(vec![whole(1, 8), whole(2, 7)], 4_000_000, &nobody()).expect("there is room");
    assert_eq!(files(&path), [3]);
    log.write(vec![Record::End], 4_000_000, &nobody()).expect("there is room");
    drop(log);
    assert!(open(&path).1.stopped_cleanly);
}

#[test]
fn a_write_that_fails_costs_nothing_that_was_synced() {
    let place = tempdir().expect("a folder for tests");
    let (mut log, _) = open(place.path());
    log.write(vec![whole(1, 5)], 1, &nobody()).expect("there is room");
    let before = fs::read(place.path().join("0000000001.orbweb")).expect("it was just written");
    // A file that is in the way can't be created.
    fs::write(place.path().join("0000000002.orbweb"), "in the way").expect("there is room");
    log.stale(3_600_001);
    let failed =
        log.write(vec![whole(1, 6), whole(2, 6)], 2, &nobody()).expect_err("it can't be created");
    assert_eq!(failed.slots, [1, 2].map(Slot));
    assert_eq!(fs::read(place.path().join("0000000001.orbweb")).expect("it is there"), before);
    fs::remove_file(place.path().join("0000000002.orbweb")).expect("it is there");
    log.write(vec![whole(1, 6), whole(2, 6)], 3, &nobody()).expect("there is room again");
    assert_eq!(files(place.path()), [2]);
}

#[test]
fn an_old_file_that_somebody_has_deleted_is_no_fault() {
    let place = tempdir().expect("a folder for tests");
    let (mut log, _) = open(place.path());
    log.write(vec![whole(1, 5)], 1, &nobody()).expect("there is room");
    log.stale(3_600_001);
    fs::remove_file(file(place.path(), 1)).expect("it was just written");
    for number in [6, 7] {
        log.write(vec![whole(1, number)], 3_600_002, &nobody()).expect("there is room");
    }
    assert_eq!(files(place.path()), [2]);
}

#[test]
fn a_folder_that_does_not_fit_names_the_cause() {
    let place = tempdir().expect("a folder for tests");
    let (mut log, _) = open(place.path());
    let second = Folder::open(place.path()).expect_err("it is in use").to_string();
    assert!(second.contains("in use by another node"), "{second}");
    log.write(vec![whole(1, 5)], 60_000, &members(&["n1"], &[])).expect("there is room");
    let read = |cluster| {
        let found = FolderContents::of(&Folder::look(place.path()), place.path())?;
        found.check(place.path(), cluster, 64)
    };
    let foreign = read("other").expect_err("of another cluster").to_string();
    assert!(foreign.contains(r#"belongs to the cluster "shop" with 64 slots"#), "{foreign}");
    fs::write(file(place.path(), 2), "not a segment").expect("there is room");
    let found = read("shop").expect("damage prevents no start");
    assert_eq!(found.damaged, vec![(2, Damage::Headless)]);
    let text = inspect::describe(place.path()).expect("it can be read");
    assert!(text.contains("cluster      shop\n") && text.contains("damaged "), "{text}");
}

#[test]
fn a_folder_opens_with_the_secrets_that_its_cluster_accepted() {
    let place = tempdir().expect("a folder for tests");
    let path = place.path();
    let seal =
        |secrets: &[&str]| SecretMarks::of(secrets.iter().map(|secret| (*secret).to_owned()));
    let opens = |secrets: &[&str]| Folders.seal(path, &seal(secrets)).is_ok();
    fs::write(file(path, 1), "data").expect("there is room");
    assert!(opens(&["old"]), "an earlier version wrote it, or another node made it just now");
    assert!(!opens(&["other"]) && !opens(&["new"]));
    let error = seal(&["new"]).check(path).expect_err("it has data").to_string();
    assert!(error.contains("another secret") && error.contains("`previous_secret`"), "{error}");
    assert!(opens(&["new", "old"]) && opens(&["old"]), "the replacement can be taken back");
    assert!(opens(&["new", "old"]) && opens(&["new"]) && !opens(&["old"]));
    assert!(opens(&[]), "a node alone needs no secret");
    fs::remove_file(file(path, 1)).expect("it is there");
    assert!(opens(&["other"]), "nothing of the cluster before is left");
}

#[test]
fn a_folder_of_the_first_version_can_be_inspected() {
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/data-1");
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
    let bytes = fs::read(file(&golden, 1)).expect("it belongs to the repository");
    assert_eq!(Segment::open(&bytes).expect("it has a head").head.slots, 16);
}

/// Made by one of three nodes after another had died and come back. The first golden folder has the records that this one
/// lacks.
#[test]
fn a_folder_of_the_first_version_with_copies_of_other_nodes_can_be_read() {
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/data-1-copies");
    let bytes = fs::read(file(&golden, 1)).expect("it belongs to the repository");
    let records: Vec<Record> = Segment::open(&bytes)
        .expect("it has a head")
        .map(|record| record.expect("nothing is damaged"))
        .collect();
    let has = |is: fn(&Record) -> bool| records.iter().any(is);
    assert!(has(|record| matches!(record, Record::Members { .. })));
    assert!(has(|record| matches!(record, Record::Merged { owner: true, .. })));
    assert!(has(|record| matches!(record, Record::Committed { .. })));
    let text = inspect::describe(&golden).expect("it can be read");
    for line in ["members      n1, n2, n3", "streams      8", "publications 25", "complete     yes"]
    {
        assert!(text.lines().any(|it| it == line), "{line} in {text}");
    }
}

#[test]
fn publications_that_have_expired_are_not_counted() {
    let place = tempdir().expect("a folder for tests");
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/data-1");
    let mut bytes = fs::read(file(&golden, 1)).expect("it belongs to the repository");
    append(&mut bytes, &Record::Lived { ms: 3_600_000 }).expect("our own types can be written");
    fs::write(file(place.path(), 1), bytes).expect("there is room");
    let text = inspect::describe(place.path()).expect("it can be read");
    assert!(text.lines().any(|line| line == "publications 0"), "{text}");
}

#[test]
fn a_trial_finds_a_lock_that_a_node_could_not_take() {
    let place = tempdir().expect("a folder for tests");
    let path = place.path();
    Untouched.open(path).expect("a node can make the lock");
    assert!(fs::read_dir(path).expect("it is there").next().is_none(), "a trial makes nothing");
    // Something that isn't a file can't be opened by any user.
    fs::create_dir(path.join("lock")).expect("there is room");
    let error = |opened: Result<_, DataDirError>| opened.err().map(|error| error.to_string());
    let said = error(Untouched.open(path).map(drop)).expect("a fault");
    assert_eq!(Some(said), error(Folder::open(path).map(drop)), "the node says the same");
}

#[test]
fn only_a_failed_disk_with_data_is_worth_reading() {
    let place = tempdir().expect("a folder for tests");
    let folder = Folder::look(place.path());
    let is = |kind: io::ErrorKind| folder.is_worth_reading(&kind.into());
    assert!(!is(io::ErrorKind::ReadOnlyFilesystem), "it never worked");
    fs::write(file(place.path(), 1), "data").expect("there is room");
    assert!(is(io::ErrorKind::ReadOnlyFilesystem) && is(io::ErrorKind::StorageFull));
    assert!(!is(io::ErrorKind::PermissionDenied), "only the operator can mend that");
}

/// Files of another user.
struct Foreign;

impl LogFiles for Foreign {
    fn list(&self) -> io::Result<Vec<u64>> {
        Ok(vec![1])
    }
    fn read(&self, _: u64) -> io::Result<Vec<u8>> {
        Err(io::ErrorKind::PermissionDenied.into())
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
    fn cut(&mut self, _: u64, _: u64) -> io::Result<()> {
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
fn files_that_belong_to_somebody_else_are_not_taken_for_damaged() {
    let error = FolderContents::read(&Foreign).expect_err("they may be sound").to_string();
    assert!(error.starts_with("file 1: permission denied"), "{error}");
}

#[cfg(target_os = "linux")]
#[test]
fn pipes_in_the_place_of_files_hold_nobody_up() {
    use rustix::fs::{CWD, FileType, Mode, mknodat};

    let place = tempdir().expect("a folder for tests");
    let pipe = |path: &Path| {
        mknodat(CWD, path, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0).expect("a pipe");
    };
    pipe(&file(place.path(), 1));
    let found = FolderContents::read(&Folder::look(place.path())).expect("it can be listed");
    assert!(matches!(&found.damaged[..], [(1, Damage::Unreadable(_))]), "{:?}", found.damaged);
    pipe(&place.path().join("lock"));
    let error = Folder::open(place.path()).expect_err("no lock").to_string();
    assert!(error.contains("not a file"), "{error}");
}
