//! Deterministic simulation of whole nodes. The production start-up code, with gossip, links and gateway, runs together
//! with virtual clients on one thread under a paused clock. A scenario starts such a cluster, injects faults, and waits
//! for it to quiesce.
//!
//! In reading order: [`network`] and [`udp_socket`] deliver datagrams, [`pause_switch`] pauses nodes,
//! [`slow_engine`] slows them down, [`disks`] stores their data,
//! and [`entropy`] makes their randomness deterministic. [`faults`] injects faults, and [`foreign_nodes`]
//! runs nodes that don't belong to the cluster. [`sessions`] adds devices that come and go, and their backend.
//! [`redis_ports`] connects Redis clients, [`php_site`] runs a PHP application, and [`probe`] checks that a node serves.
//! [`watcher`] records their status, and [`convergence`] waits for
//! recovery. [`plan`] is the fault plan of the `swarm` scenario, [`run_spec`] identifies a run, [`run`] executes it,
//! and [`report`] renders it as HTML. [`runner`] executes the runs that the command line asks for, and [`shrink`]
//! reduces one that fails. [`frozen`] has the workloads for instruction counts.
mod convergence;
mod disks;
mod durability;
mod entropy;
mod faults;
mod foreign_nodes;
pub(crate) mod frozen;
mod network;
mod operator;
mod pause_switch;
mod php_site;
mod plan;
mod probe;
mod redis_ports;
mod report;
mod run;
mod run_spec;
pub(crate) mod runner;
mod scenarios;
mod sessions;
pub(crate) mod shrink;
mod slow_engine;
mod udp_socket;
mod watcher;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use orbweb::node::{Environment, MeshSockets, Node};
use orbweb_api::{NodeContext, NodeRef};
use orbweb_config::Config;
use orbweb_gateway::Threads;
use orbweb_gateway::socket::memory::{MemoryDialer, MemoryListener};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::peer::SlotRange;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::sync::watch;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, sleep};

use crate::harness::client::{Activity, Client, Sdk};
use crate::harness::conditions::Conditions;
use crate::harness::endpoints::MemoryEndpoints;
use crate::harness::ephemeral::{EphemeralWorkload, SharedEphemeralLog};
use crate::harness::event_log::{EventLog, RunEvent};
use crate::harness::setup::{Setup, client_address, inbox, mesh_address, node_name};
use crate::harness::trace::Trace;
use crate::harness::{clock, history};

use disks::Disks;
use network::Network;
use pause_switch::PauseSwitch;
use php_site::PhpSite;
use redis_ports::RedisPorts;
use udp_socket::VirtualSocket;

/// The accept backlog of a node's client listener.
const ACCEPT_BACKLOG: usize = 64;
/// How long the tasks of a killed node may take to stop. They receive no more input.
const KILL_TIMEOUT: Duration = Duration::from_millis(50);
/// A view that has lasted this long becomes a node's stable membership.
pub(crate) const STABLE_AFTER: Duration = Duration::from_secs(11);
/// How stale the slot counts in a node's report can be.
const STATUS_LAG: Duration = Duration::from_millis(250);
/// How long a node may take to detect that a peer has failed or is draining.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a node may take to drain.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// A node that is draining.
pub(crate) struct DrainingNode {
    node: usize,
    task: JoinHandle<anyhow::Result<()>>,
}

impl DrainingNode {
    /// Whether the drain has finished.
    pub(crate) fn is_finished(&self) -> bool {
        self.task.is_finished()
    }
}

/// The running nodes, by number.
type Nodes = Rc<RefCell<BTreeMap<usize, Node<MemoryListener>>>>;

/// A simulated cluster with its network, disks and clients.
pub(crate) struct Cluster {
    pub(crate) setup: Setup,
    network: Network,
    pub(crate) history: history::SharedHistory,
    /// `None` if messages in sessions may expire during the run.
    session_log: Option<sessions::SharedSessionLog>,
    /// `None` if the scenario has no channels without history.
    ephemeral_log: Option<SharedEphemeralLog>,
    pub(crate) trace: Trace,
    pub(crate) event_log: EventLog,
    pub(crate) rng: StdRng,
    nodes: Nodes,
    endpoints: MemoryEndpoints,
    redis_ports: RedisPorts,
    php_site: PhpSite,
    disks: RefCell<Disks>,
    /// The switches that pause nodes, by machine.
    pause_switches: RefCell<BTreeMap<usize, PauseSwitch>>,
    /// The nodes that are paused.
    paused_nodes: watch::Sender<BTreeSet<usize>>,
    /// Nodes of another cluster, by machine.
    foreign_nodes: BTreeMap<usize, foreign_nodes::ForeignNode>,
    activity: watch::Sender<Activity>,
    /// The clients that neither read nor send.
    stalled_clients: watch::Sender<BTreeSet<history::ClientId>>,
}

