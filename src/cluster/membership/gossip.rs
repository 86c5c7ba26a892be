//! The gossip task. It runs chitchat, restarts it if it exits, feeds the member tracker and publishes the tracker's
//! snapshots. It makes no decisions.
use std::collections::BTreeMap;
use std::net::SocketAddrV4;
use std::sync::Arc;
use std::time::Duration;

use chitchat::{
    Chitchat, ChitchatConfig, ChitchatHandle, ChitchatId, FailureDetectorConfig, NodeState,
    spawn_chitchat,
};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::Command;
use super::config::MembershipConfig;
use super::discovery::Discovery;
use super::live_nodes::{LiveNodes, parse_observation};
use super::liveness::MemberObservation;
use super::member_tracker::{Inputs, MemberTracker};
use super::metadata::{self, MemberMetadata, MemberState};
use super::seeds::Seeds;
use super::snapshot::{LiveMember, Snapshot};
use super::standby::{Impairment, LocalHealth};
use super::transport::ChannelTransport;
use super::versions::LowestVersion;
use orbweb_members::stall::TICK_MS;
use orbweb_protocol::ids::NodeId;
use orbweb_protocol::reachability::ProbeResult;
use orbweb_protocol::time::Millis;
use orbweb_runtime::memory::Headroom;

/// Number of heartbeat intervals over which the failure detector takes the mean.
const SAMPLING_WINDOW_SIZE: usize = 100;
/// The failure detector discards longer intervals, because they don't reflect a node's heartbeat rate. Discarding
/// normal intervals would make it declare live nodes dead, so the effective bound is at least [`SAMPLE_ROUNDS_MIN`] gossip
/// rounds.
const SAMPLE_INTERVAL_MAX: Duration = Duration::from_secs(2);
/// A node's heartbeat may arrive only every few rounds, because each node gossips with few peers per round.
const SAMPLE_ROUNDS_MIN: u32 = 5;
/// Delay before chitchat is restarted. It is short enough that peers don't declare this node dead, and long enough to
/// log the failure and avoid a busy loop.
const RESTART_DELAY: Duration = Duration::from_millis(150);
/// Maximum number of peers that this node notifies directly when it leaves. They gossip it to the rest.
const LEAVE_FANOUT_MAX: usize = 32;

/// The configuration and channels of the gossip task.
pub(super) struct GossipContext {
    pub(super) config: MembershipConfig,
    pub(super) transport: ChannelTransport,
    pub(super) linked: watch::Receiver<Vec<NodeId>>,
    pub(super) probe_results: mpsc::Receiver<ProbeResult>,
    pub(super) seeds: watch::Receiver<Seeds>,
    pub(super) state: Arc<watch::Sender<MemberState>>,
    pub(super) headroom: watch::Receiver<Headroom>,
    pub(super) gateways: watch::Receiver<Vec<SocketAddrV4>>,
    pub(super) local_health: watch::Receiver<LocalHealth>,
    pub(super) commands: mpsc::Receiver<Command>,
    pub(super) stop: CancellationToken,
}

pub(super) struct GossipTask {
    context: GossipContext,
    state: watch::Receiver<MemberState>,
    member_tracker: MemberTracker,
    snapshots: watch::Sender<Arc<Snapshot>>,
    started_at: Instant,
    generation: u64,
    live_nodes: LiveNodes,
    /// Probe results that haven't been passed to the member tracker yet.
    probe_results: Vec<ProbeResult>,
    discovery: Discovery,
}

/// Why chitchat exited.
enum GossipExit {
    Stopped,
    Failed,
}

impl GossipTask {
    pub(super) fn new(context: GossipContext) -> Self {
        let mut tracker = MemberTracker::new(&context.config);
        let first = tracker.observe(
            Millis(0),
            Inputs {
                observations: &[],
                linked: &context.linked.borrow(),
                probe_results: &[],
                seeds: &context.seeds.borrow(),
                state: *context.state.borrow(),
                healthy: true,
            },
        );
        Self {
            state: context.state.subscribe(),
            snapshots: watch::Sender::new(Arc::new(first)),
            started_at: Instant::now(),
            generation: context.config.generation,
            live_nodes: LiveNodes::default(),
            probe_results: Vec::new(),
            discovery: Discovery::new(context.config.detector.gossip_interval),
            member_tracker: tracker,
            context,
        }
    }

    pub(super) fn snapshots(&self) -> watch::Receiver<Arc<Snapshot>> {
        self.snapshots.subscribe()
    }

