//! Gossip-based cluster membership: which nodes are live, which of them are in the view, and which ones this node
//! should link with. It runs chitchat (a gossip library) over two tokio channels, which the node connects to its links.
//! Membership never opens a socket, never decides ownership, and gossips nothing that grows with load.
//!
//! In reading order:
//!
//! - [`config`]: the configuration that the node passes at startup.
//! - [`metadata`]: the metadata that each member gossips about itself, and its encoding.
//! - [`snapshot`]: the output of membership.
//! - [`member_tracker`]: builds a snapshot from gossip and links. It is pure, like its components: [`orbweb_members::stall`] (detects stalls of
//!   this process), [`fresh_gossip`] (when it serves again after one),
//!   [`liveness`] (which nodes are live), [`confirmed_deaths`] (which processes are confirmed dead), [`rejoin_barrier`]
//!   (when lost members count again), [`links`] (which links this node reports), [`view_tracker`] (which nodes are in
//!   the view), [`standby`] (which members own no slots), [`relay`] (which nodes are reached through others),
//!   [`versions`] (the lowest protocol version), [`absent`] (members that have failed or left). It asks
//!   [`orbweb_members::quorum`] whether this side of a partition may serve.
//! - [`seeds`]: resolves the seed addresses; [`discovery`]: which addresses to try next; [`transport`]: chitchat's socket;
//!   `live_nodes`: the nodes that chitchat reports as live; `gossip`: the task.
//! - [`cluster_state_builder`]: turns a snapshot into the cluster state for the state machines.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::net::SocketAddrV4;
use std::sync::Arc;

use bytes::Bytes;
use thiserror::Error;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::sync::DropGuard;

use orbweb_protocol::ids::{NodeId, NodeName};
use orbweb_protocol::reachability::ProbeResult;
use orbweb_runtime::memory::Headroom;

pub mod absent;
pub mod cluster_state_builder;
pub mod config;
pub mod confirmed_deaths;
pub mod discovery;
pub mod fixtures;
pub mod fresh_gossip;
mod gossip;
pub mod links;
mod live_nodes;
pub mod liveness;
pub mod member_tracker;
pub mod metadata;
pub mod mutant;
pub mod rejoin_barrier;
pub mod relay;
pub mod seeds;
pub mod snapshot;
pub mod standby;
pub mod transport;
pub mod versions;
pub mod view_tracker;

pub use cluster_state_builder::ClusterStateBuilder;
pub use config::{FailureDetector, MembershipConfig, StoredMembers};
pub use metadata::MemberState;
pub use seeds::SeedSettings;
pub use snapshot::Snapshot;

#[cfg(test)]
pub(crate) mod tests;

/// A gossip message passed between membership and the links, with the peer's advertised address.
pub type GossipMessage = (std::net::SocketAddr, Bytes);

/// An invalid membership configuration. Nothing was started.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum MembershipError {
    /// A seed that isn't `HOST:PORT`.
    #[error("seed {0:?} is not HOST:PORT")]
    Seed(String),
    /// More seeds than a node can probe in time.
    #[error("{0} seeds are configured, at most {max} are allowed", max = config::SEEDS_MAX)]
    Seeds(usize),
    /// A client URL that is too long to gossip.
    #[error("client URL is {0} bytes long, at most {max} are allowed", max = metadata::URL_BYTES_MAX)]
    ClientUrl(usize),
    /// A weight outside the allowed range.
    #[error("weight is {0}, expected 0 to {max}", max = metadata::WEIGHT_MAX)]
    Weight(u16),
    /// A zone that is empty, or too long to gossip.
    #[error("zone is {0} bytes long, expected 1 to {max}", max = orbweb_config::ZONE_BYTES_MAX)]
    Zone(usize),
    /// A gossip interval outside the range that the failure detector supports.
    #[error("gossip interval is {0} ms, expected 20 to 5000")]
    GossipInterval(u128),
}

/// A request from the rest of the node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Command {
    /// A missing member won't return. It is no longer dialed, and a majority removes it from the membership.
    Forget(NodeName),
    /// The disk has this [`Snapshot::membership_to_save`].
    Saved(orbweb_protocol::membership::Membership),
    /// All missing members are gone for good, so the live ones are the whole cluster.
    Recover,
    /// Gossips this text as the `layout` of this node's metadata.
    AnnounceLayout(String),
    /// A reload has this value for `bootstrap_expect`.
    SetBootstrapExpect(Option<usize>),
}

/// A handle to the running membership task. Dropping it stops the task.
#[derive(Debug)]
pub struct Membership {
    snapshots: watch::Receiver<Arc<Snapshot>>,
    state: Arc<watch::Sender<MemberState>>,
    headroom: watch::Sender<Headroom>,
    gateways: watch::Sender<Vec<SocketAddrV4>>,
    local_health: watch::Sender<standby::LocalHealth>,
    commands: mpsc::Sender<Command>,
    seed_settings: watch::Sender<SeedSettings>,
    stop: DropGuard,
    task: JoinHandle<()>,
}

