//! One run: a virtual clock, the nodes and their clients. Faults come first. Then the cluster must repair itself, and
//! serve every slot.
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Arguments;
use std::sync::Arc;

use anyhow::{Result, bail, ensure};
use orbweb_members::departures::REJOIN_WINDOW_MS;
use orbweb_members::quorum::Phase;
use orbweb_primitives::frames::{Lane, SNAPSHOT_PART_BYTES};
use orbweb_primitives::ids::{Incarnation, Slot};
use orbweb_primitives::time::Millis;
use orbweb_replication::{Message, MessageOf};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use crate::checker::Checker;
use crate::config::{Config, Disks, Scenario, pick};
use crate::data::Output;
use crate::gossip::Heartbeat;
use crate::host::{DiskImage, Host, dispatch};
use crate::network::Network;
use crate::requests::{Operation, Request, Server};
use crate::votes::{Ballot, VoteChecker};

const TICK_MS: u64 = 50;
const FAULTS_MS: u64 = 40_000;
/// The longest fault ends within this time, and the cluster is repaired.
const REPAIR_MS: u64 = 90_000;
/// In a repaired cluster, each request gets its response within this time.
const RESPONSE_MS: u64 = 2_000;
/// While nodes leave and join, each slot acknowledges a write at least this often.
const MOVE_OUTAGE_MS: u64 = 1_500;

pub(crate) enum Event {
    Start(usize),
    Fault,
    /// An event for one run of a node. It waits while the node is paused, and is dropped if that run has ended.
    Node(Incarnation, NodeEvent),
}

pub(crate) enum NodeEvent {
    Tick,
    Heartbeat(Box<Heartbeat>),
    Message(Incarnation, Box<MessageOf<Server>>),
    Synced,
    Request(Slot, Operation),
}

pub(crate) struct World {
    pub(crate) config: Config,
    pub(crate) rng: StdRng,
    pub(crate) now: Millis,
    pub(crate) network: Network,
    /// `None` while a node is down.
    pub(crate) hosts: Vec<Option<Host>>,
    /// How long each node stays down once it has left.
    pub(crate) downtimes_ms: Vec<u64>,
    /// Whether a node has lost data since the cluster was last repaired.
    pub(crate) has_lost_data: bool,
    disks: Vec<DiskImage>,
    /// Events of the same time keep their order.
    events: BTreeMap<(Millis, u64), Event>,
    /// Numbers the events, the runs of nodes, and the requests.
    counter: u64,
    pub(crate) checker: Checker,
    votes: VoteChecker,
    has_faults: bool,
    /// The requests that must get a response.
    awaited: BTreeSet<u64>,
    /// When each slot last acknowledged a write to its list.
    appended_at: Vec<Millis>,
    responses: u64,
    is_verbose: bool,
}

