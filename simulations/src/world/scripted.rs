//! Runs a plan on a cluster with one slot: the cluster forms, the steps follow each other, all faults end, and every
//! node reads. [`crate::plans`] makes the plans, says what clients do, and judges what they saw.
use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, ensure};

use orbweb::delivery::event::{Event, TICK_MS};
use orbweb::ownership::serving::Serving;
use orbweb::protocol::ids::{Incarnation, Slot};

use super::observer::SlotRecord;
use super::splits::Parts;
use super::timeline::Timeline;
use super::{CALM_AFTER_MS, CALM_TICK_MS, Due, World};
use crate::checkers::linearizable::ValueHistory;
use crate::disk::Disk;
use crate::membership::{State, outlook};
use crate::options::Swarm;
use crate::plans::plan::{Fault, Plan, Step};
use crate::plans::workload::{self, Invocation, MOMENTS_MS, Side};

/// The nodes have joined within this time, and are the stable membership within the next.
const JOINED_MS: u64 = 4_000;
const STABLE_MS: u64 = 11_000;
/// Time for a request in a healthy cluster.
const REQUEST_MS: u64 = 500;
/// A node that has exited starts again after this time, unless it is held down.
const RESTART_MS: u64 = 1_000;
/// A node that leaves exits after this time, even if nobody has taken its slots.
const DRAIN_MS: u64 = 3_000;
/// How often to look for nodes that must start or exit.
const SUPERVISE_MS: u64 = 100;
/// After the faults, clients try so many times, with this pause, until each of their requests succeeds.
const TRIES: usize = 8;
const TRY_MS: u64 = 5_000;

/// The histories of a run's clients, and the promises that apply to them.
pub(crate) struct Observation {
    pub(crate) histories: BTreeMap<usize, ValueHistory>,
    pub(crate) slot: SlotRecord,
    pub(crate) small_part_served: Option<String>,
    /// Whether all requests succeeded in the end.
    pub(crate) is_available: bool,
    /// When clients began their last requests.
    pub(crate) last_try: u64,
}

/// A world whose faults a plan dictates. Nodes are named by their numbers.
struct ScriptedWorld {
    world: World,
    /// The nodes in the order of the slot's preference list, before the first fault.
    roles: Vec<usize>,
    /// Nodes that stay down until their fault ends.
    held_down: BTreeSet<usize>,
    /// Nodes that don't run, and when they exited.
    exited: BTreeMap<usize, u64>,
    /// Nodes that leave, and since when.
    leaving: BTreeMap<Incarnation, (usize, u64)>,
}

/// Runs a plan. Fails only if the cluster doesn't form, or a check of single nodes fails.
pub(crate) fn run(plan: &Plan, seed: u64, timeline: Timeline) -> anyhow::Result<Observation> {
    let world = World::new(Swarm::for_plan(plan.cluster), seed, timeline);
    let world = World { runs_out: false, checks_disks: false, ..world };
    let (roles, held_down, exited, leaving) = Default::default();
    let mut scripted = ScriptedWorld { world, roles, held_down, exited, leaving };
    scripted.form()?;
    for (number, step) in plan.steps.iter().enumerate() {
        scripted.step(number, step).with_context(|| format!("in step {number}"))?;
    }
    scripted.finish(plan.steps.len())
}

impl ScriptedWorld {
    fn form(&mut self) -> anyhow::Result<()> {
        for number in 0..self.world.swarm.nodes {
            self.world.start(number, number == 0)?;
        }
        self.world.plan(Due::Observe, 0);
        self.pass(JOINED_MS)?;
        self.pass_calmly(STABLE_MS)?;
        ensure!(self.world.is_whole(), "I8: the cluster hasn't formed");
        let mut rest = self.world.truth();
        while let Some(home) = outlook(&rest, 1, Serving::Full).placement.home(Slot(0)) {
            let role = char::from(b'a' + self.roles.len() as u8);
            self.world.log(format_args!("{role} is {}", self.world.nodes[&home].id));
            self.roles.push(self.world.nodes[&home].number);
            rest.retain(|seen| seen.id.incarnation != home);
        }
        self.invoke(self.roles[0], workload::opening())?;
        self.pass(REQUEST_MS)?;
        ensure!(self.has_succeeded_since(0), "I18: a healthy cluster refuses values");
        Ok(())
    }

