//! The world of a run of the cores: one thread, one clock and one seeded generator. It has nodes, each with a
//! view of its own, and their clients. After a phase with faults comes a quiet one, in which everything must
//! settle.
//!
//! This file has the queue of what is due, and the course of a run. [`nodes`]: their life, what they are told
//! and what they do. [`growth`]: what a cluster costs. [`faults`]: what goes wrong. [`crashes`]: when nodes
//! die. [`blackouts`]: when all lose their power. [`disks`]: what is written to their disks. [`traffic`]: what clients
//! do. [`told`]: what clients are told. [`people`]: users who come and go. [`backend`]: who is told of them.
//! [`removals`]: histories that are removed. [`sharing`]: processes that share values. [`isolation`]: nodes that are cut
//! off alone. [`splits`]: parts of the network. [`majority`]: which part may serve. [`observer`]: which parts did.
//! [`disruptions`]: random splits and pauses. [`recorded`] and [`sessions`]: histories of values.
//! [`scripted`]: a run whose faults a plan dictates. [`timeline`]: the log of a run.
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::fmt;

use anyhow::Context as _;
use orbweb::delivery::core::{Core, Settings};
use orbweb::delivery::event::{Event, TICK_MS};
use orbweb::ownership::attendance::Sessions;
use orbweb::ownership::placement::Placement;
use orbweb::ownership::serving::Serving;
use orbweb::protocol::channel::{Channel, ChannelOptions};
use orbweb::protocol::ids::{ClientId, Incarnation, Slot};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use crate::checkers::attendance::{OFFLINE_AFTER_MS, OFFLINE_SOON_MS};
use crate::checkers::holders::Made;
use crate::checkers::names::Names;
use crate::checkers::promises::Promises;
use crate::checkers::released::Released;
use crate::checkers::{bounds, converged, kept, present};
use crate::clients::{BRIEF, Clients, FLEETING, STREAM};
use crate::membership::{Seen, outlook};
use crate::network::{Flight, Harm, Network};
use crate::options::Swarm;
use crate::outcome::Outcome;
use crate::scenario::Scenario;

mod backend;
mod blackouts;
mod crashes;
mod disks;
mod disruptions;
mod faults;
pub(crate) mod growth;
mod isolation;
mod majority;
mod memory;
mod nodes;
mod observer;
mod people;
mod recorded;
mod removals;
pub(crate) mod scripted;
mod sessions;
mod sharing;
mod splits;
pub(crate) mod timeline;
mod told;
mod traffic;

use blackouts::Power;
use crashes::{Amid, RESTART_MS};
use disks::Disks;
use growth::Sent;
use nodes::Node;
use observer::Observer;
use splits::Parts;
use timeline::Timeline;

/// After the faults, everything must be where it belongs within this time: ten intervals of gossip, and 5 s.
const SETTLED_MS: u64 = 6_000;
/// How long before that time the checks begin, and how often they are repeated.
const CONVERGING_MS: u64 = 1_000;
const CONVERGED_LOOK_MS: u64 = 200;
/// How long a run goes on after the faults, so that unfinished work shows.
const QUIET_MS: u64 = 9_000;
/// The same if users are watched: by then, users who are away are offline, and their watchers know it.
const QUIET_WITH_PEOPLE_MS: u64 = 16_000;
/// How long before the end clients ask for presence.
const PRESENCE_MS: u64 = 1_500;
/// Publications for each change of a user's record.
const CHANGE_EVERY: u64 = 4;
/// How often to compare what nodes hold with what they held before.
const LOOK_MS: u64 = 2_000;
/// A node checks every so many ticks whether it may serve.
const LOOK_TICKS: u64 = 2;
/// So long after a fault, only slow timers still run. Nodes then tick rarely, which makes long waits cheap.
const CALM_AFTER_MS: u64 = 20_000;
const CALM_TICK_MS: u64 = 1_000;

