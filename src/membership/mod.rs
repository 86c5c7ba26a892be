//! Membership by gossip: which nodes are there, which of them are in the view, and which ones this
//! node should link with. The node starts it. It runs chitchat over two channels, which the node
//! connects with its links. Membership never opens a socket, never decides which node owns what,
//! and gossips nothing that grows with load.
//!
//! In reading order:
//!
//! - [`config`]: what the node gives it at the start.
//! - [`metadata`]: what members gossip of themselves, as text and as types.
//! - [`snapshot`]: its result.
//! - [`member_tracker`]: makes a snapshot from gossip and links. Pure, like its parts: [`stall`] (was this
//!   process stalled?), [`liveness`] (which nodes are live), [`confirmed_deaths`] (which processes are
//!   known to be gone), [`rejoin_barrier`] (when lost members count again), [`links`] (what this node
//!   reports of its links), [`view_tracker`] (which nodes are in the view), [`relay`] (which nodes
//!   are reached through others). It asks [`crate::ownership::quorum`] whether this part of a cut
//!   cluster may serve.
//! - [`seeds`]: the addresses of the seeds; [`discovery`]: which addresses to try next; [`transport`]:
//!   chitchat's socket; `live_nodes`: the nodes that chitchat calls live; `gossip`: the task.
//! - [`cluster_state_builder`]: turns a snapshot into what the cores get.
use std::net::SocketAddrV4;
use std::sync::Arc;

use bytes::Bytes;
use thiserror::Error;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::sync::DropGuard;

use crate::memory::Headroom;
use crate::protocol::ids::NodeId;
use crate::protocol::reachability::ProbeResult;

pub mod cluster_state_builder;
pub mod config;
pub mod confirmed_deaths;
pub mod discovery;
mod gossip;
pub mod links;
mod live_nodes;
pub mod liveness;
pub mod member_tracker;
pub mod metadata;
mod older_nodes;
pub mod rejoin_barrier;
pub mod relay;
pub mod seeds;
pub mod snapshot;
pub mod stall;
pub mod transport;
pub mod view_tracker;

pub use cluster_state_builder::ClusterStateBuilder;
pub use config::{FailureDetector, MembershipConfig};
pub use metadata::MemberState;
pub use snapshot::Snapshot;

#[cfg(test)]
pub(crate) mod tests;

/// A gossip message between membership and the links, with the address that the other node advertises.
pub type GossipMessage = (std::net::SocketAddr, Bytes);

/// Why membership can't start. Nothing was started.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum MembershipError {
    /// A seed that isn't `HOST:PORT`.
    #[error("seed {0:?} is not HOST:PORT")]
    Seed(String),
    /// More seeds than a node can probe in time.
    #[error("{0} seeds are configured, at most {max} are allowed", max = seeds::SEEDS_MAX)]
    Seeds(usize),
    /// A client URL that doesn't fit in gossip.
    #[error("client URL is {0} bytes long, at most {max} are allowed", max = metadata::URL_BYTES_MAX)]
    ClientUrl(usize),
    /// A weight outside the allowed range.
    #[error("weight is {0}, expected 1 to {max}", max = metadata::WEIGHT_MAX)]
    Weight(u16),
    /// A gossip interval that the detector can't work with.
    #[error("gossip interval is {0} ms, expected 20 to 5000")]
    GossipInterval(u128),
}

/// Running membership; it stops when this is dropped.
#[derive(Debug)]
pub struct Membership {
    snapshots: watch::Receiver<Arc<Snapshot>>,
    state: Arc<watch::Sender<MemberState>>,
    headroom: watch::Sender<Headroom>,
    gateways: watch::Sender<Vec<SocketAddrV4>>,
    stop: DropGuard,
    task: JoinHandle<()>,
}

impl Membership {
    /// Starts gossiping; must be called on a runtime. If `gossip_out` is full, messages are
    /// dropped. `gossip_in` must bring authenticated messages only, each with the address that its
    /// sender advertises. `linked` lists the peers with a working link now. `probe_results` may bring
    /// what was found out about peers whose connection ended.
    pub fn start(
        config: MembershipConfig,
        gossip_out: mpsc::Sender<GossipMessage>,
        gossip_in: mpsc::Receiver<GossipMessage>,
        linked: watch::Receiver<Vec<NodeId>>,
        probe_results: mpsc::Receiver<ProbeResult>,
    ) -> Result<Self, MembershipError> {
        let seed_list = config.validate()?;
        let known_seeds = seeds::Seeds::before_lookup(&seed_list, &config);
        let state = match known_seeds.has_remote {
            _ if config.starts_recovering => MemberState::Recovering,
            true => MemberState::Joining,
            false => MemberState::Up,
        };
        let state = Arc::new(watch::Sender::new(state));
        let headroom = watch::Sender::new(Headroom::Enough);
        let gateways = watch::Sender::new(Vec::new());
        let spawner = config.spawner.clone();
        let stop = CancellationToken::new();
        let gossip_task = gossip::GossipTask::new(gossip::GossipContext {
            seeds: seeds::spawn_resolver(
                seed_list,
                known_seeds,
                state.subscribe(),
                &config,
                stop.clone(),
            ),
            transport: transport::ChannelTransport::new(gossip_out, gossip_in),
            state: state.clone(),
            headroom: headroom.subscribe(),
            gateways: gateways.subscribe(),
            stop: stop.clone(),
            linked,
            probe_results,
            config,
        });
        let snapshots = gossip_task.snapshots();
        let task = spawner.spawn_critical("membership", gossip_task.run());
        Ok(Self { snapshots, state, headroom, gateways, stop: stop.drop_guard(), task })
    }

    /// The current snapshot, and each later one.
    pub fn snapshots(&self) -> watch::Receiver<Arc<Snapshot>> {
        self.snapshots.clone()
    }

    /// Announces a later state of this node. States go one way: an earlier one is ignored.
    pub fn set_state(&self, state: MemberState) {
        metadata::advance_state(&self.state, state);
    }

    /// The state that this node announces now, and each later one.
    pub fn state(&self) -> watch::Receiver<MemberState> {
        self.state.subscribe()
    }

    /// [`Membership::set_state`] as a function that another task can own.
    pub fn state_setter(&self) -> impl FnOnce(MemberState) + Send + 'static {
        let sender = self.state.clone();
        move |state| metadata::advance_state(&sender, state)
    }

    /// Through this sender, the node tells the others whether it has memory for more copies.
    pub fn headroom_sender(&self) -> watch::Sender<Headroom> {
        self.headroom.clone()
    }

    /// Through this sender, the node tells the others of the gateways in PHP that are registered at it.
    pub fn gateways_sender(&self) -> watch::Sender<Vec<SocketAddrV4>> {
        self.gateways.clone()
    }

    /// Announces that this node leaves: it is out of every view within a few gossip intervals. It goes on
    /// gossiping until [`Membership::shutdown`], so that the others know that it still answers.
    pub fn leave(&self) {
        self.set_state(MemberState::Leaving);
    }

    /// Stops gossiping and waits for the task to end.
    pub async fn shutdown(self) {
        drop(self.stop);
        if let Err(error) = self.task.await {
            tracing::error!(%error, "membership.failed");
        }
    }
}
