//! The workload of a plan. Each use case of values has its own history, so that a write for one does not repair the
//! keys of another, and a failure names the affected use case.
use super::plan::Writers;
use simulator::linearizable::Operation;

/// The history of a counter.
pub(super) const COUNTER: usize = 0;
/// The history of a session, which is set at the start and only ever deleted.
pub(super) const SESSION: usize = 1;
/// The history of three accounts, which start empty.
pub(super) const ACCOUNTS: usize = 2;
/// The history of a value that is set at the start and never changed.
pub(super) const CONSTANT: usize = 3;
/// The history of the first step's lock. Each step has its own lock, which is never released.
pub(super) const FIRST_LOCK: usize = 4;

/// When clients act, in milliseconds after the fault: at once, while nodes detect it, and after their timeouts.
pub(crate) const OFFSETS_MS: [u64; 8] = [0, 400, 650, 700, 750, 900, 5_000, 12_000];
/// The times with writes.
const WRITES_MS: [u64; 4] = [0, 700, 5_000, LAST_WRITE_MS];
pub(super) const LAST_WRITE_MS: u64 = 12_000;
/// The times with transfers.
const TRANSFERS_MS: [u64; 2] = [0, 5_000];
/// [`Writers::Inside`] writes only before this time.
const EARLY_MS: u64 = 1_000;
/// Each transfer moves a different power of this number, so a balance shows which transfers it contains.
pub(super) const TRANSFER_BASE: i64 = 4;

/// A history, and an operation on its keys.
pub(crate) type Invocation = (usize, Operation);

/// Whether a writer's node is one of the faulty ones.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Side {
    Inside,
    Outside,
}

/// The writes before the first fault.
pub(crate) fn initial_writes() -> Vec<Invocation> {
    [COUNTER, SESSION, CONSTANT].map(|history| (history, Operation::Set(0, 100))).into()
}

/// The writes of one side at one time of a step.
pub(crate) fn writes(step: usize, writers: Writers, side: Side, offset_ms: u64) -> Vec<Invocation> {
    let writes = match writers {
        Writers::Nobody => false,
        Writers::Inside => side == Side::Inside && offset_ms < EARLY_MS,
        Writers::Outside => side == Side::Outside,
        Writers::Both => true,
        Writers::Late => false,
    };
    if !writes || !WRITES_MS.contains(&offset_ms) {
        return Vec::new();
    }
    // Each writer uses its own amounts, so that no write can be mistaken for another.
    let writer = (2 * step + side as usize) as u32;
    let mut writes = vec![
        (COUNTER, Operation::Add(0, (WRITES_MS.len() as i64 + 1).pow(writer))),
        (FIRST_LOCK + step, Operation::SetIfAbsent(0, writer.into())),
    ];
    if side == Side::Outside {
        writes.push((SESSION, Operation::Delete(0)));
    }
    if let Some(index) = TRANSFERS_MS.iter().position(|at| *at == offset_ms) {
        let amount = TRANSFER_BASE.pow(2 * writer + index as u32);
        let from = side as usize;
        writes.push((ACCOUNTS, Operation::Transfer { from, to: from + 1, amount }));
    }
    writes
}

/// The reads of each node at one time. Single-key reads are not logged, so they repair nothing.
pub(crate) fn reads(offset_ms: u64) -> Vec<Invocation> {
    let histories = if offset_ms < EARLY_MS { &[COUNTER][..] } else { &[COUNTER, SESSION] };
    histories.iter().map(|history| (*history, Operation::Read(vec![0]))).collect()
}

/// The request that shows whether a node serves.
pub(crate) fn probe() -> Vec<Invocation> {
    vec![(CONSTANT, Operation::Read(vec![0]))]
}

/// A request that changes no key, but needs a commit.
pub(crate) fn transaction() -> Vec<Invocation> {
    vec![(ACCOUNTS, Operation::Read(vec![0, 1, 2]))]
}

/// The requests of each node after the faults. The read of the accounts is a transaction, so it needs a commit.
pub(crate) fn final_reads(steps: usize) -> Vec<Invocation> {
    let keys = |history| if history == ACCOUNTS { vec![0, 1, 2] } else { vec![0] };
    (0..FIRST_LOCK + steps).map(|history| (history, Operation::Read(keys(history)))).collect()
}
