//! The configuration that the node passes to membership at startup.
use std::fmt;
use std::io;
use std::net::{SocketAddr, SocketAddrV4};
use std::pin::Pin;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use super::metadata::{URL_BYTES_MAX, WEIGHT_MAX};
use super::{MembershipError, metadata};
use crate::mutant::{Rule, is_disabled};
use orbweb_config::ZONE_BYTES_MAX;
use orbweb_members::quorum::Quorum;
use orbweb_members::serving::Policy;
use orbweb_protocol::disk::Members;
use orbweb_protocol::identity::Identity;
use orbweb_protocol::ids::{Incarnation, NodeId, NodeName};
use orbweb_protocol::membership::MemberAddress;
use orbweb_runtime::memory::Headroom;
use orbweb_runtime::tasks::Spawner;
use orbweb_runtime::timer::Timer;

/// Maximum number of seeds of a node; two or three are enough.
pub const SEEDS_MAX: usize = 64;

/// This node's identity, and how it discovers its peers.
#[derive(Clone)]
pub struct MembershipConfig {
    /// Name and incarnation.
    pub id: NodeId,
    /// Must be larger than at every earlier start under this name; wall-clock microseconds work. Of two incarnations of
    /// a name, the one with the larger generation wins. If the clock was set back, the new incarnation counts only
    /// after the old one is declared dead.
    pub generation: u64,
    /// The cluster name. Gossip from a cluster with another name is refused.
    pub cluster: String,
    /// The address at which peers reach this node. It is also its gossip address.
    pub link_address: SocketAddr,
    /// Other addresses of this node. A seed with one of them is ignored.
    pub own_addresses: Vec<SocketAddr>,
    /// The URL at which clients reach this node; at most 256 bytes.
    pub client_url: String,
    /// The seed nodes, as `HOST:PORT`. If empty, this node bootstraps a new cluster.
    pub seeds: Vec<String>,
    /// The newest peer protocol version that this node supports. It is gossiped to the peers.
    pub protocol: u32,
    /// The oldest one. The node neither joins nor serves while a member supports only older ones.
    pub protocol_min: u16,
    /// The replication factor, 1 or more. The smallest value among all nodes applies.
    pub copies: u8,
    /// Number of slots in the cluster; the same on all nodes.
    pub slots: u16,
    /// This node's relative share of the ring, 1 to 64.
    pub weight: u16,
    /// This node's zone, if it has one.
    pub zone: Option<Arc<str>>,
    /// Which nodes are enough to serve.
    pub policy: Policy,
    /// What this node has read from its disk, if it has one.
    pub stored: Option<StoredMembers>,
    /// The address at which GatewayWorker's PHP workers reach this node, if it serves them.
    pub gatewayworker: Option<SocketAddrV4>,
    /// The `HOST:PORT` at which Redis clients reach this node, if it serves them.
    pub redis: Option<String>,
    /// Whether this node starts as [`crate::MemberState::Recovering`] and first looks for data newer than its own.
    pub starts_recovering: bool,
    /// The failure detector's settings.
    pub detector: FailureDetector,
    /// Resolves the host names of seeds.
    pub resolver: Resolver,
    /// Maps a seed address to the node that responded there.
    pub address_lookup: AddressLookup,
    /// Spawns the membership task.
    pub spawner: Spawner,
    /// The source of its ticks.
    pub timer: Timer,
}

/// The members of a node's previous run.
#[derive(Clone, Debug, Default)]
pub struct StoredMembers {
    /// As its disk has them. They are dialed like lost members.
    pub members: Members,
    /// The node's name in that run, if it has changed.
    pub former_name: Option<NodeName>,
}