impl Cluster {
    pub(crate) fn new(seed: u64, setup: Setup, trace: Trace) -> Self {
        let conditions = Conditions::without_faults(setup.network_quality);
        let network = Network::new(seed, conditions, trace.clone());
        Self {
            network,
            history: history::SharedHistory::default(),
            session_log: None,
            ephemeral_log: None,
            trace,
            event_log: EventLog::default(),
            rng: StdRng::seed_from_u64(seed),
            nodes: Nodes::default(),
            endpoints: MemoryEndpoints::default(),
            redis_ports: RedisPorts::default(),
            php_site: PhpSite::default(),
            disks: RefCell::new(Disks::new(seed)),
            pause_switches: RefCell::default(),
            paused_nodes: watch::Sender::default(),
            foreign_nodes: BTreeMap::new(),
            activity: watch::Sender::new(Activity::Publish),
            stalled_clients: watch::Sender::default(),
            setup,
        }
    }

    /// Starts all nodes, the first one without seeds. Starts the clients once all nodes are ready.
    pub(crate) async fn start(&mut self) -> anyhow::Result<()> {
        if self.setup.clock_skew {
            self.skew_clocks();
        }
        for node in 0..self.setup.nodes {
            self.start_node(node, node > 0).await?;
        }
        self.wait_until_ready().await?;
        for number in 0..self.setup.clients {
            self.start_client(number)?;
        }
        self.session_log = self.setup.keeps_all_publications().then(|| self.start_sessions());
        Ok(())
    }

    /// Starts the clients and backends of channels without history.
    fn start_ephemeral_workload(&mut self) {
        let log = self.ephemeral_log.insert(SharedEphemeralLog::default());
        for node in 0..self.setup.nodes {
            let workload = EphemeralWorkload {
                node,
                endpoints: self.endpoints.clone(),
                wall_clock: clock::clocks(node).wall,
                activity: self.activity.subscribe(),
                log: log.clone(),
            };
            spawn_local(workload.run(StdRng::seed_from_u64(self.rng.random())));
        }
    }

    /// Starts a node that isn't running.
    pub(crate) async fn start_node(&mut self, node: usize, join: bool) -> anyhow::Result<()> {
        self.start_node_with(node, self.setup.config(node, join)).await
    }

    /// Like [`Self::start_node`], with another configuration.
    async fn start_node_with(&mut self, node: usize, config: Config) -> anyhow::Result<()> {
        let (started, dialer) = self.launch(node, config).await?;
        let closed = self.endpoints.open(node, dialer);
        self.trace.log(format_args!("node {} started", node_name(node)));
        self.event_log.record(RunEvent::Started(node));
        let (nodes, trace, event_log) =
            (self.nodes.clone(), self.trace.clone(), self.event_log.clone());
        spawn_local(watcher::watch(node, nodes, started.context(), closed, trace, event_log));
        self.nodes.borrow_mut().insert(node, started);
        Ok(())
    }

    /// Starts a node on a machine with the production start-up code. Returns the node and a dialer for its clients.
    async fn launch(
        &self,
        machine: usize,
        config: Config,
    ) -> anyhow::Result<(Node<MemoryListener>, MemoryDialer)> {
        let (listener, dialer) = MemoryListener::bind(ACCEPT_BACKLOG);
        let pause_switch = PauseSwitch::default();
        let mesh = MeshSockets {
            socket: Arc::new(VirtualSocket::bind(&self.network, mesh_address(machine))),
            runtime: pause_switch.runtime(),
            liveness_listener: None,
            advertise: mesh_address(machine),
            versions: self.setup.versions.clone(),
        };
        let environment = Environment {
            listener,
            admin: None,
            local_address: client_address(machine),
            mesh: Some(mesh),
            ports: self
                .setup
                .redis_port
                .then(|| self.redis_ports.open(machine))
                .into_iter()
                .collect(),
            gatewayworker: self.setup.gatewayworker.map(|_| self.php_site.open(machine)),
            client_files_max: usize::MAX,
            clocks: clock::clocks(machine),
            threads: Threads::Shared,
            tasks: pause_switch.tasks(self.network.work_debt(machine)),
            storage: self.disks.borrow_mut().attach(machine),
        };
        self.pause_switches.borrow_mut().insert(machine, pause_switch);
        self.update_conditions(|conditions| _ = conditions.paused.remove(&machine));
        let started = Node::start(config, environment).await.context("failed to start a node")?;
        Ok((started, dialer))
    }

