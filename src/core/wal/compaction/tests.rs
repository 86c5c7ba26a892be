//! Compaction tests with a node on a small volume. The node is killed repeatedly, and its volume fills up.
use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex, MutexGuard};

use super::*;
use crate::log::DiskLog;
use crate::{DataDirContents, LogFiles, MANIFEST_COPIES};
use orbweb_protocol::disk::{FORMAT, Members, Record, SegmentHeader, WriteTime};
use orbweb_protocol::ids::{Epoch, Incarnation};
use orbweb_protocol::message::OperationId;
use orbweb_protocol::peer::SlotSnapshot;

const SLOTS: u16 = 64;
/// The segment size. All other sizes are scaled down from a real disk in the same way.
const TEST_SEGMENT_BYTES: u64 = 16 << 10;
/// Bytes of slot snapshots in one write.
const BATCH_BYTES: usize = 4 << 10;

/// In-memory files, the capacity of their volume, and the manifest.
#[derive(Clone)]
struct Volume(Arc<Mutex<BTreeMap<u64, Vec<u8>>>>, u64, Arc<Mutex<[Vec<u8>; MANIFEST_COPIES]>>);

impl Volume {
    fn new(bytes: u64) -> Self {
        Self(Arc::default(), bytes, Arc::default())
    }

    fn files(&self) -> MutexGuard<'_, BTreeMap<u64, Vec<u8>>> {
        self.0.lock().expect("the lock is not poisoned")
    }

    fn used(&self) -> u64 {
        self.files().values().map(|file| file.len() as u64).sum()
    }
}

impl LogFiles for Volume {
    fn list(&self) -> io::Result<Vec<u64>> {
        Ok(self.files().keys().copied().collect())
    }
    fn read(&self, number: u64) -> io::Result<Vec<u8>> {
        Ok(self.files().get(&number).ok_or(ErrorKind::NotFound)?.clone())
    }
    fn create(&mut self, number: u64) -> io::Result<()> {
        self.files().insert(number, vec![]);
        Ok(())
    }
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let taken = bytes.len().min(self.free_bytes() as usize);
        let mut files = self.files();
        files.last_entry().ok_or(ErrorKind::NotFound)?.get_mut().extend_from_slice(&bytes[..taken]);
        if taken < bytes.len() { Err(ErrorKind::StorageFull.into()) } else { Ok(()) }
    }
    fn sync(&mut self) -> io::Result<()> {
        Ok(())
    }
    fn truncate(&mut self, number: u64, bytes: u64) -> io::Result<()> {
        self.files().entry(number).or_default().truncate(bytes as usize);
        Ok(())
    }
    fn sync_file(&mut self, _: u64) -> io::Result<()> {
        Ok(())
    }
    fn delete(&mut self, number: u64) -> io::Result<()> {
        self.files().remove(&number);
        Ok(())
    }
    fn has_bytes(&self, number: u64, bytes: u64) -> io::Result<bool> {
        Ok(self.files()[&number].len() as u64 >= bytes)
    }
    fn read_manifest(&self, copy: usize) -> io::Result<Vec<u8>> {
        Ok(self.2.lock().expect("the lock is not poisoned")[copy].clone())
    }
    fn write_manifest(&mut self, copy: usize, bytes: &[u8]) -> io::Result<()> {
        self.2.lock().expect("the lock is not poisoned")[copy] = bytes.to_vec();
        Ok(())
    }
    fn free_bytes(&self) -> u64 {
        self.1 - self.used()
    }
}

/// A node that writes as the real one does.
struct Node {
    log: DiskLog<Volume>,
    to_rewrite: BTreeSet<Slot>,
    /// The size of each slot.
    slot_bytes: usize,
    writes: u64,
}

impl Node {
    fn start(volume: &Volume, slot_bytes: usize) -> Self {
        let node = "n1".parse().expect("a name");
        let header = SegmentHeader {
            format: FORMAT,
            cluster: String::new(),
            slots: SLOTS,
            node,
            cluster_time_ms: 0,
            first_file_of_run: 1,
        };
        let contents = DataDirContents::read(volume).expect("it is in memory");
        let log = DiskLog::new(volume.clone(), header, &contents).expect("it is in memory");
        let log = log.with_segment_bytes(TEST_SEGMENT_BYTES);
        let to_rewrite = log.slots().into_iter().chain((0..SLOTS).map(Slot)).collect();
        Self { log, to_rewrite, slot_bytes, writes: 0 }
    }

