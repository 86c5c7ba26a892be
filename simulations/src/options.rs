//! The options of a run. Scenario and seed come from the command line; sizes and fault rates are drawn from
//! the seed.
use std::ops::{Range, RangeInclusive};
use std::path::PathBuf;

use clap::builder::TypedValueParser;
use clap::{Parser, value_parser};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use crate::plans::plan::{Cluster, Plan, STEPS_MAX};
use crate::scenario::Scenario;

/// How many whole nodes there may be. Three is the least with a node between two others.
const NODES: Range<u64> = 3..101;
/// How many nodes `--scale` can measure.
const GROWTH: Range<u64> = 3..1_001;
/// How much longer runs are in which all nodes lose their power.
const BLACKOUTS_MS: u64 = 15_000;
/// How much longer runs are in which nodes are cut off alone.
const ISOLATION_MS: u64 = 8_000;
/// How much longer runs are in which the network splits.
const SPLITS_MS: u64 = 30_000;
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
    #[arg(long, value_delimiter = ',', value_parser = sized(GROWTH), value_name = "NODES")]
    pub(crate) scale: Vec<usize>,
    /// Run enumerated plans of faults on values, with up to so many steps.
    #[arg(long, value_parser = sized(DEPTHS), value_name = "DEPTH", num_args = 0..=1)]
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
    #[arg(long, value_parser = sized(NODES))]
    pub(crate) nodes: Option<usize>,
    /// The number of clients of whole nodes, instead of the seed's.
    #[arg(long, value_parser = sized(CLIENTS))]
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
    pub(crate) fn are_of_whole_nodes(&self) -> bool {
        let sized = self.nodes.is_some() || self.clients.is_some();
        sized || !self.leave_out.is_empty() || self.report.is_some()
    }
}

fn sized(within: Range<u64>) -> impl TypedValueParser<Value = usize> {
    value_parser!(u64).range(within).map(|number| number as usize)
}

/// The numbers of copies, if they vary.
const COPIES: RangeInclusive<u8> = 2..=3;
/// Milliseconds between two publications to one channel in `crashes`, on average and at least.
const CHANNEL_EVERY_MS: u64 = 20;

/// Sizes and rates of one run. Each seed draws its own subset of the faults.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Swarm {
    pub(crate) scenario: Scenario,
    pub(crate) nodes: usize,
    /// Users who come and go, and are watched.
    pub(crate) people: usize,
    pub(crate) slots: u16,
    pub(crate) copies: u8,
    /// Whether each node is set to 2 or 3 copies when it starts, as if an operator changed the number.
    pub(crate) copies_vary: bool,
    pub(crate) channels: usize,
    /// Channels whose streams are short.
    pub(crate) brief: usize,
    /// Channels whose streams are short and expire.
    pub(crate) fleeting: usize,
    /// Bytes beside each publication's payload.
    pub(crate) padding: usize,
    /// Virtual milliseconds with faults.
    pub(crate) faulty_ms: u64,
    /// Milliseconds between two publications of the run.
    pub(crate) publish_every_ms: u64,
    /// Milliseconds between two reads.
    pub(crate) read_every_ms: u64,
    pub(crate) latency_ms: u64,
    /// Milliseconds between two parts of a copy on their lane, while there are faults; 0 = no delay.
    pub(crate) bulk_ms: u64,
    /// Frames lost, in 10,000.
    pub(crate) loss: u32,
    /// Frames that arrive twice, in 10,000.
    pub(crate) twice: u32,
    /// Frames that overtake those before them, in 10,000.
    pub(crate) overtaking: u32,
    /// Milliseconds between two crashes; 0 = none.
    pub(crate) crash_every_ms: u64,
    /// Milliseconds between two joins or leaves; 0 = none.
    pub(crate) move_every_ms: u64,
    /// Milliseconds between two false suspicions; 0 = none.
    pub(crate) suspect_every_ms: u64,
    /// Milliseconds between two subscribers that move to another node with their position.
    pub(crate) roam_every_ms: u64,
    /// Milliseconds between two cuts of a link, both ways or one way; 0 = none.
    pub(crate) cut_every_ms: u64,
    /// Milliseconds between two pauses of a node; 0 = none.
    pub(crate) pause_every_ms: u64,
    /// Milliseconds after which the links of a paused node end; frames to it are then lost.
    pub(crate) idle_ms: u64,
    /// Whether pauses may be as long as an operator's SIGSTOP.
    pub(crate) long_pauses: bool,
    /// When the faults stop, so many nodes become mute: nobody hears them any more. Fewer if the copies can't
    /// bear it.
    pub(crate) mute_for_ever: u8,
    /// Likewise, so many become deaf: they hear nobody any more.
    pub(crate) deaf_for_ever: u8,
    /// Whether nodes acknowledge only what is on disks, as with `data_sync = "0s"`.
    pub(crate) waits_for_disks: bool,
    /// Milliseconds between two requests about values, which then take the place of publications; 0 = none.
    pub(crate) share_every_ms: u64,
    /// Milliseconds between two times that nodes are cut off alone; 0 = never.
    pub(crate) isolate_every_ms: u64,
    /// Whether the network may split into parts, and faults may overlap and last long. All nodes are seeds then.
    pub(crate) splits: bool,
    /// Whether `partition` is `majority`.
    pub(crate) majority: bool,
}

