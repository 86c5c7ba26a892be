//! A simulated disk. On power loss, each file may be truncated anywhere after its last sync. The disk can also fill up,
//! fail, be slow, flip bits, lose files or their ends, or revert to an old state.
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use orbweb_wal::{LogFiles, MANIFEST_COPIES};
use rand::Rng;
use rand::rngs::StdRng;

#[derive(Clone, Default, Debug)]
struct File {
    bytes: Vec<u8>,
    /// The number of bytes that survive a power loss.
    synced: usize,
    /// The same, if power is lost while the last sync is in progress.
    synced_before: usize,
    /// The bytes that have survived a power loss by chance.
    lucky: usize,
    /// Bytes that were truncated. Until the truncation is synced, a power loss may restore some of them.
    truncated: Vec<u8>,
}

/// A write of the manifest that a power loss may precede or interrupt.
#[derive(Clone, Debug)]
struct ManifestWrite {
    copy: usize,
    before: Vec<u8>,
    /// The synced length of each file at that time.
    synced: BTreeMap<u64, usize>,
}

/// A fault that a disk has until it is cleared.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// Appends fail.
    Full,
    /// Appends succeed, but syncs fail.
    Broken,
    /// The next sync fails.
    BrokenOnce,
    /// Only reads succeed.
    ReadOnly,
    /// Each sync takes this many extra milliseconds.
    Slow(u64),
}

#[derive(Clone, Default, Debug)]
struct State {
    files: BTreeMap<u64, File>,
    manifests: [Vec<u8>; MANIFEST_COPIES],
    /// The writes of the manifest since the last completed sync, in order.
    manifest_writes: Vec<ManifestWrite>,
    /// Deleted files that a power loss may restore.
    deleted: BTreeMap<u64, File>,
    /// Whether the last sync has completed. What the node did after it, such as deleting files, happened later.
    sync_completed: bool,
    /// Whether the open file was deleted. Writes to it still succeed.
    is_unlinked: bool,
    /// Remaining capacity in bytes; `None` is unlimited.
    free_bytes: Option<usize>,
    fault: Option<Fault>,
}

impl State {
    /// Fails if the disk has one of these faults.
    fn fail_on(&self, faults: &[Fault]) -> io::Result<()> {
        match self.fault.filter(|fault| faults.contains(fault)) {
            None => Ok(()),
            Some(Fault::Full) => Err(io::ErrorKind::StorageFull.into()),
            Some(Fault::ReadOnly) => Err(io::ErrorKind::ReadOnlyFilesystem.into()),
            Some(fault) => Err(io::Error::other(format!("the disk is {fault:?}"))),
        }
    }
}

/// A handle to a simulated disk. Clones share the same disk.
#[derive(Clone, Default, Debug)]
pub struct Disk(Arc<Mutex<State>>);

impl Disk {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Completes the last sync.
    pub fn complete_sync(&self) {
        let mut state = self.state();
        for file in state.files.values_mut() {
            file.synced_before = file.synced;
        }
        state.sync_completed = true;
        state.manifest_writes.clear();
    }

    /// An independent disk with the same content.
    pub fn snapshot(&self) -> Self {
        Self(Arc::new(Mutex::new(self.state().clone())))
    }

    /// Sets how many more bytes the disk accepts before appends fail; `None` is unlimited.
    pub fn set_free_bytes(&self, free_bytes: Option<usize>) {
        self.state().free_bytes = free_bytes;
    }

    /// Sets or clears the fault.
    pub fn set_fault(&self, fault: Option<Fault>) {
        self.state().fault = fault;
    }

    /// The extra latency of a sync.
    pub fn delay_ms(&self) -> u64 {
        match self.state().fault {
            Some(Fault::Slow(ms)) => ms,
            _ => 0,
        }
    }

    /// Truncates each file at a random point in its unsynced data.
    pub fn lose_power(&self, rng: &mut StdRng) {
        let State {
            files, deleted, free_bytes, sync_completed, manifests, manifest_writes, ..
        } = &mut *self.state();
        for (number, file) in std::mem::take(deleted) {
            if !*sync_completed || rng.random_bool(0.5) {
                files.insert(number, file);
            }
        }

        // The power fails before some writes of the manifest. The syncs before the last one that has begun are complete.
        // Files that were created after a failed write never existed.
        let begun = rng.random_range(0..=manifest_writes.len());
        for write in manifest_writes.drain(begun..).rev() {
            manifests[write.copy] = write.before;
            files.retain(|number, _| Some(number) <= write.synced.keys().next_back());
        }
        if let Some(write) = std::mem::take(manifest_writes).pop() {
            for (number, file) in files.iter_mut() {
                let synced = write.synced.get(number).copied().unwrap_or(0).max(file.synced_before);
                file.lucky += synced - file.synced_before;
                file.synced_before = synced;
            }
            if rng.random_bool(0.5) {
                manifests[write.copy].truncate(rng.random_range(0..32));
                files.retain(|number, _| Some(number) <= write.synced.keys().next_back());
            }
        }

        for file in files.values_mut() {
            file.bytes.append(&mut file.truncated);
            let length = rng.random_range(file.synced_before..=file.bytes.len());
            file.bytes.truncate(length);
            file.lucky += length - file.synced_before;
            (file.synced, file.synced_before) = (length, length);
        }
        *free_bytes = None;
    }

