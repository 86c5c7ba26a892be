//! Processes on several nodes subscribe, publish and count, while letters between the nodes get lost, are late or come
//! twice, links break, and nodes die and join. The shipped switchboard of the bus decides.
use std::collections::BTreeMap;
use std::time::Duration;

use orbweb::bus::switchboard::BusLetter;
use orbweb::protocol::ids::Incarnation;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::time::Instant;

use crate::checkers::messages::MessageLedger;
use crate::outcome::Outcome;
use crate::world::timeline::Timeline;

mod faults;
mod processes;
mod weather;

use processes::BusNode;
use weather::BusWeather;

/// Virtual milliseconds between two steps.
const STEP_MS: u64 = 25;
/// After the last fault has ended, everything has arrived within this time.
const REST_MS: u64 = 10_000;

/// Sizes and rates of one run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BusPlan {
    nodes: usize,
    faulty_ms: u64,
    latency_ms: u64,
    fault_every_ms: u64,
    /// The pause between two things that the processes of a node do.
    act_every_ms: u64,
    /// Whether a fault may last so long that nodes give each other up.
    has_long_faults: bool,
    /// Whether publishers fill the memory of their nodes.
    has_floods: bool,
}

impl BusPlan {
    pub(crate) fn draw(seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed ^ 0xb05);
        Self {
            nodes: random.random_range(2..=4),
            faulty_ms: random.random_range(8_000..20_000),
            latency_ms: random.random_range(1..60),
            fault_every_ms: random.random_range(1_500..8_000),
            act_every_ms: random.random_range(50..400),
            has_long_faults: random.random_bool(0.25),
            has_floods: random.random_bool(0.15),
        }
    }
}

/// Something that happens at its time.
#[derive(Debug)]
enum BusEvent {
    Letter {
        from: Incarnation,
        to: Incarnation,
        letter: bytes::Bytes,
    },
    /// Membership at one node changes its mind about another.
    Sight {
        at: Incarnation,
        of: Incarnation,
        lives: bool,
    },
}

struct BusWorld {
    plan: BusPlan,
    random: StdRng,
    timeline: Timeline,
    began: Instant,
    now: u64,
    /// Processes act until the last fault has ended and some time has passed.
    busy_until: u64,
    nodes: BTreeMap<Incarnation, BusNode>,
    weather: BusWeather,
    /// By time, and in the order in which they were caused.
    events: BTreeMap<(u64, u64), BusEvent>,
    /// Numbers events, subscribers and messages.
    count: u64,
    ledger: MessageLedger,
    outcome: Outcome,
}

/// Runs one seed.
pub(crate) fn run(seed: u64, timeline: Timeline) -> anyhow::Result<Outcome> {
    let plan = BusPlan::draw(seed);
    let mut world = BusWorld {
        plan,
        random: StdRng::seed_from_u64(seed),
        timeline,
        began: Instant::now(),
        now: 0,
        busy_until: plan.faulty_ms,
        nodes: BTreeMap::new(),
        weather: BusWeather::default(),
        events: BTreeMap::new(),
        count: 0,
        ledger: MessageLedger::default(),
        outcome: Outcome { runs: 1, ..Outcome::default() },
    };
    (0..plan.nodes).for_each(|_| world.join());
    while world.now < world.busy_until + REST_MS {
        world.now += STEP_MS;
        world.step()?;
    }
    world.ledger.check_all_came()?;
    let BusWorld { mut outcome, timeline, now, .. } = world;
    (outcome.virtual_ms, outcome.fingerprint) = (now, timeline.fingerprint());
    Ok(outcome)
}

impl BusWorld {
    fn step(&mut self) -> anyhow::Result<()> {
        if self.now < self.plan.faulty_ms && self.happens_every(self.plan.fault_every_ms) {
            self.cause_fault();
        }
        while let Some(entry) = self.events.first_entry().filter(|it| it.key().0 <= self.now) {
            let event = entry.remove();
            self.handle(event)?;
        }
        for id in self.ids() {
            if self.now < self.busy_until {
                self.act(id)?;
            }
            self.send_letters(id)?;
            self.end_waits(id)?;
        }
        Ok(())
    }

    fn handle(&mut self, event: BusEvent) -> anyhow::Result<()> {
        let now = self.instant();
        match event {
            BusEvent::Sight { at, of, lives } => {
                if !self.nodes.contains_key(&at) {
                    return Ok(());
                }
                // A round that has ended in this step couldn't ask a node that is seen only now.
                self.end_waits(at)?;
                let lives = lives && self.nodes.contains_key(&of);
                self.node(at).see(of, lives, now);
                let verb = if lives { "sees" } else { "misses" };
                self.tell(format_args!("{at:?} {verb} {of:?}"));
                Ok(())
            }
            BusEvent::Letter { from, to, letter } => {
                let Some(node) = self.nodes.get_mut(&to) else { return Ok(()) };
                node.board.hear(from, BusLetter::decode(&letter)?, now, &mut self.ledger);
                self.ledger.verdict()
            }
        }
    }

    fn send_letters(&mut self, from: Incarnation) -> anyhow::Result<()> {
        let now = self.instant();
        // The shipped task sleeps while the switchboard isn't busy.
        let Some(node) = self.nodes.get_mut(&from).filter(|it| it.board.is_busy()) else {
            return Ok(());
        };
        for (to, letter) in node.board.letters(now) {
            let letter = letter.encode()?;
            let leaves_at = self.now + self.plan.latency_ms;
            for at in self.weather.arrivals(from, to, leaves_at, &mut self.random) {
                self.later(at, BusEvent::Letter { from, to, letter: letter.clone() });
            }
        }
        Ok(())
    }

    fn later(&mut self, at: u64, event: BusEvent) {
        let number = self.next_number();
        self.events.insert((at, number), event);
    }

    fn next_number(&mut self) -> u64 {
        self.count += 1;
        self.count
    }

    fn ids(&self) -> Vec<Incarnation> {
        self.nodes.keys().copied().collect()
    }

    fn instant(&self) -> Instant {
        self.began + Duration::from_millis(self.now)
    }

    fn happens_every(&mut self, pause_ms: u64) -> bool {
        self.random.random_range(0..pause_ms) < STEP_MS
    }

    fn tell(&self, event: std::fmt::Arguments<'_>) {
        self.timeline.tell(self.now, event);
    }
}
