//! Simulates the bus with its production router. Processes on several nodes subscribe, publish and count subscribers.
//! Meanwhile packets are lost, delayed or duplicated, links fail, and nodes crash and join.
use std::collections::BTreeMap;
use std::time::Duration;

use orbweb_client::bus::router::BusPacket;
use orbweb_protocol::ids::Incarnation;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::time::Instant;

use crate::checkers::bus_messages::MessageChecker;
use simulator::outcome::Outcome;
use simulator::timeline::Timeline;

mod faults;
mod network;
mod processes;

use network::BusNetwork;
use processes::BusNode;

/// Virtual milliseconds between two steps.
const STEP_MS: u64 = 25;
/// All messages must arrive within this time after the last fault.
const SETTLE_MS: u64 = 10_000;
/// Every node learns of a crash within this time.
const EXIT_DETECTION_MS: u64 = 5_000;

/// Sizes and fault rates of one run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BusConfig {
    nodes: usize,
    fault_phase_ms: u64,
    latency_ms: u64,
    fault_interval_ms: u64,
    /// Mean interval between two operations of a node's processes.
    operation_interval_ms: u64,
    /// Whether a fault may last so long that the nodes time each other out.
    has_long_faults: bool,
    /// Whether publishers fill the memory of their nodes.
    has_floods: bool,
}

impl BusConfig {
    pub(crate) fn from_seed(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed ^ 0xb05);
        Self {
            nodes: rng.random_range(2..=4),
            fault_phase_ms: rng.random_range(8_000..20_000),
            latency_ms: rng.random_range(1..60),
            fault_interval_ms: rng.random_range(1_500..8_000),
            operation_interval_ms: rng.random_range(50..400),
            has_long_faults: rng.random_bool(0.25),
            has_floods: rng.random_bool(0.15),
        }
    }
}

/// A scheduled event.
#[derive(Debug)]
enum BusEvent {
    Packet {
        from: Incarnation,
        to: Incarnation,
        packet: bytes::Bytes,
    },
    /// The membership of node `at` marks `peer` as alive or dead.
    MembershipChange {
        at: Incarnation,
        peer: Incarnation,
        is_alive: bool,
    },
}

struct BusWorld {
    config: BusConfig,
    rng: StdRng,
    timeline: Timeline,
    started_at: Instant,
    now: u64,
    /// Processes keep working until some time after the last fault.
    busy_until: u64,
    nodes: BTreeMap<Incarnation, BusNode>,
    network: BusNetwork,
    /// Ordered by time, then by insertion.
    events: BTreeMap<(u64, u64), BusEvent>,
    /// The last id given to an event, subscriber or message.
    last_id: u64,
    checker: MessageChecker,
    outcome: Outcome,
}

/// Runs one seed.
pub(crate) fn run(seed: u64, timeline: Timeline) -> anyhow::Result<Outcome> {
    let config = BusConfig::from_seed(seed);
    let mut world = BusWorld {
        config,
        rng: StdRng::seed_from_u64(seed),
        timeline,
        started_at: Instant::now(),
        now: 0,
        busy_until: config.fault_phase_ms,
        nodes: BTreeMap::new(),
        network: BusNetwork::default(),
        events: BTreeMap::new(),
        last_id: 0,
        checker: MessageChecker::default(),
        outcome: Outcome { runs: 1, ..Outcome::default() },
    };
    for _ in 0..config.nodes {
        world.join();
    }
    while world.now < world.busy_until + SETTLE_MS {
        world.now += STEP_MS;
        world.step()?;
    }
    world.checker.check_all_delivered()?;
    let BusWorld { mut outcome, timeline, now, .. } = world;
    (outcome.virtual_ms, outcome.fingerprint) = (now, timeline.fingerprint());
    Ok(outcome)
}

impl BusWorld {
    fn step(&mut self) -> anyhow::Result<()> {
        if self.now < self.config.fault_phase_ms && self.occurs_every(self.config.fault_interval_ms)
        {
            self.inject_fault();
        }
        while let Some(entry) = self.events.first_entry().filter(|it| it.key().0 <= self.now) {
            let event = entry.remove();
            self.handle(event)?;
        }
        for id in self.node_ids() {
            if self.now < self.busy_until {
                self.run_workload(id)?;
            }
            self.send_packets(id)?;
            self.complete_waits(id)?;
        }
        Ok(())
    }

    fn handle(&mut self, event: BusEvent) -> anyhow::Result<()> {
        let now = self.instant();
        match event {
            BusEvent::MembershipChange { at, peer, is_alive } => {
                if !self.nodes.contains_key(&at) {
                    return Ok(());
                }
                // A round that completed in this step could not query a node that is only now discovered.
                self.complete_waits(at)?;
                let has_exited = !self.nodes.contains_key(&peer);
                let is_alive = is_alive && !has_exited;
                self.node(at).set_peer_alive(peer, is_alive, has_exited, now);
                let verb = if is_alive { "sees" } else { "no longer sees" };
                self.log(format_args!("{at:?} {verb} {peer:?}"));
                Ok(())
            }
            BusEvent::Packet { from, to, packet } => {
                let Some(node) = self.nodes.get_mut(&to) else { return Ok(()) };
                node.router.handle_packet(
                    from,
                    BusPacket::decode(&packet)?,
                    now,
                    &mut self.checker,
                );
                self.checker.take_violation()
            }
        }
    }

    fn send_packets(&mut self, from: Incarnation) -> anyhow::Result<()> {
        let now = self.instant();
        // The production task sleeps while the router is idle.
        let Some(node) = self.nodes.get_mut(&from).filter(|it| it.router.has_pending_work()) else {
            return Ok(());
        };
        for (to, packet) in node.router.poll_packets(now) {
            let packet = packet.encode()?;
            let arrives_at = self.now + self.config.latency_ms;
            for at in self.network.arrivals(from, to, arrives_at, &mut self.rng) {
                self.schedule(at, BusEvent::Packet { from, to, packet: packet.clone() });
            }
        }
        Ok(())
    }

    fn schedule(&mut self, at: u64, event: BusEvent) {
        let number = self.next_id();
        self.events.insert((at, number), event);
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn node_ids(&self) -> Vec<Incarnation> {
        self.nodes.keys().copied().collect()
    }

    fn instant(&self) -> Instant {
        self.started_at + Duration::from_millis(self.now)
    }

    fn occurs_every(&mut self, interval_ms: u64) -> bool {
        self.rng.random_range(0..interval_ms) < STEP_MS
    }

    fn log(&self, event: std::fmt::Arguments<'_>) {
        self.timeline.log(self.now, event);
    }
}