// The phases of a run.
impl World {
    pub(crate) fn new(scenario: Scenario, seed: u64, is_verbose: bool) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let config = Config::random(scenario, &mut rng);
        Self {
            rng,
            now: Millis(1_000_000),
            network: Network::default(),
            hosts: (0..config.nodes).map(|_| None).collect(),
            downtimes_ms: vec![0; config.nodes],
            has_lost_data: false,
            disks: vec![DiskImage::default(); config.nodes],
            events: BTreeMap::new(),
            counter: 0,
            checker: Checker::default(),
            votes: VoteChecker::default(),
            has_faults: false,
            awaited: BTreeSet::new(),
            appended_at: Vec::new(),
            responses: 0,
            is_verbose,
            config,
        }
    }

    /// Returns the number of responses that clients have got.
    pub(crate) fn run(mut self) -> Result<u64> {
        self.log(format_args!("{:?}", self.config));
        for node in 0..self.config.nodes {
            let delay_ms = self.rng.random_range(0..TICK_MS);
            self.schedule(self.now + delay_ms, Event::Start(node));
        }
        self.await_repair()?;

        self.has_faults = true;
        self.appended_at = vec![self.now; self.config.slots.into()];
        let calm_ms = pick(&mut self.rng, &[0, 2_000]);
        self.schedule(self.now + calm_ms, Event::Fault);
        for _ in 0..FAULTS_MS / TICK_MS {
            self.advance()?;
            self.check_availability()?;
        }

        self.has_faults = false;
        self.await_repair()?;
        self.check_all_slots_serve()?;
        Ok(self.responses)
    }

    /// The liveness check: without new faults, the cluster repairs itself.
    fn await_repair(&mut self) -> Result<()> {
        let deadline = self.now + REPAIR_MS;
        while self.now < deadline {
            self.advance()?;
            if self.is_repaired() {
                return self.check_replicas();
            }
        }

        let hosts = self.hosts.iter().flatten();
        let states =
            hosts.map(|it| (it.node.me, it.gossip.own.phase, it.replication.report(&it.node)));
        bail!("I30: the cluster isn't repaired: {:?}", Vec::from_iter(states))
    }

    fn check_all_slots_serve(&mut self) -> Result<()> {
        // An owner refuses reads for as long as it expects missing nodes back.
        for _ in 0..REJOIN_WINDOW_MS / TICK_MS {
            self.advance()?;
        }
        // That time counts from the end of its claim, which a late acceptor may delay until after the repair.
        let deadline = self.now + REJOIN_WINDOW_MS;
        while self.now < deadline && self.awaits_missing_nodes() {
            self.advance()?;
        }
        self.await_repair()?;

        for slot in (0..self.config.slots).map(Slot) {
            let owns = |host: &Option<Host>| {
                host.as_ref().is_some_and(|it| it.replication.slots.owns(slot))
            };
            let owner = self.hosts.iter().position(owns).expect("the cluster is repaired");
            for operation in
                [Operation::Append, Operation::ReadList, Operation::Write, Operation::ReadRegister]
            {
                self.awaited.insert(self.counter + 1);
                self.request(owner, slot, operation)?;
            }
        }

        for _ in 0..RESPONSE_MS / TICK_MS {
            self.advance()?;
        }
        ensure!(self.awaited.is_empty(), "I30: the requests {:?} get no response", self.awaited);
        Ok(())
    }

    fn awaits_missing_nodes(&self) -> bool {
        let slots = self.hosts.iter().flatten().flat_map(|host| host.replication.slots.iter());
        slots.filter_map(|slot| slot.owner()).any(|owner| owner.may_miss_data(self.now))
    }

    fn check_availability(&self) -> Result<()> {
        let is_out = |at: &Millis| self.now.since(*at) > MOVE_OUTAGE_MS;
        let slot = self
            .appended_at
            .iter()
            .position(is_out)
            .filter(|_| self.config.scenario == Scenario::Moves);
        ensure!(slot.is_none(), "I8: slot {slot:?} doesn't serve, although no node has failed");
        Ok(())
    }

    /// Whether no fault is left, and the nodes agree on the view and report that nothing is left to repair.
    pub(crate) fn is_repaired(&self) -> bool {
        let is_settled = |host: &Host| {
            let (cluster, report) = (&host.node.cluster, host.replication.report(&host.node));
            let has_members = cluster.memberships.iter().all(|set| set.len() == self.config.nodes);
            let owns_its_slots =
                |slot| host.replication.slots.owns(slot) == host.node.is_preferred_owner(slot);

            host.paused_until <= self.now
                && host.gossip.own.phase == Phase::Up
                && self.hosts.iter().flatten().all(|other| cluster.view.contains(other.node.me))
                && cluster.serving.is_allowed()
                && cluster.has_quorum
                && has_members
                && (0..self.config.slots).map(Slot).all(owns_its_slots)
                && report.is_fully_replicated()
                && report.unrepaired() == 0
                && host.replication.missing_data(&host.node).waiting == 0
        };
        self.network.is_healthy(self.now)
            && self.hosts.iter().all(|host| host.as_ref().is_some_and(is_settled))
    }

    /// Runs the events of the next tick.
    fn advance(&mut self) -> Result<()> {
        let end = self.now + TICK_MS;
        while let Some(next) = self.events.first_entry().filter(|it| it.key().0 <= end) {
            self.now = next.key().0;
            match next.remove() {
                Event::Start(node) => self.start(node),
                Event::Fault if self.has_faults => {
                    let delay_ms = self.inject_fault();
                    self.schedule(self.now + delay_ms, Event::Fault);
                }
                Event::Fault => {}
                Event::Node(run, event) => self.deliver(run, event)?,
            }
        }
        self.now = end;

        if self.has_lost_data && self.is_repaired() {
            self.has_lost_data = false;
            self.check_replicas()?;
        }
        Ok(())
    }

    fn check_replicas(&self) -> Result<()> {
        self.checker.check_replicas(&Vec::from_iter(self.hosts.iter().flatten()), &self.config)
    }

    pub(crate) fn schedule(&mut self, at: Millis, event: Event) {
        self.counter += 1;
        self.events.insert((at, self.counter), event);
    }

    pub(crate) fn log(&self, line: Arguments<'_>) {
        if self.is_verbose {
            println!("{} {line}", self.now.0);
        }
    }
}

