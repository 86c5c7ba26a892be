//! The discrete-event simulator for the state machines: one thread, one virtual clock and one seeded random number
//! generator. It has nodes, each with its own view, and their clients. A phase with faults is followed by a quiet
//! phase, in which the cluster must converge.
//!
//! This file has the event queue and the phases of a run, whose sizes and fault rates are in [`config`]. The other
//! submodules are:
//!
//! - Nodes: [`nodes`] has their lifecycle, inputs and actions, [`disks`] their disk writes, and [`quorum`] their
//!   member sets. [`membership`] has their views, and [`network`] carries their frames.
//! - Faults: [`faults`], [`crashes`], [`blackouts`], [`isolation`] and [`partitions`] inject them. [`disruptions`]
//!   schedules random partitions and pauses, and [`plans`] enumerates and follows short fault plans.
//! - Workloads: [`clients`] has their state. [`traffic`] publishes and subscribes, [`tracked_users`] connects and
//!   watches users, [`removals`] removes histories, [`value_workload`] uses values, and [`collection_workload`]
//!   collections and [`scripts`], which run in a [`script_run`]. [`history_recorder`] and [`random_operations`] record
//!   histories for the linearizability checker. [`canaries`] are keys that must never go missing.
//! - Observation: [`responses`] checks responses and deliveries, [`backend`] receives webhook events, and [`observer`]
//!   tracks which sides of a partition served.
//! - Cost: [`scaling`] measures how a cluster scales.
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::fmt;

use anyhow::Context as _;
use orbweb_delivery::event::{Event, TICK_MS};
use orbweb_delivery::state_machine::{Settings, StateMachine};
use orbweb_members::placement::Placement;
use orbweb_members::serving::Serving;
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::ids::{ClientId, Incarnation, Slot};
use orbweb_protocol::value::{ScriptJob, ScriptResult};
use orbweb_slots::sessions::SessionSettings;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use crate::channel_clients::{CAPPED, EXPIRING, RETAINED};
use crate::checkers::online_status::{OFFLINE_AFTER_MS, SHORT_OFFLINE_AFTER_MS};
use crate::checkers::promises::PromiseChecker;
use crate::checkers::replication::WriteStamps;
use crate::checkers::retention::RetentionChecker;
use crate::checkers::{bounds, convergence, durability, presence};
use crate::scenario::Scenario;
use simulator::positions::PositionChecker;

mod backend;
mod blackouts;
mod canaries;
mod clients;
mod collection_workload;
pub(crate) mod config;
mod crashes;
mod disks;
mod disruptions;
mod faults;
mod history_recorder;
mod isolation;
mod membership;
mod memory;
mod network;
mod nodes;
mod observer;
mod partitions;
pub(crate) mod plans;
mod quorum;
mod random_operations;
mod removals;
mod responses;
pub(crate) mod scaling;
mod script_run;
mod scripts;
mod tracked_users;
mod traffic;
mod value_workload;

use blackouts::Power;
use canaries::Canaries;
use clients::Clients;
use config::RunConfig;
use crashes::{CrashPoint, RESTART_MS};
use disks::Disks;
use membership::{MemberInfo, cluster_state};
use network::{FaultStats, InFlightFrame, Network};
use nodes::Node;
use observer::Observer;
use partitions::Sides;
use scaling::TrafficStats;
use simulator::outcome::Outcome;
use simulator::timeline::Timeline;

/// The cluster must converge within this time after the faults: ten gossip intervals plus 5 s.
const CONVERGENCE_TIMEOUT_MS: u64 = 6_000;
/// How long before that deadline the convergence checks start, and their interval.
const CONVERGENCE_WINDOW_MS: u64 = 1_000;
const CONVERGENCE_POLL_MS: u64 = 200;
/// How long a run continues after the faults, so that unfinished work shows.
const QUIET_MS: u64 = 9_000;
/// The same if users are watched. By then, disconnected users are offline, and their watchers know it.
const QUIET_WITH_WATCHERS_MS: u64 = 16_000;
/// How long before the end clients query presence.
const PRESENCE_QUERY_LEAD_MS: u64 = 1_500;
/// Publications per change of a user's record.
const PUBLICATIONS_PER_USER_CHANGE: u64 = 4;
/// Interval of the checks that nodes have not dropped data.
const RETENTION_CHECK_INTERVAL_MS: u64 = 2_000;
/// A node re-evaluates whether it may serve once in this many ticks.
const REFRESH_TICKS: u64 = 2;
/// This long after a fault, only slow timers still run. Nodes then tick rarely, which makes long waits cheap.
const SLOW_TICKS_AFTER_MS: u64 = 20_000;
const SLOW_TICK_MS: u64 = 1_000;

