//! The node processes of a run, with their hosts and clients.
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use orbweb_config::Partition;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::sync::watch;
use tokio::task::{JoinHandle, spawn_local};

use super::balancer;
use super::endpoints::TcpEndpoints;
use super::hosts::{Hosts, dial_redis};
use super::node::{Installation, Node};
use super::options::{self, Arguments};
use super::sdk::SdkClient;
use super::setup;
use crate::harness::client::{self, Activity, Client};
use crate::harness::ephemeral::{EphemeralWorkload, SharedEphemeralLog};
use crate::harness::history;
use crate::harness::setup::{Setup, inbox, node_name};
use crate::harness::trace::Trace;
use crate::value_clients::{ValueLoad, ValueTester, now_us};

/// The series are spread over all databases, so a fault on any node is likely to hit the owner of one and a follower of
/// another. More transactions would overload five unoptimised nodes on two cores.
const VALUE_LOAD: ValueLoad =
    ValueLoad { series_per_workload: 3, series_databases: 0..16, transaction_interval_ms: 1_000 };
/// A cluster of real processes.
pub(super) struct ProcessCluster {
    pub(super) setup: Setup,
    pub(super) hosts: Hosts,
    pub(super) endpoints: TcpEndpoints,
    pub(super) history: history::SharedHistory,
    pub(super) ephemeral_log: SharedEphemeralLog,
    pub(super) values: ValueTester,
    pub(super) trace: Trace,
    /// How many rounds of presence queries the clients were asked to run.
    pub(super) query_round: u64,
    installation: Installation,
    nodes: BTreeMap<usize, Node>,
    sdks: Vec<JoinHandle<anyhow::Result<()>>>,
    activity: watch::Sender<Activity>,
    /// Always empty, because no client stalls.
    stalled_clients: watch::Sender<BTreeSet<history::ClientId>>,
    /// Always empty, because the kernel determines what the clients of a paused node observe.
    paused_nodes: watch::Sender<BTreeSet<usize>>,
    rng: StdRng,
}

impl ProcessCluster {
    /// Creates the hosts, without starting any node.
    pub(super) async fn new(arguments: &Arguments, seed: u64) -> anyhow::Result<Self> {
        let setup = setup::generate(seed, arguments.partition());
        let values = ValueTester::new(&setup, seed, VALUE_LOAD, Rc::new(dial_redis));
        Ok(Self {
            hosts: Hosts::create(setup.nodes).await?,
            endpoints: TcpEndpoints::new(setup.nodes),
            history: history::SharedHistory::default(),
            ephemeral_log: SharedEphemeralLog::default(),
            values,
            trace: Trace::new(arguments.trace),
            query_round: 0,
            installation: Installation::new(
                arguments.node_binary()?,
                &options::run_directory()?,
                &setup,
            )?,
            nodes: BTreeMap::new(),
            sdks: Vec::new(),
            activity: watch::Sender::new(Activity::Publish),
            stalled_clients: watch::Sender::default(),
            paused_nodes: watch::Sender::default(),
            rng: StdRng::seed_from_u64(seed),
            setup,
        })
    }

    /// Starts all nodes, and the clients once all nodes are ready. The first node starts without seeds, except with
    /// `majority`, which needs all nodes in `join`.
    pub(super) async fn start(&mut self, sdks: usize) -> anyhow::Result<()> {
        for node in 0..self.setup.nodes {
            self.start_node(node, node > 0 || self.setup.partition == Partition::Majority)?;
        }
        self.wait_until_ready().await?;
        for number in 0..self.setup.clients {
            self.start_client(number)?;
        }
        for node in 0..self.setup.nodes {
            let workload = EphemeralWorkload {
                node,
                endpoints: self.endpoints.clone(),
                wall_clock: orbweb_protocol::time::wall_time,
                activity: self.activity.subscribe(),
                log: self.ephemeral_log.clone(),
            };
            spawn_local(workload.run(StdRng::seed_from_u64(self.rng.random())));
        }
        if sdks > 0 {
            self.start_sdks(sdks).await?;
        }
        Ok(())
    }