    fn step(&mut self, number: usize, step: &Step) -> anyhow::Result<()> {
        self.world.log(format_args!("step {number}: {step}"));
        let began = self.world.now;
        let faulty: Vec<usize> = step.roles.iter().map(|role| self.roles[*role]).collect();
        self.prepare(step, &faulty)?;
        for moment in MOMENTS_MS.into_iter().filter(|moment| *moment < step.wait_ms) {
            self.pass(began + moment - self.world.now)?;
            for (side, node) in self.writers(&faulty) {
                self.invoke(node, workload::writes(number, step.writers, side, moment))?;
            }
            if moment == 0 {
                faulty.iter().try_for_each(|node| self.strike(step.fault, *node))?;
            }
            for node in self.roles.clone() {
                self.invoke(node, workload::reads(moment))?;
            }
        }
        self.pass(began + step.wait_ms.min(CALM_AFTER_MS) - self.world.now)?;
        self.pass_calmly(step.wait_ms.saturating_sub(CALM_AFTER_MS))
    }

    /// Ends the faults that a step replaces, and makes its cut. So its first writes meet a cut that nobody has noticed.
    fn prepare(&mut self, step: &Step, faulty: &[usize]) -> anyhow::Result<()> {
        let mut parts = if step.overlaps { self.world.parts.clone() } else { Parts::default() };
        match step.fault {
            Fault::Cut => parts.cut_off(faulty),
            Fault::Isolate => faulty.chunks(1).for_each(|node| parts.cut_off(node)),
            _ => {}
        }
        self.world.split(parts)?;
        if step.overlaps { Ok(()) } else { self.revive() }
    }

    /// Resumes the paused nodes, and starts those that are down.
    fn revive(&mut self) -> anyhow::Result<()> {
        self.world.resume_all()?;
        self.held_down.clear();
        self.supervise()
    }

    /// The first running node among the faulty ones, and the first among the others.
    fn writers(&self, faulty: &[usize]) -> Vec<(Side, usize)> {
        let runs = |number: &usize| self.node(*number).is_some();
        let is_awake = |number: &usize| {
            self.node(*number).is_some_and(|node| self.world.nodes[&node].paused.is_none())
        };
        let inside = faulty.iter().copied().find(runs);
        let others = self.roles.iter().copied().filter(|it| !faulty.contains(it) && is_awake(it));
        // Earlier faults may have cut off some of the others, too.
        let outside = others.min_by_key(|number| self.world.parts.of(*number));
        let sides = [(Side::Inside, inside), (Side::Outside, outside)];
        sides.into_iter().filter_map(|(side, node)| Some((side, node?))).collect()
    }

    /// Causes a fault of a process.
    fn strike(&mut self, fault: Fault, number: usize) -> anyhow::Result<()> {
        match (fault, self.node(number)) {
            (Fault::Pause, Some(node)) => self.world.pause_until_resumed(node),
            (Fault::Restart, Some(node)) => self.leave(node, number)?,
            (Fault::Kill, _) => {
                self.kill(number);
                self.held_down.insert(number);
            }
            (Fault::Crash, _) => self.kill(number),
            (Fault::Wipe, _) => {
                self.kill(number);
                self.world.disks.all.insert(number, Disk::default());
                self.world.observe_wipe(number);
            }
            _ => {}
        }
        Ok(())
    }