    fn live_bytes(&self) -> u64 {
        self.slot_bytes as u64 * u64::from(SLOTS)
    }

    /// A snapshot of a slot, or a change to it.
    fn record(&self, slot: Slot, is_snapshot: bool) -> Record {
        let id = |number: usize| OperationId {
            requester: Incarnation(u128::MAX - number as u128),
            number: 1 << 40,
        };
        let bytes = if is_snapshot { self.slot_bytes } else { self.slot_bytes / 4 };
        let applied = (0..bytes / 30).map(id).collect();
        let (streams, detached, keys, users) = (vec![], vec![], vec![], vec![]);
        let snapshot =
            SlotSnapshot { slot, applied, streams, detached, keys, users, extensions: None };
        match is_snapshot {
            true => Record::Slot { promised: Epoch::NONE, part: 0, parts: 1, snapshot },
            false => Record::MergedSnapshot { snapshot, from_owner: true },
        }
    }

    /// Writes one batch: a change to one slot, and snapshots of some slots that must be rewritten.
    fn write(&mut self) -> io::Result<()> {
        self.writes += 1;
        let changed = Slot((self.writes * 29 % u64::from(SLOTS)) as u16);
        let mut records = vec![];
        if !self.to_rewrite.contains(&changed) {
            records.push(self.record(changed, false));
        }
        let mut priority = self.log.priority_slots().take().into_iter();
        for _ in 0..BATCH_BYTES.div_ceil(self.slot_bytes) {
            let to_rewrite = &mut self.to_rewrite;
            let next =
                priority.find(|slot| to_rewrite.remove(slot)).or_else(|| to_rewrite.pop_first());
            records.extend(next.map(|slot| self.record(slot, true)));
        }
        self.log.set_live_bytes(self.live_bytes());
        let written = self.log.write(
            records,
            WriteTime { cluster_time_ms: 1, unix_ms: 0 },
            &Members::default(),
        );
        if let Err(error) = written {
            self.to_rewrite.extend(error.slots);
            return Err(error.cause);
        }
        self.to_rewrite.extend(self.log.slots_to_compact(1));
        Ok(())
    }
}

#[test]
fn repeated_crashes_do_not_fill_the_volume() {
    let volume = Volume::new(u64::MAX);
    let mut node = Node::start(&volume, 1 << 10);
    let mut peak = 0;
    for _ in 0..1_000 {
        node.write().expect("enough free space");
        peak = peak.max(volume.used());
    }
    let bound = 2 * node.live_bytes() + 4 * TEST_SEGMENT_BYTES;
    assert!(peak < bound, "{peak} bytes without crashes");
    for crash in 0..100 {
        let mut node = Node::start(&volume, 1 << 10);
        for _ in 0..crash % 7 {
            node.write().expect("enough free space");
        }
        // The last write was in progress.
        let record = node.record(Slot(0), true);
        let mut bytes = vec![];
        orbweb_protocol::disk::append(&mut bytes, &record).expect("the record can be encoded");
        let mut disk = volume.clone();
        disk.append(&bytes[..bytes.len() / 2]).expect("enough free space");
        peak = peak.max(volume.used());
    }
    assert!(peak < bound, "{peak} bytes after crashes");
}

#[test]
fn a_full_volume_accepts_writes_again_when_old_data_has_expired() {
    let volume = Volume::new(10 * TEST_SEGMENT_BYTES);
    let mut node = Node::start(&volume, 1 << 10);
    while node.write().is_ok() {
        assert!(
            node.live_bytes() < volume.1,
            "a write must fail before the live data fills the volume"
        );
        node.slot_bytes += 4;
    }
    assert!(node.live_bytes() > volume.1 / 2, "{} of {}", node.live_bytes(), volume.1);
    for _ in 0..100 {
        let _full = node.write();
    }
    node.slot_bytes /= 3;
    for _ in 0..1_000 {
        node.write().expect("enough free space again");
    }
    assert!(node.to_rewrite.len() < usize::from(SLOTS) / 2);
}