enum SimEvent {
    Tick(Incarnation),
    DeliverFrame(InFlightFrame),
    /// A node learns the state of another.
    LearnMember {
        observer: Incarnation,
        member: MemberInfo,
    },
    Publish,
    /// A client retries a publication with the same idempotency key.
    RetryPublish {
        channel: Channel,
        payload: u64,
    },
    ChangeUser,
    RemovalStep,
    ValueStep,
    /// A process on this node tries to acquire a lock.
    AcquireLock(Incarnation, usize),
    /// The holder of a lock, identified by its token, releases it.
    ReleaseLock(usize, u64),
    StartWorkers,
    CollectionStep,
    FinishScript(Incarnation, Box<(ScriptJob, ScriptResult)>),
    FinishWrite(Incarnation, Box<(ScriptJob, orbweb_values::large_write::PreparedWrite)>),
    /// The heartbeat of a long script.
    ContinueScript(Incarnation, Box<ScriptJob>),
    InvokeRandomOperation,
    Disrupt,
    /// From now on, nodes tick at this interval.
    SetTickInterval(u64),
    Isolate,
    Rejoin(Incarnation),
    UserStep(usize),
    Read,
    Crash,
    CrashDuring(CrashPoint, Incarnation),
    Restart(usize),
    JoinOrLeave,
    Suspect,
    SuspectAfterCrash,
    MoveSubscriber,
    Resubscribe(ClientId),
    JoinTimeout(Incarnation),
    CutLink,
    RestoreLink(Incarnation, Incarnation),
    Pause,
    Resume(Incarnation),
    DeclareDead(Incarnation, Incarnation),
    /// A node detects whether it can reach another one.
    DetectPeer(Incarnation, Incarnation),
    ObserveReplicas,
    CloseLinks(Incarnation),
    ReopenLinks(Incarnation),
    CheckRetention,
    /// A node writes to its disk: periodically, or on demand because something waits for the write.
    PeriodicWrite(Incarnation),
    WriteDisk(Incarnation),
    /// The disk has synced a batch that the node waits for.
    Synced(Incarnation, u64),
    /// The files of a running node are deleted.
    EmptyDisk,
    Blackout,
    PowerLoss(usize, u8),
    PowerOn(usize),
    Recover(usize),
    /// The backend acknowledges a batch of webhook events.
    AckWebhook(Incarnation, Slot, u64),
}

/// The state of one run: nodes, clients, network, event queue and checkers.
pub(crate) struct World {
    config: RunConfig,
    rng: StdRng,
    now: u64,
    last_sequence: u64,
    queue: BinaryHeap<Reverse<(u64, u64)>>,
    events: BTreeMap<(u64, u64), SimEvent>,
    nodes: BTreeMap<Incarnation, Node>,
    network: Network,
    traffic: TrafficStats,
    /// Whether to check each step of each node. Off while costs are measured; [`scaling`] then controls what nodes
    /// learn.
    checks_enabled: bool,
    /// Whether syncs sometimes fail, and disks are compacted often, reread and compared with memory.
    disk_checks_enabled: bool,
    /// The tick interval of nodes. It is longer than usual during a fault that lasts for minutes.
    tick_ms: u64,
    clients: Clients,
    /// The retained channels, by slot.
    channels: BTreeMap<Slot, Vec<Channel>>,
    promises: PromiseChecker,
    positions: PositionChecker,
    write_stamps: WriteStamps,
    retention: RetentionChecker,
    /// The node whose response is being handled; `None` if a node responds to its own client.
    responder: Option<Incarnation>,
    /// Nodes that died, and when.
    dead: Vec<(u64, Incarnation, StateMachine)>,
    /// Nodes that have permanently lost all inbound or all outbound traffic.
    blocked: BTreeSet<Incarnation>,
    /// Running nodes that are isolated from all others.
    isolated: BTreeSet<Incarnation>,
    sides: Sides,
    observer: Observer,
    canaries: Canaries,
    /// How many nodes have died since the cluster was last fully replicated.
    recent_crashes: u8,
    /// The activity during which a second node may crash while a replica is missing.
    second_crash: Option<CrashPoint>,
    /// The live node that was last falsely declared dead.
    last_suspected: Option<Incarnation>,
    timeline: Timeline,
    outcome: Outcome,
    quiet: bool,
    /// Whether nodes run out of memory from time to time.
    memory_pressure: bool,
    /// When a node last started or was removed.
    last_change: u64,
    power: Power,
    disks: Disks,
}

