//! Runs a fault plan on a cluster with one slot: the cluster forms, the steps run in order, all faults end, and every
//! node reads. [`crate::world::plans`] generates the plans, defines the workload, and checks the results.
use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, ensure};

use orbweb_delivery::event::{Event, TICK_MS};
use orbweb_members::serving::Serving;
use orbweb_protocol::ids::{Incarnation, Slot};

use super::plan::{ClusterSpec, Fault, Plan, Step, Writers};
use super::progress::ProgressOracle;
use super::workload::{self, Invocation, OFFSETS_MS, Side};
use crate::scenario::Scenario;
use crate::world::config::RunConfig;
use crate::world::membership::{State, cluster_state};
use crate::world::observer::SlotObservation;
use crate::world::partitions::Sides;
use crate::world::{SLOW_TICK_MS, SLOW_TICKS_AFTER_MS, SimEvent, World};
use orbweb_slots::disk::SyncPolicy;
use simulator::disk::Disk;
use simulator::linearizable::ValueHistory;
use simulator::timeline::Timeline;

/// The nodes join within the first time, and become the stable membership within the second.
const JOIN_MS: u64 = 4_000;
const STABLE_MS: u64 = 11_000;
/// Time for a request in a healthy cluster.
const REQUEST_MS: u64 = 500;
/// A node that has exited restarts after this time, unless it is held down.
const RESTART_MS: u64 = 1_000;
/// A leaving node exits after this time, even if no node has taken over its slots.
const DRAIN_MS: u64 = 10_000;
/// A cluster has adapted to a fault after this time: it has detected it, and its timers have expired.
const ADAPTED_MS: u64 = 14_000;
/// A drain gets this long after the last fault.
const HANDOVER_MS: u64 = 7_000;
/// How long each run of a node in a crash loop lasts, with the time to restart it.
const LOOP_MS: u64 = 4_000;
/// Interval of the checks for nodes that must start or exit.
const SUPERVISE_MS: u64 = 100;
/// After the faults, clients try up to this many times, at this interval, until all their requests succeed.
const ATTEMPTS_MAX: usize = 8;
const ATTEMPT_INTERVAL_MS: u64 = 5_000;
/// After this many failed attempts, an operator runs `orbweb recover`, if the oracle allows that.
const ATTEMPTS_BEFORE_RECOVERY: usize = 4;

/// The number of the node that boots from a copied disk.
const CLONE: usize = 99;

/// The histories of a run's clients, and the guarantees that apply to them.
pub(crate) struct Observation {
    pub(crate) histories: BTreeMap<usize, ValueHistory>,
    pub(crate) slot: SlotObservation,
    pub(crate) minority_served: Option<String>,
    /// Whether all requests succeeded in the end.
    pub(crate) is_available: bool,
    /// When clients started their last attempt.
    pub(crate) last_attempt_at: u64,
    /// Whether the nodes have disks, and none was lost.
    pub(crate) has_whole_disks: bool,
    /// Whether the slot has started empty a second time, or had an unclean failover.
    pub(crate) has_resumed_without_values: bool,
    /// Whether the slot must serve in the end even if its values are lost: an operator has recovered the cluster.
    pub(crate) must_resume: bool,
    /// I24: the first time that the cluster made no progress although it had to.
    pub(crate) no_progress: Option<String>,
}

/// A world whose faults come from a plan. Nodes are identified by their numbers.
struct ScriptedWorld {
    world: World,
    /// The nodes in the order of the slot's preference list, before the first fault.
    roles: Vec<usize>,
    /// Nodes that stay down until their fault ends.
    held_down: BTreeSet<usize>,
    /// Nodes that are down, and when they exited.
    exited: BTreeMap<usize, u64>,
    /// Leaving nodes, with their numbers and the times at which they started to leave.
    leaving: BTreeMap<Incarnation, (usize, u64)>,
    oracle: ProgressOracle,
    no_progress: Option<String>,
    has_lost_disk: bool,
    /// When a node was last killed or started, or began to drain.
    last_fault_at: u64,
    /// Whether the plan has cut or paused a node so far. The oracle knows nothing of these faults.
    was_disrupted: bool,
}

