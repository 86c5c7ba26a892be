//! Nodes that serve applications of GatewayWorker die, pause, restart and leave, while their clients come and go, and
//! letters between them are late or get lost. The shipped code decides which node has workers told that the clients of a
//! dead one are gone.
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use orbweb::gatewayworker::ServingNode;
use orbweb::gatewayworker::keeping::{KeeperStep, KeptClient};
use orbweb::protocol::ids::Incarnation;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::time::Instant;

use crate::checkers::closed_once::ClosedOnce;
use crate::outcome::Outcome;
use crate::world::timeline::Timeline;

mod faults;
mod process;

use process::{Content, Process, Sent};

/// Virtual milliseconds between two steps.
const STEP_MS: u64 = 10;
/// Pause between two looks of a node for dead ones.
const LOOK_MS: u64 = 200;
/// Without faults, everything comes to rest within this time: a silent node counts as dead after 10 s.
const REST_MS: u64 = 20_000;

/// Sizes and rates of one run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan {
    nodes: usize,
    faulty_ms: u64,
    /// Whether workers reach all nodes at one address.
    one_address: bool,
    latency_ms: u64,
    /// Letters lost, in 100.
    loss: u32,
    /// Letters that take up to two seconds, in 100.
    late: u32,
    /// Milliseconds between two faults.
    fault_every_ms: u64,
    longest_pause_ms: u64,
}

impl Plan {
    pub(crate) fn draw(seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed ^ 0xc105e);
        let mut maybe = |chance: f64, most: u32| match random.random_bool(chance) {
            true => random.random_range(1..=most),
            false => 0,
        };
        let (loss, late) = (maybe(0.5, 20), maybe(0.5, 10));
        let longest_pause_ms = if maybe(0.1, 1) > 0 { 15_000 } else { 6_000 };
        Self {
            nodes: random.random_range(2..=5),
            faulty_ms: random.random_range(10_000..40_000),
            one_address: random.random_bool(0.5),
            latency_ms: random.random_range(1..40),
            loss,
            late,
            fault_every_ms: random.random_range(1_000..8_000),
            longest_pause_ms,
        }
    }
}

/// The changes that a node sees in another one.
#[derive(Clone, Copy, Debug)]
enum Sight {
    Here(ServingNode),
    Missing,
    /// Missing, and its process is known to be gone.
    Dead,
}

/// Something that happens at its time.
#[derive(Debug)]
enum Event {
    Letter { from: Incarnation, to: Incarnation, number: u64, content: Content },
    Sight { at: Incarnation, of: Incarnation, sight: Sight },
    Start(SocketAddrV4),
    End(Incarnation),
}

struct Closings {
    plan: Plan,
    random: StdRng,
    timeline: Timeline,
    began: Instant,
    now: u64,
    processes: BTreeMap<Incarnation, Process>,
    /// By time, and in the order in which they were caused.
    events: BTreeMap<(u64, u64), Event>,
    /// Letters and sights keep their order between two nodes: the last time of each.
    last: BTreeMap<(Incarnation, Incarnation, bool), u64>,
    count: u64,
    checker: ClosedOnce,
    outcome: Outcome,
}

/// Runs one seed.
pub(crate) fn run(seed: u64, timeline: Timeline) -> anyhow::Result<Outcome> {
    let plan = Plan::draw(seed);
    let mut world = Closings {
        plan,
        random: StdRng::seed_from_u64(seed),
        timeline,
        began: Instant::now(),
        now: 0,
        processes: BTreeMap::new(),
        events: BTreeMap::new(),
        last: BTreeMap::new(),
        count: 0,
        checker: ClosedOnce::default(),
        outcome: Outcome { runs: 1, ..Outcome::default() },
    };
    for host in 0..plan.nodes {
        let address = match plan.one_address {
            true => SocketAddrV4::new(Ipv4Addr::LOCALHOST, 1236),
            false => SocketAddrV4::new(Ipv4Addr::new(10, 0, 0, host as u8), 1236),
        };
        world.start(address);
    }
    while world.now < plan.faulty_ms + REST_MS {
        world.now += STEP_MS;
        world.step()?;
    }
    world.checker.check()?;
    let Closings { mut outcome, timeline, now, .. } = world;
    (outcome.virtual_ms, outcome.fingerprint) = (now, timeline.fingerprint());
    Ok(outcome)
}

