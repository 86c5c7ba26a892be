//! The workloads: the operations that clients run on the keys of one history.
use rand::Rng as _;
use rand::rngs::StdRng;
use serde::Serialize;

use simulator::linearizable::Operation;

/// The number of keys in [`Workload::Accounts`].
const ACCOUNTS: usize = 3;
/// The fraction of operations that are reads.
const READ_PROBABILITY: f64 = 0.4;
/// The maximum amount. It is large, so that two writes are unlikely to be confused.
const AMOUNT_MAX: i64 = 1_000_000;

/// A usage pattern of values.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Workload {
    Counter,
    /// Any client may release the lock, even one that doesn't hold it.
    Lock,
    /// Transfers between accounts, each in a transaction.
    Accounts,
}

impl Workload {
    pub(super) const ALL: [Self; 3] = [Self::Counter, Self::Lock, Self::Accounts];

    pub(super) fn generate(self, rng: &mut StdRng) -> Operation {
        if rng.random_bool(READ_PROBABILITY) {
            return self.read();
        }
        let amount = rng.random_range(1..=AMOUNT_MAX);
        match self {
            Self::Counter => Operation::Add(0, amount),
            Self::Lock if rng.random_bool(0.5) => Operation::SetIfAbsent(0, amount),
            Self::Lock => Operation::Delete(0),
            Self::Accounts => {
                let from = rng.random_range(0..ACCOUNTS);
                let to = (from + rng.random_range(1..ACCOUNTS)) % ACCOUNTS;
                Operation::Transfer { from, to, amount }
            }
        }
    }

    /// A read of all keys.
    pub(super) fn read(self) -> Operation {
        let keys = if self == Self::Accounts { ACCOUNTS } else { 1 };
        Operation::Read((0..keys).collect())
    }
}