/// Runs a plan. Fails only if the cluster does not form, or a per-node check fails.
pub(crate) fn run(plan: &Plan, seed: u64, timeline: Timeline) -> anyhow::Result<Observation> {
    let world = World::new(RunConfig::for_plan(plan.cluster, seed), seed, timeline);
    let world = World { memory_pressure: false, disk_checks_enabled: false, ..world };
    let (roles, held_down, exited, leaving) = Default::default();
    let mut scripted = ScriptedWorld {
        world,
        roles,
        held_down,
        exited,
        leaving,
        oracle: ProgressOracle::new(plan.cluster.nodes),
        no_progress: None,
        has_lost_disk: false,
        last_fault_at: 0,
        was_disrupted: false,
    };
    scripted.form_cluster()?;
    for (number, step) in plan.steps.iter().enumerate() {
        scripted.step(number, step).with_context(|| format!("in step {number}"))?;
    }
    scripted.finish(plan.steps.len())
}

impl ScriptedWorld {
    fn form_cluster(&mut self) -> anyhow::Result<()> {
        for number in 0..self.world.config.nodes {
            self.world.start(number, number == 0)?;
        }
        self.world.schedule(SimEvent::ObserveReplicas, 0);
        self.run_for(JOIN_MS)?;
        self.run_with_slow_ticks(STABLE_MS)?;
        ensure!(self.world.is_healthy(), "I8: the cluster hasn't formed");
        let mut remaining = self.world.true_members();
        while let Some(owner) =
            cluster_state(&remaining, 1, Serving::Full).placement.preferred_owner(Slot(0))
        {
            let role = char::from(b'a' + self.roles.len() as u8);
            self.world.log(format_args!("{role} is {}", self.world.nodes[&owner].id));
            self.roles.push(self.world.nodes[&owner].number);
            remaining.retain(|member| member.id.incarnation != owner);
        }
        self.invoke(self.roles[0], workload::initial_writes())?;
        self.run_for(REQUEST_MS)?;
        ensure!(self.has_succeeded_since(0), "I18: a healthy cluster refuses values");

        let owner = self.node(self.roles[0]).context("all nodes run")?;
        self.world.write_canary(owner, workload::ACCOUNTS)?;
        self.run_for(REQUEST_MS)
    }

    fn step(&mut self, number: usize, step: &Step) -> anyhow::Result<()> {
        self.world.log(format_args!("step {number}: {step}"));
        let started_at = self.world.now;
        let faulty: Vec<usize> = step.roles.iter().map(|role| self.roles[*role]).collect();
        self.prepare(step, &faulty)?;
        for offset_ms in OFFSETS_MS.into_iter().filter(|offset_ms| *offset_ms < step.wait_ms) {
            self.run_for(started_at + offset_ms - self.world.now)?;
            for (side, node) in self.writers(&faulty) {
                self.invoke(node, workload::writes(number, step.writers, side, offset_ms))?;
            }
            if offset_ms == 0 {
                faulty.iter().try_for_each(|node| self.inject(step.fault, *node))?;
            }
            for node in self.roles.clone() {
                self.invoke(node, workload::reads(offset_ms))?;
                if let Some(node) = self.node(node) {
                    self.world.read_canary(node)?;
                }
            }
        }
        if step.wait_ms >= ADAPTED_MS + REQUEST_MS {
            self.run_for(started_at + ADAPTED_MS - self.world.now)?;
            self.check_progress()?;
            if let Some((side, node)) =
                self.writers(&faulty).pop().filter(|_| step.writers == Writers::Late)
            {
                self.invoke(
                    node,
                    workload::writes(number, Writers::Both, side, workload::LAST_WRITE_MS),
                )?;
            }
        }
        if step.fault == Fault::Loop {
            return self.crash_repeatedly(&faulty, started_at + step.wait_ms);
        }
        self.run_for(started_at + step.wait_ms.min(SLOW_TICKS_AFTER_MS) - self.world.now)?;
        self.run_with_slow_ticks(step.wait_ms.saturating_sub(SLOW_TICKS_AFTER_MS))
    }