impl Swarm {
    pub(crate) fn draw(scenario: Scenario, seed: u64) -> Self {
        if scenario == Scenario::Values {
            return Self::draw_for_values(seed);
        }
        let mut random = StdRng::seed_from_u64(seed ^ 0x5eed);
        let mut maybe = |chance: f64, range: Range<u64>| {
            let drawn = random.random_range(range);
            if random.random_bool(chance) { drawn } else { 0 }
        };
        let of = |scenarios: &[Scenario], chance: f64| match scenarios.contains(&scenario) {
            true => chance,
            false => 0.0,
        };
        let (crashes, storms, chaos) = (Scenario::Crashes, Scenario::Storms, Scenario::Chaos);
        let moves = if scenario == chaos { 0.3 } else { of(&[Scenario::Moves, storms], 1.0) };
        let outcasts = maybe(of(&[chaos], 0.3), 1..3) as u8;
        let deaf_for_ever = outcasts.min(maybe(0.7, 1..3) as u8);
        let large = maybe(0.03, 1..2) > 0;
        let (faulty_ms, publish_every_ms) =
            if large { (8_000..20_000, 2..30) } else { (2_000..7_000, 10..70) };
        let most_nodes = if maybe(0.3, 1..2) > 0 { 9 } else { 6 };
        let drawn = Self {
            scenario,
            crash_every_ms: maybe(of(&[chaos], 0.8) + of(&[crashes], 1.0), 500..5_000),
            suspect_every_ms: maybe(of(&[storms], 0.4) + of(&[chaos], 0.6), 700..5_000),
            loss: maybe(of(&[storms, chaos], 0.5), 1..300) as u32,
            twice: maybe(of(&[crashes, storms, chaos], 0.3), 1..500) as u32,
            overtaking: maybe(of(&[storms, chaos], 0.3), 1..500) as u32,
            roam_every_ms: maybe(1.0, 100..1_000),
            move_every_ms: maybe(moves + of(&[crashes], 0.3), 1_000..4_000),
            latency_ms: maybe(1.0, 1..40),
            bulk_ms: maybe(of(&[crashes, storms, chaos], 0.3), 10..400),
            publish_every_ms: maybe(1.0, publish_every_ms),
            read_every_ms: maybe(1.0, 20..200),
            faulty_ms: maybe(1.0, faulty_ms),
            nodes: maybe(1.0, 3..most_nodes + 1) as usize,
            people: maybe(0.35, 3..4) as usize,
            channels: maybe(1.0, 3..20) as usize,
            brief: maybe(0.4, 1..4) as usize,
            fleeting: maybe(0.5, 1..6) as usize,
            padding: maybe(0.3, 500..4_000) as usize,
            slots: maybe(1.0, 8..65) as u16,
            copies: maybe(1.0, 2..4) as u8,
            cut_every_ms: maybe(of(&[storms, chaos], 0.5), 500..4_000),
            pause_every_ms: maybe(of(&[crashes, storms, chaos], 0.4), 1_000..6_000),
            long_pauses: maybe(of(&[storms, chaos], 0.1), 1..2) > 0,
            mute_for_ever: outcasts - deaf_for_ever,
            deaf_for_ever,
            idle_ms: match maybe(0.6, 50..1_000) {
                0 => 1_000,
                drawn => drawn,
            },
            // Drawn last, so that all else is as it would be without this.
            copies_vary: maybe(0.4, 1..2) > 0,
            waits_for_disks: maybe(of(&[Scenario::Blackouts], 0.5), 1..2) > 0,
            share_every_ms: 0,
            isolate_every_ms: 0,
            splits: false,
            majority: false,
        };
        // In `crashes` all positions must be recovered. So a client that looks for a node mustn't miss more
        // of a channel than one answer carries.
        let least_ms =
            if scenario == crashes { CHANNEL_EVERY_MS / drawn.channels as u64 } else { 0 };
        let publish_every_ms = drawn.publish_every_ms.max(least_ms);
        if scenario == Scenario::Blackouts {
            // Time for some of them. Events of people have no disk of their own.
            let faulty_ms = drawn.faulty_ms + BLACKOUTS_MS;
            return Self { publish_every_ms, faulty_ms, people: 0, ..drawn };
        }
        Self { publish_every_ms, ..drawn }
    }

