//! The options of a run. Scenario and seed come from the command line; sizes and fault rates are drawn from
//! the seed.
use std::ops::{Range, RangeInclusive};
use std::path::PathBuf;

use clap::builder::TypedValueParser;
use clap::{Parser, value_parser};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use crate::plans::plan::{ClusterSpec, Plan, STEPS_MAX};
use crate::scenario::Scenario;

/// How many whole nodes there may be. Three is the least with a node between two others.
const NODES: Range<u64> = 3..101;
/// How many nodes `--scale` can measure.
const SCALE_NODES: Range<u64> = 3..1_001;
/// How much longer runs are in which all nodes lose their power.
const BLACKOUTS_MS: u64 = 15_000;
/// How much longer runs are in which nodes are cut off alone.
const ISOLATION_MS: u64 = 8_000;
/// How much longer runs are in which the network splits.
const PARTITIONS_MS: u64 = 30_000;
/// How long one fault lasts in some of them: longer than every timer of the cores.
pub(crate) const LONG_FAULT_MS: u64 = 300_000;
/// Clients of whole nodes.
const CLIENTS: Range<u64> = 1..201;

/// How many steps enumerated plans may have.
const DEPTHS: Range<u64> = 1..STEPS_MAX as u64 + 1;

/// Simulations of Orbweb's cores.
#[derive(Parser, Debug)]
pub(crate) struct Arguments {
    /// The scenario; without it, all scenarios of the cores.
    #[arg(long)]
    pub(crate) scenario: Option<Scenario>,
    /// All scenarios of whole nodes, if `--scenario` isn't given.
    #[arg(long, conflicts_with = "scenario")]
    pub(crate) whole: bool,
    /// Run one seed of each scenario of whole nodes twice, and compare.
    #[arg(long)]
    pub(crate) meta: bool,
    /// One seed, to replay it.
    #[arg(long, conflicts_with_all = ["seeds", "minutes"])]
    pub(crate) seed: Option<u64>,
    /// How many seeds, from 0 or from `--from`.
    #[arg(long, default_value_t = 200, conflicts_with = "minutes")]
    pub(crate) seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    pub(crate) from: u64,
    /// Run random seeds for this many minutes.
    #[arg(long)]
    pub(crate) minutes: Option<f64>,
    /// Switch a rule of the cores off (needs a build with `--cfg mutants`); a check must then fail.
    #[arg(long)]
    pub(crate) without: Option<String>,
    /// Measure the cores of clusters of these sizes, without faults: 3,10,30,100.
    #[arg(long, value_delimiter = ',', value_parser = size_parser(SCALE_NODES), value_name = "NODES")]
    pub(crate) scale: Vec<usize>,
    /// Run enumerated plans of faults on values, with up to so many steps.
    #[arg(long, value_parser = size_parser(DEPTHS), value_name = "DEPTH", num_args = 0..=1)]
    #[arg(default_missing_value = "3", conflicts_with_all = ["scenario", "whole", "seed", "minutes"])]
    pub(crate) plans: Option<usize>,
    /// The most plans of each length for each cluster. `--from 1` runs the next so many.
    #[arg(long, default_value_t = 60, requires = "plans", value_name = "PLANS")]
    pub(crate) sample: u64,
    /// Go on after plans that fail, and print how many show each anomaly.
    #[arg(long, requires = "plans")]
    pub(crate) keep_going: bool,
    /// Run one plan: '3 majority: cut a 6s inside; +pause b 15s both'.
    #[arg(long, conflicts_with_all = ["scenario", "whole", "plans"])]
    pub(crate) plan: Option<Plan>,
    /// Print the names of the rules that can be switched off.
    #[arg(long)]
    pub(crate) rules: bool,
    /// The number of whole nodes at the start, instead of the seed's.
    #[arg(long, value_parser = size_parser(NODES))]
    pub(crate) nodes: Option<usize>,
    /// The number of clients of whole nodes, instead of the seed's.
    #[arg(long, value_parser = size_parser(CLIENTS))]
    pub(crate) clients: Option<usize>,
    /// Steps of a swarm's plan to leave out, by number: 3,5.
    #[arg(long, value_delimiter = ',')]
    pub(crate) leave_out: Vec<usize>,
    /// Find the smallest run of a failing seed of `swarm` that fails in the same way.
    #[arg(long, requires = "seed", requires = "scenario")]
    pub(crate) shrink: bool,
    /// Write a page that shows what happened in the run of one seed of whole nodes.
    #[arg(long, requires = "seed", value_name = "FILE.html")]
    pub(crate) report: Option<PathBuf>,
    /// Print what happens: faults, claims, what clients see. Twice: every frame, too.
    #[arg(long, action = clap::ArgAction::Count)]
    pub(crate) trace: u8,
}

