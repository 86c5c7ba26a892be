//! Rebuilds from a disk what its node held when it was last synced. Ages count in the time that the cluster has run,
//! not by a clock.
use std::collections::BTreeMap;

use crate::disk::{Members, Record};
use crate::mutant::{Rule, without};
use crate::ownership::across::restore::StoredSlot;
use crate::ownership::data::holding::{Holding, Pieces};
use crate::ownership::slot::following::Following;
use crate::protocol::ids::{Epoch, Slot};
use crate::protocol::peer::SlotCopy;
use crate::protocol::time::Millis;

/// The moment at which the cluster began to live. Data may be older, if it came from another cluster.
const BEGINNING: Millis = Millis(1 << 48);

/// All that a disk has.
#[derive(Debug, Default)]
pub struct OnDisk {
    /// How long the cluster had lived, in milliseconds.
    pub lived_ms: u64,
    /// The nodes of the cluster.
    pub members: Members,
    /// Whether the record before named the nodes, too.
    named: bool,
    /// Whether the node shut down cleanly, and so wrote everything.
    pub stopped_cleanly: bool,
    slots: BTreeMap<Slot, Replayed>,
    /// The length of each file that could be read.
    files: BTreeMap<u64, u64>,
    /// The first file of the present unbroken row of files.
    run: u64,
    /// The last damaged file; 0 = none.
    damaged: u64,
}

/// The copy of a slot that a node held.
#[derive(Debug)]
struct Replayed {
    promised: Epoch,
    holding: Holding,
    /// The owner whose changes were read last, and how far they are committed.
    following: (Epoch, Following),
    /// The parts of a new copy that have been read.
    anew: Option<Anew>,
    /// Whether the copy has no hole. Only then may later changes be added.
    sound: bool,
    /// The first and the last file that the copy needs. `None` if it has nothing of any file.
    files: Option<(u64, u64)>,
}

#[derive(Debug, Default)]
struct Anew {
    /// The file in which it begins.
    file: u64,
    read: u32,
    pieces: Pieces,
    holding: Holding,
}

impl Replayed {
    fn new(sound: bool) -> Self {
        let (promised, following) = (Epoch::NONE, (Epoch::NONE, Following::new(0)));
        Self { promised, holding: Holding::default(), following, anew: None, sound, files: None }
    }

    /// Whether a change in this file counts. If so, the file is needed.
    fn continues_in(&mut self, file: u64) -> bool {
        if self.sound {
            self.files = Some((self.files.map_or(file, |(first, _)| first), file));
        }
        self.sound
    }

    /// Takes the next part of a copy that replaces the holding once it is complete. Parts of a copy that was never
    /// finished are forgotten.
    fn take_part(&mut self, (part, parts): (u32, u32), copy: SlotCopy, (file, now): (u64, Millis)) {
        if part == 0 {
            self.anew = Some(Anew { file, ..Anew::default() });
        }
        let Some(mut anew) = self.anew.take().filter(|anew| anew.read == part) else { return };
        let Some(copy) = anew.pieces.join(copy) else { return };
        anew.holding.merge_from(copy, false, now);
        anew.read += 1;
        if anew.read == parts {
            (self.holding, self.sound) = (anew.holding, true);
            self.files = Some((anew.file, file));
        } else {
            self.anew = Some(anew);
        }
    }
}

impl OnDisk {
    /// Begins to read a file of so many bytes.
    pub fn open(&mut self, file: u64, bytes: u64) {
        self.files.insert(file, bytes);
    }

    /// The numbers of the files that could be read, and their length in bytes.
    pub fn files(&self) -> &BTreeMap<u64, u64> {
        &self.files
    }

    /// The first and the last file that the data of each slot needs. `None` if they have nothing of it that counts.
    pub fn needs(&self) -> impl Iterator<Item = (Slot, Option<(u64, u64)>)> {
        self.slots.iter().map(|(slot, replayed)| (*slot, replayed.files))
    }

    /// Adds the next record.
    pub fn add(&mut self, record: Record) {
        self.stopped_cleanly = matches!(record, Record::End);
        let named = std::mem::replace(&mut self.named, matches!(record, Record::Members { .. }));
        let now = self.now();
        let file = self.files.last_key_value().map_or(0, |(file, _)| *file);
        match record {
            Record::Head(head) => {
                self.lived_ms = self.lived_ms.max(head.lived_ms);
                if head.run != self.run {
                    self.run = head.run;
                    self.doubt_all();
                }
            }
            Record::Lived { ms } => self.lived_ms = self.lived_ms.max(ms),
            Record::Members { names } => {
                let before = std::mem::replace(&mut self.members.there, names);
                self.members.stable = if named { before } else { Vec::new() };
            }
            Record::Slot { promised, part, parts, copy } => {
                let slot = self.slot(copy.slot);
                slot.promised = slot.promised.max(promised);
                slot.take_part((part, parts), copy, (file, now));
            }
            Record::Changes { slot, epoch, after, changes, committed } => {
                let slot = self.slot(slot);
                slot.promised = slot.promised.max(epoch);
                if !slot.continues_in(file) {
                    return;
                }
                if slot.following.0 != epoch {
                    slot.following = (epoch, Following::new(after));
                }
                slot.following.1.repeat(&mut slot.holding, (after, &changes), committed, now);
            }
            Record::Merged { copy, owner } => {
                let slot = self.slot(copy.slot);
                if slot.continues_in(file) {
                    // The node had a hole here, too, if there is one.
                    let _whole = slot.holding.merge_from(copy, owner, now);
                }
            }
            Record::Committed { slot } => {
                let slot = self.slot(slot);
                if slot.continues_in(file) {
                    slot.holding.commit_all();
                }
            }
            Record::End => {}
        }
    }

    /// Notes that the rest of a file can't be read.
    pub fn damage(&mut self, file: u64) {
        self.damaged = file;
        self.doubt_all();
    }

    fn doubt_all(&mut self) {
        self.slots.values_mut().for_each(|slot| slot.sound = false);
    }

    fn slot(&mut self, slot: Slot) -> &mut Replayed {
        let sound = self.damaged < self.run;
        self.slots.entry(slot).or_insert_with(|| Replayed::new(sound))
    }

    fn now(&self) -> Millis {
        BEGINNING + self.lived_ms
    }

    /// Makes the data older by the time that the cluster ran without this node. If there are several `copies` of users'
    /// records, this node also drops what others may have deleted meanwhile.
    pub fn age(&mut self, ms: u64, copies: usize) {
        if without(Rule::DiskAges) {
            return;
        }
        self.lived_ms += ms;
        if copies > 1 {
            self.slots.values_mut().for_each(|slot| slot.holding.forget_after(ms));
        }
    }

    /// Whether there is no data.
    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// The data of each slot.
    pub fn holdings(&self) -> impl Iterator<Item = (Slot, &Holding)> {
        self.slots.iter().map(|(slot, replayed)| (*slot, &replayed.holding))
    }

    /// Drops what has expired by now.
    pub fn expire(&mut self) {
        let now = self.now();
        for slot in self.slots.values_mut() {
            slot.holding.expire(now, false);
        }
    }

    /// The slots, as they are by now.
    pub fn into_slots(mut self) -> impl Iterator<Item = (Slot, StoredSlot)> {
        self.expire();
        let now = self.now();
        self.slots.into_iter().map(move |(slot, replayed)| {
            let Replayed { promised, holding, .. } = replayed;
            (slot, StoredSlot { promised, parts: holding.copies(slot, &[], now) })
        })
    }
}
