//! Checks the votes for replica sets as they are cast, with an agreed membership. A wrong vote rarely reaches a client,
//! because it needs several more faults for that.
use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use orbweb_primitives::frames::{Registration, SlotEpoch};
use orbweb_primitives::ids::{Epoch, Incarnation, Slot};
use orbweb_primitives::membership::Votes;
use orbweb_primitives::time::Millis;

#[derive(Default)]
pub(crate) struct VoteChecker {
    /// The slots in the last `Register` of each number that a voter has got from an owner.
    requests: BTreeMap<Ballot, Vec<SlotEpoch>>,
    /// For each slot, the epochs in which a write was acknowledged, each with the time of the first.
    served: BTreeMap<Slot, BTreeMap<Epoch, Millis>>,
}

/// One batch of an owner, at one voter.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Ballot {
    pub(crate) voter: Incarnation,
    pub(crate) owner: Incarnation,
    pub(crate) number: u64,
}

impl VoteChecker {
    pub(crate) fn record_request(&mut self, ballot: Ballot, sets: &[Registration]) {
        let promises = sets.iter().flat_map(|it| &it.slots).flat_map(|range| {
            let epoch = Epoch { term: range.term, owner: ballot.owner };
            range.slots.iter().map(move |slot| SlotEpoch { slot, epoch })
        });
        self.requests.insert(ballot, promises.collect());
    }

    pub(crate) fn record_write(&mut self, slot: Slot, epoch: Epoch, now: Millis) {
        self.served.entry(slot).or_default().entry(epoch).or_insert(now);
    }

    /// Checks that a voter's disk has what it confirms.
    pub(crate) fn check_stored(
        &self,
        ballot: Ballot,
        rejected: &[SlotEpoch],
        disk: &Votes,
    ) -> Result<()> {
        for SlotEpoch { slot, epoch } in self.confirmed(ballot, rejected) {
            let is_stored = disk.promises.iter().any(|stored| {
                stored.epoch >= epoch
                    && stored.slots.iter().any(|it| (it.first..=it.last).contains(&slot))
            });
            ensure!(is_stored, "I18: {ballot:?} confirms {slot:?}, which its disk lacks");
        }
        Ok(())
    }

    /// Checks that a voter without a disk confirms no owner that had been replaced when that voter started.
    pub(crate) fn check_recalled(
        &self,
        ballot: Ballot,
        rejected: &[SlotEpoch],
        started_at: Millis,
    ) -> Result<()> {
        for SlotEpoch { slot, epoch } in self.confirmed(ballot, rejected) {
            let mut served = self.served.get(&slot).into_iter().flatten();
            let later = served.find(|(later, at)| **later > epoch && **at < started_at);
            ensure!(
                later.is_none(),
                "I18: {ballot:?} confirms {slot:?} after {later:?} has served"
            );
        }
        Ok(())
    }

    fn confirmed(&self, ballot: Ballot, rejected: &[SlotEpoch]) -> impl Iterator<Item = SlotEpoch> {
        let requested = self.requests.get(&ballot).into_iter().flatten().copied();
        requested.filter(|it| rejected.iter().all(|rejected| rejected.slot != it.slot))
    }
}