impl Arguments {
    /// Whether an option was given that only runs of whole nodes have.
    pub(crate) fn has_whole_node_options(&self) -> bool {
        let has_sizes = self.nodes.is_some() || self.clients.is_some();
        has_sizes || !self.leave_out.is_empty() || self.report.is_some()
    }
}

fn size_parser(within: Range<u64>) -> impl TypedValueParser<Value = usize> {
    value_parser!(u64).range(within).map(|number| number as usize)
}

/// The numbers of copies, if they vary.
const COPIES: RangeInclusive<u8> = 2..=3;
/// Milliseconds between two publications to one channel in `crashes`, on average and at least.
const CHANNEL_INTERVAL_MS_MIN: u64 = 20;

/// Sizes and rates of one run. Each seed draws its own subset of the faults.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RunConfig {
    pub(crate) scenario: Scenario,
    pub(crate) nodes: usize,
    /// Users who come and go, and are watched.
    pub(crate) watched_users: usize,
    pub(crate) slots: u16,
    pub(crate) copies: u8,
    /// Whether each node is set to 2 or 3 copies when it starts, as if an operator changed the number.
    pub(crate) copies_vary: bool,
    pub(crate) channels: usize,
    /// Channels whose streams are short.
    pub(crate) capped_channels: usize,
    /// Channels whose streams are short and expire.
    pub(crate) expiring_channels: usize,
    /// Bytes beside each publication's payload.
    pub(crate) padding_bytes: usize,
    /// Virtual milliseconds with faults.
    pub(crate) fault_phase_ms: u64,
    /// Milliseconds between two publications of the run.
    pub(crate) publish_interval_ms: u64,
    /// Milliseconds between two reads.
    pub(crate) read_interval_ms: u64,
    pub(crate) latency_ms: u64,
    /// Milliseconds between two parts of a copy on their lane, while there are faults; 0 = no delay.
    pub(crate) bulk_delay_ms: u64,
    /// Frames lost, in 10,000.
    pub(crate) loss_rate: u32,
    /// Frames that arrive twice, in 10,000.
    pub(crate) duplicate_rate: u32,
    /// Frames that overtake those before them, in 10,000.
    pub(crate) reorder_rate: u32,
    /// Milliseconds between two crashes; 0 = none.
    pub(crate) crash_interval_ms: u64,
    /// Milliseconds between two joins or leaves; 0 = none.
    pub(crate) churn_interval_ms: u64,
    /// Milliseconds between two false suspicions; 0 = none.
    pub(crate) suspect_interval_ms: u64,
    /// Milliseconds between two subscribers that move to another node with their position.
    pub(crate) reconnect_interval_ms: u64,
    /// Milliseconds between two cuts of a link, both ways or one way; 0 = none.
    pub(crate) cut_interval_ms: u64,
    /// Milliseconds between two pauses of a node; 0 = none.
    pub(crate) pause_interval_ms: u64,
    /// Milliseconds after which the links of a paused node end; frames to it are then lost.
    pub(crate) idle_timeout_ms: u64,
    /// Whether pauses may be as long as an operator's SIGSTOP.
    pub(crate) long_pauses: bool,
    /// When the faults stop, so many nodes become mute: nobody hears them any more. Fewer if the copies can't
    /// bear it.
    pub(crate) outbound_blocked_nodes: u8,
    /// Likewise, so many become deaf: they hear nobody any more.
    pub(crate) inbound_blocked_nodes: u8,
    /// Whether nodes acknowledge only what is on disks, as with `data_sync = "0s"`.
    pub(crate) sync_before_ack: bool,
    /// Milliseconds between two requests about values, which then take the place of publications; 0 = none.
    pub(crate) value_interval_ms: u64,
    /// Milliseconds between two times that nodes are cut off alone; 0 = never.
    pub(crate) isolate_interval_ms: u64,
    /// Whether the network may split into parts, and faults may overlap and last long. All nodes are seeds then.
    pub(crate) partitions: bool,
    /// Whether `partition` is `majority`.
    pub(crate) majority: bool,
}

