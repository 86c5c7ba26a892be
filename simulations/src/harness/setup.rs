//! The parameters of a run, generated from the seed, and the configuration of its nodes.
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::{Range, RangeInclusive};
use std::path::PathBuf;
use std::time::Duration;

use orbweb_config::value::{Raw, SettingValue};
use orbweb_config::{
    self as config, Config, HostPort, MeshListen, Namespace, Partition, SecretString,
};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::link::{PROTOCOL_MAX, PROTOCOL_MIN};
use orbweb_streams::stream::READ_LEN_MAX;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::conditions::NetworkQuality;
use super::ephemeral;

/// The secret of the cluster: 32 bytes in base64.
pub(crate) const SECRET: &str = "b3JicyBvZiBzaWxrIGluIHRoZSBkZXcgYXQgZGF3bi4=";
/// The secret of an unrelated cluster.
const FOREIGN_SECRET: &str = "YW5vdGhlciB3ZWIsIGluIGFub3RoZXIgb2xkIGJhcm4=";
/// The HMAC key of connection tokens. Nodes require at least 32 bytes.
pub(crate) const TOKEN_KEY: &str = "who are you, and who says so beside you?";
/// The key of the server API.
pub(crate) const API_KEY: &str = "all-the-threads-lead-here";
/// The password of the Redis port.
pub(crate) const REDIS_PASSWORD: &str = "one-history-for-each-slot";
const CLIENT_PORT: u16 = 8_000;
const MESH_PORT: u16 = 7_400;
/// The maximum time from the end of a fault until clients are served again.
const RECOVERY_MS: u64 = 1_000;
/// History TTLs. `HISTORY_TTL` is longer than a run; with `SHORT_HISTORY_TTL`, many publications expire during one.
pub(crate) const HISTORY_TTL: Duration = Duration::from_secs(600);
const SHORT_HISTORY_TTL: Duration = Duration::from_secs(10);
/// History sizes. `HISTORY_SIZE` exceeds the publications of a run; with `SMALL_HISTORY_SIZE`, many are evicted.
pub(crate) const HISTORY_SIZE: u32 = 10_000;
const SMALL_HISTORY_SIZE: u32 = 10;
/// The size of a large publication.
const LARGE_PAYLOAD_BYTES: usize = 16_000;
/// How many nodes may join in addition to the initial ones, in most scenarios.
const SPARE_MACHINES: usize = 5;
/// The size of the foreign cluster, if there is one.
const FOREIGN_NODES: usize = 3;

/// The parameters of a run.
#[derive(Clone, Debug)]
pub(crate) struct Setup {
    pub(crate) nodes: usize,
    /// How many nodes may join in addition to the initial ones.
    pub(crate) spare_machines: usize,
    pub(crate) copies: u8,
    pub(crate) slots: u16,
    /// How many shards each gateway has.
    pub(crate) shards: u16,
    pub(crate) clients: usize,
    /// The number of users. Some users have two clients, and every fourth client is anonymous.
    pub(crate) users: usize,
    pub(crate) channels: usize,
    /// How many channels each client subscribes to.
    pub(crate) subscriptions: usize,
    /// The mean interval between the publications of a client.
    pub(crate) publish_interval_ms: u64,
    /// Bytes added to the payload of each publication.
    pub(crate) padding: usize,
    /// The size and the TTL of each channel's history.
    pub(crate) history_size: u32,
    pub(crate) history_ttl: Duration,
    /// Whether clients set attributes of their users.
    pub(crate) attributes: bool,
    /// Whether nodes have a Redis port.
    pub(crate) redis_port: bool,
    /// If set, nodes serve a GatewayWorker application at a shared address, with this `resume`.
    pub(crate) gatewayworker: Option<config::Resume>,
    /// The setting `values.memory_max`.
    pub(crate) value_bytes_max: Option<u64>,
    /// The data directory, if nodes have disks.
    pub(crate) data_dir: Option<PathBuf>,
    /// The setting `data_sync`: 0 s, or not set.
    pub(crate) data_sync: Option<Duration>,
    pub(crate) network_quality: NetworkQuality,
    /// The peer protocol versions that newly started nodes support.
    pub(crate) versions: RangeInclusive<u16>,
    /// Whether the machines' clocks are skewed.
    pub(crate) clock_skew: bool,
    /// The number of nodes in a foreign cluster. They reuse this cluster's node names, and run on the machines after
    /// this cluster's. Each node has all other nodes of both clusters as seeds.
    pub(crate) foreign_nodes: usize,
    /// Which sides serve during a network partition.
    pub(crate) partition: Partition,
    /// The number of zones to which newly started nodes are assigned in turn.
    pub(crate) zones: Option<usize>,
    /// The setting `values.replica_wait`, if faults must outlast it.
    pub(crate) replica_wait: Option<Duration>,
}

