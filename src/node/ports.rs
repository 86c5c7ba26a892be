//! Binds the ports for an application's own processes, and gives each protocol the parts of the node that it needs.
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use prometheus_client::registry::Registry;
use tokio::time::sleep;

use super::started::Started;
use crate::api::{NodeFacts, NodeState, ServingState};
use crate::bus::Bus;
use crate::config::{Config, HostPort, PortAddress};
use crate::membership::snapshot::LiveMember;
use crate::membership::{MemberState, Membership, Snapshot};
use crate::memory::Memory;
use crate::ports::{PortListener, PortProtocol, PortService, Ports, RedisAddresses};
use crate::protocol::time::WallClock;
use crate::store::Store;
use crate::workerman::{ChannelService, GlobalDataService};

/// Pause between two looks at a node that isn't ready yet.
const READY_PAUSE: Duration = Duration::from_millis(50);
/// After so many looks at a node that serves, the ports open although it still waits for copies.
const SERVING_LOOKS: u32 = 40;

/// The parts of the node that protocols use.
pub(super) struct PortParts<'a> {
    /// The configuration at the start.
    pub(super) config: &'a Config,
    pub(super) ports: Ports,
    pub(super) facts: Arc<dyn NodeFacts>,
    pub(super) memory: Memory,
    pub(super) store: Store,
    pub(super) bus: Bus,
    pub(super) wall: WallClock,
    pub(super) redis: RedisAddresses,
}

/// The bound sockets of the ports.
pub(super) struct PortSockets(Vec<PortListener>);

impl PortSockets {
    pub(super) fn bind(config: &Config) -> anyhow::Result<Self> {
        let bind = |(protocol, address): (PortProtocol, &PortAddress)| {
            PortListener::bind(protocol, address).with_context(|| {
                format!("`{}`: cannot serve processes on {address}", protocol.listen_key())
            })
        };
        config.ports.open().map(bind).collect::<Result<_, _>>().map(Self)
    }

    /// The address at which processes reach the port of Redis. `mesh`: the address that other nodes are told.
    pub(super) fn redis_address(&self, config: &Config, mesh: Option<IpAddr>) -> Option<HostPort> {
        let listener = self.0.iter().find(|it| it.protocol == PortProtocol::Redis)?;
        if let Some(told) = &config.ports.redis.advertise {
            return Some(told.0.clone());
        }
        let PortAddress::Tcp(bound) = listener.address else { return None };
        let any = || mesh.unwrap_or(Ipv4Addr::LOCALHOST.into());
        let host = if bound.ip().is_unspecified() { any() } else { bound.ip() };
        Some(HostPort { host: host.to_string(), port: bound.port() })
    }

    /// Gives each socket to its protocol.
    pub(super) fn serve(self, parts: &PortParts<'_>, registry: &mut Registry, tasks: &mut Started) {
        if self.0.is_empty() {
            return;
        }
        registry.register_collector(Box::new(parts.ports.clone()));
        tasks.errand("opening of ports", open_when_ready(parts.ports.clone(), parts.facts.clone()));
        let mut opening = PortOpening { listeners: self.0, ports: &parts.ports, tasks };
        let PortParts { bus, store, memory, .. } = parts;
        opening.serve(PortProtocol::Channel, || {
            Arc::new(ChannelService::new(bus.clone(), store.clone(), memory.clone()))
        });
        opening.serve(PortProtocol::GlobalData, || Arc::new(GlobalDataService::new(store.clone())));
        opening.serve(PortProtocol::Redis, || super::redis::service(parts, registry));
    }
}

/// The sockets that no protocol has yet.
struct PortOpening<'a> {
    listeners: Vec<PortListener>,
    ports: &'a Ports,
    tasks: &'a Started,
}

impl PortOpening<'_> {
    /// Makes the service only if its port is open.
    fn serve<S: PortService>(&mut self, protocol: PortProtocol, service: impl FnOnce() -> Arc<S>) {
        if let Some(at) = self.listeners.iter().position(|it| it.protocol == protocol) {
            self.ports.serve(self.listeners.swap_remove(at), service(), &self.tasks.by);
        }
    }
}

/// The addresses of Redis' port at this node, and at those that gossip knows.
pub(super) fn redis_addresses(
    own: Option<HostPort>,
    membership: Option<&Membership>,
) -> RedisAddresses {
    let snapshots = membership.map(Membership::snapshots);
    RedisAddresses::new(own, move || {
        snapshots.as_ref().map(|it| redis_of_others(&it.borrow())).unwrap_or_default()
    })
}

/// A loopback address of a node on another machine would lead a client to the wrong one.
fn redis_of_others(snapshot: &Snapshot) -> Vec<HostPort> {
    let here = snapshot.me().map(|me| me.address.ip());
    let address = |member: &Arc<LiveMember>| {
        let address: HostPort = member.facts.redis.as_ref()?.parse().ok()?;
        let is_local = address.literal().is_some_and(|it| it.ip().is_loopback());
        let is_beside = member.address.ip().is_loopback() || Some(member.address.ip()) == here;
        (is_beside || !is_local).then_some(address)
    };
    let others = snapshot.members.iter().filter(|it| it.id != snapshot.me);
    others.filter(|it| it.facts.state == MemberState::Up).filter_map(address).collect()
}

/// Copying much data may take long, and the owners answer meanwhile. So a node that serves doesn't wait for all of it.
async fn open_when_ready(ports: Ports, facts: Arc<dyn NodeFacts>) {
    let mut serving_looks = 0;
    while serving_looks < SERVING_LOOKS && facts.ready().await.is_err() {
        let report = facts.report();
        let serves = report.state == NodeState::Up && report.serving != ServingState::No;
        serving_looks = if serves { serving_looks + 1 } else { 0 };
        sleep(READY_PAUSE).await;
    }
    ports.open();
}