impl RunConfig {
    pub(crate) fn from_seed(scenario: Scenario, seed: u64) -> Self {
        if scenario == Scenario::Values {
            return Self::for_values(seed);
        }
        let mut rng = StdRng::seed_from_u64(seed ^ 0x5eed);
        let mut maybe_draw = |chance: f64, range: Range<u64>| {
            let drawn = rng.random_range(range);
            if rng.random_bool(chance) { drawn } else { 0 }
        };
        let only_in = |scenarios: &[Scenario], chance: f64| match scenarios.contains(&scenario) {
            true => chance,
            false => 0.0,
        };
        let (crashes, storms, chaos) = (Scenario::Crashes, Scenario::Storms, Scenario::Chaos);
        let churn_chance =
            if scenario == chaos { 0.3 } else { only_in(&[Scenario::Moves, storms], 1.0) };
        let blocked_nodes = maybe_draw(only_in(&[chaos], 0.3), 1..3) as u8;
        let inbound_blocked_nodes = blocked_nodes.min(maybe_draw(0.7, 1..3) as u8);
        let large = maybe_draw(0.03, 1..2) > 0;
        let (fault_phase_ms, publish_interval_ms) =
            if large { (8_000..20_000, 2..30) } else { (2_000..7_000, 10..70) };
        let nodes_max = if maybe_draw(0.3, 1..2) > 0 { 9 } else { 6 };
        let drawn = Self {
            scenario,
            crash_interval_ms: maybe_draw(
                only_in(&[chaos], 0.8) + only_in(&[crashes], 1.0),
                500..5_000,
            ),
            suspect_interval_ms: maybe_draw(
                only_in(&[storms], 0.4) + only_in(&[chaos], 0.6),
                700..5_000,
            ),
            loss_rate: maybe_draw(only_in(&[storms, chaos], 0.5), 1..300) as u32,
            duplicate_rate: maybe_draw(only_in(&[crashes, storms, chaos], 0.3), 1..500) as u32,
            reorder_rate: maybe_draw(only_in(&[storms, chaos], 0.3), 1..500) as u32,
            reconnect_interval_ms: maybe_draw(1.0, 100..1_000),
            churn_interval_ms: maybe_draw(churn_chance + only_in(&[crashes], 0.3), 1_000..4_000),
            latency_ms: maybe_draw(1.0, 1..40),
            bulk_delay_ms: maybe_draw(only_in(&[crashes, storms, chaos], 0.3), 10..400),
            publish_interval_ms: maybe_draw(1.0, publish_interval_ms),
            read_interval_ms: maybe_draw(1.0, 20..200),
            fault_phase_ms: maybe_draw(1.0, fault_phase_ms),
            nodes: maybe_draw(1.0, 3..nodes_max + 1) as usize,
            watched_users: maybe_draw(0.35, 3..4) as usize,
            channels: maybe_draw(1.0, 3..20) as usize,
            capped_channels: maybe_draw(0.4, 1..4) as usize,
            expiring_channels: maybe_draw(0.5, 1..6) as usize,
            padding_bytes: maybe_draw(0.3, 500..4_000) as usize,
            slots: maybe_draw(1.0, 8..65) as u16,
            copies: maybe_draw(1.0, 2..4) as u8,
            cut_interval_ms: maybe_draw(only_in(&[storms, chaos], 0.5), 500..4_000),
            pause_interval_ms: maybe_draw(only_in(&[crashes, storms, chaos], 0.4), 1_000..6_000),
            long_pauses: maybe_draw(only_in(&[storms, chaos], 0.1), 1..2) > 0,
            outbound_blocked_nodes: blocked_nodes - inbound_blocked_nodes,
            inbound_blocked_nodes,
            idle_timeout_ms: match maybe_draw(0.6, 50..1_000) {
                0 => 1_000,
                drawn => drawn,
            },
            // Drawn last, so that all else is as it would be without this.
            copies_vary: maybe_draw(0.4, 1..2) > 0,
            sync_before_ack: maybe_draw(only_in(&[Scenario::Blackouts], 0.5), 1..2) > 0,
            value_interval_ms: 0,
            isolate_interval_ms: 0,
            partitions: false,
            majority: false,
        };
        // In `crashes` all positions must be recovered. So a client that looks for a node mustn't miss more
        // of a channel than one answer carries.
        let interval_ms_min =
            if scenario == crashes { CHANNEL_INTERVAL_MS_MIN / drawn.channels as u64 } else { 0 };
        let publish_interval_ms = drawn.publish_interval_ms.max(interval_ms_min);
        if scenario == Scenario::Blackouts {
            // Time for some of them. Events of people have no disk of their own.
            let fault_phase_ms = drawn.fault_phase_ms + BLACKOUTS_MS;
            return Self { publish_interval_ms, fault_phase_ms, watched_users: 0, ..drawn };
        }
        Self { publish_interval_ms, ..drawn }
    }