    /// A copy without the bytes that have survived a power loss although they weren't synced.
    pub fn without_unsynced(&self) -> Self {
        let copy = self.snapshot();
        for file in copy.state().files.values_mut() {
            file.bytes.truncate(file.bytes.len().saturating_sub(file.lucky));
        }
        copy
    }

    /// Deletes all files, as another program would.
    pub fn delete_all(&self) {
        let mut state = self.state();
        state.files.clear();
        state.deleted.clear();
        state.is_unlinked = true;
        state.manifests = Default::default();
        state.manifest_writes.clear();
    }

    /// Removes up to a third of the last file.
    pub fn cut_file(&self, rng: &mut StdRng) {
        if let Some(file) = self.state().files.values_mut().next_back() {
            let length = rng.random_range(file.bytes.len() * 2 / 3..=file.bytes.len());
            file.bytes.truncate(length);
            file.synced = length;
            file.synced_before = length;
        }
    }

    /// Flips one bit of one file.
    pub fn flip_bit(&self, rng: &mut StdRng) {
        let files = &mut self.state().files;
        let at = rng.random_range(0..files.len().max(1));
        if let Some(file) = files.values_mut().nth(at).filter(|file| !file.bytes.is_empty()) {
            let at = rng.random_range(0..file.bytes.len());
            file.bytes[at] ^= 1 << rng.random_range(0..8);
        }
    }
}

impl LogFiles for Disk {
    fn list(&self) -> io::Result<Vec<u64>> {
        Ok(self.state().files.keys().copied().collect())
    }

    fn read(&self, number: u64) -> io::Result<Vec<u8>> {
        let state = self.state();
        Ok(state.files.get(&number).ok_or(io::ErrorKind::NotFound)?.bytes.clone())
    }

    fn create(&mut self, number: u64) -> io::Result<()> {
        let mut state = self.state();
        state.fail_on(&[Fault::ReadOnly])?;
        state.files.insert(number, File::default());
        state.is_unlinked = false;
        Ok(())
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let mut state = self.state();
        state.fail_on(&[Fault::ReadOnly, Fault::Full])?;
        if state.is_unlinked {
            return Ok(());
        }
        let State { files, free_bytes, .. } = &mut *state;
        let written = free_bytes.map_or(bytes.len(), |free_bytes| free_bytes.min(bytes.len()));
        let mut last = files.last_entry().ok_or(io::ErrorKind::NotFound)?;
        last.get_mut().bytes.extend_from_slice(&bytes[..written]);
        *free_bytes = free_bytes.map(|free_bytes| free_bytes - written);
        if written < bytes.len() { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    fn sync(&mut self) -> io::Result<()> {
        let mut state = self.state();
        state.fail_on(&[Fault::ReadOnly, Fault::Broken])?;
        if state.fault.take_if(|fault| *fault == Fault::BrokenOnce).is_some() {
            return Err(io::Error::other("injected sync failure"));
        }
        if state.is_unlinked {
            return Ok(());
        }
        let State { files, deleted, sync_completed, .. } = &mut *state;
        let mut last = files.last_entry().ok_or(io::ErrorKind::NotFound)?;
        last.get_mut().synced = last.get().bytes.len();
        if std::mem::take(sync_completed) {
            deleted.clear();
        }
        Ok(())
    }

    fn truncate(&mut self, number: u64, bytes: u64) -> io::Result<()> {
        let mut state = self.state();
        state.fail_on(&[Fault::ReadOnly])?;
        let file = state.files.get_mut(&number).ok_or(io::ErrorKind::NotFound)?;
        file.truncated = file.bytes.split_off(file.bytes.len().min(bytes as usize));
        Ok(())
    }

    fn sync_file(&mut self, number: u64) -> io::Result<()> {
        let mut state = self.state();
        state.fail_on(&[Fault::ReadOnly, Fault::Broken])?;
        let file = state.files.get_mut(&number).ok_or(io::ErrorKind::NotFound)?;
        file.synced = file.bytes.len();
        file.truncated.clear();
        Ok(())
    }

    fn has_bytes(&self, number: u64, bytes: u64) -> io::Result<bool> {
        Ok(self.state().files.get(&number).is_some_and(|file| file.bytes.len() as u64 >= bytes))
    }

    fn read_manifest(&self, copy: usize) -> io::Result<Vec<u8>> {
        Ok(self.state().manifests[copy].clone())
    }

    fn write_manifest(&mut self, copy: usize, bytes: &[u8]) -> io::Result<()> {
        let mut state = self.state();
        state.fail_on(&[Fault::ReadOnly, Fault::Broken])?;
        let rest = state.manifests[copy].get(bytes.len()..).unwrap_or_default();
        let overwritten = [bytes, rest].concat();
        let before = std::mem::replace(&mut state.manifests[copy], overwritten);
        let synced = state.files.iter().map(|(number, file)| (*number, file.synced)).collect();
        state.manifest_writes.push(ManifestWrite { copy, before, synced });
        Ok(())
    }

    fn delete(&mut self, number: u64) -> io::Result<()> {
        let mut state = self.state();
        state.fail_on(&[Fault::ReadOnly])?;
        let State { files, deleted, .. } = &mut *state;
        deleted.extend(files.remove(&number).map(|file| (number, file)));
        Ok(())
    }
}

#[cfg(test)]
mod tests;
