//! Random operations for the linearizability checker: clients set, lock and delete a key, and transfer amounts between
//! keys. Each history gets few writes, so that the search stays short even if all of them are unknown.
use anyhow::Context as _;
use rand::Rng;

use super::{SimEvent, World};
use simulator::linearizable::Operation;

const HISTORIES: usize = 48;
/// Maximum number of writes in one history. Later operations are reads.
const WRITES_MAX: usize = 10;
/// Interval between two operations.
const INTERVAL_MS: u64 = 40;

impl World {
    /// Lets a client invoke the next operation.
    pub(super) fn invoke_random_operation(&mut self) -> anyhow::Result<()> {
        self.schedule(SimEvent::InvokeRandomOperation, self.client_interval(INTERVAL_MS));
        let Some(node) = self.random_up_node() else { return Ok(()) };
        let history = self.rng.random_range(0..HISTORIES);
        match self.rng.random_range(0..4) {
            0 => self.write_canary(node, history)?,
            1 => self.read_canary(node)?,
            2 if history < HISTORIES / 8 => self.write_cache(node)?,
            _ => {}
        }

        let calls = self.clients.histories.entry(history).or_default().calls().iter();
        let writes = calls.filter(|call| !matches!(call.operation, Operation::Read(_))).count();
        let unique = 1 << writes;
        let operation = match self.rng.random_range(0..14) {
            choice if choice < 6 && writes >= WRITES_MAX => Operation::Read(vec![0]),
            0 => Operation::Set(0, unique),
            1 => Operation::SetIfAbsent(0, unique),
            2 | 3 => Operation::Delete(0),
            4 => Operation::Transfer { from: 0, to: 1, amount: unique },
            5 => Operation::Transfer { from: 1, to: 2, amount: unique },
            6 | 7 => Operation::Read(vec![0, 1, 2]),
            _ => Operation::Read(vec![0]),
        };
        self.invoke(node, history, operation)
    }

    /// Reads all keys of all histories.
    pub(super) fn read_histories(&mut self) -> anyhow::Result<()> {
        for history in self.clients.histories.keys().copied().collect::<Vec<_>>() {
            let Some(node) = self.random_up_node() else { break };
            self.invoke(node, history, Operation::Read(vec![0, 1, 2]))?;
        }
        Ok(())
    }

    /// Checks each history as far as the observer allows, and checks that no side served that is too small.
    pub(super) fn check_histories(&mut self) -> anyhow::Result<()> {
        if let Some(served) = &self.observer.minority_served {
            anyhow::bail!("{served}");
        }
        for (number, history) in &self.clients.histories {
            let observation = &self.observer.slots[&self.slot_of(*number)];
            observation.check(history).with_context(|| format!("history {number}"))?;
            self.outcome.mark("history linearizable", u64::from(observation.is_strict()));
        }
        Ok(())
    }
}
