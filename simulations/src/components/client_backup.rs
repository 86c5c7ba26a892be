//! Simulates GatewayWorker nodes: the `closings` scenario. Nodes crash, pause, are cut off, restart and leave while
//! clients connect, get messages and disconnect, and packets between nodes are delayed or lost. The production code
//! routes the messages, and decides which workers get the close events for the clients of a failed node.
use std::collections::BTreeMap;
use std::time::Duration;

use orbweb_config::NodeDownClose;
use orbweb_gatewayworker::ServingNode;
use orbweb_gatewayworker::backup::BackupAction;
use orbweb_protocol::ids::Incarnation;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::time::Instant;

use crate::checkers::on_close::OnCloseChecker;
use crate::checkers::php_application::ApplicationChecker;
use simulator::outcome::Outcome;
use simulator::timeline::Timeline;

mod application;
mod faults;
mod process;

use process::{Message, PendingUpdate, Process};

/// Virtual milliseconds between two steps.
const STEP_MS: u64 = 10;
/// Interval at which a node checks for dead nodes.
const POLL_INTERVAL_MS: u64 = 200;
/// Interval at which it advances its roster and its close reports.
const TIMER_INTERVAL_MS: u64 = 50;
/// Within this time after all nodes see each other again, each has learned which of its clients were reported.
const NOTICE_MS: u64 = 4_000;
/// Without faults, the cluster settles within this time. An unreachable node counts as dead after 10 s.
const SETTLE_MS: u64 = 35_000;
/// A node that is missing for this long may be declared dead.
const SUSPECT_AFTER_MS: u64 = 9_000;

/// Sizes and fault rates of one run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BackupConfig {
    nodes: usize,
    fault_phase_ms: u64,
    /// Whether workers reach all nodes at one address.
    shared_address: bool,
    node_down_close: NodeDownClose,
    /// Whether `partition` is `majority`.
    needs_majority: bool,
    latency_ms: u64,
    /// Percentage of lost packets.
    loss_percent: u32,
    /// Percentage of packets that are delayed by up to two seconds.
    delay_percent: u32,
    /// Mean interval between two faults.
    fault_interval_ms: u64,
    /// The longest pause or cut.
    pause_ms_max: u64,
}

impl BackupConfig {
    pub(crate) fn from_seed(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed ^ 0xc105e);
        let mut maybe_draw = |chance: f64, max: u32| match rng.random_bool(chance) {
            true => rng.random_range(1..=max),
            false => 0,
        };
        let (loss_percent, delay_percent) = (maybe_draw(0.5, 20), maybe_draw(0.5, 10));
        let pause_ms_max = if maybe_draw(0.3, 1) > 0 { 20_000 } else { 6_000 };
        Self {
            nodes: rng.random_range(2..=5),
            fault_phase_ms: rng.random_range(10_000..40_000),
            shared_address: rng.random_bool(0.5),
            node_down_close: if rng.random_bool(0.5) {
                NodeDownClose::SameWorker
            } else {
                NodeDownClose::AnyWorker
            },
            needs_majority: rng.random_bool(0.3),
            latency_ms: rng.random_range(1..40),
            loss_percent,
            delay_percent,
            fault_interval_ms: rng.random_range(1_000..8_000),
            pause_ms_max,
        }
    }
}

/// The state in which one node sees another.
#[derive(Clone, Copy, Debug)]
enum PeerState {
    Up(ServingNode),
    Missing,
    /// Missing, and its process is known to have exited.
    Dead,
}

/// The place of an event in the schedule.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Due {
    /// The virtual time, in milliseconds.
    at: u64,
    /// Orders the events of one time.
    number: u64,
}

/// The events of one queue happen in the order in which they were scheduled.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Queue {
    /// The packets from one node to another. A node's queue to itself has its restart.
    Packets { from: Incarnation, to: Incarnation },
    /// A node's membership events about a peer. A node's queue for itself has its exit.
    Membership { at: Incarnation, peer: Incarnation },
}

/// A scheduled event.
#[derive(Debug)]
enum Event {
    Packet {
        from: Incarnation,
        to: Incarnation,
        number: u64,
        message: Message,
    },
    MembershipChange {
        at: Incarnation,
        peer: Incarnation,
        state: PeerState,
    },
    /// A node starts on this machine.
    Start(u8),
    /// A user whose node has died logs in again.
    Return(String),
    Exit(Incarnation),
}