impl World {
    pub(crate) fn new(config: RunConfig, seed: u64, timeline: Timeline) -> Self {
        let mut channels: BTreeMap<Slot, Vec<Channel>> = BTreeMap::new();
        for channel in all_channels(&config).into_iter().filter(is_retained) {
            channels.entry(channel.slot(config.slots)).or_default().push(channel);
        }
        Self {
            rng: StdRng::seed_from_u64(seed),
            now: 1,
            last_sequence: 0,
            queue: BinaryHeap::new(),
            events: BTreeMap::new(),
            nodes: BTreeMap::new(),
            network: Network::new(config),
            traffic: TrafficStats::default(),
            checks_enabled: true,
            disk_checks_enabled: true,
            tick_ms: TICK_MS,
            clients: Clients::default(),
            channels,
            promises: PromiseChecker::default(),
            positions: PositionChecker::default(),
            write_stamps: WriteStamps::default(),
            retention: RetentionChecker::default(),
            responder: None,
            dead: Vec::new(),
            blocked: BTreeSet::new(),
            isolated: BTreeSet::new(),
            sides: Sides::default(),
            observer: Observer::default(),
            canaries: Canaries::default(),
            recent_crashes: 0,
            second_crash: None,
            last_suspected: None,
            timeline,
            outcome: Outcome { runs: 1, ..Outcome::default() },
            quiet: false,
            // In `moves` no publication may fail, and a node that is out of memory refuses some.
            memory_pressure: memory::has_pressure(seed) && config.scenario != Scenario::Moves,
            last_change: 0,
            power: Power::default(),
            disks: Disks::default(),
            config,
        }
    }