    /// Kills these nodes again and again. Each time, the slot gets a new epoch with a change.
    fn crash_repeatedly(&mut self, nodes: &[usize], until: u64) -> anyhow::Result<()> {
        while self.world.now < until {
            for node in nodes {
                self.kill(*node);
            }
            self.run_for(LOOP_MS - REQUEST_MS)?;
            self.invoke(nodes[0], workload::transaction())?;
            self.run_for(REQUEST_MS)?;
        }
        Ok(())
    }

    /// Lets every node read, and compares the result with the oracle.
    fn check_progress(&mut self) -> anyhow::Result<()> {
        let (now, running) = (self.world.now, self.running());
        running.iter().try_for_each(|node| self.invoke(*node, workload::probe()))?;
        self.run_for(REQUEST_MS)?;
        if self.was_disrupted || running.is_empty() {
            return Ok(());
        }
        if self.has_succeeded_since(now) && self.world.nodes.len() == running.len() {
            self.oracle.record_serving(&running);
        } else if self.oracle.must_serve(&running)
            || self
                .oracle
                .has_majority_with_replica(&running, &self.world.up_to_date_nodes(Slot(0)))
        {
            let evidence =
                format!("I24: at {now} ms, the nodes {running:?} hold the data and don't serve");
            self.no_progress.get_or_insert(evidence);
        }
        Ok(())
    }

    /// The nodes whose processes run, even if they still wait for others.
    fn running(&self) -> BTreeSet<usize> {
        self.roles.iter().copied().filter(|number| !self.exited.contains_key(number)).collect()
    }

    /// The running nodes that don't drain.
    fn staying(&self) -> BTreeSet<usize> {
        let leaving = self.leaving.values().map(|(number, _)| *number).collect();
        &self.running() - &leaving
    }

    /// Ends the faults that a step replaces, and applies its partition. So the step's first writes hit a partition that
    /// no node has detected yet.
    fn prepare(&mut self, step: &Step, faulty: &[usize]) -> anyhow::Result<()> {
        self.was_disrupted |=
            matches!(step.fault, Fault::Cut | Fault::Clone | Fault::Isolate | Fault::Pause);
        self.kill_clone();
        self.last_fault_at = self.world.now;
        let mut sides = if step.overlaps { self.world.sides.clone() } else { Sides::default() };
        match step.fault {
            Fault::Cut => sides.add_side(faulty),
            Fault::Clone => sides.add_side(&[faulty, &[CLONE]].concat()),
            Fault::Isolate => faulty.chunks(1).for_each(|node| sides.add_side(node)),
            _ => {}
        }
        self.world.set_partition(sides)?;
        if step.fault == Fault::Clone {
            let original = self.roles.iter().find(|number| !faulty.contains(number));
            let original = *original.context("no node is left to clone")?;
            self.oracle.record_clone(original);
            self.world.boot_clone(original, CLONE)?;
        }
        if step.overlaps { Ok(()) } else { self.revive() }
    }

    /// Real links refuse a clone once it reaches its original. They aren't simulated here, so it exits before that.
    fn kill_clone(&mut self) {
        if let Some(node) = self.node(CLONE) {
            self.world.remove_node(node);
        }
        self.world.power_off(CLONE);
    }

    /// Resumes the paused nodes, and starts those that are down.
    fn revive(&mut self) -> anyhow::Result<()> {
        self.world.resume_all()?;
        self.held_down.clear();
        self.supervise()
    }

    /// The first running node among the faulty ones, and the first among the others.
    fn writers(&self, faulty: &[usize]) -> Vec<(Side, usize)> {
        let is_running = |number: &usize| self.node(*number).is_some();
        let is_active = |number: &usize| {
            self.node(*number).is_some_and(|node| self.world.nodes[&node].paused.is_none())
        };
        let inside = faulty.iter().copied().find(is_running);
        let others = self.roles.iter().copied().filter(|it| !faulty.contains(it) && is_active(it));
        // Earlier faults may have partitioned some of the others, too.
        let outside = others.min_by_key(|number| self.world.sides.side_of(*number));
        let sides = [(Side::Inside, inside), (Side::Outside, outside)];
        sides.into_iter().filter_map(|(side, node)| Some((side, node?))).collect()
    }

