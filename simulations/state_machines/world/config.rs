//! The sizes and fault rates of a run, derived from its scenario and its seed.
use std::ops::{Range, RangeInclusive};

use orbweb_slots::disk::SyncPolicy;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use crate::scenario::Scenario;

/// Extra duration of runs in which all nodes lose power.
const BLACKOUTS_MS: u64 = 15_000;
/// Extra duration of runs in which single nodes are isolated.
const ISOLATION_MS: u64 = 8_000;
/// Extra duration of runs with network partitions.
const PARTITIONS_MS: u64 = 30_000;
/// The duration of one long fault in some of these runs. It exceeds every timer of the state machines.
pub(crate) const LONG_FAULT_MS: u64 = 300_000;
/// The range of the replication factor, if it varies between nodes.
const COPIES: RangeInclusive<u8> = 2..=3;
/// Minimum mean interval between two publications to one channel in `crashes`.
const CHANNEL_INTERVAL_MS_MIN: u64 = 20;

/// Sizes and fault rates of one run. Each seed enables its own subset of the faults (swarm testing).
#[derive(Clone, Copy, Debug)]
pub(crate) struct RunConfig {
    pub(crate) scenario: Scenario,
    pub(crate) nodes: usize,
    /// The number of users whose online status is watched.
    pub(crate) watched_users: usize,
    pub(crate) slots: u16,
    pub(crate) copies: u8,
    /// Whether each node starts with a random replication factor of 2 or 3, as if an operator changed the setting.
    pub(crate) copies_vary: bool,
    /// The number of zones to which nodes are assigned in turn; 0 = none.
    pub(crate) zones: usize,
    pub(crate) channels: usize,
    /// The number of capped channels, which have a small history.
    pub(crate) capped_channels: usize,
    /// The number of expiring channels, which have a tiny history with a short TTL.
    pub(crate) expiring_channels: usize,
    /// Extra bytes in each publication.
    pub(crate) padding_bytes: usize,
    /// Virtual duration of the phase with faults.
    pub(crate) fault_phase_ms: u64,
    /// Interval between two publications.
    pub(crate) publish_interval_ms: u64,
    /// Interval between two reads.
    pub(crate) read_interval_ms: u64,
    pub(crate) latency_ms: u64,
    /// Delay between two snapshot chunks on the bulk lane during the fault phase; 0 is no delay.
    pub(crate) bulk_delay_ms: u64,
    /// Lost frames per 10,000.
    pub(crate) loss_rate: u32,
    /// Duplicated frames per 10,000.
    pub(crate) duplicate_rate: u32,
    /// Reordered frames per 10,000.
    pub(crate) reorder_rate: u32,
    /// Interval between two crashes; 0 disables them.
    pub(crate) crash_interval_ms: u64,
    /// Interval between two joins or leaves; 0 disables them.
    pub(crate) churn_interval_ms: u64,
    /// Interval between two false suspicions; 0 disables them.
    pub(crate) suspect_interval_ms: u64,
    /// Interval at which a subscriber moves to another node with its position.
    pub(crate) reconnect_interval_ms: u64,
    /// Interval between two link cuts, in one or both directions; 0 disables them.
    pub(crate) cut_interval_ms: u64,
    /// Interval between two pauses of a node; 0 disables them.
    pub(crate) pause_interval_ms: u64,
    /// Time after which the links of a paused node close. Frames to it are then lost.
    pub(crate) idle_timeout_ms: u64,
    /// Whether pauses may be as long as an operator's SIGSTOP.
    pub(crate) long_pauses: bool,
    /// When the faults stop, this many nodes permanently lose all outbound traffic; fewer if the replication factor
    /// cannot tolerate that.
    pub(crate) outbound_blocked_nodes: u8,
    /// Likewise, this many nodes permanently lose all inbound traffic.
    pub(crate) inbound_blocked_nodes: u8,
    /// A node's sync policy. In `blackouts`, nodes keep their disks. Elsewhere they have one only if something
    /// waits for it, and a node that crashes returns with a new one.
    pub(crate) sync_policy: SyncPolicy,
    /// Interval between two requests of the value workload, which replaces publications; 0 disables it.
    pub(crate) value_interval_ms: u64,
    /// The memory from which the values of a slot count as large; `None` = as in a real node.
    pub(crate) large_slot_bytes: Option<usize>,
    /// Interval between two isolations of single nodes; 0 disables them.
    pub(crate) isolate_interval_ms: u64,
    /// Whether the network may partition, and faults may overlap and last long.
    pub(crate) partitions: bool,
    /// Whether `partition` is `majority`.
    pub(crate) majority: bool,
    /// Whether `join` is one name, which resolves only to the nodes in reach, and `bootstrap_expect` is set. Otherwise
    /// all nodes are seeds.
    pub(crate) one_seed: bool,
    /// Whether nodes may report each other dead long before a heartbeat is missed, also falsely.
    pub(crate) early_reports: bool,
    /// The setting `values.replica_wait`. It is short, so that many faults outlast it.
    pub(crate) replica_wait_ms: u64,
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
            // Drawn last, so that it does not change the other values of a seed.
            copies_vary: maybe_draw(0.4, 1..2) > 0,
            zones: if seed % 5 == 4 { 2 + (seed / 5 % 2) as usize } else { 0 },
            sync_policy: match maybe_draw(0.5, 1..3) {
                0 => SyncPolicy::BeforeAcknowledgement,
                1 if scenario == Scenario::Blackouts => SyncPolicy::BeforeCommit,
                _ => SyncPolicy::Periodic,
            },
            value_interval_ms: 0,
            large_slot_bytes: None,
            isolate_interval_ms: 0,
            partitions: false,
            majority: false,
            one_seed: false,
            early_reports: seed % 3 == 1,
            replica_wait_ms: if seed % 7 < 4 { 5_000 } else { 20_000 },
        };
        // In `crashes`, all positions must be recovered. So a reconnecting client must not miss more publications of a
        // channel than fit into one response.
        let interval_ms_min =
            if scenario == crashes { CHANNEL_INTERVAL_MS_MIN / drawn.channels as u64 } else { 0 };
        let publish_interval_ms = drawn.publish_interval_ms.max(interval_ms_min);
        if scenario == Scenario::Blackouts {
            // Leave time for several blackouts. Events about users are not persisted, so no users are tracked.
            let fault_phase_ms = drawn.fault_phase_ms + BLACKOUTS_MS;
            return Self { publish_interval_ms, fault_phase_ms, watched_users: 0, ..drawn };
        }
        Self { publish_interval_ms, ..drawn }
    }

    /// Uses the faults and guarantees of another scenario, with values instead of channels.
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
            // From below one value, so that every slot is copied in steps, to the size of a typical slot.
            large_slot_bytes: (seed / 8 % 2 == 1).then_some(64 << (seed / 16 % 6)),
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

    /// Replaces the usual pauses with partitions and pauses of any length.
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

    /// The replication factors that nodes may be configured with.
    pub(crate) fn copies_range(&self) -> RangeInclusive<u8> {
        if self.copies_vary { COPIES } else { self.copies..=self.copies }
    }
}