    pub(crate) fn run(mut self) -> anyhow::Result<Outcome> {
        for number in 0..self.config.nodes {
            self.start(number, number == 0)?;
        }
        for channel in all_channels(&self.config) {
            for _ in 0..2 {
                self.add_subscriber(&channel)?;
            }
        }
        self.add_tracked_users();
        let workload = match self.config.value_interval_ms {
            0 => vec![SimEvent::Publish, SimEvent::ChangeUser, SimEvent::RemovalStep],
            _ => vec![SimEvent::ValueStep, SimEvent::StartWorkers],
        };
        for event in workload {
            self.schedule(event, 400);
        }
        if self.config.value_interval_ms > 0 || self.config.partitions {
            self.schedule(SimEvent::CollectionStep, 400);
        }
        self.schedule(SimEvent::CheckRetention, RETENTION_CHECK_INTERVAL_MS);
        self.schedule_fault(self.config.read_interval_ms, SimEvent::Read);
        self.schedule_fault(self.config.crash_interval_ms, SimEvent::Crash);
        self.schedule_fault(self.config.churn_interval_ms, SimEvent::JoinOrLeave);
        self.schedule_fault(self.config.suspect_interval_ms, SimEvent::Suspect);
        self.schedule_fault(self.config.reconnect_interval_ms, SimEvent::MoveSubscriber);
        self.schedule_fault(self.config.cut_interval_ms, SimEvent::CutLink);
        self.schedule_fault(self.config.pause_interval_ms, SimEvent::Pause);
        self.schedule_fault(self.config.isolate_interval_ms, SimEvent::Isolate);
        if self.config.partitions {
            self.schedule(SimEvent::ObserveReplicas, 0);
            self.schedule(SimEvent::InvokeRandomOperation, 400);
            self.schedule(SimEvent::Disrupt, disruptions::FIRST_DELAY_MS);
        }
        if self.has_disks() {
            self.schedule(SimEvent::Blackout, 2_000);
            self.schedule(SimEvent::EmptyDisk, 1_000);
        }
        self.advance(self.config.fault_phase_ms)?;
        self.stop_faults()?;
        self.await_converged()?;
        self.advance(self.ends_at() - PRESENCE_QUERY_LEAD_MS)?;
        self.query_presence()?;
        self.query_statuses()?;
        self.read_histories()?;
        self.advance(self.ends_at())?;
        self.check_final()?;
        self.outcome.virtual_ms = self.now;
        self.outcome.acknowledged = self.clients.channels.acknowledged_count();
        self.outcome.failed = self.clients.failed;
        self.outcome.mark("retried with idempotency key", self.clients.retried);
        self.outcome.mark("position recovered", self.clients.recovered);
        self.outcome
            .mark("published right after subscribing", self.clients.channels.own_payload_count());
        self.outcome.mark("position not recovered", self.clients.unrecovered);
        let FaultStats { lost, duplicated, reordered } = self.network.stats();
        self.outcome.mark("frame lost", lost);
        self.outcome.mark("frame duplicated", duplicated);
        self.outcome.mark("frame reordered", reordered);
        self.outcome.fingerprint = self.timeline.fingerprint();
        Ok(self.outcome)
    }

    /// When the last fault has ended: dead nodes have restarted, and leaving nodes have exited. Others may wait for
    /// such a node for as long as it is in any view. Queue workers run for longer.
    fn faults_end_at(&self) -> u64 {
        self.last_change.max(self.workers_stop_at())
    }

    /// When the run ends.
    fn ends_at(&self) -> u64 {
        let has_watchers = self.config.watched_users > 0;
        self.faults_end_at() + if has_watchers { QUIET_WITH_WATCHERS_MS } else { QUIET_MS }
    }

    fn settings(&self, copies: u8) -> Settings {
        let strict = self.config.scenario.is_strict();
        let offline_after_ms = if strict { OFFLINE_AFTER_MS } else { SHORT_OFFLINE_AFTER_MS };
        let sessions =
            SessionSettings { offline_after_ms, ttl_ms: 120_000, pushes_attributes: false };
        Settings { slots: self.config.slots, copies, sessions }
    }

    fn schedule(&mut self, event: SimEvent, delay_ms: u64) {
        self.schedule_at(event, self.now + delay_ms);
    }

    fn schedule_at(&mut self, event: SimEvent, at: u64) {
        self.last_sequence += 1;
        self.queue.push(Reverse((at, self.last_sequence)));
        self.events.insert((at, self.last_sequence), event);
    }

    fn schedule_fault(&mut self, interval_ms: u64, event: SimEvent) {
        if interval_ms > 0 && !self.quiet {
            let delay_ms = self.rng.random_range(interval_ms / 2..interval_ms * 3 / 2);
            self.schedule(event, delay_ms);
        }
    }

    /// The delay until clients act again. They slow down while ticks are rare.
    fn client_interval(&self, usual_ms: u64) -> u64 {
        if self.tick_ms == TICK_MS { usual_ms } else { self.tick_ms }
    }

    fn log(&self, event: impl fmt::Display) {
        self.timeline.log(self.now, event);
    }

    fn advance(&mut self, until: u64) -> anyhow::Result<()> {
        while let Some(Reverse(key)) = self.queue.peek().copied() {
            if key.0 > until {
                break;
            }
            self.queue.pop();
            self.now = key.0;
            if let Some(event) = self.events.remove(&key) {
                self.handle_event(event).with_context(|| format!("at {} ms", self.now))?;
            }
        }
        self.now = until;
        Ok(())
    }