impl Membership {
    /// Starts gossiping. Must be called within a tokio runtime.
    ///
    /// - `gossip_out`: outgoing messages. They are dropped while the channel is full.
    /// - `gossip_in`: authenticated messages only, each with its sender's advertised address.
    /// - `linked`: the peers that currently have a working link.
    /// - `probe_results`: the results of probing peers whose connection closed, if any.
    pub fn start(
        config: MembershipConfig,
        gossip_out: mpsc::Sender<GossipMessage>,
        gossip_in: mpsc::Receiver<GossipMessage>,
        linked: watch::Receiver<Vec<NodeId>>,
        probe_results: mpsc::Receiver<ProbeResult>,
    ) -> Result<Self, MembershipError> {
        let seed_settings = watch::Sender::new(SeedSettings::new(config.clone())?);
        let known_seeds = seeds::Seeds::before_lookup(&seed_settings.borrow());
        let state = match known_seeds.has_remote {
            _ if config.starts_recovering => MemberState::Recovering,
            true => MemberState::Joining,
            false => MemberState::Up,
        };
        let state = Arc::new(watch::Sender::new(state));
        let headroom = watch::Sender::new(Headroom::Enough);
        let gateways = watch::Sender::new(Vec::new());
        let local_health = watch::Sender::default();
        let (commands, commands_rx) = mpsc::channel(1);
        let spawner = config.spawner.clone();
        let stop = CancellationToken::new();
        let gossip_task = gossip::GossipTask::new(gossip::GossipContext {
            seeds: seeds::spawn_resolver(
                seed_settings.subscribe(),
                known_seeds,
                state.subscribe(),
                stop.clone(),
            ),
            transport: transport::ChannelTransport::new(gossip_out, gossip_in),
            state: state.clone(),
            headroom: headroom.subscribe(),
            gateways: gateways.subscribe(),
            local_health: local_health.subscribe(),
            commands: commands_rx,
            stop: stop.clone(),
            linked,
            probe_results,
            config,
        });
        let snapshots = gossip_task.snapshots();
        let task = spawner.spawn_critical("membership", gossip_task.run());
        Ok(Self {
            snapshots,
            state,
            headroom,
            gateways,
            local_health,
            commands,
            seed_settings,
            stop: stop.drop_guard(),
            task,
        })
    }

    /// Validates new values of `join` and `bootstrap_expect`. They take effect with [`Self::reload`].
    pub fn prepare_reload(
        &self,
        join: Vec<String>,
        bootstrap_expect: Option<usize>,
    ) -> Result<SeedSettings, MembershipError> {
        let mut config = self.seed_settings.borrow().config.clone();
        config.seeds = join;
        config.policy.bootstrap_expect = bootstrap_expect;
        SeedSettings::new(config)
    }

    /// Dials other seeds from now on. The members, and the addresses that they have had, stay.
    pub async fn reload(&self, mut settings: SeedSettings) {
        // A joining node without seeds would go up before it has its data, and a single node that gets seeds would stop
        // serving until they answer.
        let snapshot = self.snapshots.borrow().clone();
        let has_cluster = snapshot.members.len() > 1 || *self.state.borrow() >= MemberState::Up;
        settings.has_remote = has_cluster.then_some(snapshot.has_seeds);

        let command = Command::SetBootstrapExpect(settings.bootstrap_expect());
        let _stopped = self.commands.send(command).await;
        self.seed_settings.send_replace(settings);
    }

    /// Subscribes to the settings that a reload can change.
    pub fn seed_settings(&self) -> watch::Receiver<SeedSettings> {
        self.seed_settings.subscribe()
    }

    /// Subscribes to membership snapshots.
    pub fn snapshots(&self) -> watch::Receiver<Arc<Snapshot>> {
        self.snapshots.clone()
    }

    /// Announces a new state of this node. States only advance, so an earlier state is ignored.
    pub fn set_state(&self, state: MemberState) {
        metadata::advance_state(&self.state, state);
    }

    /// Subscribes to the state that this node announces.
    pub fn state(&self) -> watch::Receiver<MemberState> {
        self.state.subscribe()
    }

    /// Returns [`Membership::set_state`] as a closure that another task can own.
    pub fn state_setter(&self) -> impl FnOnce(MemberState) + Send + 'static {
        let sender = self.state.clone();
        move |state| metadata::advance_state(&sender, state)
    }

    /// Returns the sender through which the node announces whether it has memory for more replicas.
    pub fn headroom_sender(&self) -> watch::Sender<Headroom> {
        self.headroom.clone()
    }

    /// Returns the sender through which the node announces the PHP gateways that are registered with it.
    pub fn gateways_sender(&self) -> watch::Sender<Vec<SocketAddrV4>> {
        self.gateways.clone()
    }

    /// Returns the sender through which the node reports the state of its disk and its replicas.
    pub fn local_health_sender(&self) -> watch::Sender<standby::LocalHealth> {
        self.local_health.clone()
    }

    /// Returns the sender for commands.
    pub fn commands(&self) -> mpsc::Sender<Command> {
        self.commands.clone()
    }

    /// Announces that this node is leaving. It drops out of every view within a few gossip intervals. It keeps
    /// gossiping until [`Membership::shutdown`], so that its peers know that it still responds.
    pub fn leave(&self) {
        self.set_state(MemberState::Leaving);
    }

    /// Stops gossiping and waits for the task to exit.
    pub async fn shutdown(self) {
        drop(self.stop);
        if let Err(error) = self.task.await {
            tracing::error!(%error, "membership.failed");
        }
    }
}