impl Closings {
    fn step(&mut self) -> anyhow::Result<()> {
        if self.now < self.plan.faulty_ms && self.happens_every(self.plan.fault_every_ms) {
            self.cause_fault();
        }
        while let Some(entry) = self.events.first_entry().filter(|entry| entry.key().0 <= self.now)
        {
            let place = *entry.key();
            let event = entry.remove();
            self.handle(event, place);
        }
        let ids: Vec<Incarnation> = self.processes.keys().copied().collect();
        for id in ids {
            self.act(id)?;
        }
        Ok(())
    }

    fn happens_every(&mut self, pause_ms: u64) -> bool {
        self.random.random_range(0..pause_ms) < STEP_MS
    }

    fn tell(&self, event: std::fmt::Arguments<'_>) {
        self.timeline.tell(self.now, event);
    }

    /// Lets something happen later, behind everything that is on the same way.
    fn later(&mut self, way: (Incarnation, Incarnation, bool), at: u64, event: Event) {
        let last = self.last.entry(way).or_default();
        *last = at.max(*last);
        self.count += 1;
        self.events.insert((*last, self.count), event);
    }

    fn handle(&mut self, event: Event, (when, number): (u64, u64)) {
        if let Event::Letter { to: at, .. } | Event::Sight { at, .. } = &event
            && let Some(process) = self.processes.get(at)
        {
            // A node that stood still doesn't believe what it sees at first.
            let doubts = process.stopped_until > 0 && matches!(event, Event::Sight { .. });
            let ready = process.stopped_until + if doubts { 300 } else { 0 };
            if ready > when {
                self.events.insert((ready, number), event);
                return;
            }
        }
        match event {
            Event::Start(address) => self.start(address),
            Event::End(id) => self.kill(id),
            Event::Sight { at, of, sight } => {
                let Some(process) = self.processes.get_mut(&at) else { return };
                match sight {
                    Sight::Here(node) => _ = process.view.nodes.insert(of, node),
                    Sight::Missing => _ = process.view.nodes.remove(&of),
                    Sight::Dead => {
                        process.view.nodes.remove(&of);
                        process.view.dead.insert(of);
                    }
                }
            }
            Event::Letter { from, to, number, content } => self.deliver(from, to, number, content),
        }
    }

    fn deliver(&mut self, from: Incarnation, to: Incarnation, number: u64, content: Content) {
        let Some(process) = self.processes.get_mut(&to) else { return };
        let answer = match content {
            Content::Report(report) => process.keeper.hear(from, report),
            Content::Died(dead, turn) => {
                let lets = process.keeper.lets_tell(dead, turn);
                let answer = if lets { "lets" } else { "doesn't let" };
                self.tell(format_args!("{to:?} {answer} {from:?} tell of {dead:?}"));
                self.outcome.mark("refused to tell of a dead node", u64::from(!lets));
                match lets {
                    true => self.checker.hand_over(dead, to, from),
                    false => self.checker.hand_over(dead, from, to),
                }
                lets
            }
            Content::Answer(of, yes) => {
                if let Some((keeper, at)) = process.answered(of, yes, self.now) {
                    if self.checker.keeper(to) != Some(keeper) {
                        self.tell(format_args!("{keeper:?} knows the clients of {to:?}"));
                    }
                    self.checker.entrust(to, keeper, at);
                    let stands = |it: &Process| it.stopped_until > self.now;
                    if self.processes.get(&keeper).is_none_or(stands) {
                        self.checker.lose(keeper);
                    }
                }
                return;
            }
        };
        self.send(to, from, Content::Answer(number, answer));
    }