    /// Starts a node that isn't running.
    pub(super) fn start_node(&mut self, node: usize, join: bool) -> anyhow::Result<()> {
        self.nodes.insert(node, self.installation.start(node, join)?);
        self.endpoints.open(node);
        self.trace.log(format_args!("node {} started", node_name(node)));
        Ok(())
    }

    pub(super) async fn kill(&mut self, node: usize) -> anyhow::Result<()> {
        let killed = self.nodes.remove(&node).context("cannot kill a node that is not running")?;
        self.endpoints.close(node);
        self.values.observer.borrow_mut().observe_kill(node, now_us());
        killed.kill().await?;
        self.trace.log(format_args!("node {} killed", node_name(node)));
        Ok(())
    }

    /// Pauses a node with SIGSTOP.
    pub(super) fn pause(&self, node: usize) -> anyhow::Result<()> {
        self.node(node)?.pause()
    }

    pub(super) fn node(&self, node: usize) -> anyhow::Result<&Node> {
        self.nodes.get(&node).context("the node is not running")
    }

    /// The running nodes.
    pub(super) fn running(&self) -> Vec<usize> {
        self.nodes.keys().copied().collect()
    }

    /// Fails if a process has exited without being killed.
    pub(super) async fn check_alive(&mut self) -> anyhow::Result<()> {
        for (node, process) in &mut self.nodes {
            if let Some(status) = process.exit_status()? {
                bail!("{} exited unexpectedly: {status}; see its log", node_name(*node));
            }
        }
        for sdk in self.sdks.extract_if(.., |sdk| sdk.is_finished()) {
            sdk.await?.context("an SDK client failed")?;
        }
        Ok(())
    }

    /// Sets the activity of all clients.
    pub(super) fn set_client_activity(&self, activity: Activity) {
        self.trace.log(format_args!("clients: {activity:?}"));
        self.activity.send_replace(activity);
    }

    fn start_client(&mut self, number: history::ClientId) -> anyhow::Result<()> {
        let user = self.setup.user(number);
        let channels = self.assign_channels(number, user.as_deref());
        let javascript = self.rng.random_bool(0.5);
        let client = Client {
            number,
            sdk: if javascript { client::Sdk::JavaScript } else { client::Sdk::Other },
            token: user.as_deref().map(Setup::token),
            channels,
            first_node: Some(number % self.setup.nodes),
            publish_interval: Duration::from_millis(self.setup.publish_interval_ms),
            padding: self.setup.padding,
            sets_attribute: false,
            keeps_member_lists: false,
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

    async fn start_sdks(&mut self, sdks: usize) -> anyhow::Result<()> {
        let rng = StdRng::seed_from_u64(self.rng.random());
        let address = balancer::start(self.endpoints.clone(), rng).await?;
        let (url, modules) =
            (format!("ws://{address}{}", orbweb_gateway::PATH), options::sdk_modules()?);
        let numbers = (self.setup.clients..).filter(|number| self.setup.user(*number).is_none());
        for number in numbers.take(sdks).collect::<Vec<_>>() {
            let sdk = SdkClient {
                number,
                channels: self.assign_channels(number, None),
                publish_interval: Duration::from_millis(self.setup.publish_interval_ms),
                activity: self.activity.subscribe(),
                history: self.history.clone(),
                trace: self.trace.clone(),
                rng: StdRng::seed_from_u64(self.rng.random()),
            };
            self.history.borrow_mut().clients_without_epochs.insert(number);
            let (url, modules) = (url.clone(), modules.clone());
            self.sdks.push(spawn_local(async move { sdk.run(&modules, &url).await }));
        }
        Ok(())
    }

    /// Picks the channels of a client, and records that it must be subscribed to them and to its user's inbox.
    fn assign_channels(
        &mut self,
        number: history::ClientId,
        user: Option<&str>,
    ) -> Vec<orbweb_protocol::channel::Channel> {
        let first = self.rng.random_range(0..self.setup.channels);
        let channels = first..first + self.setup.subscriptions;
        let channels: Vec<_> = channels.map(|channel| self.setup.channel(channel)).collect();
        let expected_channels = channels.iter().cloned().chain(user.map(inbox));
        self.history
            .borrow_mut()
            .expected
            .extend(expected_channels.map(|channel| (number, channel)));
        channels
    }
}