    pub(super) async fn run(mut self) {
        while !self.context.stop.is_cancelled() {
            let handle = self.start_chitchat().await;
            let exit = match &handle {
                Ok(handle) => self.supervise(handle).await,
                Err(error) => {
                    tracing::error!(%error, "gossip.failed");
                    GossipExit::Failed
                }
            };
            if let Ok(handle) = handle {
                // The termination watcher has already reported the result, or it isn't needed.
                let _ = handle.shutdown().await;
            }
            if matches!(exit, GossipExit::Stopped) || self.context.transport.is_closed().await {
                break;
            }
            tracing::error!(node = %self.context.config.id, "gossip.restarting");
            self.generation += 1;
            self.publish(false);
            let stop = self.context.stop.clone();
            stop.run_until_cancelled(sleep(RESTART_DELAY)).await;
            self.member_tracker.record_outage(self.now(), RESTART_DELAY.as_millis() as u64);
        }
        self.publish(false);
    }

    async fn start_chitchat(&self) -> anyhow::Result<ChitchatHandle> {
        let config = &self.context.config;
        let detector = config.detector;
        let chitchat = ChitchatConfig {
            chitchat_id: ChitchatId::new(
                config.id.name.as_str(),
                self.generation,
                config.link_address,
            ),
            cluster_id: config.cluster.clone(),
            gossip_interval: detector.gossip_interval,
            listen_addr: config.link_address,
            // Membership resolves and probes the seeds itself.
            seed_nodes: Vec::new(),
            failure_detector_config: FailureDetectorConfig {
                phi_threshold: detector.phi_threshold,
                sampling_window_size: SAMPLING_WINDOW_SIZE,
                max_interval: SAMPLE_INTERVAL_MAX.max(SAMPLE_ROUNDS_MIN * detector.gossip_interval),
                initial_interval: detector.gossip_interval,
                dead_node_grace_period: detector.dead_node_grace_period,
            },
            marked_for_deletion_grace_period: detector.dead_node_grace_period / 2,
            catchup_callback: None,
            extra_liveness_predicate: None,
        };
        spawn_chitchat(
            chitchat,
            self.member_tracker.me().metadata.to_pairs(),
            &self.context.transport,
        )
        .await
    }

    /// Handles events until chitchat exits or this task is stopped.
    async fn supervise(&mut self, handle: &ChitchatHandle) -> GossipExit {
        let mut live = handle.with_chitchat(|chitchat| chitchat.live_nodes_watcher()).await;
        live.mark_changed();
        // The watcher above reports changes only at this node's next gossip round. This subscription reports
        // immediately that a node is leaving, and that gossip has learned of a node, live or dead.
        let state_changed = Arc::new(Notify::new());
        let notify = |chitchat: &mut Chitchat| {
            let changed = Arc::clone(&state_changed);
            chitchat.subscribe_event(metadata::STATE, move |_| changed.notify_one())
        };
        let _listener = handle.with_chitchat(notify).await;
        let (mut announced, mut headroom) =
            (self.member_tracker.me().metadata.clone(), Headroom::Enough);
        let mut gateways = Vec::new();
        let mut terminated = std::pin::pin!(handle.termination_watcher());
        let mut tick = self.context.config.timer.ticker(Duration::from_millis(TICK_MS));
        let stop = self.context.stop.clone();
        loop {
            let mut is_tick = false;
            // An arm whose sender was dropped is skipped. All arms are cancel-safe.
            tokio::select! {
                () = stop.cancelled() => return GossipExit::Stopped,
                result = &mut terminated => {
                    tracing::error!(?result, "gossip.ended");
                    return GossipExit::Failed;
                }
                Ok(()) = live.changed() => self.live_nodes.update(&live.borrow_and_update(), &self.member_tracker),
                () = state_changed.notified() => {
                    let (live, known) = handle.with_chitchat(|it| (live_node_states(it), known_nodes(it))).await;
                    self.member_tracker.record_gossiped(known, self.now());
                    self.live_nodes.update(&live, &self.member_tracker);
                }
                Some(result) = self.context.probe_results.recv() => self.probe_results.push(result),
                Ok(()) = self.context.linked.changed() => {}
                Ok(()) = self.context.seeds.changed() => {}
                Ok(()) = self.state.changed() => {}
                Ok(()) = self.context.headroom.changed() => {}
                Ok(()) = self.context.gateways.changed() => {}
                Ok(()) = self.context.local_health.changed() => {
                    self.member_tracker.set_local_health(*self.context.local_health.borrow_and_update());
                }
                Some(command) = self.context.commands.recv() => self.execute(command),
                _ = tick.tick() => is_tick = true,
            }
            if is_tick && self.member_tracker.is_resuming(self.now()) {
                self.read_heartbeats(handle).await;
            }

            let now = self.now();
            if !is_tick {
                self.member_tracker.mark_changed(now);
            }
            // A possible death is handled immediately. A new liveness connection can wait.
            let is_urgent = self.probe_results.iter().any(|result| !result.link_responds);
            if !self.member_tracker.is_throttled(now) || is_urgent {
                self.publish(true);
                self.announce_metadata(handle, &mut announced).await;
            }
            self.announce_headroom(handle, &mut headroom).await;
            self.announce_gateways(handle, &mut gateways).await;
            self.probe_unknown_addresses(handle);
        }
    }