    /// Returns the letter's number.
    fn send(&mut self, from: Incarnation, to: Incarnation, content: Content) -> u64 {
        let Plan { latency_ms, loss, late, .. } = self.plan;
        let is_late = self.random.random_range(0..100) < late;
        let way = self.random.random_range(0..if is_late { 2_000 } else { latency_ms });
        self.count += 1;
        let number = self.count;
        if self.random.random_range(0..100) >= loss {
            let letter = Event::Letter { from, to, number, content };
            self.later((from, to, false), self.now + way, letter);
        }
        number
    }

    /// Lets a process do what is due.
    fn act(&mut self, id: Incarnation) -> anyhow::Result<()> {
        let now = self.now;
        let runs = |it: &&mut Process| it.stopped_until <= now;
        let Some(process) = self.processes.get_mut(&id).filter(runs) else { return Ok(()) };
        let may_die = now < self.plan.faulty_ms && !process.leaves;
        if let Some((to, report)) = process.report(now) {
            // Two nodes know the clients now, and one of them is to forget them.
            let is_farewell = !report.whole && report.here.is_empty() && report.gone.is_empty();
            if is_farewell && may_die && self.random.random_bool(0.2) {
                self.outcome.mark("crash with two keepers", 1);
                self.kill(id);
                return Ok(());
            }
            let whole = report.whole;
            let number = self.send(id, to, Content::Report(report));
            if let Some(process) = self.processes.get_mut(&id) {
                process.reported = Some(Sent { number, to, at: now, whole });
            }
        }
        self.move_clients(id);
        if now.is_multiple_of(LOOK_MS) { self.look(id) } else { Ok(()) }
    }

    /// Lets a process look for dead nodes.
    fn look(&mut self, id: Incarnation) -> anyhow::Result<()> {
        let at = self.began + Duration::from_millis(self.now);
        let Some(process) = self.processes.get_mut(&id) else { return Ok(()) };
        for (dead, step) in process.keeper.look(&process.view, id, at) {
            match step {
                KeeperStep::Wait => {}
                KeeperStep::Ask(nodes, turn) => {
                    for node in nodes {
                        let number = self.send(id, node, Content::Died(dead, turn));
                        if let Some(process) = self.processes.get_mut(&id) {
                            process.asked.insert(number, (node, dead));
                        }
                    }
                }
                KeeperStep::Tell(_, clients) => {
                    self.tell(format_args!(
                        "{id:?} tells of {} clients of {dead:?}",
                        clients.len()
                    ));
                    self.outcome.mark("closed for a dead node", clients.len() as u64);
                    for known in clients {
                        self.checker.tell(id, known.client, self.now)?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Clients come and go, and get other sessions.
    fn move_clients(&mut self, id: Incarnation) {
        self.count += 1;
        let (draw, number, now) = (self.random.random_range(0..100), self.count as u32, self.now);
        let Some(process) = self.processes.get_mut(&id) else { return };
        let Process { clients, telling, leaves, .. } = process;
        let changed = match draw {
            0..3 if !*leaves => {
                let from = SocketAddrV4::new(Ipv4Addr::LOCALHOST, 5).into();
                let known = KeptClient { client: number, port: 8282, from, session: "".into() };
                clients.insert(number, known);
                self.checker.come(number, id, now);
                number
            }
            // A leaving node closes its clients soon.
            _ if *leaves || (3..5).contains(&draw) => match clients.pop_first() {
                Some((client, _)) => {
                    self.checker.close(client, now);
                    client
                }
                None => return,
            },
            5..8 => match clients.iter_mut().next() {
                Some((client, known)) => {
                    known.session = now.to_be_bytes().to_vec().into();
                    *client
                }
                None => return,
            },
            _ => return,
        };
        telling.note(changed);
    }
}