// The events of nodes.
impl World {
    /// An incarnation is larger than those of earlier runs, and the last digit that logs show is the node's index.
    fn start(&mut self, node: usize) {
        let me = Incarnation(u128::from(self.counter << 4 | node as u64) << 96);
        self.log(format_args!("node {node} starts as {me:?}"));

        let disk = (self.config.disks != Disks::None).then(|| &self.disks[node]);
        self.hosts[node] = Some(Host::start(node, me, disk, &self.config, self.now, &mut self.rng));
        self.schedule(self.now, Event::Node(me, NodeEvent::Tick));
    }

    fn deliver(&mut self, run: Incarnation, event: NodeEvent) -> Result<()> {
        let (node, now) = (index_of(run), self.now);
        if let NodeEvent::Message(from, message) = &event {
            self.log(format_args!("{from:?} to {run:?}: {message:?}"));
        }

        let Some(host) = self.hosts[node].as_mut().filter(|host| host.node.me == run) else {
            return Ok(());
        };
        if now < host.paused_until {
            let at = host.paused_until;
            self.schedule(at, Event::Node(run, event));
            return Ok(());
        }

        match event {
            NodeEvent::Tick => {
                let before = host.node.cluster.clone();
                let out = host.tick(&self.config, now);
                if self.is_verbose && !Arc::ptr_eq(&before, &host.node.cluster) {
                    println!("{} {run:?} sees {}", now.0, host.gossip);
                }
                self.finish_event(node, out)?;
                self.finish_tick(node, run)
            }
            NodeEvent::Heartbeat(heartbeat) => {
                self.receive_heartbeat(node, *heartbeat);
                Ok(())
            }
            NodeEvent::Request(slot, operation) => self.request(node, slot, operation),
            NodeEvent::Message(from, message) => {
                if let Message::Register { number, sets } = &*message {
                    self.votes
                        .record_request(Ballot { voter: run, owner: from, number: *number }, sets);
                }
                let out =
                    host.step(now, |replication, cx| dispatch(replication, from, *message, cx));
                self.finish_event(node, out)
            }
            NodeEvent::Synced => {
                let (image, out) = host.finish_batch(now);
                self.checker.record_synced(node, image.data.values().flat_map(|it| it.numbers()));
                self.disks[node] = image;
                self.finish_event(node, out)
            }
        }
    }

    /// Lets a node exit if it may. Otherwise it sends its heartbeats, and its clients send requests.
    fn finish_tick(&mut self, node: usize, run: Incarnation) -> Result<()> {
        let host = self.hosts[node].as_ref().expect("it has just run");
        if host.has_left() {
            self.disks[node] = host.final_image(self.now);
            self.hosts[node] = None;
            self.log(format_args!("node {node} exits"));
            self.schedule(self.now + self.downtimes_ms[node], Event::Start(node));
            return Ok(());
        }

        let heartbeat = host.gossip.own.clone();
        let peers = Vec::from_iter(
            self.hosts.iter().flatten().map(|it| it.node.me).filter(|it| *it != run),
        );
        for peer in peers {
            if let Some(at) =
                self.network.arrival((node, index_of(peer)), None, 0, self.now, &mut self.rng)
            {
                self.schedule(
                    at,
                    Event::Node(peer, NodeEvent::Heartbeat(heartbeat.clone().into())),
                );
            }
        }
        self.schedule(self.now + TICK_MS, Event::Node(run, NodeEvent::Tick));

        if self.has_faults { self.run_clients(node) } else { Ok(()) }
    }

    /// With real gossip, a new node learns all members at once. With faults, it discovers them one by one, which is
    /// harder: it may join before it has copied a large slot, and that slot then waits for the copy.
    fn receive_heartbeat(&mut self, node: usize, heartbeat: Heartbeat) {
        let is_first = self.hosts[node].as_ref().is_some_and(|it| it.gossip.knows_no_peer());
        let sender = self.hosts[index_of(heartbeat.id.incarnation)].as_ref();
        let introducer = sender.filter(|_| is_first && self.config.scenario == Scenario::Moves);
        let members = introducer.into_iter().flat_map(|it| it.gossip.live_peers(self.now));
        let others =
            Vec::from_iter(members.filter(|it| index_of(it.id.incarnation) != node).cloned());

        let gossip = &mut self.hosts[node].as_mut().expect("it has got a heartbeat").gossip;
        for heartbeat in others.into_iter().chain([heartbeat]) {
            gossip.receive(heartbeat, self.now);
        }
    }

