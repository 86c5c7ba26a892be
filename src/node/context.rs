//! Provides the information about this node and its cluster that the API reports. Queries other nodes over the links.
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use async_trait::async_trait;
use bytes::Bytes;
use prometheus_client::registry::Registry;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout_at};

use super::metrics::NodeMetrics;
use super::query_handler::QueryHandler;
use super::self_check::SelfCheck;
use super::shared::SharedHandles;
use crate::node::maintenance::readiness;
use orbweb_api::cluster_query::{ClusterQuery, QueryResponses, QueryTarget};
use orbweb_api::{
    DrainState, KeyPlacement, MissingSlots, NodeContext, NodeRef, NodeReport, NodeState,
    QuorumReport,
};
use orbweb_client::store::ClusterConditions;
use orbweb_client::traces::Tracer;
use orbweb_delivery::event::StateMachineStatus;
use orbweb_gateway::GatewayStats;
use orbweb_gatewayworker::GatewayWorkerStats;
use orbweb_members::state::ClusterState;
use orbweb_membership::absent::Absence;
use orbweb_membership::snapshot::LiveMember;
use orbweb_membership::{MemberState, Snapshot};
use orbweb_protocol::identity::ClusterId;
use orbweb_protocol::ids::{Incarnation, NodeId, NodeName, Slot};
use orbweb_protocol::peer::{Lane, PeerFrame};
use orbweb_protocol::time::WallClock;
use orbweb_runtime::faults::Faults;
use orbweb_runtime::memory::{Headroom, MemoryBudget};
use orbweb_runtime::metrics::{ProcessMetrics, register};
use orbweb_runtime::pending_calls::PendingCalls;
use orbweb_runtime::tasks::{self, lock};
use orbweb_storage::cluster_clock::ClusterClock;
use orbweb_storage::health::DiskHealth;
use orbweb_transport::{DialFailure, LinkStatus, Peers};

/// The timeout for the responses of other nodes.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of concurrent cluster queries.
const PENDING_QUERIES_MAX: usize = 64;

/// The implementation of [`NodeContext`] for a running node.
pub(super) struct LocalNodeContext {
    id: NodeId,
    pub(super) cluster_name: String,
    pub(super) data_dir: Option<PathBuf>,
    client_url: String,
    zone: Option<String>,
    slots: u16,
    started_at: Instant,
    peers: Option<Peers>,
    snapshots: Option<watch::Receiver<Arc<Snapshot>>>,
    cluster_state: Arc<ArcSwap<ClusterState>>,
    status: Arc<ArcSwap<StateMachineStatus>>,
    gateway_stats: OnceLock<Arc<GatewayStats>>,
    gatewayworker_stats: Option<Arc<GatewayWorkerStats>>,
    /// The queries to other nodes. Each has a queue for their responses.
    pending_queries: PendingCalls<mpsc::Sender<(Incarnation, Bytes)>>,
    registry: Arc<OnceLock<Arc<Registry>>>,
    registry_builder: Mutex<Registry>,
    was_ready: AtomicBool,
    drain_state: DrainState,
    /// The cluster time: the total uptime of the cluster.
    cluster_clock: Arc<ClusterClock>,
    wall_clock: WallClock,
    /// The health of the disk, if this node has a data directory.
    disk_health: Option<Arc<DiskHealth>>,
    self_check: Arc<SelfCheck>,
    conditions: Arc<ClusterConditions>,
    tracer: Tracer,
    query_handler: OnceLock<Arc<QueryHandler>>,
}

impl LocalNodeContext {
    /// `mesh` has the links and the membership, if the node has peers. `disk` is the health of the data directory.
    pub(super) fn new(
        shared: &SharedHandles,
        mesh: Option<(Peers, watch::Receiver<Arc<Snapshot>>)>,
        disk: Option<Arc<DiskHealth>>,
        self_check: Arc<SelfCheck>,
    ) -> Self {
        let (peers, snapshots) = mesh.unzip();
        Self {
            id: shared.id.clone(),
            cluster_name: shared.config.cluster.clone(),
            data_dir: shared.config.data_dir.clone(),
            client_url: shared.client_url.clone(),
            zone: shared.config.zone.clone(),
            slots: shared.config.slots,
            started_at: Instant::now(),
            peers,
            snapshots,
            cluster_state: shared.cluster_state.clone(),
            status: shared.status.clone(),
            gateway_stats: OnceLock::new(),
            gatewayworker_stats: shared
                .config
                .gatewayworker
                .listen
                .map(|_| shared.gatewayworker_stats.clone()),
            pending_queries: PendingCalls::with_random_ids(PENDING_QUERIES_MAX),
            registry: Arc::default(),
            registry_builder: Mutex::default(),
            was_ready: AtomicBool::new(false),
            drain_state: DrainState::default(),
            cluster_clock: shared.cluster_clock.clone(),
            wall_clock: shared.clocks.wall,
            disk_health: disk,
            self_check,
            conditions: shared.conditions.clone(),
            tracer: shared.tracer.clone(),
            query_handler: OnceLock::new(),
        }
    }