    fn start_client(&mut self, number: history::ClientId) -> anyhow::Result<()> {
        let first = self.rng.random_range(0..self.setup.channels);
        let channels = first..first + self.setup.subscriptions;
        let channels: Vec<_> = channels.map(|channel| self.setup.channel(channel)).collect();
        let user = self.setup.user(number);
        let expected_channels = channels.iter().cloned().chain(user.as_deref().map(inbox));
        self.history
            .borrow_mut()
            .expected
            .extend(expected_channels.map(|channel| (number, channel)));
        let client = Client {
            number,
            sdk: if self.rng.random_bool(0.5) { Sdk::JavaScript } else { Sdk::Other },
            token: user.as_deref().map(Setup::token),
            channels,
            first_node: Some(number % self.setup.nodes),
            publish_interval: Duration::from_millis(self.setup.publish_interval_ms),
            padding: self.setup.padding,
            sets_attribute: self.setup.attributes && user.is_some(),
            keeps_member_lists: true,
            endpoints: self.endpoints.clone(),
            activity: self.activity.subscribe(),
            stalled_clients: self.stalled_clients.subscribe(),
            paused_nodes: self.paused_nodes.subscribe(),
            history: self.history.clone(),
            trace: self.trace.clone(),
            rng: StdRng::seed_from_u64(self.rng.random()),
            positions: BTreeMap::new(),
        };
        spawn_local(client.run());
        Ok(())
    }

    /// Kills a node by cutting the power of its machine.
    pub(crate) fn kill(&mut self, node: usize) -> anyhow::Result<()> {
        let killed = self.remove_running(node)?;
        self.power_off(node);
        // Its tasks may run a little longer, but nothing that they send reaches another node.
        spawn_local(killed.stop(KILL_TIMEOUT));
        Ok(())
    }

    /// Kills a node like `kill`. Returns how many slots it was claiming at that moment.
    pub(crate) async fn kill_claimant(&mut self, node: usize) -> anyhow::Result<u32> {
        let killed = self.remove_running(node)?;
        self.power_off(node);
        // The node receives no more replies, so a later report still shows the claims that were in progress.
        sleep(STATUS_LAG).await;
        let claiming = killed.context().report().slots_claiming;
        self.trace.log(format_args!("node {} was claiming {claiming} slots", node_name(node)));
        spawn_local(killed.stop(KILL_TIMEOUT));
        Ok(claiming)
    }

    /// How many slots a node owns or claims.
    pub(crate) fn slot_count(&self, node: usize) -> anyhow::Result<u32> {
        let nodes = self.nodes.borrow();
        let running =
            nodes.get(&node).with_context(|| format!("{} is not running", node_name(node)))?;
        let report = running.context().report();
        Ok(report.slots_owned + report.slots_claiming)
    }

    /// Removes a node from the running nodes.
    fn remove_running(&mut self, node: usize) -> anyhow::Result<Node<MemoryListener>> {
        self.nodes
            .borrow_mut()
            .remove(&node)
            .with_context(|| format!("{} is not running", node_name(node)))
    }

    /// Disconnects a node from its peers and clients, and simulates a power loss on its disk.
    fn power_off(&self, node: usize) {
        self.network.unbind(mesh_address(node));
        self.endpoints.close(node);
        if self.setup.gatewayworker.is_some() {
            self.php_site.power_off(node);
        }
        self.disks.borrow_mut().lose_power(node);
        self.trace.log(format_args!("node {} killed", node_name(node)));
        self.event_log.record(RunEvent::Killed(node));
    }