enum Due {
    Tick(Incarnation),
    Arrive(Flight),
    /// A node learns of another's state.
    Learn {
        by: Incarnation,
        seen: Seen,
    },
    Publish,
    /// A client publishes again with the same idempotency key.
    Repeat {
        channel: Channel,
        payload: u64,
    },
    ChangeUser,
    RemoveSome,
    Share,
    /// A process of this node wants a lock.
    Acquire(Incarnation, usize),
    /// The holder of a lock, by its token, releases it.
    Release(usize, u64),
    StartWorkers,
    UseSession,
    Disrupt,
    /// From now on, nodes tick at this interval.
    TickEvery(u64),
    Isolate,
    Rejoin(Incarnation),
    Person(usize),
    Read,
    Crash,
    CrashAmid(Amid, Incarnation),
    Restart(usize),
    Move,
    Suspect,
    SuspectMore,
    Roam,
    Resubscribe(ClientId),
    JoinTimeout(Incarnation),
    Cut,
    Mend(Incarnation, Incarnation),
    Pause,
    Resume(Incarnation),
    Unsee(Incarnation, Incarnation),
    /// A node finds out whether it hears another one.
    Notice(Incarnation, Incarnation),
    Observe,
    LinksEnd(Incarnation),
    LinksBegin(Incarnation),
    LookAtHoldings,
    /// A node writes to its disk, as it does from time to time, or because something waits for that.
    Sync(Incarnation),
    Write(Incarnation),
    /// The disk has a batch for which the node waits.
    Stored(Incarnation, u64),
    Blackout,
    PowerLoss(usize, u8),
    PowerOn(usize),
    Recover(usize),
    /// The operator's backend answers a node.
    Confirm(Incarnation, Slot, u64),
}

/// See the module.
pub(crate) struct World {
    swarm: Swarm,
    random: StdRng,
    now: u64,
    order: u64,
    due: BinaryHeap<Reverse<(u64, u64)>>,
    what: BTreeMap<(u64, u64), Due>,
    nodes: BTreeMap<Incarnation, Node>,
    network: Network,
    sent: Sent,
    /// Whether to check each step of each node. Off where the cost of a step is measured: there, [`growth`] says what
    /// nodes learn.
    checks: bool,
    /// Whether syncs fail at times, and disks are read again and compared.
    checks_disks: bool,
    /// The time between two ticks of a node. It is longer than usual while a fault lasts for minutes.
    tick_ms: u64,
    clients: Clients,
    /// The channels that outlast the run.
    channels: BTreeMap<Slot, Vec<Channel>>,
    promises: Promises,
    names: Names,
    made: Made,
    released: Released,
    /// The node whose answer is being handled; none if a node answers its own client.
    answerer: Option<Incarnation>,
    /// Nodes that died, and when.
    dead: Vec<(u64, Incarnation, Core)>,
    /// Nodes that are mute or deaf for ever.
    outcasts: BTreeSet<Incarnation>,
    /// Nodes that are cut off from all others, and run.
    alone: BTreeSet<Incarnation>,
    parts: Parts,
    observer: Observer,
    /// How many nodes have died since all copies were there.
    missing: u8,
    /// The work amid which a second node may die while a copy is missing.
    worst: Option<Amid>,
    /// The living node that was last taken for dead.
    doubted: Option<Incarnation>,
    timeline: Timeline,
    outcome: Outcome,
    quiet: bool,
    /// Whether nodes run out of memory from time to time.
    runs_out: bool,
    /// When a node last started or was removed.
    last_change: u64,
    power: Power,
    disks: Disks,
}

