//! The procedures that span many slots, and the entry points of the protocol. Each file has the methods of
//! `Replication` for one procedure, for both of its sides. They connect the parts, which make the decisions.
mod acceptor;
mod announce;
mod claim;
mod disk;
mod dispatch;
mod events;
mod handover;
mod leases;
mod logs;
mod orphans;
mod promise;
mod pull;
mod recall;
mod recovery;
mod registration;
mod report;
mod snapshots;

pub use acceptor::REPORT_PART_BYTES;
pub use logs::EARLY_DELIVERY_REPLICAS;
use orbweb_primitives::frames::{RangeTerm, SlotEpoch};
use orbweb_primitives::ids::{Epoch, Incarnation};
use orbweb_primitives::membership::PromisedSlots;
pub use recovery::MissingData;
pub use report::ReplicationReport;

/// Each slot of these promises, with its epoch.
fn each_promise(promises: &[PromisedSlots]) -> impl Iterator<Item = SlotEpoch> {
    promises.iter().flat_map(|PromisedSlots { epoch, slots }| {
        slots.iter().flat_map(|range| range.iter()).map(|slot| SlotEpoch { slot, epoch: *epoch })
    })
}

/// Each slot of these ranges, with the epoch that its term means for this owner.
fn epochs(ranges: &[RangeTerm], owner: Incarnation) -> impl Iterator<Item = SlotEpoch> {
    ranges.iter().flat_map(move |&RangeTerm { slots, term }| {
        slots.iter().map(move |slot| SlotEpoch { slot, epoch: Epoch { term, owner } })
    })
}