/// Settings of the phi accrual failure detector. With the defaults, a silent node is declared dead after 0.5 to 0.8 s,
/// and no live node was declared dead under CPU load.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct FailureDetector {
    /// The interval between gossip rounds, default 100 ms. Use 200 to 250 ms with 100 nodes or more: each node's
    /// traffic grows with the number of nodes.
    pub gossip_interval: Duration,
    /// A node becomes suspect after a silence of this many times its mean heartbeat interval, default 8. Use 12 on
    /// networks with latency spikes.
    pub phi_threshold: f64,
    /// How long a suspect node still counts as live, default 200 ms.
    pub suspicion_timeout: Duration,
    /// How long gossip remembers dead nodes, default 5 min. After a longer partition, the sides reconnect through the
    /// seeds and the addresses of lost members.
    pub dead_node_grace_period: Duration,
}

impl Default for FailureDetector {
    fn default() -> Self {
        Self {
            gossip_interval: Duration::from_millis(100),
            phi_threshold: 8.0,
            suspicion_timeout: Duration::from_millis(200),
            dead_node_grace_period: Duration::from_secs(300),
        }
    }
}

impl MembershipConfig {
    /// A configuration with defaults for everything but this node's identity and address.
    pub fn new(id: NodeId, generation: u64, link_address: SocketAddr) -> Self {
        Self {
            id,
            generation,
            cluster: "orbweb".to_owned(),
            link_address,
            own_addresses: Vec::new(),
            client_url: String::new(),
            seeds: Vec::new(),
            protocol: 1,
            protocol_min: 1,
            copies: 2,
            slots: orbweb_protocol::ids::SLOTS_DEFAULT,
            weight: 1,
            zone: None,
            policy: Policy::default(),
            stored: None,
            gatewayworker: None,
            redis: None,
            starts_recovering: false,
            detector: FailureDetector::default(),
            resolver: system_resolver(),
            address_lookup: AddressLookup(Arc::new(|_| None)),
            spawner: Spawner::default(),
            timer: Timer::default(),
        }
    }

    /// Whether this address belongs to this node. A socket bound to 0.0.0.0 also listens on every loopback address,
    /// such as 127.0.1.1, which Debian assigns to the host name.
    pub fn is_own_address(&self, address: SocketAddr) -> bool {
        let is_own = |own: &SocketAddr| {
            let is_wildcard = own.ip().is_unspecified() && own.port() == address.port();
            *own == address || (is_wildcard && address.ip().is_loopback())
        };
        address == self.link_address || self.own_addresses.iter().any(is_own)
    }

    /// The addresses of the members on this node's disk. There are none if it was alone.
    pub(super) fn stored_addresses(&self) -> &[MemberAddress] {
        self.stored.as_ref().map_or(&[], |stored| &stored.members.addresses)
    }

    pub(super) fn stored_identity(&self) -> Identity {
        self.stored.as_ref().map(|stored| stored.members.identity).unwrap_or_default()
    }

    pub(super) fn stored_layout(&self) -> Option<String> {
        let stored = self.stored.as_ref()?;
        if is_disabled(Rule::StoreLayout) { None } else { stored.members.layout.clone() }
    }

    /// Whether this node knows that it isn't the whole cluster, whatever its seeds are.
    pub(super) fn expects_peers(&self) -> bool {
        self.policy.bootstrap_expect > Some(1) || !self.stored_addresses().is_empty()
    }

    /// The quorum with which this node starts.
    pub(super) fn quorum(&self) -> Quorum {
        let quorum = Quorum::new(self.policy);
        match &self.stored {
            Some(stored) => quorum.with_disk(
                &stored.members.membership,
                stored.members.all(),
                stored.former_name.as_ref(),
            ),
            None => quorum,
        }
    }

    /// The metadata that this node gossips at startup.
    pub(super) fn initial_metadata(
        &self,
        state: metadata::MemberState,
    ) -> metadata::MemberMetadata {
        metadata::MemberMetadata {
            incarnation: self.id.incarnation,
            client_url: self.client_url.clone(),
            state,
            links: Vec::new(),
            unlinked: Some(Vec::new()),
            member_digest: None,
            distrusted: Vec::new(),
            quorum: self.quorum().state(),
            cluster: self.stored_identity().cluster,
            layout: None,
            protocol: self.protocol,
            copies: self.copies,
            slots: self.slots,
            weight: self.weight,
            zone: self.zone.clone(),
            impairment: None,
            disk_latency: None,
            has_stalled: false,
            headroom: Headroom::Enough,
            gatewayworker: self.gatewayworker,
            redis: self.redis.clone(),
            gateways: Vec::new(),
        }
    }

