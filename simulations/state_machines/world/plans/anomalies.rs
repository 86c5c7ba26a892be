//! Finds anomalies in what the clients of a plan observed. Linearizability is required as far as it is guaranteed for
//! the faults that occurred. The other checks apply with every setting and every partition.
use std::collections::BTreeMap;

use anyhow::{bail, ensure};

use super::scripted::Observation;
use super::workload::{ACCOUNTS, CONSTANT, COUNTER, FIRST_LOCK, SESSION, TRANSFER_BASE};
use simulator::linearizable::{Call, Operation, Response};

/// A kind of violated guarantee.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Anomaly {
    /// The run did not finish: it panicked, or a per-node check failed.
    Aborted,
    CounterNotLinearizable,
    LockNotLinearizable,
    AccountsNotLinearizable,
    /// The session or the constant.
    ValueNotLinearizable,
    MinorityServes,
    DeletedValueReappears,
    PartialTransaction,
    /// A value is lost at the end, though a replica has kept its memory or disk.
    ValueIsLost,
    /// Requests fail after all faults have ended.
    Unavailable,
    /// A lock that was granted is gone at the end, though all disks are whole.
    WriteIsUndone,
    /// A majority runs and holds the data, and doesn't serve or doesn't let a node drain.
    NoProgress,
}

/// The violated guarantees of a run, each with its evidence.
pub(super) type Anomalies = BTreeMap<Anomaly, String>;

pub(super) fn find_anomalies(observation: &Observation) -> Anomalies {
    let mut anomalies = Anomalies::new();
    let mut record = |anomaly, result: anyhow::Result<()>| {
        anomalies.extend(result.err().map(|error| (anomaly, error.to_string())));
    };
    for (number, history) in &observation.histories {
        let anomaly = match *number {
            COUNTER => Anomaly::CounterNotLinearizable,
            ACCOUNTS => Anomaly::AccountsNotLinearizable,
            SESSION | CONSTANT => Anomaly::ValueNotLinearizable,
            _ => Anomaly::LockNotLinearizable,
        };
        record(anomaly, observation.slot.check(history));
    }
    // A slot that has resumed without its values overwrites balances that it never saw.
    if !observation.has_resumed_without_values {
        record(Anomaly::PartialTransaction, check_transfers(observation));
    }
    if !observation.slot.was_lost() {
        record(Anomaly::DeletedValueReappears, check_deleted(observation));
        record(Anomaly::ValueIsLost, check_not_lost(observation));
    }
    if observation.has_whole_disks {
        record(Anomaly::WriteIsUndone, check_locks_kept(observation));
    }
    if !observation.slot.was_lost() || observation.must_resume {
        record(Anomaly::Unavailable, check_available(observation));
    }
    anomalies.extend(observation.no_progress.clone().map(|it| (Anomaly::NoProgress, it)));
    anomalies.extend(
        observation.minority_served.clone().map(|evidence| (Anomaly::MinorityServes, evidence)),
    );
    anomalies
}

fn calls(observation: &Observation, history: usize) -> &[Call] {
    observation.histories.get(&history).map_or(&[], |history| history.calls())
}

/// The successful final reads of a history, with the values that they returned.
fn last_reads(
    observation: &Observation,
    history: usize,
) -> impl Iterator<Item = (&Call, &[Option<i64>])> {
    let last = calls(observation, history)
        .iter()
        .filter(|call| call.invoked >= observation.last_attempt_at);
    last.filter_map(|call| match call.response()? {
        (_, Response::Values(values)) => Some((call, &values[..])),
        (_, Response::Changed(_)) => None,
    })
}

fn check_deleted(observation: &Observation) -> anyhow::Result<()> {
    let has_deleted = |call: &&Call| {
        let has_changed = matches!(call.response(), Some((_, Response::Changed(true))));
        has_changed && matches!(call.operation, Operation::Delete(_))
    };
    let Some(deletion) = calls(observation, SESSION).iter().find(has_deleted) else {
        return Ok(());
    };
    for (read, values) in last_reads(observation, SESSION) {
        ensure!(values == [None], "I18: {deletion}, and then {read}");
    }
    Ok(())
}

fn check_not_lost(observation: &Observation) -> anyhow::Result<()> {
    for (read, values) in last_reads(observation, CONSTANT) {
        ensure!(values != [None], "I18: a value was acknowledged and never deleted, but {read}");
    }
    Ok(())
}

/// No lock is ever released, so each one that was granted has a holder, even after a recovery.
fn check_locks_kept(observation: &Observation) -> anyhow::Result<()> {
    for (&lock, history) in observation.histories.range(FIRST_LOCK..) {
        let is_granted =
            |call: &&Call| matches!(call.response(), Some((_, Response::Changed(true))));
        let Some(grant) = history.calls().iter().find(is_granted) else { continue };
        for (read, values) in last_reads(observation, lock) {
            ensure!(values != [None], "I14: {grant}, and then {read}");
        }
    }
    Ok(())
}

/// Checks that each transfer is applied to both of its accounts or to neither.
fn check_transfers(observation: &Observation) -> anyhow::Result<()> {
    for transfer in calls(observation, ACCOUNTS) {
        let Operation::Transfer { from, to, amount } = transfer.operation else { continue };
        for (read, balances) in last_reads(observation, ACCOUNTS) {
            let [debit, credit] = [from, to].map(|key| digit(balances[key].unwrap_or(0), amount));
            ensure!(debit + credit == 0, "I18: {transfer}, and only half of it is applied: {read}");
        }
    }
    Ok(())
}

/// Whether a balance contains `amount` as a credit (1), as a debit (-1), or not at all (0). All smaller amounts add up
/// to less than half of it.
fn digit(balance: i64, amount: i64) -> i64 {
    let rounded = (balance + amount / 2).div_euclid(amount);
    (rounded + 1).rem_euclid(TRANSFER_BASE) - 1
}

fn check_available(observation: &Observation) -> anyhow::Result<()> {
    if observation.is_available {
        return Ok(());
    }
    let calls = observation.histories.values().flat_map(|history| history.calls());
    match calls
        .filter(|call| call.invoked >= observation.last_attempt_at)
        .find(|it| it.response().is_none())
    {
        Some(call) => bail!("I8: long after all faults ended, {call}"),
        None => bail!("I8: long after all faults ended, a node still waits for others"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_balance_encodes_its_transfers() {
        assert_eq!([1, 4, 16, 64].map(|amount| digit(-1 - 4 + 64, amount)), [-1, -1, 0, 1]);
        assert_eq!([1, 4, 16, 64].map(|amount| digit(1 + 4 - 16, amount)), [1, 1, -1, 0]);
    }
}