    /// The faults of another scenario, whose promises then hold, with values instead of channels.
    fn for_values(seed: u64) -> Self {
        let base = match seed % 8 {
            0 => Scenario::Blackouts,
            1 => Scenario::Storms,
            2 => Scenario::Chaos,
            _ => Scenario::Crashes,
        };
        let (drawn, mut rng) = (Self::from_seed(base, seed), StdRng::seed_from_u64(seed ^ 0xfa1));
        let isolates = base == Scenario::Crashes && matches!(seed % 8, 4 | 6);
        let values = Self {
            value_interval_ms: rng.random_range(4..20),
            isolate_interval_ms: if isolates { rng.random_range(300..1_500) } else { 0 },
            fault_phase_ms: drawn.fault_phase_ms + if isolates { ISOLATION_MS } else { 0 },
            slots: drawn.slots.min(16),
            watched_users: 0,
            channels: 0,
            capped_channels: 0,
            expiring_channels: 0,
            read_interval_ms: 0,
            reconnect_interval_ms: 0,
            ..drawn
        };
        if matches!(seed % 8, 5 | 7) { values.with_partitions(&mut rng) } else { values }
    }

    /// The same with splits and pauses of any length, in place of the usual pauses.
    fn with_partitions(self, rng: &mut StdRng) -> Self {
        let long_ms = if rng.random_bool(0.3) { LONG_FAULT_MS } else { 0 };
        Self {
            partitions: true,
            majority: rng.random_bool(0.6),
            fault_phase_ms: self.fault_phase_ms + PARTITIONS_MS + long_ms,
            copies_vary: false,
            pause_interval_ms: 0,
            ..self
        }
    }

    /// A cluster with one slot and a fast network that loses nothing. Only its plan causes faults.
    pub(crate) fn for_plan(ClusterSpec { nodes, majority, disks }: ClusterSpec) -> Self {
        Self {
            scenario: if disks { Scenario::Blackouts } else { Scenario::Crashes },
            nodes,
            majority,
            sync_before_ack: disks,
            partitions: true,
            slots: 1,
            copies: 2,
            copies_vary: false,
            latency_ms: 5,
            idle_timeout_ms: 900,
            watched_users: 0,
            channels: 0,
            ..Self::from_seed(Scenario::Moves, 0)
        }
    }

    /// The numbers of copies that nodes may be set to.
    pub(crate) fn copies_range(&self) -> RangeInclusive<u8> {
        if self.copies_vary { COPIES } else { self.copies..=self.copies }
    }
}
