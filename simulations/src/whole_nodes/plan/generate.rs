//! Generates a plan from a seed: picks some fault classes, then steps of these classes that the guarantees cover.
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{Rng, SeedableRng};

use super::{FaultClass, PlannedFault, Step};
use crate::harness::conditions::{Direction, NetworkQuality};
use crate::harness::setup::Setup;
use crate::whole_nodes::disks::{DamagedDisk, DiskDamage};
use simulator::disk::Fault;

/// The classes to pick from. A cluster-wide power loss and disk faults are added separately.
const CLASSES: [FaultClass; 13] = [
    FaultClass::Kill,
    FaultClass::Drain,
    FaultClass::Join,
    FaultClass::Isolate,
    FaultClass::OneWay,
    FaultClass::Halves,
    FaultClass::Flap,
    FaultClass::SlowLink,
    FaultClass::Loss,
    FaultClass::Reordering,
    FaultClass::Stall,
    FaultClass::Pause,
    FaultClass::SeverClients,
];
/// How many classes a plan uses.
const CLASSES_MIN: usize = 2;
const CLASSES_MAX: usize = 6;
const ROUNDS_MAX: usize = 3;
const STEPS_PER_ROUND: (usize, usize) = (2, 5);
/// The maximum number of candidate steps for a round. Some candidates are rejected.
const ATTEMPTS_MAX: usize = 30;
/// The latest start time of a step. A round finishes before a view can become the stable membership.
const AT_MS_MAX: u64 = 3_000;
/// The duration of a step, in milliseconds.
const DURATION_MS: (u64, u64) = (300, 6_000);
/// The fraction of plans that have one cluster-wide power loss.
const POWER_LOSS_PROBABILITY: f64 = 0.25;
/// The additional sync time of a slow disk, in milliseconds.
const EXTRA_SYNC_MS: (u64, u64) = (50, 3_000);
/// How long a flapping link stays up or down.
const FLAP_INTERVAL_MS: (u64, u64) = (100, 2_000);
/// The additional latency of a slow link in each direction.
const EXTRA_LATENCY_MS: (u64, u64) = (30, 110);

pub(super) fn steps(seed: u64, setup: &Setup) -> Vec<Step> {
    let mut rng = StdRng::seed_from_u64(seed ^ 0x91a7);
    let mut classes = CLASSES;
    classes.shuffle(&mut rng);
    let classes = &classes[..rng.random_range(CLASSES_MIN..=CLASSES_MAX)];
    let mut all = Vec::new();
    let rounds = rng.random_range(1..=ROUNDS_MAX);
    for number in 0..rounds {
        all.extend(round(number, classes, setup, &mut rng));
    }
    if let Some(power_loss) = power_loss(seed, rounds, setup, &all) {
        all.push(power_loss);
        all.extend(disk_fault(seed, rounds, setup));
    }
    all.sort_by_key(|step| (step.round, step.at_ms));
    for (index, step) in all.iter_mut().enumerate() {
        step.number = index;
    }
    all
}

fn round(round: usize, classes: &[FaultClass], setup: &Setup, rng: &mut StdRng) -> Vec<Step> {
    let step_count = rng.random_range(STEPS_PER_ROUND.0..=STEPS_PER_ROUND.1);
    let duration_ms_max = DURATION_MS.1.min(setup.outage_ms_max()).max(DURATION_MS.0);
    let mut steps: Vec<Step> = Vec::new();
    for _ in 0..ATTEMPTS_MAX {
        let Some(class) = classes.choose(rng).filter(|_| steps.len() < step_count) else { break };
        let fault = random_fault(*class, round, setup.nodes, rng);
        let at_ms = rng.random_range(0..=AT_MS_MAX);
        let duration_ms = rng.random_range(DURATION_MS.0..=duration_ms_max);
        if is_allowed(&fault, &steps, setup.copies) {
            steps.push(Step { number: 0, round, at_ms, duration_ms, fault });
        }
    }
    steps.sort_by_key(|step| step.at_ms);
    steps
}