    /// Drains a node, as `orbweb` does on a signal.
    pub(crate) async fn drain(&mut self, node: usize) -> anyhow::Result<()> {
        let draining = self.begin_drain(node)?;
        self.finish_drain(draining).await
    }

    /// Starts to drain a node.
    pub(crate) fn begin_drain(&mut self, node: usize) -> anyhow::Result<DrainingNode> {
        let draining = self.remove_running(node)?;
        self.trace.log(format_args!("node {} is draining", node_name(node)));
        self.event_log.record(RunEvent::Draining(node));
        Ok(DrainingNode { node, task: spawn_local(draining.drain(DRAIN_TIMEOUT)) })
    }

    /// Waits until a node has drained.
    pub(crate) async fn finish_drain(&self, draining: DrainingNode) -> anyhow::Result<()> {
        let DrainingNode { node, task } = draining;
        if let Err(error) = task.await.context("the drain task failed")? {
            self.trace.log(format_args!("node {} drained with an error: {error}", node_name(node)));
        }
        self.endpoints.close(node);
        self.network.unbind(mesh_address(node));
        self.trace.log(format_args!("node {} left", node_name(node)));
        self.event_log.record(RunEvent::Left(node));
        Ok(())
    }

    /// Kills a draining node. Returns whether the drain was still in progress.
    pub(crate) fn kill_draining(&self, draining: &DrainingNode) -> bool {
        let was_draining = !draining.is_finished();
        self.power_off(draining.node);
        was_draining
    }

    /// Waits until a node's view changes.
    pub(crate) async fn wait_for_view_change(&self, node: usize) -> anyhow::Result<()> {
        let context = self.node_context(node)?;
        let before = context.report().view_hash;
        let deadline = Instant::now() + DETECTION_TIMEOUT;
        while context.report().view_hash == before {
            ensure!(
                Instant::now() < deadline,
                "{} saw no view change within {DETECTION_TIMEOUT:?}",
                node_name(node)
            );
            sleep(Duration::from_millis(1)).await;
        }
        Ok(())
    }

    /// The running nodes.
    pub(crate) fn running(&self) -> Vec<usize> {
        self.nodes.borrow().keys().copied().collect()
    }

    pub(crate) fn node_context(&self, node: usize) -> anyhow::Result<Arc<dyn NodeContext>> {
        self.with_node(node, Node::context)
    }

    /// Applies a function to a running node.
    pub(crate) fn with_node<T>(
        &self,
        node: usize,
        read: impl FnOnce(&Node<MemoryListener>) -> T,
    ) -> anyhow::Result<T> {
        Ok(read(self.nodes.borrow().get(&node).context("queried a node that is not running")?))
    }

    /// The slots that a node owns.
    pub(crate) fn owned_slots(&self, node: usize) -> anyhow::Result<Vec<SlotRange>> {
        let nodes = self.nodes.borrow();
        Ok(nodes.get(&node).context("queried a node that is not running")?.owned_slots())
    }

    /// The owner of a channel, as the first running node sees it.
    pub(crate) async fn owner_of(&self, channel: &str) -> anyhow::Result<usize> {
        Ok(self.owner_and_successor_of(channel).await?.0)
    }

    /// The owner of a channel, and its successor on the ring.
    pub(crate) async fn owner_and_successor_of(
        &self,
        channel: &str,
    ) -> anyhow::Result<(usize, usize)> {
        let running = self.running();
        let queried = *running.first().context("no node is running")?;
        let located = self.node_context(queried)?.locate(Channel::parse(channel)?.key()).await;
        let number = |node_ref: Option<NodeRef>| {
            let node_ref = node_ref.context("the channel has no owner or no successor")?;
            let found = running.iter().find(|node| node_name(**node) == node_ref.name.as_str());
            found.copied().context("the channel's owner or successor is not running")
        };
        Ok((number(located.owner)?, number(located.successors.into_iter().next())?))
    }

    /// How many datagrams were dropped because a receive buffer was full.
    pub(crate) fn overflow_drops(&self) -> u64 {
        self.network.overflow_drops()
    }

    /// Sets the activity of all clients.
    fn set_client_activity(&self, activity: Activity) {
        self.note(format_args!("clients: {activity:?}"));
        self.activity.send_replace(activity);
    }
}