    fn handle_event(&mut self, event: SimEvent) -> anyhow::Result<()> {
        match event {
            SimEvent::Tick(node) => self.tick(node),
            SimEvent::DeliverFrame(in_flight) => self.deliver_frame(&in_flight),
            SimEvent::LearnMember { observer, member } => self.learn_member(observer, member),
            SimEvent::RetryPublish { channel, payload } => self.retry_publish(channel, payload),
            SimEvent::Resubscribe(client) => self.subscribe(client),
            SimEvent::UserStep(user_index) => self.step_user(user_index),
            SimEvent::JoinTimeout(node) => self.mark_up(node),
            SimEvent::RestoreLink(from, to) if !self.network.cuts().contains(&(from, to)) => Ok(()),
            SimEvent::RestoreLink(from, to) => self.restore_link(from, to),
            SimEvent::Resume(node) => self.resume(node),
            SimEvent::DeclareDead(observer, peer) => self.declare_dead(observer, peer),
            SimEvent::DetectPeer(observer, peer) => self.detect_peer(observer, peer),
            SimEvent::ObserveReplicas => {
                self.observe_replicas();
                self.observe_health();
                Ok(())
            }
            SimEvent::SetTickInterval(ms) => {
                self.tick_ms = ms;
                Ok(())
            }
            SimEvent::CloseLinks(node) => {
                self.close_links(node);
                Ok(())
            }
            SimEvent::ReopenLinks(node) => self.reopen_links(node),
            SimEvent::AckWebhook(node, slot, number) => self.ack_webhook_batch(node, slot, number),
            SimEvent::CheckRetention => self.check_retention(),
            SimEvent::PeriodicWrite(node) => self.periodic_write(node),
            SimEvent::WriteDisk(node) => self.write_disk(node),
            SimEvent::Synced(node, batch) => self.handle_synced(node, batch),
            SimEvent::PowerOn(number) => self.power_on(number),
            SimEvent::Recover(number) => self.recover(number),
            SimEvent::StartWorkers => self.start_workers(),
            SimEvent::ContinueScript(node, job) => self.dispatch(node, Event::ScriptRunning(job)),
            SimEvent::FinishScript(node, it) => self.finish_script(node, it.0, it.1),
            SimEvent::FinishWrite(node, it) => self.dispatch(node, Event::WritePrepared(it)),
            SimEvent::Rejoin(node) => self.rejoin(node),
            // Real links refuse a second node with the same name, but they are not simulated here.
            SimEvent::Restart(number) if self.nodes.values().any(|node| node.number == number) => {
                Ok(())
            }
            SimEvent::Restart(number) => {
                self.outcome.mark("restart", 1);
                self.start(number, false).map(drop)
            }
            // The remaining events start new work, which must not happen in the quiet phase.
            _ if self.quiet => Ok(()),
            SimEvent::Publish => {
                self.schedule(SimEvent::Publish, self.config.publish_interval_ms);
                self.publish()
            }
            SimEvent::ChangeUser => {
                self.schedule(
                    SimEvent::ChangeUser,
                    self.config.publish_interval_ms * PUBLICATIONS_PER_USER_CHANGE,
                );
                self.change_user()
            }
            SimEvent::RemovalStep => self.step_removals(),
            SimEvent::ValueStep => self.step_values(),
            SimEvent::CollectionStep => self.step_collections(),

            SimEvent::InvokeRandomOperation => self.invoke_random_operation(),
            SimEvent::Disrupt => self.disrupt(),
            SimEvent::AcquireLock(node, lock) => self.reacquire_lock(node, lock),
            SimEvent::ReleaseLock(lock, token) => self.release_lock(lock, token),
            SimEvent::Isolate => {
                self.isolate_some();
                Ok(())
            }
            SimEvent::Read => {
                self.schedule_fault(self.config.read_interval_ms, SimEvent::Read);
                self.read()
            }
            SimEvent::Blackout => self.blackout(),
            SimEvent::EmptyDisk => {
                self.empty_disk();
                Ok(())
            }
            SimEvent::PowerLoss(chosen, disk_fault) => self.lose_power(chosen, disk_fault),
            SimEvent::Crash => self.crash(),
            SimEvent::CrashDuring(activity, node) => self.crash_during(activity, node),
            SimEvent::JoinOrLeave => {
                self.schedule_fault(self.config.churn_interval_ms, SimEvent::JoinOrLeave);
                self.join_or_leave()
            }
            SimEvent::Suspect => {
                self.schedule_fault(self.config.suspect_interval_ms, SimEvent::Suspect);
                self.suspect()
            }
            SimEvent::SuspectAfterCrash => self.suspect(),
            SimEvent::MoveSubscriber => {
                self.schedule_fault(self.config.reconnect_interval_ms, SimEvent::MoveSubscriber);
                self.move_subscriber()
            }
            SimEvent::CutLink => {
                self.schedule_fault(self.config.cut_interval_ms, SimEvent::CutLink);
                self.cut_link();
                Ok(())
            }
            SimEvent::Pause => {
                self.schedule_fault(self.config.pause_interval_ms, SimEvent::Pause);
                self.pause();
                Ok(())
            }
        }
    }