    /// Each node has clients for all slots, so an owner that was replaced gets requests, too.
    fn run_clients(&mut self, node: usize) -> Result<()> {
        for slot in (0..self.config.slots).map(Slot) {
            let is_append_due =
                self.now.since(self.appended_at[usize::from(slot.0)]) >= MOVE_OUTAGE_MS / 3;
            let operation = match self.rng.random_range(0..40) {
                _ if is_append_due && self.config.scenario == Scenario::Moves => Operation::Append,
                0 => Operation::Append,
                1..3 => Operation::Write,
                3..6 => Operation::ReadList,
                6..14 => Operation::ReadRegister,
                _ => continue,
            };
            self.request(node, slot, operation)?;
        }
        Ok(())
    }

    fn request(&mut self, node: usize, slot: Slot, operation: Operation) -> Result<()> {
        self.counter += 1;
        let request = Request { number: self.counter, slot, operation, started_at: self.now };
        let out =
            self.hosts[node].as_mut().expect("its client is connected").request(request, self.now);
        self.finish_event(node, out)
    }

    /// Checks and carries out what a node has done in an event.
    fn finish_event(&mut self, node: usize, out: Output) -> Result<()> {
        let host = self.hosts[node].as_ref().expect("it has just run");
        let me = host.node.me;
        self.checker.record_stored(node, out.stored.iter().copied());

        self.checker.check_promises(host, self.now)?;
        for response in &out.responses {
            self.log(format_args!("{me:?} responds: {response:?}"));
            self.checker.check_response(response, host, &self.config, self.now)?;

            self.responses += 1;
            self.awaited.remove(&response.request.number);
            if response.request.operation == Operation::Append {
                self.appended_at[usize::from(response.request.slot.0)] = self.now;
            }
        }

        self.check_votes(node, &out)?;
        self.race_with_former_owners(node, &out);

        for (to, lane, message) in out.messages {
            self.send(me, to, lane, message);
        }
        if self.hosts[node].as_mut().is_some_and(|host| host.start_batch(&self.config, self.now)) {
            let sync_ms = pick(&mut self.rng, &[1, 2, 5, 40]);
            self.schedule(self.now + sync_ms, Event::Node(me, NodeEvent::Synced));
        }
        Ok(())
    }

    fn check_votes(&mut self, node: usize, out: &Output) -> Result<()> {
        let host = self.hosts[node].as_ref().expect("it has just run");
        for Request { slot, .. } in out.writes() {
            self.votes.record_write(slot, host.replication.slots.promised(slot), self.now);
        }
        for (owner, _, message) in &out.messages {
            let Message::Registered { number, rejected } = message else { continue };
            let ballot = Ballot { voter: host.node.me, owner: *owner, number: *number };
            if self.config.disks != Disks::None {
                self.votes.check_stored(ballot, rejected, &self.disks[node].votes)?;
            } else if host.node.cluster.view.contains(host.node.me) {
                self.votes.check_recalled(ballot, rejected, host.started_at)?;
            }
        }
        Ok(())
    }

    /// Clients write as soon as a slot is won, and then read at once from each other node that still believes to own it.
    fn race_with_former_owners(&mut self, node: usize, out: &Output) {
        let me = self.hosts[node].as_ref().expect("it has just run").node.me;
        let mut requests = Vec::from_iter(out.won.iter().map(|slot| (me, *slot, Operation::Write)));
        for Request { slot, .. } in out.writes() {
            let owners = self.hosts.iter().flatten().filter(|it| it.replication.slots.owns(slot));
            let former = owners.map(|it| it.node.me).filter(|owner| *owner != me);
            requests.extend(former.map(|owner| (owner, slot, Operation::ReadRegister)));
        }

        if self.has_faults {
            for (run, slot, operation) in requests {
                self.schedule(self.now + 1, Event::Node(run, NodeEvent::Request(slot, operation)));
            }
        }
    }

    fn send(&mut self, from: Incarnation, to: Incarnation, lane: Lane, message: MessageOf<Server>) {
        let bytes = match &message {
            Message::Pulled { parts, .. } => parts.iter().map(|part| part.value.bytes).sum(),
            _ => 0,
        };
        let duration_ms = self.config.part_ms * (bytes / SNAPSHOT_PART_BYTES) as u64;

        let link = (index_of(from), index_of(to));
        if let Some(at) =
            self.network.arrival(link, Some(lane), duration_ms, self.now, &mut self.rng)
        {
            self.schedule(at, Event::Node(to, NodeEvent::Message(from, Box::new(message))));
        }
    }
}

fn index_of(run: Incarnation) -> usize {
    (run.0 >> 96 & 0xf) as usize
}