struct BackupWorld {
    config: BackupConfig,
    rng: StdRng,
    timeline: Timeline,
    started_at: Instant,
    now: u64,
    processes: BTreeMap<Incarnation, Process>,
    /// Ordered by time, then by insertion.
    events: BTreeMap<Due, Event>,
    /// The time of the last event in each queue.
    last_scheduled: BTreeMap<Queue, u64>,
    last_id: u64,
    /// The machine of every node that has ever run.
    machines: BTreeMap<Incarnation, u8>,
    /// When the last pause or cut so far ends.
    disturbed_until: u64,
    checker: OnCloseChecker,
    application: ApplicationChecker,
    outcome: Outcome,
}

/// Runs one seed.
pub(crate) fn run(seed: u64, timeline: Timeline) -> anyhow::Result<Outcome> {
    let config = BackupConfig::from_seed(seed);
    let mut world = BackupWorld {
        config,
        rng: StdRng::seed_from_u64(seed),
        timeline,
        started_at: Instant::now(),
        now: 0,
        processes: BTreeMap::new(),
        events: BTreeMap::new(),
        last_scheduled: BTreeMap::new(),
        last_id: 0,
        machines: BTreeMap::new(),
        disturbed_until: 0,
        checker: OnCloseChecker::default(),
        application: ApplicationChecker::default(),
        outcome: Outcome { runs: 1, ..Outcome::default() },
    };
    for machine in 0..config.nodes {
        world.start(machine as u8);
    }
    while world.now < config.fault_phase_ms + SETTLE_MS {
        world.now += STEP_MS;
        world.step()?;
    }
    world.checker.check()?;
    world.application.check()?;
    let BackupWorld { mut outcome, timeline, now, .. } = world;
    (outcome.virtual_ms, outcome.fingerprint) = (now, timeline.fingerprint());
    Ok(outcome)
}

impl BackupWorld {
    fn step(&mut self) -> anyhow::Result<()> {
        if self.now < self.config.fault_phase_ms && self.occurs_every(self.config.fault_interval_ms)
        {
            self.inject_fault();
        }
        while let Some(entry) = self.events.first_entry().filter(|entry| entry.key().at <= self.now)
        {
            let key = *entry.key();
            let event = entry.remove();
            self.handle(event, key)?;
        }
        let ids: Vec<Incarnation> = self.processes.keys().copied().collect();
        for id in ids {
            self.step_process(id)?;
        }
        if self.now.is_multiple_of(1_000) && self.now > self.disturbed_until + NOTICE_MS {
            self.application.check_reported_are_closed()?;
        }
        Ok(())
    }

    fn occurs_every(&mut self, interval_ms: u64) -> bool {
        self.rng.random_range(0..interval_ms) < STEP_MS
    }

    fn instant(&self) -> Instant {
        self.started_at + Duration::from_millis(self.now)
    }

    fn log(&self, event: std::fmt::Arguments<'_>) {
        self.timeline.log(self.now, event);
    }

    /// Schedules an event, after all earlier events of the same queue.
    fn schedule(&mut self, queue: Queue, at: u64, event: Event) {
        let last = self.last_scheduled.entry(queue).or_default();
        *last = at.max(*last);
        self.last_id += 1;
        self.events.insert(Due { at: *last, number: self.last_id }, event);
    }

    fn handle(&mut self, event: Event, Due { at: when, number }: Due) -> anyhow::Result<()> {
        if let Event::Packet { to: at, .. } | Event::MembershipChange { at, .. } = &event
            && let Some(process) = self.processes.get(at)
        {
            // A node that was paused ignores membership changes for a moment.
            let is_suspect =
                process.paused_until > 0 && matches!(event, Event::MembershipChange { .. });
            let ready = process.paused_until + if is_suspect { 300 } else { 0 };
            if ready > when {
                self.events.insert(Due { at: ready, number }, event);
                return Ok(());
            }
        }
        match event {
            Event::Start(machine) => self.start(machine),
            Event::Return(user) => self.log_in_again(&user),
            Event::Exit(id) => self.kill(id),
            Event::MembershipChange { at, peer, state } => self.change_membership(at, peer, state),
            Event::Packet { from, to, number, message } => {
                self.deliver(from, to, number, message)?
            }
        }
        Ok(())
    }