/// May generate a cluster-wide power loss in one of the rounds. It has its own random number generator, so it doesn't
/// affect the other steps of the plan.
fn power_loss(seed: u64, rounds: usize, setup: &Setup, steps: &[Step]) -> Option<Step> {
    let mut rng = StdRng::seed_from_u64(seed ^ 0xda4c);
    if !rng.random_bool(POWER_LOSS_PROBABILITY) {
        return None;
    }
    let round = rng.random_range(0..rounds);
    let at_ms = rng.random_range(0..=AT_MS_MAX);
    let duration_ms = rng.random_range(DURATION_MS.0..=DURATION_MS.1);
    let node_losses = steps.iter().filter(|step| step.round == round && step.fault.loses_node());
    let may_damage = node_losses.count() + 1 < usize::from(setup.copies) && rng.random_bool(0.5);
    let damaged = may_damage.then(|| {
        let node = rng.random_range(0..setup.nodes);
        let damage = *DiskDamage::ALL.choose(&mut rng).expect("the list is not empty");
        DamagedDisk { node, damage }
    });
    Some(Step { number: 0, round, at_ms, duration_ms, fault: PlannedFault::PowerLoss { damaged } })
}

/// May generate a temporary disk fault, for a plan whose nodes have disks. The disk keeps its earlier data.
fn disk_fault(seed: u64, rounds: usize, setup: &Setup) -> Option<Step> {
    let mut rng = StdRng::seed_from_u64(seed ^ 0xfa17);
    let slow = Fault::Slow(rng.random_range(EXTRA_SYNC_MS.0..=EXTRA_SYNC_MS.1));
    let faults = [Fault::Full, Fault::Broken, Fault::ReadOnly, slow];
    let fault = PlannedFault::Disk(rng.random_range(0..setup.nodes), *faults.choose(&mut rng)?);
    let round = rng.random_range(0..rounds);
    let at_ms = rng.random_range(0..=AT_MS_MAX);
    let duration_ms = rng.random_range(DURATION_MS.0..=DURATION_MS.1);
    rng.random_bool(0.5).then_some(Step { number: 0, round, at_ms, duration_ms, fault })
}

/// The guarantees hold only if the number of nodes lost before re-replication is below the replication factor. Also, a
/// process can exit only once in a round.
fn is_allowed(fault: &PlannedFault, before: &[Step], copies: u8) -> bool {
    let node_losses = before.iter().filter(|step| step.fault.loses_node());
    let Some(process) = fault.process() else { return true };
    let is_repeated = before.iter().any(|step| step.fault.process() == Some(process));
    !is_repeated && node_losses.count() + 1 < usize::from(copies)
}

fn random_fault(class: FaultClass, round: usize, nodes: usize, rng: &mut StdRng) -> PlannedFault {
    let mut shuffled: Vec<usize> = (0..nodes).collect();
    shuffled.shuffle(rng);
    let (one, other) = (shuffled[0], shuffled[1]);
    match class {
        FaultClass::Kill => PlannedFault::Kill(one),
        FaultClass::Drain => PlannedFault::Drain(one),
        FaultClass::Join => PlannedFault::Join(nodes + round),
        FaultClass::PowerLoss => PlannedFault::PowerLoss { damaged: None },
        FaultClass::Disk => PlannedFault::Disk(one, Fault::Full),
        FaultClass::Isolate => PlannedFault::Partition(vec![one], Direction::Both),
        FaultClass::OneWay => {
            let direction =
                if rng.random_bool(0.5) { Direction::Inbound } else { Direction::Outbound };
            PlannedFault::Partition(vec![one], direction)
        }
        FaultClass::Halves => {
            let mut half = shuffled[..nodes / 2].to_vec();
            half.sort_unstable();
            PlannedFault::Partition(half, Direction::Both)
        }
        FaultClass::Flap => {
            let interval_ms = rng.random_range(FLAP_INTERVAL_MS.0..=FLAP_INTERVAL_MS.1);
            PlannedFault::Flap { one, other, interval_ms }
        }
        FaultClass::SlowLink => {
            let extra_ms = rng.random_range(EXTRA_LATENCY_MS.0..=EXTRA_LATENCY_MS.1);
            PlannedFault::SlowLink { one, other, extra_ms }
        }
        FaultClass::Loss => PlannedFault::BadNetwork(NetworkQuality {
            latency_ms: (1, rng.random_range(5..=20)),
            loss: rng.random_range(50..=300),
            ..NetworkQuality::default()
        }),
        FaultClass::Reordering => PlannedFault::BadNetwork(NetworkQuality {
            latency_ms: (1, rng.random_range(5..=20)),
            loss: 0,
            duplication: rng.random_range(100..=1_000),
            reordering: rng.random_range(100..=1_000),
        }),
        FaultClass::Stall => PlannedFault::Stall(one),
        FaultClass::Pause => PlannedFault::Pause(one),
        FaultClass::SeverClients => PlannedFault::SeverClients { half_open: rng.random_bool(0.5) },
    }
}