    fn deliver_frame(&mut self, in_flight: &InFlightFrame) -> anyhow::Result<()> {
        let parts: [&[u8]; 4] = [
            &in_flight.from.0.to_le_bytes(),
            &in_flight.to.0.to_le_bytes(),
            &[in_flight.lane as u8],
            in_flight.bytes(),
        ];
        self.timeline.record_frame(self.now, &parts, &in_flight);
        let (from, frames) = (in_flight.from, vec![in_flight.frame()?]);
        self.dispatch(in_flight.to, Event::Frames { from, frames })
    }

    fn tick(&mut self, node: Incarnation) -> anyhow::Result<()> {
        let Some(target) = self.nodes.get_mut(&node) else { return Ok(()) };
        target.ticks += 1;
        let should_refresh = target.ticks.is_multiple_of(REFRESH_TICKS);
        self.schedule(SimEvent::Tick(node), self.tick_ms);
        self.dispatch(node, Event::Tick)?;
        if !should_refresh {
            return Ok(());
        }
        self.limit_memory(node)?;
        self.refresh_cluster_state(node, false)
    }

    fn check_retention(&mut self) -> anyhow::Result<()> {
        self.schedule(SimEvent::CheckRetention, RETENTION_CHECK_INTERVAL_MS);
        for (node, checked) in &self.nodes {
            self.retention.check(*node, &checked.machine, self.config.slots, self.now)?;
            bounds::check(*node, &checked.machine)?;
            let replicas = (0..self.config.slots).map(Slot);
            let mut replicas =
                replicas.filter_map(|slot| checked.machine.ownership().slot_data(slot));
            let is_accounted = replicas.all(|data| data.is_size_consistent());
            anyhow::ensure!(is_accounted, "I10: the memory accounting of {node:?} is wrong");
        }
        Ok(())
    }

    /// Waits until the cluster has converged, and fails if that takes too long. It need not stay converged at every
    /// later moment: for example, a user who has been disconnected for long enough still goes offline.
    fn await_converged(&mut self) -> anyhow::Result<()> {
        self.advance(self.config.fault_phase_ms + RESTART_MS)?;
        while self.now < self.workers_stop_at() {
            self.advance(self.workers_stop_at())?;
        }

        let until = self.faults_end_at() + CONVERGENCE_TIMEOUT_MS;
        self.advance(until - CONVERGENCE_WINDOW_MS)?;
        self.converge_until(until)
            .with_context(|| format!("{CONVERGENCE_TIMEOUT_MS} ms after faults stopped"))
    }

    /// Runs until the nodes have converged, and fails if they haven't by `until`.
    fn converge_until(&mut self, until: u64) -> anyhow::Result<()> {
        while self.now < until && self.check_converged().is_err() {
            self.advance(self.now + CONVERGENCE_POLL_MS)?;
        }
        self.check_converged()
    }

    /// Checks that every slot has its assigned owner and all its replicas.
    fn check_converged(&self) -> anyhow::Result<()> {
        let last = cluster_state(&self.true_members(), self.config.slots, Serving::Full);
        let placement: &Placement = &last.placement;
        convergence::check(&self.reachable_nodes(), placement, self.config.slots, last.copies)
    }