    pub(super) fn self_check(&self) -> Arc<SelfCheck> {
        self.self_check.clone()
    }

    /// Enables queries other than the node report. Called after the gateway has started.
    pub(super) fn set_query_handler(&self, query_handler: QueryHandler) {
        let _unset = self.query_handler.set(Arc::new(query_handler));
    }

    /// Returns the registry while the components are still registering their metrics.
    pub(super) fn registry_mut(&self) -> anyhow::Result<MutexGuard<'_, Registry>> {
        anyhow::ensure!(
            self.registry.get().is_none(),
            "metrics are registered only once, at startup"
        );
        Ok(lock(&self.registry_builder))
    }

    /// Finishes the registration of metrics. Called after the gateway has started.
    pub(super) fn set_gateway(&self, stats: Arc<GatewayStats>, memory: MemoryBudget) {
        let mut registry = std::mem::take(&mut *lock(&self.registry_builder));
        let (status, cluster_state) = (self.status.clone(), self.cluster_state.clone());
        register(
            &mut registry,
            NodeMetrics { status, cluster_state, snapshots: self.snapshots.clone() },
        );
        register(&mut registry, stats.clone());
        register(&mut registry, stats.refusals.clone());
        register(&mut registry, self.peers.clone());
        register(&mut registry, self.disk_health.clone());
        register(&mut registry, self.tracer.stats());
        register(&mut registry, memory);
        register(&mut registry, ProcessMetrics);
        // Neither was set before, because `wiring` calls this function only once.
        let _unset = self.gateway_stats.set(stats);
        let _unset = self.registry.set(Arc::new(registry));
    }

    /// Responds to a peer's query. Without a query, responds with this node's report.
    pub(super) fn handle_query(&self, to: Incarnation, query_id: u64, query: Option<Bytes>) {
        let Some(peers) = self.peers.clone() else { return };
        let send = move |report| {
            let frame = PeerFrame::Inspected { number: query_id, report };
            if let Err(error) = peers.send(&[to], Lane::Control, &frame) {
                tracing::error!(%error, "report.not_sent");
            }
        };
        match (query, self.query_handler.get().cloned()) {
            // Some queries are slow. A peer has at most [`PENDING_QUERIES_MAX`] queries in flight.
            (Some(query), Some(query_handler)) => {
                tasks::spawn_isolated(async move { send(query_handler.handle(&query).await) });
            }
            // The node has just started, so the peer counts it as missing.
            (Some(_), None) => {}
            (None, _) => match serde_json::to_vec(&self.report()) {
                Ok(json) => send(json.into()),
                Err(error) => tracing::error!(%error, "report.not_encoded"),
            },
        }
    }

    /// Passes a peer's response to the query that waits for it.
    pub(super) fn handle_response(&self, from: Incarnation, query_id: u64, report: Bytes) {
        if let Some(caller) = self.pending_queries.callers().get(query_id) {
            // The queue has capacity for one response per node. If it is full, this response is surplus.
            let _surplus = caller.try_send((from, report));
        }
    }

    /// Whether this node has no links, so that it can have no peers.
    pub(super) fn is_standalone(&self) -> bool {
        self.snapshots.is_none()
    }

    /// `None` until this node has founded or joined a cluster.
    pub(super) fn cluster_id(&self) -> Option<ClusterId> {
        self.snapshot()?.me()?.metadata.cluster
    }

    fn snapshot(&self) -> Option<Arc<Snapshot>> {
        self.snapshots.as_ref().map(|snapshots| snapshots.borrow().clone())
    }

    fn state(&self) -> NodeState {
        if self.drain_state.is_announced() {
            return NodeState::Leaving;
        }
        let snapshot = self.snapshot();
        let me = snapshot.as_ref().and_then(|s| s.me());
        match (me.map(|me| me.metadata.state), snapshot.is_some()) {
            (Some(MemberState::Leaving), _) => NodeState::Leaving,
            (Some(MemberState::Up), _) | (None, false) => NodeState::Up,
            (Some(MemberState::Recovering | MemberState::Joining), _) | (None, true) => {
                NodeState::Joining
            }
        }
    }

    async fn fetch_reports(&self, others: &[NodeId]) -> BTreeMap<Incarnation, NodeReport> {
        let decode = |report: Bytes| match serde_json::from_slice::<NodeReport>(&report) {
            Ok(mut report) => {
                self.self_check.receive(&mut report);
                Some(report)
            }
            Err(error) => {
                tracing::debug!(%error, "report.unreadable");
                None
            }
        };
        self.query_peers(others, |query_id| PeerFrame::Inspect { number: query_id }, decode).await
    }

    /// Queries other nodes and returns the responses that arrive in time. Each response is decoded on arrival.
    async fn query_peers<T>(
        &self,
        others: &[NodeId],
        query: impl FnOnce(u64) -> PeerFrame,
        decode: impl Fn(Bytes) -> Option<T>,
    ) -> BTreeMap<Incarnation, T> {
        let mut results = BTreeMap::new();
        let Some(peers) = self.peers.as_ref().filter(|_| !others.is_empty()) else {
            return results;
        };
        let (caller, mut responses) = mpsc::channel(others.len());
        let Some(call) = self.pending_queries.register(caller) else {
            return results;
        };
        let to: Vec<Incarnation> = others.iter().map(|other| other.incarnation).collect();
        if peers.send(&to, Lane::Control, &query(call.id())).is_ok() {
            let deadline = Instant::now() + QUERY_TIMEOUT;
            for _ in others {
                let response = timeout_at(deadline, responses.recv()).await;
                let Ok(Some((from, report))) = response else { break };
                results.extend(decode(report).map(|decoded| (from, decoded)));
            }
        }
        results
    }

    /// The failed attempts to connect, except those to nodes that were replaced. These are still dialed, because they
    /// may only be cut off, but the cluster is complete without them.
    fn dial_failures(&self) -> Vec<DialFailure> {
        let mut failures = self.peers.as_ref().map(Peers::dial_failures).unwrap_or_default();
        if let Some(snapshot) = self.snapshot() {
            let replaced = || {
                snapshot.absent.values().filter(|it| it.is_dialed && it.kind != Absence::Missing)
            };
            failures.retain(|DialFailure { address, .. }| {
                snapshot.seeds.contains(address)
                    || replaced().all(|absent| absent.address != *address)
            });
        }
        failures
    }

    fn quorum(&self) -> Option<QuorumReport> {
        Some(self.query_handler.get()?.membership.as_ref()?.report(self.started_at.elapsed()))
    }

    /// Describes the nodes that this node can't reach. Returns `None` if all known nodes are linked.
    fn unreachable_nodes_reason(&self) -> Option<String> {
        let unreachable = self.peers.as_ref()?.dial_failures();
        let snapshot = self.snapshot()?;
        let has_no_seeds = snapshot.seeds.is_empty() && snapshot.unresolved_seeds.is_empty();
        let is_explained =
            has_no_seeds && self.quorum().is_some_and(|quorum| quorum.waits.is_some());
        let is_waiting =
            !unreachable.is_empty() || (snapshot.has_seeds && !snapshot.has_link && !is_explained);
        is_waiting.then(|| {
            readiness::waiting_reason(&snapshot.seeds, &snapshot.unresolved_seeds, &unreachable)
        })
    }

    /// Returns a reason for each other member that has a different view or under-replicated slots, or doesn't respond.
    /// Skips members that can't write to their disk: they report that themselves, and may never get their replicas.
    async fn peer_not_ready_reasons(&self) -> Vec<String> {
        let snapshot = self.snapshot();
        let members = snapshot.iter().flat_map(|snapshot| &snapshot.members);
        let members = members.filter(|member| member.metadata.headroom != Headroom::DiskFailed);
        let others = members.map(|member| member.id.clone()).filter(|id| *id != self.id);
        let others: Vec<NodeId> = others.collect();
        let reports = self.fetch_reports(&others).await;

        let (status, cluster_state) = (self.status.load(), self.cluster_state.load());
        let reason = |NodeId { name, incarnation }: &NodeId| match reports.get(incarnation) {
            Some(report) => readiness::peer_reason(report, &status),
            // A node outside the view owns no slots.
            None => {
                cluster_state.view.contains(*incarnation).then(|| format!("{name} doesn't respond"))
            }
        };
        others.iter().filter_map(reason).collect()
    }
}

