//! The simplest data, for unit tests: a change is its own size, and there are no snapshots.
use crate::message::Measured;
use crate::replicated::{
    CommitRule, DiskRule, MessageOf, NextPart, RegisteredData, Replicated, SummaryScope,
};
use orbweb_primitives::frames::Lane;
use orbweb_primitives::ids::{Incarnation, Slot};
use orbweb_primitives::time::Millis;

#[derive(Debug)]
pub(crate) struct Numbers;

impl Replicated for Numbers {
    type Data = Vec<usize>;
    type Change = usize;
    type Summary = ();
    type Snapshot = ();
    type Part = ();
    type Assembler = ();
    type Report = ();
    type Waiters = ();
    type Owner = ();
    type Follower = ();
    type Output = Vec<MessageOf<Self>>;

    fn change_bytes(change: &usize) -> usize {
        *change
    }

    fn commit_rule(_: &usize) -> CommitRule {
        CommitRule::AnyReplicas
    }

    fn disk_rule(_: &usize) -> DiskRule {
        DiskRule::AnyDisk
    }

    fn digest(data: &Vec<usize>) -> u64 {
        data.len() as u64
    }

    fn is_empty(data: &Vec<usize>) -> bool {
        data.is_empty()
    }

    fn registered(_: &Vec<usize>) -> RegisteredData {
        RegisteredData::NONE
    }

    fn is_complete(_: Option<&Vec<usize>>, (): &()) -> bool {
        true
    }

    fn summary(_: Slot, _: Option<&Vec<usize>>, _: SummaryScope) -> Measured<()> {
        Measured { value: (), size: 0 }
    }

    fn has_diverged(_: &Vec<usize>, (): &()) -> bool {
        false
    }

    fn snapshot(_: &Vec<usize>, (): (), _: Incarnation, _: Millis) {}

    fn next_part((): &mut (), _: Millis) -> NextPart<()> {
        NextPart { part: (), bytes: 0, is_last: true }
    }

    fn send(out: &mut Self::Output, _: &[Incarnation], _: Lane, message: MessageOf<Self>) {
        out.push(message);
    }
}
