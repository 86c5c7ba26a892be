//! Draws a plan from a seed: some classes of faults, and steps of these within what is promised.
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{Rng, SeedableRng};

use super::{FaultClass, PlannedFault, Step};
use crate::cluster::conditions::{Direction, NetworkQuality};
use crate::cluster::disks::DiskDamage;
use crate::cluster::setup::Setup;
use crate::disk::Fault;

/// The classes that seeds draw from. A power loss of all nodes and faults of disks come on top.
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
/// How many of them a seed draws.
const CLASSES_MIN: usize = 2;
const CLASSES_MAX: usize = 6;
const ROUNDS_MAX: usize = 3;
/// How many steps a round has.
const STEPS_PER_ROUND: (usize, usize) = (2, 5);
/// How many steps are drawn for a round at most. Some of them aren't allowed.
const ATTEMPTS_MAX: usize = 30;
/// The latest time at which a step begins. A round is over before a view could become the stable membership.
const AT_MS_MAX: u64 = 3_000;
/// How long a step lasts, in milliseconds.
const DURATION_MS: (u64, u64) = (300, 6_000);
/// In how many seeds all nodes lose their power, once.
const POWER_LOSS_PROBABILITY: f64 = 0.25;
/// How many milliseconds longer a sync of a slow disk takes.
const EXTRA_SYNC_MS: (u64, u64) = (50, 3_000);
/// How long a flapping link stays cut or whole.
const FLAP_INTERVAL_MS: (u64, u64) = (100, 2_000);
/// How much longer each way of a slow link takes.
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
    all.iter_mut().enumerate().for_each(|(index, step)| step.number = index);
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

/// All nodes may lose their power in one of the rounds. This is drawn apart, so other seeds have the plans that they
/// had before there were disks.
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
        (node, *DiskDamage::ALL.choose(&mut rng).expect("there are some"))
    });
    Some(Step { number: 0, round, at_ms, duration_ms, fault: PlannedFault::PowerLoss { damaged } })
}

/// Where nodes have disks, one of these may have a fault for a while. It still has what it had before.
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

/// Promises hold only if fewer nodes die than there are copies before the others have repaired what these
/// held. Also, a process ends only once.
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
