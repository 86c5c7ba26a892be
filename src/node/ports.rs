//! Binds the Redis and Workerman ports for backend processes, and gives each protocol the components that it needs.
use std::future::pending;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use arc_swap::ArcSwap;
use prometheus_client::registry::Registry;
use tokio::time::{Instant, sleep};

use super::certificates::clients::CertificateFiles;
use super::handover;
use super::redis_peers::ClusterPeers;
use super::task_set::TaskSet;
use orbweb_api::{NodeContext, NodeReport, NodeState, ServingState};
use orbweb_client::bus::Bus;
use orbweb_client::store::Store;
use orbweb_config::{Config, HostPort, PortAddress};
use orbweb_gateway::socket::tls::Certificate;
use orbweb_members::state::ClusterState;
use orbweb_membership::snapshot::LiveMember;
use orbweb_membership::{MemberState, Membership, Snapshot};
use orbweb_ports::{PortListener, PortProtocol, PortService, PortTls, Ports, RedisAddresses};
use orbweb_protocol::time::WallClock;
use orbweb_redis::{LocalRedis, RedisContext, RedisService};
use orbweb_runtime::faults::Faults;
use orbweb_runtime::memory::MemoryBudget;
use orbweb_workerman::{ChannelService, GlobalDataService};

/// The interval between readiness checks of a node that isn't ready yet.
const READY_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The interval at which a starting node checks whether it has found the owners of the slots.
const JOIN_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// After this many checks in which the node is serving, the ports open even if it is still waiting for slot snapshots.
const SERVING_POLLS_MAX: u32 = 40;

/// The components of the node that the protocols use.
pub(super) struct PortDependencies<'a> {
    /// The configuration at startup.
    pub(super) config: &'a Config,
    pub(super) ports: Ports,
    pub(super) node_context: Arc<dyn NodeContext>,
    pub(super) cluster_state: Arc<ArcSwap<ClusterState>>,
    pub(super) memory: MemoryBudget,
    pub(super) faults: Faults,
    pub(super) store: Store,
    pub(super) bus: Bus,
    pub(super) wall: WallClock,
    pub(super) redis: RedisAddresses,
    pub(super) local_redis: LocalRedis,
}

/// The bound sockets of the ports.
pub(super) struct PortSockets {
    listeners: Vec<PortListener>,
    /// The certificate of the Redis port, if it uses TLS.
    certificate: Option<(CertificateFiles, Arc<Certificate>)>,
}

impl PortSockets {
    /// Adds the configured ports to `listeners`.
    pub(super) fn bind(config: &Config, mut listeners: Vec<PortListener>) -> anyhow::Result<Self> {
        let bind = |(protocol, address): (PortProtocol, &PortAddress)| {
            PortListener::bind(protocol, address, &handover::current()).with_context(|| {
                format!("`{}`: cannot serve processes on {address}", protocol.listen_key())
            })
        };
        listeners.extend(config.ports.enabled().map(bind).collect::<Result<Vec<_>, _>>()?);
        let redis = listeners.iter_mut().find(|it| it.protocol == PortProtocol::Redis);
        let files = CertificateFiles::new("redis.tls", &config.ports.redis.tls);
        let Some((redis, files)) = redis.zip(files) else {
            return Ok(Self { listeners, certificate: None });
        };
        let certificate = files.load()?;
        let current = certificate.clone();
        redis.tls = Some(Arc::new(PortTls::new(move || current.config())));
        Ok(Self { listeners, certificate: Some((files, certificate)) })
    }

    /// Returns the address at which processes reach the Redis port. `mesh` is the address advertised to other nodes.
    pub(super) fn redis_address(&self, config: &Config, mesh: Option<IpAddr>) -> Option<HostPort> {
        let listener = self.listeners.iter().find(|it| it.protocol == PortProtocol::Redis)?;
        if let Some(advertised) = &config.ports.redis.advertise {
            return Some(advertised.0.clone());
        }
        let PortAddress::Tcp(bound) = listener.address else { return None };
        let default_host = || mesh.unwrap_or(Ipv4Addr::LOCALHOST.into());
        let host = if bound.ip().is_unspecified() { default_host() } else { bound.ip() };
        Some(HostPort { host: host.to_string(), port: bound.port() })
    }

    /// Gives each socket to its protocol.
    pub(super) fn serve(
        self,
        deps: &PortDependencies<'_>,
        registry: &mut Registry,
        tasks: &mut TaskSet,
    ) {
        if self.listeners.is_empty() {
            return;
        }
        orbweb_runtime::metrics::register(registry, deps.ports.clone());
        let unserved = self.listeners.iter().filter_map(PortListener::time_unserved).min();
        if let Some((files, certificate)) = self.certificate {
            let ports = deps.ports.clone();
            let faults = deps.faults.clone();
            let watcher =
                async move { files.watch(certificate, faults, || ports.reloaded()).await };
            tasks.spawn_background("redis certificate", watcher);
        }
        let mut unassigned =
            UnassignedListeners { listeners: self.listeners, ports: &deps.ports, tasks };
        let PortDependencies { bus, store, memory, .. } = deps;
        unassigned.serve(PortProtocol::Channel, || {
            Arc::new(ChannelService::new(bus.clone(), store.clone(), memory.clone()))
        });
        unassigned
            .serve(PortProtocol::GlobalData, || Arc::new(GlobalDataService::new(store.clone())));
        unassigned.serve(PortProtocol::Redis, || redis_service(deps, registry));

        // The inherited subscribers are restored by now, so they miss nothing that is published from here on.
        bus.resume();
        tasks.spawn_background(
            "open ports",
            open_when_possible(
                deps.ports.clone(),
                deps.node_context.clone(),
                deps.cluster_state.clone(),
                unserved.and_then(|time| Instant::now().checked_sub(time)),
            ),
        );
    }
}