fn round_trip(link: &LinkStatus) -> (NodeName, u64) {
    (link.id.name.clone(), u64::try_from(link.rtt.as_micros()).unwrap_or(u64::MAX))
}

fn impairment(snapshot: Option<&Snapshot>, member: &LiveMember) -> Option<String> {
    Some(snapshot?.impairment(member)?.as_str().to_owned())
}

#[async_trait]
impl NodeContext for LocalNodeContext {
    async fn ready(&self) -> Result<(), Vec<String>> {
        let mut reasons = Vec::new();
        match self.state() {
            NodeState::Up => {}
            state => reasons.push(format!("{state}")),
        }
        let (cluster_state, status) = (self.cluster_state.load(), self.status.load());
        let linked = self.peers.as_ref().is_none_or(|peers| !peers.links().is_empty());
        reasons.extend(readiness::reasons(self.id.incarnation, &cluster_state, linked));
        if !cluster_state.serving.is_allowed() {
            let restore_blocker = self.disk_health.as_ref().and_then(|disk| disk.restore_blocker());
            reasons.extend(restore_blocker.or_else(|| self.quorum()?.waits));
            reasons.extend(self.snapshot().and_then(|it| it.lowest_version.problem()));
            reasons.extend(self.unreachable_nodes_reason());
        }
        if !self.was_ready.load(Ordering::Relaxed) {
            reasons.extend(self.disk_health.as_ref().and_then(|disk| disk.blocking_error()));
            reasons.extend(readiness::startup_reasons(&status, &cluster_state));
            if self.snapshot().is_some_and(|snapshot| snapshot.is_membership_changing()) {
                reasons.push("waits for a change of the membership".to_owned());
            }
            reasons.extend(
                self.query_handler
                    .get()
                    .and_then(|query_handler| query_handler.jwks.not_ready_reason()),
            );
            if reasons.is_empty() {
                reasons = self.peer_not_ready_reasons().await;
            }
        }
        if !reasons.is_empty() {
            return Err(reasons);
        }
        self.was_ready.store(true, Ordering::Relaxed);
        Ok(())
    }