    /// Gives the member tracker the heartbeats of the live nodes, and the metadata that has come with them.
    async fn read_heartbeats(&mut self, handle: &ChitchatHandle) {
        let live = handle.with_chitchat(|chitchat| live_node_states(chitchat)).await;
        self.live_nodes.update(&live, &self.member_tracker);

        let heartbeats = live
            .iter()
            .filter_map(|(id, state)| Some((id.node_id.parse().ok()?, state.heartbeat().into())));
        self.member_tracker.record_heartbeats(self.now(), heartbeats.collect());
    }

    fn execute(&mut self, command: Command) {
        let snapshot = self.snapshots.borrow().clone();
        let is_joining = *self.context.state.borrow() == MemberState::Joining;
        if command == Command::Recover && is_joining && snapshot.members.len() == 1 {
            // There is no peer to catch up from.
            metadata::advance_state(&self.context.state, MemberState::Up);
        }
        self.member_tracker.execute(command, &snapshot.members);
    }

    fn now(&self) -> Millis {
        Millis(self.started_at.elapsed().as_millis() as u64)
    }

    /// Publishes a snapshot if it differs from the last one.
    fn publish(&mut self, healthy: bool) {
        let now = self.now();
        let seeds = self.context.seeds.borrow_and_update();
        let recovering = *self.context.state.borrow() == MemberState::Recovering;
        if !seeds.has_remote && !recovering && !self.snapshots.borrow().has_recovering() {
            // Every seed name resolved to this node, so it bootstraps a new cluster.
            metadata::advance_state(&self.context.state, MemberState::Up);
        }
        let snapshot = self.member_tracker.observe(
            now,
            Inputs {
                observations: &self.live_nodes.observations,
                linked: &self.context.linked.borrow_and_update(),
                probe_results: &std::mem::take(&mut self.probe_results),
                seeds: &seeds,
                state: *self.state.borrow_and_update(),
                healthy,
            },
        );
        let is_new = self.snapshots.send_if_modified(|last| {
            if **last == snapshot {
                return false;
            }
            log_changes(last, &snapshot);
            *last = Arc::new(snapshot);
            true
        });
        if is_new {
            self.member_tracker.mark_changed(now);
        }
    }

    /// Gossips this node's metadata if it has changed.
    async fn announce_metadata(&self, handle: &ChitchatHandle, announced: &mut MemberMetadata) {
        let metadata = &self.member_tracker.me().metadata;
        if metadata == announced {
            return;
        }
        handle
            .with_chitchat(|chitchat| {
                let state = chitchat.self_node_state();
                // Chitchat doesn't resend an unchanged value.
                state.set(metadata::LINKS, metadata.encode_links());
                state.set(metadata::UNLINKED, metadata.encode_unlinked());
                state.set(metadata::MEMBER_DIGEST, metadata.encode_member_digest());
                state.set(metadata::DISTRUSTED, metadata.encode_distrusted());
                if metadata.impairment != announced.impairment {
                    state.set(metadata::IMPAIRMENT, metadata.encode_impairment());
                }
                if let Some(latency) = metadata.disk_latency {
                    state.set(metadata::DISK_LATENCY, latency.0);
                }
                if metadata.has_stalled != announced.has_stalled {
                    state.set(metadata::STALLED, metadata.has_stalled);
                }
                if metadata.quorum != announced.quorum {
                    let quorum = metadata::quorum::encode(&metadata.quorum);
                    state.set(metadata::quorum::MEMBERSHIP, quorum);
                }
                if let Some(cluster) = metadata.cluster {
                    state.set(metadata::CLUSTER, cluster);
                }
                if let Some(layout) = &metadata.layout {
                    state.set(metadata::LAYOUT, layout);
                }
                // It comes last: a joining node takes its members from the quorum of a peer that is `up`.
                state.set(metadata::STATE, metadata.encode_state());
            })
            .await;
        if metadata.state == MemberState::Leaving && announced.state != MemberState::Leaving {
            let snapshot = self.snapshots.borrow().clone();
            let peers = snapshot.members.iter().filter(|member| member.id != snapshot.me);
            for peer in peers.take(LEAVE_FANOUT_MAX) {
                // Fails only if chitchat has exited.
                let _ = handle.gossip(peer.address);
            }
        }
        *announced = metadata.clone();
    }