impl World {
    pub(crate) fn new(swarm: Swarm, seed: u64, timeline: Timeline) -> Self {
        let mut channels: BTreeMap<Slot, Vec<Channel>> = BTreeMap::new();
        for channel in all_channels(&swarm).into_iter().filter(is_lasting) {
            channels.entry(channel.slot(swarm.slots)).or_default().push(channel);
        }
        Self {
            random: StdRng::seed_from_u64(seed),
            now: 1,
            order: 0,
            due: BinaryHeap::new(),
            what: BTreeMap::new(),
            nodes: BTreeMap::new(),
            network: Network::new(swarm),
            sent: Sent::default(),
            checks: true,
            checks_disks: true,
            tick_ms: TICK_MS,
            clients: Clients::default(),
            channels,
            promises: Promises::default(),
            names: Names::default(),
            made: Made::default(),
            released: Released::default(),
            answerer: None,
            dead: Vec::new(),
            outcasts: BTreeSet::new(),
            alone: BTreeSet::new(),
            parts: Parts::default(),
            observer: Observer::default(),
            missing: 0,
            worst: None,
            doubted: None,
            timeline,
            outcome: Outcome { runs: 1, ..Outcome::default() },
            quiet: false,
            // In `moves` no publication may fail, and a full node refuses some.
            runs_out: memory::runs_out(seed) && swarm.scenario != Scenario::Moves,
            last_change: 0,
            power: Power::default(),
            disks: Disks::default(),
            swarm,
        }
    }

    pub(crate) fn run(mut self) -> anyhow::Result<Outcome> {
        for number in 0..self.swarm.nodes {
            self.start(number, number == 0)?;
        }
        for channel in all_channels(&self.swarm) {
            for _ in 0..2 {
                self.add_subscriber(&channel)?;
            }
        }
        self.meet_people();
        let traffic = match self.swarm.share_every_ms {
            0 => vec![Due::Publish, Due::ChangeUser, Due::RemoveSome],
            _ => vec![Due::Share, Due::StartWorkers],
        };
        traffic.into_iter().for_each(|due| self.plan(due, 400));
        self.plan(Due::LookAtHoldings, LOOK_MS);
        self.plan_fault(self.swarm.read_every_ms, Due::Read);
        self.plan_fault(self.swarm.crash_every_ms, Due::Crash);
        self.plan_fault(self.swarm.move_every_ms, Due::Move);
        self.plan_fault(self.swarm.suspect_every_ms, Due::Suspect);
        self.plan_fault(self.swarm.roam_every_ms, Due::Roam);
        self.plan_fault(self.swarm.cut_every_ms, Due::Cut);
        self.plan_fault(self.swarm.pause_every_ms, Due::Pause);
        self.plan_fault(self.swarm.isolate_every_ms, Due::Isolate);
        if self.swarm.splits {
            self.plan(Due::Observe, 0);
            self.plan(Due::UseSession, 400);
            self.plan(Due::Disrupt, disruptions::FIRST_MS);
        }
        if self.has_disks() {
            self.plan(Due::Blackout, 2_000);
        }
        self.advance(self.swarm.faulty_ms)?;
        self.settle()?;
        self.await_converged()?;
        self.advance(self.end() - PRESENCE_MS)?;
        self.ask_presence()?;
        self.ask_status()?;
        self.read_sessions()?;
        self.advance(self.end())?;
        self.check_end()?;
        self.outcome.virtual_ms = self.now;
        self.outcome.acknowledged = self.clients.acknowledged_count();
        self.outcome.failed = self.clients.failed;
        self.outcome.mark("repeated by key", self.clients.repeated);
        self.outcome.mark("position recovered", self.clients.recovered);
        self.outcome.mark("subscribed and published in one breath", self.clients.own_count());
        self.outcome.mark("position not recovered", self.clients.unrecovered);
        let Harm { lost, twice, overtook } = self.network.harm();
        self.outcome.mark("frame lost", lost);
        self.outcome.mark("frame twice", twice);
        self.outcome.mark("frame overtook others", overtook);
        self.outcome.fingerprint = self.timeline.fingerprint();
        Ok(self.outcome)
    }

    /// When the last fault has ended: nodes that died are back, and leaving nodes are gone. Others may wait
    /// for such a node for as long as any node counts on it. Workers of queues go on for longer.
    fn calm_at(&self) -> u64 {
        let working_on = if self.swarm.share_every_ms > 0 { sharing::WORKING_ON_MS } else { 0 };
        self.last_change.max(self.swarm.faulty_ms + working_on)
    }

    /// When the run ends.
    fn end(&self) -> u64 {
        let watched = self.swarm.people > 0;
        self.calm_at() + if watched { QUIET_WITH_PEOPLE_MS } else { QUIET_MS }
    }