    /// Injects a process fault.
    fn inject(&mut self, fault: Fault, number: usize) -> anyhow::Result<()> {
        match (fault, self.node(number)) {
            (Fault::Pause, Some(node)) => self.world.pause_until_resumed(node),
            (Fault::Restart, Some(node)) => self.leave(node, number)?,
            (Fault::Stop, node) => {
                self.held_down.insert(number);
                match node {
                    Some(node) => self.leave(node, number)?,
                    None => self.kill(number),
                }
            }
            (Fault::Start, _) => drop(self.held_down.remove(&number)),
            (Fault::Replace, _) => self.replace(number),
            (Fault::Kill, _) => {
                self.kill(number);
                self.held_down.insert(number);
            }
            (Fault::Crash | Fault::Loop, _) => self.kill(number),
            (Fault::Wipe, _) => self.wipe(number),
            (Fault::Damage, _) => self.damage(number)?,
            _ => {}
        }
        Ok(())
    }

    fn wipe(&mut self, number: usize) {
        self.kill(number);
        if self.world.has_disks() {
            self.world.disks.by_node.insert(number, Disk::default());
            self.world.observe_wipe(number);
            self.oracle.record_blank_disk();
        }
        self.oracle.record_wipe(number);
        self.has_lost_disk = true;
    }

    fn damage(&mut self, number: usize) -> anyhow::Result<()> {
        self.kill(number);
        self.world.damage_disk(number)?;
        self.world.observe_damage(number);
        self.oracle.record_blank_disk();
        self.oracle.record_wipe(number);
        self.has_lost_disk = true;
        Ok(())
    }

    /// Gives the role of a node to one with a new name, which starts soon.
    fn replace(&mut self, number: usize) {
        self.wipe(number);
        self.oracle.record_replacement(number, &self.running());
        self.exited.remove(&number);
        let new = self.roles.iter().max().map_or(0, |last| last + 1);
        self.roles.iter_mut().filter(|it| **it == number).for_each(|it| *it = new);
        self.exited.insert(new, self.world.now);
    }

    fn leave(&mut self, node: Incarnation, number: usize) -> anyhow::Result<()> {
        let leaver = self.world.nodes.get_mut(&node);
        let Some(leaver) = leaver.filter(|it| it.state != State::Leaving && it.paused.is_none())
        else {
            return Ok(());
        };
        leaver.state = State::Leaving;
        self.leaving.insert(node, (number, self.world.now));
        self.oracle.record_drain(&self.staying());
        self.world.gossip_state(node, State::Leaving);
        self.world.dispatch(node, Event::Leave)
    }

    fn kill(&mut self, number: usize) {
        self.world.log(format_args!("n{number} exits"));
        if let Some(node) = self.node(number) {
            self.leaving.remove(&node);
            self.world.remove_node(node);
        }
        if self.world.has_disks() {
            self.world.power_off(number);
        } else {
            self.oracle.record_wipe(number);
        }
        self.exited.insert(number, self.world.now);
    }

    /// Acts as a process supervisor: kills nodes that take too long to leave, and restarts those that have exited.
    fn supervise(&mut self) -> anyhow::Result<()> {
        for (node, (number, since)) in self.leaving.clone() {
            let has_left = !self.world.nodes.contains_key(&node);
            if has_left || self.world.now >= since + DRAIN_MS {
                if !has_left {
                    self.check_drain(number);
                }
                self.leaving.remove(&node);
                self.kill(number);
            }
        }
        for (number, at) in self.exited.clone() {
            if self.world.now >= at + RESTART_MS && !self.held_down.contains(&number) {
                self.exited.remove(&number);
                self.last_fault_at = self.world.now;
                if !self.leaving.is_empty() {
                    self.oracle.record_drain(&self.staying());
                }
                match self.world.has_disks() {
                    true => self.world.power_on(number)?,
                    false => drop(self.world.start(number, false)?),
                }
            }
        }
        Ok(())
    }