    /// Gossips this node's headroom (its capacity for more data) if it has changed.
    async fn announce_headroom(&mut self, handle: &ChitchatHandle, announced: &mut Headroom) {
        let headroom = *self.context.headroom.borrow_and_update();
        if std::mem::replace(announced, headroom) != headroom {
            for (key, text) in metadata::encode_headroom(headroom) {
                handle.with_chitchat(|it| it.self_node_state().set(key, text)).await;
            }
        }
    }

    /// Gossips the PHP gateways registered with this node if they have changed.
    async fn announce_gateways(
        &mut self,
        handle: &ChitchatHandle,
        announced: &mut Vec<SocketAddrV4>,
    ) {
        let gateways = self.context.gateways.borrow_and_update().clone();
        if gateways != *announced {
            let text = metadata::encode_gateways(&gateways);
            handle.with_chitchat(|it| it.self_node_state().set(metadata::GATEWAYS, &text)).await;
            *announced = gateways;
        }
    }

    /// Gossips with seeds and lost members, which chitchat doesn't know.
    fn probe_unknown_addresses(&mut self, handle: &ChitchatHandle) {
        let now = self.now();
        let snapshot = self.snapshots.borrow().clone();
        for address in self.discovery.due_addresses(now, &snapshot) {
            // Fails only if chitchat has exited.
            let _ = handle.gossip(address);
        }
    }
}

/// The live nodes, in the form in which chitchat's watcher reports them.
fn live_node_states(chitchat: &Chitchat) -> BTreeMap<ChitchatId, NodeState> {
    let live = chitchat.live_nodes();
    live.filter_map(|id| Some((id.clone(), chitchat.node_state(id)?.clone()))).collect()
}

/// All nodes that chitchat knows, live or dead.
fn known_nodes(chitchat: &Chitchat) -> Vec<MemberObservation> {
    chitchat.node_states().iter().filter_map(|(id, state)| parse_observation(id, state)).collect()
}

fn log_changes(before: &Snapshot, after: &Snapshot) {
    let contains =
        |snapshot: &Snapshot, member: &LiveMember| snapshot.member(member.id.incarnation).is_some();
    for member in after.members.iter().filter(|member| !contains(before, member)) {
        tracing::info!(peer = %member.id, address = %member.address, "member.found");
    }
    for member in before.members.iter().filter(|member| !contains(after, member)) {
        tracing::info!(peer = %member.id, address = %member.address, "member.lost");
    }
    for node in after.dead.iter().filter(|node| !before.dead.contains(node)) {
        tracing::info!(peer = %node, "member.dead");
    }
    if before.view != after.view {
        let names: Vec<&str> = after.view.members().iter().map(|m| m.id.name.as_str()).collect();
        tracing::info!(hash = format_args!("{:016x}", after.view.hash()), ?names, "view.changed");
    }
    for member in &after.members {
        let node = member.id.incarnation;
        match (before.view.is_standby(node), after.view.is_standby(node)) {
            (false, true) => {
                let cause = after.impairment(member).map(Impairment::as_str);
                tracing::warn!(peer = %member.id, cause, "member.standby");
            }
            (true, false) if after.view.contains(node) => {
                tracing::info!(peer = %member.id, "member.active");
            }
            _ => {}
        }
    }
    let LowestVersion { version, member, .. } = &after.lowest_version;
    if *version != before.lowest_version.version {
        match after.lowest_version.problem() {
            Some(problem) => tracing::error!(peer = %member, problem, "protocol.unsupported"),
            None => tracing::info!(version, "protocol.changed"),
        }
    }
    if let (None, Some(replacement)) = (&before.replaced_by, &after.replaced_by) {
        tracing::error!(node = %after.me, by = %replacement.id, address = %replacement.address, "node.replaced");
    }
    if !before.stalled && after.stalled {
        tracing::warn!("node.stalled");
    }
}
