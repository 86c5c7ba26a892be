//! Simulations of single components outside `src/core`, on one thread. [`bus`] simulates the message bus between
//! processes, and [`client_backup`] how GatewayWorker applications learn that the clients of a dead node have closed.
//! [`membership_cost`] measures the CPU cost of membership.
mod bus;
mod client_backup;
pub(crate) mod membership_cost;

use simulator::runner::Runner;

use crate::scenario::Scenario;

/// The coverage marks that a set of runs must hit. Otherwise it proves nothing about these rare events.
const REQUIRED_MARKS: &[&str] = &[
    "client of a dead node closed",
    "client closed after its node returned",
    "message for a missing node",
    "onClose sent to a worker",
    "crash with two backup nodes",
    "report of a dead node denied",
    "subscriber notified of a gap",
    "subscribers counted exactly",
];

pub(crate) const RUNNER: Runner<Scenario> = Runner {
    program: crate::PROGRAM,
    scenarios: &Scenario::COMPONENT,
    required_marks: REQUIRED_MARKS,
    describe: |scenario, seed| match scenario {
        Scenario::Bus => format!("{:?}", bus::BusConfig::from_seed(seed)),
        Scenario::Closings => format!("{:?}", client_backup::BackupConfig::from_seed(seed)),
        _ => unreachable!("{scenario} needs whole nodes"),
    },
    simulate: |scenario, seed, timeline| match scenario {
        Scenario::Bus => bus::run(seed, timeline),
        Scenario::Closings => client_backup::run(seed, timeline),
        _ => unreachable!("{scenario} needs whole nodes"),
    },
};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_seed_gives_the_same_trace() {
        for scenario in Scenario::COMPONENT {
            RUNNER.assert_deterministic(scenario);
        }
    }
}