fn redis_service(deps: &PortDependencies<'_>, registry: &mut Registry) -> Arc<RedisService> {
    let context = RedisContext {
        store: deps.store.clone(),
        bus: deps.bus.clone(),
        ports: deps.ports.clone(),
        memory: deps.memory.clone(),
        wall_clock: deps.wall,
        addresses: deps.redis.clone(),
        peers: Arc::new(ClusterPeers {
            node: deps.config.name.clone(),
            context: deps.node_context.clone(),
        }),
        sentinel_name: deps.config.ports.redis.sentinel_name.clone(),
        outage_wait: deps.config.ports.redis.outage_wait,
        replication_factor: deps.config.copies.into(),
        caches: deps.config.values.to_settings().caches,
        notifies_expired: deps.config.values.notify_expired,
    };
    let service = Arc::new(RedisService::new(context, registry));
    deps.local_redis.set_service(&service);
    service
}

/// The listeners that aren't assigned to a protocol yet.
struct UnassignedListeners<'a> {
    listeners: Vec<PortListener>,
    ports: &'a Ports,
    tasks: &'a TaskSet,
}

impl UnassignedListeners<'_> {
    /// Creates the service only if its port is configured.
    fn serve<S: PortService>(&mut self, protocol: PortProtocol, service: impl FnOnce() -> Arc<S>) {
        if let Some(index) = self.listeners.iter().position(|it| it.protocol == protocol) {
            self.ports.serve(self.listeners.swap_remove(index), service(), &self.tasks.spawner);
        }
    }
}

/// Returns the Redis addresses of this node and of the nodes known through gossip.
pub(super) fn redis_addresses(
    own: Option<HostPort>,
    membership: Option<&Membership>,
) -> RedisAddresses {
    let snapshots = membership.map(Membership::snapshots);
    RedisAddresses::new(own, move || {
        snapshots.as_ref().map(|it| peer_redis_addresses(&it.borrow())).unwrap_or_default()
    })
}

/// Skips loopback addresses of nodes on other machines, because they would lead a client to the wrong node.
fn peer_redis_addresses(snapshot: &Snapshot) -> Vec<HostPort> {
    let local_ip = snapshot.me().map(|me| me.address.ip());
    let address = |member: &Arc<LiveMember>| {
        let address: HostPort = member.metadata.redis.as_ref()?.parse().ok()?;
        let is_loopback = address.literal().is_some_and(|it| it.ip().is_loopback());
        let is_same_machine =
            member.address.ip().is_loopback() || Some(member.address.ip()) == local_ip;
        (is_same_machine || !is_loopback).then_some(address)
    };
    let others = snapshot.members.iter().filter(|it| it.id != snapshot.me);
    others.filter(|it| it.metadata.state == MemberState::Up).filter_map(address).collect()
}

/// Opens the ports as soon as requests can succeed. `last_served` is when the previous process closed them, if this one
/// has inherited their sockets. Processes are then already waiting.
async fn open_when_possible(
    ports: Ports,
    node_context: Arc<dyn NodeContext>,
    cluster_state: Arc<ArcSwap<ClusterState>>,
    last_served: Option<Instant>,
) {
    let rejoined = async {
        let Some(last_served) = last_served else { return pending().await };
        while !can_forward(&node_context.report(), &cluster_state.load()) {
            sleep(JOIN_POLL_INTERVAL).await;
        }
        // After a restart of all nodes, the owners may not have the data of every disk yet.
        while !has_kept_running(&node_context.cluster().await, last_served) {
            sleep(READY_POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        () = wait_until_ready(&*node_context) => {}
        () = rejoined => {}
    }
    ports.open();
}

/// Whether other nodes serve all slots, and this node has a link to each. It then needn't wait for its own replicas.
/// With one replica, the data of a crashed node is only on its own disk.
fn can_forward(report: &NodeReport, cluster_state: &ClusterState) -> bool {
    let owners = cluster_state.view.len();
    cluster_state.serving.is_allowed()
        && cluster_state.has_quorum
        && cluster_state.copies > 1
        && (1..=report.links as usize).contains(&owners)
}

/// Whether a node that is up now was already running at this time.
fn has_kept_running(reports: &[NodeReport], since: Instant) -> bool {
    let is_older = |report: &NodeReport| Duration::from_secs(report.uptime_s) > since.elapsed();
    reports.iter().any(|report| report.state == NodeState::Up && is_older(report))
}

/// Large snapshot transfers may take long, and the current owners respond meanwhile. So a node that is serving doesn't
/// wait for all of them.
async fn wait_until_ready(node_context: &dyn NodeContext) {
    let mut serving_polls = 0;
    while serving_polls < SERVING_POLLS_MAX && node_context.ready().await.is_err() {
        let report = node_context.report();
        let is_serving = report.state == NodeState::Up && report.serving != ServingState::No;
        serving_polls = if is_serving { serving_polls + 1 } else { 0 };
        sleep(READY_POLL_INTERVAL).await;
    }
}