impl Setup {
    pub(crate) fn generate(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed ^ 0x5e70);
        let latency_ms_min = rng.random_range(1..=2);
        let clients = rng.random_range(20..=30);
        Self {
            nodes: 5,
            spare_machines: SPARE_MACHINES,
            copies: rng.random_range(2..=3),
            slots: 1 << rng.random_range(6..=10),
            shards: rng.random_range(1..=2),
            clients,
            users: clients / 2,
            channels: rng.random_range(10..=16),
            subscriptions: rng.random_range(2..=3),
            publish_interval_ms: rng.random_range(80..=100),
            padding: 0,
            history_size: HISTORY_SIZE,
            history_ttl: HISTORY_TTL,
            attributes: false,
            redis_port: false,
            gatewayworker: None,
            value_bytes_max: None,
            data_dir: None,
            data_sync: None,
            network_quality: NetworkQuality {
                latency_ms: (latency_ms_min, latency_ms_min + rng.random_range(0..=4)),
                ..NetworkQuality::default()
            },
            versions: PROTOCOL_MIN..=PROTOCOL_MAX,
            clock_skew: false,
            foreign_nodes: 0,
            zones: None,
            replica_wait: None,
            partition: match rng.random_bool(0.3) {
                true => Partition::Majority,
                false => Partition::Serve,
            },
        }
    }

    /// Overrides the numbers of nodes and clients.
    pub(crate) fn resized(mut self, nodes: Option<usize>, clients: Option<usize>) -> Self {
        self.nodes = nodes.unwrap_or(self.nodes);
        if let Some(clients) = clients {
            (self.clients, self.users) = (clients, clients.div_ceil(2));
        }
        self
    }

    /// Puts all clients in one channel. There are enough clients to give each node many subscribers, and each of them
    /// publishes less often.
    pub(crate) fn in_one_channel(self) -> Self {
        let (clients, publish_interval_ms) = (5 * self.clients, 3 * self.publish_interval_ms);
        let users = clients / 2;
        Self { clients, users, publish_interval_ms, channels: 1, subscriptions: 1, ..self }
    }

    /// Makes publications so large that a client that doesn't read exceeds its backlog limit within seconds.
    pub(crate) fn with_large_publications(self) -> Self {
        Self { padding: LARGE_PAYLOAD_BYTES, ..self }
    }

    /// Makes a few clients publish so rarely and so much that the histories take far longer to copy than the traffic.
    pub(crate) fn with_large_histories(self) -> Self {
        let setup = Self {
            padding: LARGE_PAYLOAD_BYTES,
            publish_interval_ms: 1_000,
            channels: 6,
            copies: 2,
            ..self
        };
        setup.resized(Some(4), Some(8))
    }

    /// Makes publications expire quickly.
    pub(crate) fn with_short_history_ttl(self) -> Self {
        Self { history_ttl: SHORT_HISTORY_TTL, ..self }
    }

    /// Makes channels keep few publications. Each half of the cluster has enough nodes for all replicas, and serves.
    pub(crate) fn with_small_histories(self) -> Self {
        Self { history_size: SMALL_HISTORY_SIZE, copies: 2, partition: Partition::Serve, ..self }
    }

    /// Makes clients set user attributes.
    pub(crate) fn with_attributes(self) -> Self {
        Self { attributes: true, ..self }
    }

    /// Gives each node a Redis port, on which values are linearizable under all faults. The run spends little on
    /// channels, and on the fences that a conversion writes to each slot.
    pub(crate) fn with_redis_port(self) -> Self {
        Self { redis_port: true, slots: 32, publish_interval_ms: 500, ..self }
            .resized(None, Some(5))
    }

    /// Gives each node a disk.
    pub(crate) fn with_disks(self) -> Self {
        Self { data_dir: Some(PathBuf::from("data")), ..self }
    }

    /// Gives each node a disk for which all commits wait. Only then may a power loss destroy a disk, too.
    pub(crate) fn with_synced_commits(self) -> Self {
        Self { data_sync: Some(Duration::ZERO), ..self.with_disks() }
    }

    /// Skews the machines' clocks.
    pub(crate) fn with_clock_skew(self) -> Self {
        Self { clock_skew: true, ..self }
    }

    /// Adds a foreign cluster on the same network.
    pub(crate) fn with_foreign_cluster(self) -> Self {
        Self { foreign_nodes: FOREIGN_NODES, ..self }
    }

    /// Whether the histories keep all publications of a run.
    pub(crate) fn keeps_all_publications(&self) -> bool {
        self.history_size == HISTORY_SIZE && self.history_ttl == HISTORY_TTL
    }

    /// The machines of the foreign cluster.
    pub(crate) fn foreign_machines(&self) -> Range<usize> {
        self.nodes..self.nodes + self.foreign_nodes
    }

    /// The number of machines. Not all of them run a node.
    pub(crate) fn machines(&self) -> usize {
        self.nodes + self.spare_machines
    }

    pub(crate) fn channel(&self, number: usize) -> Channel {
        let name = format!("chat:{}", number % self.channels);
        Channel::parse(&name).expect("a valid channel name")
    }

    /// The user that a client belongs to.
    pub(crate) fn user(&self, client: usize) -> Option<String> {
        (!client.is_multiple_of(4)).then(|| format!("u{}", client % self.users))
    }

    /// The connection token of a user.
    pub(crate) fn token(user: &str) -> String {
        Self::sign(&serde_json::json!({ "sub": user }))
    }

    /// A connect token with these claims.
    pub(crate) fn sign(claims: &serde_json::Value) -> String {
        orbweb_testing::jwt::hs256(TOKEN_KEY.as_bytes(), claims)
    }

    /// How long a client may be offline, in milliseconds, so that one recovery reply holds all that it missed. Assumes
    /// a channel with twice the average traffic.
    pub(crate) fn offline_ms_max(&self) -> u64 {
        let busiest = 2 * self.clients as u64;
        READ_LEN_MAX as u64 * self.publish_interval_ms * self.channels as u64 / busiest
    }

    /// The longest fault, in milliseconds, that keeps clients offline within that limit.
    pub(crate) fn outage_ms_max(&self) -> u64 {
        self.offline_ms_max().saturating_sub(RECOVERY_MS)
    }

    /// The configuration of the foreign node on a machine.
    pub(crate) fn foreign_config(&self, machine: usize) -> Config {
        Config {
            name: node_name(machine - self.nodes).parse().expect("a valid node name"),
            secret: Some(SecretString::new(FOREIGN_SECRET)),
            // Most of its seeds are in the other cluster, so it would never have a majority.
            partition: Partition::Serve,
            ..self.config(machine, true)
        }
    }

    /// The configuration of a node. With `join`, all other nodes are its seeds.
    pub(crate) fn config(&self, node: usize, join: bool) -> Config {
        let chat = Namespace {
            history_size: self.history_size,
            history_ttl: self.history_ttl,
            recovery: true,
            allow_subscribe: true,
            allow_publish: true,
            presence: true,
            join_leave: true,
            allow_presence: true,
            ..Namespace::default()
        };
        let inbox =
            Namespace { presence: false, join_leave: false, allow_presence: false, ..chat.clone() };
        let total_nodes = self.nodes + self.foreign_nodes;
        let seeds = (0..total_nodes).filter(|other| join && *other != node);
        let mut config = Config {
            name: node_name(node).parse().expect("a valid node name"),
            listen: client_address(node),
            mesh_listen: Some(MeshListen(mesh_address(node))),
            join: seeds.map(|other| seed(mesh_address(other))).collect(),
            secret: Some(SecretString::new(SECRET)),
            slots: self.slots,
            copies: self.copies,
            partition: self.partition,
            // Other clusters count their seeds.
            bootstrap_expect: (self.nodes % 2 == 1).then_some(self.nodes as u16),
            zone: self.zones.map(|zones| format!("z{}", node % zones)),
            data_dir: self.data_dir.clone(),
            data_sync: self.data_sync,
            client: config::ClientConfig {
                allow_anonymous: true,
                allow_sessions: self.attributes,
                shards: self.shards,
                ..config::ClientConfig::default()
            },
            ..Config::default()
        };
        config.token.hmac_secret = Some(SecretString::new(TOKEN_KEY));
        config.api.keys = vec![SecretString::new(API_KEY)].into();
        config.ports.redis.password = self.redis_port.then(|| SecretString::new(REDIS_PASSWORD));
        config.values.memory_max = self.value_bytes_max.map(orbweb_config::ByteSize);
        config.session.offline_messages = true;
        config.session.ttl = HISTORY_TTL;
        config.values.replica_wait = self.replica_wait.unwrap_or(config.values.replica_wait);
        config.channels.inbox = inbox;
        config.channels.namespaces.insert("chat".to_owned(), chat);
        if let Some(resume) = self.gatewayworker {
            config.gatewayworker.listen = Some((host(node), 8_282).into());
            config.gatewayworker.resume = resume;
        }

        let live = Namespace { allow_subscribe: true, allow_publish: true, ..Namespace::default() };
        config.channels.namespaces.insert(ephemeral::NAMESPACE.to_owned(), live);
        config.pusher.apps =
            SettingValue::read(Raw::Text(ephemeral::PUSHER_APPS)).expect("a valid app");
        config
    }
}

pub(crate) fn seed(address: SocketAddr) -> HostPort {
    HostPort { host: address.ip().to_string(), port: address.port() }
}

pub(crate) fn node_name(node: usize) -> String {
    format!("n{node}")
}

/// A user's inbox, to which the server subscribes all clients of the user.
pub(crate) fn inbox(user: &str) -> Channel {
    Channel::parse(&format!("#{user}")).expect("a valid channel name")
}

/// The IP address of a node's machine.
pub(crate) fn host(node: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, 0, node as u8 + 1)
}

/// The node at an IP address.
pub(crate) fn node_of(host: Ipv4Addr) -> usize {
    usize::from(host.octets()[3]).saturating_sub(1)
}

pub(crate) fn client_address(node: usize) -> SocketAddr {
    (host(node), CLIENT_PORT).into()
}

pub(crate) fn mesh_address(node: usize) -> SocketAddr {
    (host(node), MESH_PORT).into()
}