    fn report(&self) -> NodeReport {
        let status = self.status.load();
        let cluster_state = self.cluster_state.load();
        let (gateway, query_handler) = (self.gateway_stats.get(), self.query_handler.get());
        let snapshot = self.snapshot();
        let me = snapshot.as_ref().and_then(|snapshot| snapshot.me());
        let links = self.peers.as_ref().map(Peers::links).unwrap_or_default();
        let mut link_versions = BTreeMap::new();
        for link in &links {
            *link_versions.entry(link.version).or_default() += 1;
        }
        let gatewayworker_clients = self.gatewayworker_stats.as_ref().map(|it| it.clients.get());
        NodeReport {
            name: self.id.name.clone(),
            incarnation: self.id.incarnation,
            state: self.state(),
            serving: cluster_state.serving.into(),
            client_url: self.client_url.clone(),
            link_address: me.map(|me| me.address.to_string()),
            zone: self.zone.clone(),
            impairment: me.and_then(|me| impairment(snapshot.as_deref(), me)),
            standby: cluster_state.view.is_standby(self.id.incarnation),
            witness: cluster_state
                .view
                .members()
                .iter()
                .any(|it| it.id == self.id && it.weight == 0),
            slots_owned: status.slots_owned,
            slots_claiming: status.slots_claiming,
            copies: Some(status.replication.replication_factor),
            copies_set: Some(status.replication.configured),
            slots_under_replicated: status.replication.under_replicated,
            slots_unrepaired: status.replication.unrepaired(),
            slots_astray: status.replication.pending_handoff,
            missing_values: MissingSlots::from_missing(status.missing_values.clone()),
            value_conflicts: (status.counters.values_merged + status.counters.value_conflicts > 0)
                .then_some(status.counters.value_conflicts),
            changes_uncommitted: status.replication.uncommitted,
            links: links.len() as u32,
            link_versions,
            connections: gateway.map_or(0, |stats| stats.connections.get())
                + gatewayworker_clients.unwrap_or(0),
            gatewayworker_clients,
            ports: query_handler.map(|it| it.connections_by_protocol()).unwrap_or_default(),
            users: None,
            subscriptions: None,
            channels: Some(status.channels),
            uptime_s: self.started_at.elapsed().as_secs(),
            lived_ms: Some(self.cluster_clock.now_ms()),
            time_ms: Some((self.wall_clock)().as_millis() as u64),
            data_behind_s: self.disk_health.as_ref().map(|disk| disk.excess_lag_s()),
            former_name: self.disk_health.as_ref().and_then(|disk| disk.former_name.clone()),
            memory_bytes: query_handler.map(|it| it.memory_bytes()),
            memory_max_bytes: query_handler.map(|it| it.memory.max()),
            commands_per_s: query_handler.map(|it| it.event_log.message_rates().0),
            messages_per_s: query_handler.map(|it| it.event_log.message_rates().1),
            events_noted: query_handler.map(|it| it.event_log.event_count()),
            missing: snapshot.as_deref().map(Snapshot::missing).unwrap_or_default(),
            quorum: self.quorum(),
            round_trips_us: links.iter().map(round_trip).collect(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            view_hash: format!("{:016x}", status.view_hash),
            checkup: Some(Box::new(self.self_check.report(
                self.peers.as_ref(),
                &links,
                &self.dial_failures(),
                &self.conditions,
                status.largest_database,
            ))),
        }
    }

    async fn cluster(&self) -> Vec<NodeReport> {
        let snapshot = self.snapshot();
        let members = snapshot.iter().flat_map(|snapshot| &snapshot.members);
        let others: Vec<_> = members.filter(|member| member.id != self.id).collect();
        let ids: Vec<NodeId> = others.iter().map(|member| member.id.clone()).collect();
        let mut reports = self.fetch_reports(&ids).await;
        let peer_reports = others.into_iter().map(|member| {
            let (metadata, address) = (&member.metadata, member.address.to_string());
            let placeholder = NodeReport {
                copies_set: Some(metadata.copies.into()),
                zone: metadata.zone.as_deref().map(str::to_owned),
                impairment: impairment(snapshot.as_deref(), member),
                standby: self.cluster_state.load().view.is_standby(member.id.incarnation),
                ..NodeReport::unresponsive(
                    member.id.clone(),
                    metadata.client_url.clone(),
                    Some(address),
                )
            };
            reports.remove(&member.id.incarnation).unwrap_or(placeholder)
        });
        std::iter::once(self.report()).chain(peer_reports).collect()
    }

    async fn query(&self, query: ClusterQuery, nodes: QueryTarget) -> QueryResponses {
        let Some(query_handler) = self.query_handler.get() else {
            return QueryResponses::default();
        };
        let is_target = |id: &NodeId| match &nodes {
            QueryTarget::All => true,
            QueryTarget::Only(name) => id.name.as_str() == name,
        };
        let json = Bytes::from(serde_json::to_vec(&query).unwrap_or_default());
        let snapshot = self.snapshot();
        let members = snapshot.iter().flat_map(|it| &it.members).map(|member| member.id.clone());
        let others = members.filter(|id| *id != self.id && is_target(id));
        let others: Vec<NodeId> = others.collect();
        let frame = |query_id| PeerFrame::AdminQuery { number: query_id, query: json.clone() };
        let own_response = async {
            match is_target(&self.id) {
                true => Some((self.id.name.clone(), query_handler.handle(&json).await)),
                false => None,
            }
        };
        let (own_response, mut peer_responses) =
            tokio::join!(own_response, self.query_peers(&others, frame, Some));
        let mut responses =
            QueryResponses { responses: own_response.into_iter().collect(), missing: Vec::new() };
        for NodeId { name, incarnation } in others {
            match peer_responses.remove(&incarnation) {
                Some(response) => responses.responses.push((name, response)),
                None => responses.missing.push(name),
            }
        }
        responses
    }

    async fn wait_for_events(&self, known_count: u64) {
        // A node that has just started always has new events.
        if let Some(query_handler) = self.query_handler.get() {
            query_handler.event_log.wait_for_events(known_count).await;
        }
    }

    async fn locate(&self, key: &str) -> KeyPlacement {
        let cluster_state = self.cluster_state.load();
        let slot = Slot::for_key(key, self.slots);
        let node = |incarnation: Incarnation| {
            let members = cluster_state.view.members();
            let member = members.iter().find(|member| member.id.incarnation == incarnation);
            member.map(|member| NodeRef::from(member.id.clone()))
        };
        let mut nodes = cluster_state.placement.preference_list(slot).filter_map(node);
        KeyPlacement { slot, owner: nodes.next(), successors: nodes.collect() }
    }

    fn metrics(&self) -> Arc<Registry> {
        self.registry.get().cloned().unwrap_or_default()
    }

    fn drain_state(&self) -> DrainState {
        self.drain_state.clone()
    }

    fn faults(&self) -> Faults {
        self.self_check.faults.clone()
    }

    fn tracer(&self) -> Tracer {
        self.tracer.clone()
    }
}