    fn leave(&mut self, node: Incarnation, number: usize) -> anyhow::Result<()> {
        let leaver = self.world.nodes.get_mut(&node);
        let Some(leaver) = leaver.filter(|it| it.state == State::Up && it.paused.is_none()) else {
            return Ok(());
        };
        leaver.state = State::Leaving;
        self.leaving.insert(node, (number, self.world.now));
        self.world.spread(node, State::Leaving);
        self.world.tell(node, Event::Leave)
    }

    fn kill(&mut self, number: usize) {
        self.world.log(format_args!("n{number} exits"));
        if let Some(node) = self.node(number) {
            self.leaving.remove(&node);
            self.world.remove(node);
        }
        if self.world.has_disks() {
            self.world.power_off(number);
        }
        self.exited.insert(number, self.world.now);
    }

    /// Does what a supervisor of processes does: ends nodes that leave for too long, and starts those that have exited.
    fn supervise(&mut self) -> anyhow::Result<()> {
        for (node, (number, since)) in self.leaving.clone() {
            if !self.world.nodes.contains_key(&node) || self.world.now >= since + DRAIN_MS {
                self.leaving.remove(&node);
                self.kill(number);
            }
        }
        for (number, at) in self.exited.clone() {
            if self.world.now >= at + RESTART_MS && !self.held_down.contains(&number) {
                self.exited.remove(&number);
                match self.world.has_disks() {
                    true => self.world.power_on(number)?,
                    false => drop(self.world.start(number, false)?),
                }
            }
        }
        Ok(())
    }

    /// Ends all faults. Clients of all nodes try until they succeed twice in a row: a late merge may still change values.
    fn finish(mut self, steps: usize) -> anyhow::Result<Observation> {
        self.world.log("faults stop");
        self.world.split(Parts::default())?;
        self.revive()?;
        let (mut successes, mut last_try) = (0, 0);
        for _ in 0..TRIES {
            self.pass(TRY_MS - REQUEST_MS)?;
            last_try = self.world.now;
            for node in self.roles.clone() {
                self.invoke(node, workload::closing(steps))?;
            }
            self.pass(REQUEST_MS)?;
            let all_run = self.world.nodes.len() == self.roles.len();
            successes =
                if all_run && self.has_succeeded_since(last_try) { successes + 1 } else { 0 };
            if successes == 2 {
                break;
            }
        }
        let World { clients, mut observer, .. } = self.world;
        Ok(Observation {
            histories: clients.histories,
            slot: observer.slots.remove(&Slot(0)).unwrap_or_default(),
            small_part_served: observer.small_part_served,
            is_available: successes > 0,
            last_try,
        })
    }

    fn has_succeeded_since(&self, time: u64) -> bool {
        let calls = self.world.clients.histories.values().flat_map(ValueHistory::calls);
        calls.filter(|call| call.invoked >= time).all(|call| call.response().is_some())
    }

    fn invoke(&mut self, number: usize, invocations: Vec<Invocation>) -> anyhow::Result<()> {
        let Some(node) = self.node(number) else { return Ok(()) };
        let mut invocations = invocations.into_iter();
        invocations.try_for_each(|(history, operation)| self.world.invoke(node, history, operation))
    }

    fn node(&self, number: usize) -> Option<Incarnation> {
        self.world.nodes.iter().find(|(_, node)| node.number == number).map(|(node, _)| *node)
    }

    fn pass(&mut self, ms: u64) -> anyhow::Result<()> {
        let until = self.world.now + ms;
        while self.world.now < until {
            self.world.advance(until.min(self.world.now + SUPERVISE_MS))?;
            self.supervise()?;
        }
        Ok(())
    }

    /// Lets time pass with rare ticks. In the end, all nodes tick as usual again.
    fn pass_calmly(&mut self, ms: u64) -> anyhow::Result<()> {
        let usual_ms = ms.min(CALM_TICK_MS + REQUEST_MS);
        self.world.tick_ms = CALM_TICK_MS;
        self.pass(ms - usual_ms)?;
        self.world.tick_ms = TICK_MS;
        self.pass(usual_ms)
    }
}