    /// The nodes whose traffic is not permanently blocked.
    fn reachable_nodes(&self) -> Vec<(Incarnation, &StateMachine)> {
        let reachable = self.nodes.iter().filter(|(node, _)| !self.blocked.contains(node));
        reachable.map(|(node, n)| (*node, &n.machine)).collect()
    }

    fn check_final(&mut self) -> anyhow::Result<()> {
        // An owner may just have started a change of its own, such as removing a requester.
        self.converge_until(self.now + CONVERGENCE_WINDOW_MS)?;
        self.check_histories()?;
        self.check_values()?;
        self.check_collections()?;
        if let Some(((node, _), pending)) = self.clients.pending.first_key_value() {
            anyhow::bail!("I1: {node} never responded to {pending:?}");
        }
        let nodes = self.reachable_nodes();
        convergence::check_no_orphans(&nodes)?;
        presence::check(&self.clients.channels)?;
        // A permanently unreachable node also keeps sending its own events to the backend.
        if self.blocked.is_empty() {
            for (number, user) in self.clients.tracked_users.iter().enumerate() {
                let (channel, strict) =
                    (tracked_users::user_channel(number), self.config.scenario.is_strict());
                user.check_last_event(channel.as_str())?;
                if channel.inbox_user().is_some() {
                    user.connections.check_final(channel.as_str(), strict)?;
                }
            }
            self.check_publication_events()?;
        }
        let streams = durability::check_streams(&nodes, &self.clients.channels, self.config.slots)?;
        let partitioned = !self.config.scenario.is_strict() && !self.has_disks();
        self.clients.writes.check(&nodes, self.config.slots, partitioned)?;
        self.clients.removals.check(&nodes, self.config.slots, partitioned)?;
        if self.config.scenario.is_strict() {
            durability::check_no_gaps(&streams, &self.clients.channels)?;
            durability::check_in_order(&streams, &self.clients.channels)?;
            durability::check_capped(&self.clients.channels)?;
            let unrecovered = self.clients.unrecovered;
            anyhow::ensure!(unrecovered == 0, "I1: {unrecovered} positions were not recovered");
        }
        if self.config.scenario != Scenario::Chaos {
            // Here no node dies as the last replica of an acknowledged write.
            durability::check_delivered(&self.clients.channels)?;
        }
        if self.has_disks() {
            self.check_blackouts(&streams)?;
        }
        self.positions.check_order(&self.clients.channels.sent_by)?;
        if self.config.scenario.is_strict() && self.config.pause_interval_ms == 0 {
            durability::check_sender_order(&self.clients.channels)?;
        }
        if self.config.scenario == Scenario::Moves {
            let failed = self.clients.failed;
            anyhow::ensure!(failed == 0, "I1: {failed} publishes failed");
            // This holds only where no request is sent twice.
            durability::check_own_publications(&self.clients.channels)?;
        }
        Ok(())
    }
}

/// The channels of a run: retained, capped and expiring ones.
fn all_channels(config: &RunConfig) -> Vec<Channel> {
    let retained = (0..config.channels).map(|number| format!("c{number}"));
    let names = retained.chain((0..config.capped_channels).map(|number| format!("b{number}")));
    let names = names.chain((0..config.expiring_channels).map(|number| format!("x{number}")));
    names.map(|name| Channel::parse(&name).expect("a valid channel name")).collect()
}

/// Whether a channel's stream keeps all publications of a run.
fn is_retained(channel: &Channel) -> bool {
    channel.as_str().starts_with('c')
}

/// Whether a channel is as busy as the retained ones, but has a small history.
fn is_capped(channel: &Channel) -> bool {
    channel.as_str().starts_with('b')
}

fn is_expiring(channel: &Channel) -> bool {
    channel.as_str().starts_with('x')
}

fn channel_options(channel: &Channel) -> ChannelOptions {
    match channel {
        _ if is_expiring(channel) => EXPIRING,
        _ if is_capped(channel) => CAPPED,
        _ if channel.status_user().is_some() || tracked_users::is_visited(channel) => {
            ChannelOptions::default()
        }
        _ => RETAINED,
    }
}