    pub(super) fn validate(&self) -> Result<Vec<Seed>, MembershipError> {
        if self.client_url.len() > URL_BYTES_MAX {
            return Err(MembershipError::ClientUrl(self.client_url.len()));
        }
        if self.weight > WEIGHT_MAX {
            return Err(MembershipError::Weight(self.weight));
        }
        let zone_bytes = self.zone.as_deref().map(str::len);
        if let Some(bytes) = zone_bytes.filter(|bytes| !(1..=ZONE_BYTES_MAX).contains(bytes)) {
            return Err(MembershipError::Zone(bytes));
        }
        let interval = self.detector.gossip_interval.as_millis();
        if !(20..=5_000).contains(&interval) {
            return Err(MembershipError::GossipInterval(interval));
        }
        if self.seeds.len() > SEEDS_MAX {
            return Err(MembershipError::Seeds(self.seeds.len()));
        }
        let parse = |text: &String| text.parse().map_err(|()| MembershipError::Seed(text.clone()));
        self.seeds.iter().map(parse).collect()
    }
}

impl fmt::Debug for MembershipConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MembershipConfig")
            .field("id", &self.id)
            .field("link_address", &self.link_address)
            .field("seeds", &self.seeds)
            .finish_non_exhaustive()
    }
}

/// A pending DNS lookup.
pub type LookupFuture = Pin<Box<dyn Future<Output = io::Result<Vec<SocketAddr>>> + Send>>;
/// Resolves a `HOST:PORT`.
pub type Resolver = Arc<dyn Fn(String) -> LookupFuture + Send + Sync>;

/// Returns the operating system's resolver.
pub fn system_resolver() -> Resolver {
    Arc::new(|name| Box::pin(async move { Ok(tokio::net::lookup_host(name).await?.collect()) }))
}

/// Returns the node that responded at an address. A seed address can differ from the address that its node advertises.
#[derive(Clone)]
pub struct AddressLookup(pub Arc<dyn Fn(SocketAddr) -> Option<Incarnation> + Send + Sync>);

impl fmt::Debug for AddressLookup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AnsweredAt")
    }
}

/// A seed as configured.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Seed {
    /// An IP address with a port.
    Address(SocketAddr),
    /// A `HOST:PORT` that must be resolved.
    Name(String),
}

impl fmt::Display for Seed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(address) => address.fmt(f),
            Self::Name(name) => f.write_str(name),
        }
    }
}

impl FromStr for Seed {
    type Err = ();
    fn from_str(text: &str) -> Result<Self, ()> {
        if let Ok(address) = text.parse() {
            return Ok(Self::Address(address));
        }
        let (host, port) = text.rsplit_once(':').ok_or(())?;
        let allowed = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'-' | b'_');
        let is_valid_host = (1..=253).contains(&host.len()) && host.bytes().all(allowed);
        let is_valid_port = port.parse::<u16>().is_ok_and(|port| port != 0);
        if is_valid_host && is_valid_port { Ok(Self::Name(text.to_owned())) } else { Err(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_are_host_and_port() {
        let parse = |text: &str| text.parse::<Seed>();
        assert_eq!(parse("[::1]:7400"), Ok(Seed::Address(([0, 0, 0, 0, 0, 0, 0, 1], 7400).into())));
        assert_eq!(parse("a.example:7400"), Ok(Seed::Name("a.example:7400".to_owned())));
        for text in ["", "a", "a:", ":1", "a:0", "a:70000", "a b:1", "udp://a:1"] {
            assert_eq!(parse(text), Err(()), "{text:?} was accepted");
        }
    }
}