    fn deliver(
        &mut self,
        from: Incarnation,
        to: Incarnation,
        number: u64,
        message: Message,
    ) -> anyhow::Result<()> {
        let Some(process) = self.processes.get_mut(&to) else { return Ok(()) };
        let response = match message {
            Message::Report(message) => return self.run_reports(to, Some((from, message))),
            Message::Commands(packet) => return self.deliver_commands(from, to, &packet),
            Message::Update(update) => process.backups.handle_update(from, update),
            Message::RequestClose(dead, generation) => {
                let allowed = process.backups.handle_vote_request(dead, generation);
                let response = if allowed { "allows" } else { "forbids" };
                self.log(format_args!(
                    "{to:?} {response} {from:?} to close the clients of {dead:?}"
                ));
                self.outcome.mark("report of a dead node denied", u64::from(!allowed));
                match allowed {
                    true => self.checker.hand_over(dead, to, from),
                    false => self.checker.hand_over(dead, from, to),
                }
                allowed
            }
            Message::Response(request_number, accepted) => {
                if let Some((backup_node, at)) =
                    process.handle_response(request_number, accepted, self.now)
                {
                    if self.checker.backup_node(to) != Some(backup_node) {
                        self.log(format_args!(
                            "{backup_node:?} has a backup of the clients of {to:?}"
                        ));
                    }
                    self.checker.record_backup(to, backup_node, at);
                    let is_paused = |it: &Process| it.paused_until > self.now;
                    if self.processes.get(&backup_node).is_none_or(is_paused) {
                        self.checker.discard_backups(backup_node);
                    }
                }
                return Ok(());
            }
        };
        self.send(to, from, Message::Response(number, response));
        Ok(())
    }

    /// Returns the packet's number.
    fn send(&mut self, from: Incarnation, to: Incarnation, message: Message) -> u64 {
        let BackupConfig { latency_ms, loss_percent, delay_percent, .. } = self.config;
        let is_delayed = self.rng.random_range(0..100) < delay_percent;
        let delay_ms = self.rng.random_range(0..if is_delayed { 2_000 } else { latency_ms });
        self.last_id += 1;
        let number = self.last_id;
        let is_cut = |id| self.processes.get(&id).is_some_and(|it| it.cut_until > self.now);
        if !is_cut(from) && !is_cut(to) && self.rng.random_range(0..100) >= loss_percent {
            let packet = Event::Packet { from, to, number, message };
            self.schedule(Queue::Packets { from, to }, self.now + delay_ms, packet);
        }
        number
    }

    /// Runs the work of a process that is due.
    fn step_process(&mut self, id: Incarnation) -> anyhow::Result<()> {
        let now = self.now;
        let is_running = |it: &&mut Process| it.paused_until <= now;
        let Some(process) = self.processes.get_mut(&id).filter(is_running) else { return Ok(()) };
        let may_die = now < self.config.fault_phase_ms && !process.is_leaving;
        if let Some((to, update)) = process.next_update(now) {
            // Two nodes have the backup now, and this update makes the old one drop it.
            let is_release =
                !update.complete && update.updated.is_empty() && update.removed.is_empty();
            if is_release && may_die && self.rng.random_bool(0.2) {
                self.outcome.mark("crash with two backup nodes", 1);
                self.kill(id);
                return Ok(());
            }
            let is_complete = update.complete;
            let number = self.send(id, to, Message::Update(update));
            if let Some(process) = self.processes.get_mut(&id) {
                process.pending_update =
                    Some(PendingUpdate { number, to, sent_at: now, is_complete });
            }
        }
        self.churn_clients(id);
        self.send_to_user(id)?;
        if now.is_multiple_of(TIMER_INTERVAL_MS) {
            self.run_timers(id)?;
        }
        if now.is_multiple_of(POLL_INTERVAL_MS) { self.poll_dead_nodes(id) } else { Ok(()) }
    }

    /// Lets a process check for dead nodes.
    fn poll_dead_nodes(&mut self, id: Incarnation) -> anyhow::Result<()> {
        let at = self.instant();
        let Some(process) = self.processes.get_mut(&id) else { return Ok(()) };
        for (dead, step) in process.backups.poll(&process.roster, id, at) {
            match step {
                BackupAction::Wait => {}
                BackupAction::RequestVotes(nodes, generation) => {
                    for node in nodes {
                        let number = self.send(id, node, Message::RequestClose(dead, generation));
                        if let Some(process) = self.processes.get_mut(&id) {
                            process.pending_requests.insert(number, (node, dead, generation));
                        }
                    }
                }
                BackupAction::SendCloseEvents(address, clients) => {
                    self.log(format_args!(
                        "{id:?} starts to report {} clients of {dead:?}",
                        clients.len()
                    ));
                    self.outcome.mark("client of a dead node closed", clients.len() as u64);
                    self.start_report(id, dead, address, clients)?;
                }
            }
        }
        Ok(())
    }
}