    fn settings(&self, copies: u8) -> Settings {
        let strict = self.swarm.scenario.is_strict();
        let offline_after_ms = if strict { OFFLINE_AFTER_MS } else { OFFLINE_SOON_MS };
        let sessions = Sessions { offline_after_ms, ttl_ms: 120_000 };
        Settings { slots: self.swarm.slots, copies, sessions }
    }

    fn plan(&mut self, what: Due, in_ms: u64) {
        self.plan_at(what, self.now + in_ms);
    }

    fn plan_at(&mut self, what: Due, at: u64) {
        self.order += 1;
        self.due.push(Reverse((at, self.order)));
        self.what.insert((at, self.order), what);
    }

    fn plan_fault(&mut self, every_ms: u64, what: Due) {
        if every_ms > 0 && !self.quiet {
            let wait = self.random.random_range(every_ms / 2..every_ms * 3 / 2);
            self.plan(what, wait);
        }
    }

    /// The time until clients act again. They slow down while ticks are rare.
    fn paced(&self, usual_ms: u64) -> u64 {
        if self.tick_ms == TICK_MS { usual_ms } else { self.tick_ms }
    }

    fn log(&self, event: impl fmt::Display) {
        self.timeline.tell(self.now, event);
    }

    fn advance(&mut self, until: u64) -> anyhow::Result<()> {
        while let Some(Reverse(key)) = self.due.peek().copied() {
            if key.0 > until {
                break;
            }
            self.due.pop();
            self.now = key.0;
            if let Some(what) = self.what.remove(&key) {
                self.happen(what).with_context(|| format!("at {} ms", self.now))?;
            }
        }
        self.now = until;
        Ok(())
    }

    fn happen(&mut self, what: Due) -> anyhow::Result<()> {
        match what {
            Due::Tick(node) => self.tick(node),
            Due::Arrive(flight) => self.arrive(&flight),
            Due::Learn { by, seen } => self.learn(by, seen),
            Due::Repeat { channel, payload } => self.repeat(channel, payload),
            Due::Resubscribe(client) => self.subscribe(client),
            Due::Person(person) => self.person(person),
            Due::JoinTimeout(node) => self.turn_up(node),
            Due::Mend(from, to) if !self.network.cuts().contains(&(from, to)) => Ok(()),
            Due::Mend(from, to) => self.mend(from, to),
            Due::Resume(node) => self.resume(node),
            Due::Unsee(by, whom) => self.unsee(by, whom),
            Due::Notice(by, whom) => self.notice(by, whom),
            Due::Observe => {
                self.observe_copies();
                Ok(())
            }
            Due::TickEvery(ms) => {
                self.tick_ms = ms;
                Ok(())
            }
            Due::LinksEnd(node) => {
                self.links_end(node);
                Ok(())
            }
            Due::LinksBegin(node) => self.links_begin(node),
            Due::Confirm(node, slot, number) => self.confirm(node, slot, number),
            Due::LookAtHoldings => self.look_at_holdings(),
            Due::Sync(node) => self.sync(node),
            Due::Write(node) => self.write(node),
            Due::Stored(node, batch) => self.stored(node, batch),
            Due::PowerOn(number) => self.power_on(number),
            Due::Recover(number) => self.recover(number),
            Due::StartWorkers => self.start_workers(),
            Due::Rejoin(node) => self.rejoin(node),
            // Links refuse a second node of the same name, but they aren't simulated here.
            Due::Restart(number) if self.nodes.values().any(|node| node.number == number) => Ok(()),
            Due::Restart(number) => {
                self.outcome.mark("restart", 1);
                self.start(number, false).map(drop)
            }
            // The rest starts something new, which mustn't happen in the quiet phase.
            _ if self.quiet => Ok(()),
            Due::Publish => {
                self.plan(Due::Publish, self.swarm.publish_every_ms);
                self.publish()
            }
            Due::ChangeUser => {
                self.plan(Due::ChangeUser, self.swarm.publish_every_ms * CHANGE_EVERY);
                self.change_user()
            }
            Due::RemoveSome => self.remove_some(),
            Due::Share => self.share(),
            Due::UseSession => self.use_session(),
            Due::Disrupt => self.disrupt(),
            Due::Acquire(node, lock) => self.acquire_again(node, lock),
            Due::Release(lock, token) => self.release(lock, token),
            Due::Isolate => {
                self.isolate_some();
                Ok(())
            }
            Due::Read => {
                self.plan_fault(self.swarm.read_every_ms, Due::Read);
                self.read()
            }
            Due::Blackout => self.blackout(),
            Due::PowerLoss(chosen, fate) => self.lose_power(chosen, fate),
            Due::Crash => self.crash(),
            Due::CrashAmid(amid, node) => self.crash_amid(amid, node),
            Due::Move => {
                self.plan_fault(self.swarm.move_every_ms, Due::Move);
                self.move_one()
            }
            Due::Suspect => {
                self.plan_fault(self.swarm.suspect_every_ms, Due::Suspect);
                self.suspect()
            }
            Due::SuspectMore => self.suspect(),
            Due::Roam => {
                self.plan_fault(self.swarm.roam_every_ms, Due::Roam);
                self.roam()
            }
            Due::Cut => {
                self.plan_fault(self.swarm.cut_every_ms, Due::Cut);
                self.cut();
                Ok(())
            }
            Due::Pause => {
                self.plan_fault(self.swarm.pause_every_ms, Due::Pause);
                self.pause();
                Ok(())
            }
        }
    }