    /// Checks a node that has reached its drain timeout.
    fn check_drain(&mut self, number: usize) {
        let now = self.world.now;
        let had_time = now >= self.last_fault_at + HANDOVER_MS && !self.staying().is_empty();
        if had_time && !self.was_disrupted && self.oracle.must_drain(&self.running()) {
            let evidence = format!("I24: at {now} ms, n{number} reaches its drain timeout");
            self.no_progress.get_or_insert(evidence);
        }
    }

    /// Ends all faults. Clients of all nodes retry until they succeed twice in a row, because a late merge may still
    /// change values.
    fn finish(mut self, steps: usize) -> anyhow::Result<Observation> {
        self.world.log("faults stop");
        self.kill_clone();
        self.world.set_partition(Sides::default())?;
        self.revive()?;
        let (mut successes, mut last_attempt_at, mut has_recovered) = (0, 0, false);
        for attempt in 0..ATTEMPTS_MAX {
            let is_stuck = attempt >= ATTEMPTS_BEFORE_RECOVERY && successes == 0;
            if is_stuck && self.oracle.may_need_operator(&self.running()) {
                has_recovered = true;
                self.world.recover_cluster()?;
            }
            self.run_for(ATTEMPT_INTERVAL_MS - REQUEST_MS)?;
            last_attempt_at = self.world.now;
            for node in self.roles.clone() {
                self.invoke(node, workload::final_reads(steps))?;
            }
            self.run_for(REQUEST_MS)?;
            let all_running = self.world.nodes.len() == self.roles.len();
            successes = if all_running && self.has_succeeded_since(last_attempt_at) {
                successes + 1
            } else {
                0
            };
            if successes == 2 {
                break;
            }
        }
        let has_whole_disks = self.world.has_disks() && !self.has_lost_disk;
        let replicas = self
            .world
            .nodes
            .values()
            .filter_map(|node| node.machine.ownership().slot_data(Slot(0)));
        let has_resumed_without_values =
            replicas.filter_map(|data| data.values.version()).any(|it| {
                it.history.origins.len() > 1
                    || it.history.has_unclean_failover_since(&Default::default())
            });
        let World { clients, mut observer, .. } = self.world;
        Ok(Observation {
            histories: clients.histories,
            slot: observer.slots.remove(&Slot(0)).unwrap_or_default(),
            minority_served: observer.minority_served,
            is_available: successes > 0,
            last_attempt_at,
            has_whole_disks,
            has_resumed_without_values,
            must_resume: has_recovered,
            no_progress: self.no_progress,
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

    fn run_for(&mut self, ms: u64) -> anyhow::Result<()> {
        let until = self.world.now + ms;
        while self.world.now < until {
            self.world.advance(until.min(self.world.now + SUPERVISE_MS))?;
            self.supervise()?;
        }
        Ok(())
    }

    /// Advances the time with rare ticks. At the end, all nodes tick at the usual rate again.
    fn run_with_slow_ticks(&mut self, ms: u64) -> anyhow::Result<()> {
        let usual_ms = ms.min(SLOW_TICK_MS + REQUEST_MS);
        self.world.tick_ms = SLOW_TICK_MS;
        self.run_for(ms - usual_ms)?;
        self.world.tick_ms = TICK_MS;
        self.run_for(usual_ms)
    }
}

impl RunConfig {
    /// A cluster with one slot and a fast, lossless network. Only its plan injects faults.
    fn for_plan(ClusterSpec { nodes, majority, disks, one_seed }: ClusterSpec, seed: u64) -> Self {
        let Self { early_reports, replica_wait_ms, .. } = Self::from_seed(Scenario::Moves, seed);
        Self {
            scenario: if disks { Scenario::Blackouts } else { Scenario::Crashes },
            nodes,
            majority,
            one_seed,
            early_reports,
            replica_wait_ms,
            sync_policy: if disks {
                SyncPolicy::BeforeAcknowledgement
            } else {
                SyncPolicy::Periodic
            },
            partitions: true,
            slots: 1,
            copies: 2,
            copies_vary: false,
            zones: 0,
            latency_ms: 5,
            idle_timeout_ms: 900,
            watched_users: 0,
            channels: 0,
            ..Self::from_seed(Scenario::Moves, 0)
        }
    }
}