    /// The faults of another scenario, whose promises then hold, with values instead of channels.
    fn draw_for_values(seed: u64) -> Self {
        let like = match seed % 8 {
            0 => Scenario::Blackouts,
            1 => Scenario::Storms,
            2 => Scenario::Chaos,
            _ => Scenario::Crashes,
        };
        let (drawn, mut random) = (Self::draw(like, seed), StdRng::seed_from_u64(seed ^ 0xfa1));
        let isolates = like == Scenario::Crashes && matches!(seed % 8, 4 | 6);
        let values = Self {
            share_every_ms: random.random_range(4..20),
            isolate_every_ms: if isolates { random.random_range(300..1_500) } else { 0 },
            faulty_ms: drawn.faulty_ms + if isolates { ISOLATION_MS } else { 0 },
            slots: drawn.slots.min(16),
            people: 0,
            channels: 0,
            brief: 0,
            fleeting: 0,
            read_every_ms: 0,
            roam_every_ms: 0,
            ..drawn
        };
        if matches!(seed % 8, 5 | 7) { values.with_splits(&mut random) } else { values }
    }

    /// The same with splits and pauses of any length, in place of the usual pauses.
    fn with_splits(self, random: &mut StdRng) -> Self {
        let long_ms = if random.random_bool(0.3) { LONG_FAULT_MS } else { 0 };
        Self {
            splits: true,
            majority: random.random_bool(0.6),
            faulty_ms: self.faulty_ms + SPLITS_MS + long_ms,
            copies_vary: false,
            pause_every_ms: 0,
            ..self
        }
    }

    /// A cluster with one slot and a fast network that loses nothing. Only its plan causes faults.
    pub(crate) fn for_plan(Cluster { nodes, majority, disks }: Cluster) -> Self {
        Self {
            scenario: if disks { Scenario::Blackouts } else { Scenario::Crashes },
            nodes,
            majority,
            waits_for_disks: disks,
            splits: true,
            slots: 1,
            copies: 2,
            copies_vary: false,
            latency_ms: 5,
            idle_ms: 900,
            people: 0,
            channels: 0,
            ..Self::draw(Scenario::Moves, 0)
        }
    }

    /// The numbers of copies that nodes may be set to.
    pub(crate) fn all_copies(&self) -> RangeInclusive<u8> {
        if self.copies_vary { COPIES } else { self.copies..=self.copies }
    }
}