    fn arrive(&mut self, flight: &Flight) -> anyhow::Result<()> {
        self.timeline.frame(self.now, flight);
        let (from, frames) = (flight.from, vec![flight.frame()?]);
        self.tell(flight.to, Event::Frames { from, frames })
    }

    fn tick(&mut self, node: Incarnation) -> anyhow::Result<()> {
        let Some(ticking) = self.nodes.get_mut(&node) else { return Ok(()) };
        ticking.ticks += 1;
        let looks = ticking.ticks.is_multiple_of(LOOK_TICKS);
        self.plan(Due::Tick(node), self.tick_ms);
        self.tell(node, Event::Tick)?;
        if !looks {
            return Ok(());
        }
        self.limit_memory(node)?;
        self.look(node, false)
    }

    fn look_at_holdings(&mut self) -> anyhow::Result<()> {
        self.plan(Due::LookAtHoldings, LOOK_MS);
        for (node, watched) in &self.nodes {
            self.released.check(*node, &watched.core, self.swarm.slots, self.now)?;
            bounds::check(*node, &watched.core)?;
            let holdings = (0..self.swarm.slots).map(Slot);
            let mut holdings = holdings.filter_map(|slot| watched.core.ownership().holding(slot));
            let weighed = holdings.all(|holding| holding.is_weighed());
            anyhow::ensure!(weighed, "I10: {node:?} doesn't know how much it holds");
        }
        Ok(())
    }

    /// Waits until everything is where it belongs, and fails if that takes too long. Later it needn't be so
    /// at each moment: for example, a user who has been away for long enough is still called offline.
    fn await_converged(&mut self) -> anyhow::Result<()> {
        self.advance(self.swarm.faulty_ms + RESTART_MS)?;
        let until = self.calm_at() + SETTLED_MS;
        self.advance(until - CONVERGING_MS)?;
        self.converge_until(until).with_context(|| format!("{SETTLED_MS} ms after faults stopped"))
    }

    /// Runs until the nodes have converged, and fails if they haven't by this time.
    fn converge_until(&mut self, until: u64) -> anyhow::Result<()> {
        while self.now < until && self.check_converged().is_err() {
            self.advance(self.now + CONVERGED_LOOK_MS)?;
        }
        self.check_converged()
    }

    /// Whether every slot is where it belongs, with its copies.
    fn check_converged(&self) -> anyhow::Result<()> {
        let last = outlook(&self.truth(), self.swarm.slots, Serving::Full);
        let placement: &Placement = &last.placement;
        converged::check(&self.heard(), placement, self.swarm.slots, last.copies)
    }

    /// The nodes that are neither mute nor deaf for ever.
    fn heard(&self) -> Vec<(Incarnation, &Core)> {
        let heard = self.nodes.iter().filter(|(node, _)| !self.outcasts.contains(node));
        heard.map(|(node, n)| (*node, &n.core)).collect()
    }

    fn check_end(&mut self) -> anyhow::Result<()> {
        // An owner may have begun a change of its own a moment ago, such as forgetting a gateway.
        self.converge_until(self.now + CONVERGING_MS)?;
        self.check_sessions()?;
        self.check_shared()?;
        if let Some(((node, _), asked)) = self.clients.waiting.first_key_value() {
            anyhow::bail!("I1: {node} never answered {asked:?}");
        }
        let nodes = self.heard();
        converged::check_home(&nodes)?;
        present::check(&self.clients)?;
        // A node that nobody reaches for ever also goes on telling the backend what it sees.
        if self.outcasts.is_empty() {
            for (number, person) in self.clients.people.iter().enumerate() {
                let (home, strict) = (people::home(number), self.swarm.scenario.is_strict());
                person.check_heard(home.as_str())?;
                if home.inbox_user().is_some() {
                    person.connections.check_end(home.as_str(), strict)?;
                }
            }
            self.check_reported()?;
        }
        let streams = kept::check_kept(&nodes, &self.clients, self.swarm.slots)?;
        let split = !self.swarm.scenario.is_strict() && !self.has_disks();
        self.clients.writes.check(&nodes, self.swarm.slots, split)?;
        self.clients.removals.check(&nodes, self.swarm.slots, split)?;
        if self.swarm.scenario.is_strict() {
            kept::check_seen(&streams, &self.clients)?;
            kept::check_in_order(&streams, &self.clients)?;
            kept::check_brief(&self.clients)?;
            let unrecovered = self.clients.unrecovered;
            anyhow::ensure!(unrecovered == 0, "I1: {unrecovered} positions were not recovered");
        }
        if self.swarm.scenario != Scenario::Chaos {
            // No node dies as the last one that holds something acknowledged.
            kept::check_delivered(&self.clients)?;
        }
        if self.has_disks() {
            self.check_power(&streams)?;
        }
        self.names.check_order(&self.clients.sent_by)?;
        if self.swarm.scenario.is_strict() && self.swarm.pause_every_ms == 0 {
            kept::check_sender_order(&self.clients)?;
        }
        if self.swarm.scenario == Scenario::Moves {
            let failed = self.clients.failed;
            anyhow::ensure!(failed == 0, "I1: {failed} publishes failed");
            // This holds only where no request is sent twice.
            kept::check_own(&self.clients)?;
        }
        Ok(())
    }
}

/// The channels of a run: those that outlast it, and those that are soon forgotten.
fn all_channels(swarm: &Swarm) -> Vec<Channel> {
    let lasting = (0..swarm.channels).map(|number| format!("c{number}"));
    let names = lasting.chain((0..swarm.brief).map(|number| format!("b{number}")));
    let names = names.chain((0..swarm.fleeting).map(|number| format!("x{number}")));
    names.map(|name| Channel::parse(&name).expect("a short name is allowed")).collect()
}

/// Whether a channel's stream keeps all publications of a run.
fn is_lasting(channel: &Channel) -> bool {
    channel.as_str().starts_with('c')
}

/// Whether a channel is as busy as the lasting ones, and keeps little.
fn is_brief(channel: &Channel) -> bool {
    channel.as_str().starts_with('b')
}

fn is_fleeting(channel: &Channel) -> bool {
    channel.as_str().starts_with('x')
}

fn options(channel: &Channel) -> ChannelOptions {
    match channel {
        _ if is_fleeting(channel) => FLEETING,
        _ if is_brief(channel) => BRIEF,
        _ if channel.status_user().is_some() || people::is_visited(channel) => {
            ChannelOptions::default()
        }
        _ => STREAM,
    }
}
