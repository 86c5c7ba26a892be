//! The environment of a node: sockets, clocks, threads and the advertised address. In production it comes from the
//! operating system; a simulation injects its own.
use std::convert::Infallible;
use std::net::{SocketAddr, UdpSocket};
use std::num::NonZero;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::thread::available_parallelism;

use anyhow::Context as _;
use quinn::{AsyncUdpSocket, Runtime};
use tokio::net::TcpListener;

use super::certificates::clients::load_certificate;
use super::clock::Clocks;
use super::{handover, open_files};
use orbweb_config::{Config, PortAddress};
use orbweb_gateway::Threads;
use orbweb_gateway::socket::tls::{Certificate, TlsListener};
use orbweb_membership::config::system_resolver;
use orbweb_ports::PortListener;
use orbweb_protocol::link::{PROTOCOL_MAX, PROTOCOL_MIN};
use orbweb_runtime::linger;
use orbweb_runtime::tasks::Spawner;
use orbweb_storage::storage::{FsStorage, Storage};
use orbweb_transport::udp;

mod advertise;
mod dns_wait;

use advertise::{AddressFamilies, AddressSelector};

/// The external resources with which a node is started.
#[derive(Debug)]
pub struct Environment<L = TcpListener> {
    /// The listener for clients and HTTP.
    pub listener: L,
    /// The listener for the server API, metrics and health checks, if they aren't served on `listener`.
    pub admin: Option<L>,
    /// The address of `listener`.
    pub local_address: SocketAddr,
    /// The sockets for the mesh, the links to the other nodes; `None` for a standalone node.
    pub mesh: Option<MeshSockets>,
    /// Ports for application processes, in addition to those that the node binds from its configuration.
    pub ports: Vec<PortListener>,
    /// Listeners in place of those that `[gatewayworker]` names.
    pub gatewayworker: Option<orbweb_gatewayworker::MemorySockets>,
    /// The maximum number of file descriptors for all clients together.
    pub client_files_max: usize,
    /// The clocks that the node reads.
    pub clocks: Clocks,
    /// The threads that serve clients.
    pub threads: Threads,
    /// Spawns the tasks that run the state machines and membership.
    pub tasks: Spawner,
    /// The disk storage.
    pub storage: Arc<dyn Storage>,
}

/// An environment with or without TLS for clients. The choice is made once, at startup, so that plain connections
/// involve no TLS code.
#[derive(Debug)]
pub enum PreparedEnvironment {
    /// Clients connect over plain TCP.
    Plain(Environment),
    /// Clients connect over TLS.
    Tls(Environment<TlsListener>),
}

/// The sockets for peers.
#[derive(Debug)]
pub struct MeshSockets {
    /// The bound UDP socket.
    pub socket: Arc<dyn AsyncUdpSocket>,
    /// The runtime that drives `socket`.
    pub runtime: Arc<dyn Runtime>,
    /// The TCP listener for liveness connections, on the same address and port. `None` if it couldn't be bound.
    pub liveness_listener: Option<std::net::TcpListener>,
    /// The address at which peers reach this node.
    pub advertise: SocketAddr,
    /// The peer protocol versions that this node supports.
    pub versions: RangeInclusive<u16>,
}

impl Environment {
    /// Binds the configured addresses. If the advertised address depends on a host name that doesn't resolve yet, waits
    /// until it does, and serves health checks meanwhile. Must be called on the kind of Tokio runtime that `threads`
    /// requires.
    pub async fn prepare(config: &Config) -> anyhow::Result<PreparedEnvironment> {
        let sockets = NodeSockets::bind(config)?;
        let resolved = sockets.wait_for_advertised_name(config).await;
        sockets.wait_for_route(config).await?;
        let certificate = sockets.certificate.clone();
        let environment = sockets.into_environment(config, &resolved)?;
        Ok(match certificate {
            Some(certificate) => PreparedEnvironment::Tls(environment.with_tls(certificate)),
            None => PreparedEnvironment::Plain(environment),
        })
    }

    /// Enables TLS for clients. A separate admin listener stays without TLS.
    fn with_tls(self, certificate: Arc<Certificate>) -> Environment<TlsListener> {
        let Self {
            listener,
            admin,
            local_address,
            mesh,
            ports,
            gatewayworker,
            client_files_max,
            clocks,
            threads,
            tasks,
            storage,
        } = self;
        let listener = TlsListener::new(listener, Some(certificate));
        let admin = admin.map(|tcp| TlsListener::new(tcp, None));
        Environment {
            listener,
            admin,
            local_address,
            mesh,
            ports,
            gatewayworker,
            client_files_max,
            clocks,
            threads,
            tasks,
            storage,
        }
    }

    /// Like [`Environment::prepare`] for clients without TLS, but fails instead of waiting if `mesh_advertise` doesn't
    /// resolve.
    pub fn bind(config: &Config) -> anyhow::Result<Self> {
        let resolved = config.mesh_advertise.as_ref().map(advertise::resolve).unwrap_or_default();
        if let Some(name) = config.mesh_advertise.as_ref().filter(|_| resolved.is_empty()) {
            anyhow::bail!(
                "`mesh_advertise`: {name} doesn't resolve to an address, so peers could not reach this node"
            );
        }
        NodeSockets::bind(config)?.into_environment(config, &resolved)
    }
}

/// The bound sockets of a node that may not know its advertised address yet.
struct NodeSockets {
    listener: TcpListener,
    admin: Option<TcpListener>,
    /// The certificate of `listener`, if it uses TLS.
    certificate: Option<Arc<Certificate>>,
    peers: Option<(UdpSocket, AddressFamilies)>,
}

impl NodeSockets {
    fn bind(config: &Config) -> anyhow::Result<Self> {
        let certificate = load_certificate(config)?;
        let listener = listen_async(config.listen)
            .with_context(|| format!("`listen`: cannot serve clients on {}", config.listen))?;
        let admin = config.admin_listen.map(|address| {
            listen_async(address)
                .with_context(|| format!("`admin_listen`: cannot serve operators on {address}"))
        });
        let bind = |address| {
            let socket = UdpSocket::bind(address)?;
            let families = AddressFamilies::of(&socket)?;
            std::io::Result::Ok((socket, families))
        };
        let peers = config.mesh_address().map(|address| {
            bind(address)
                .with_context(|| format!("`mesh_listen`: cannot serve peers on {address} (UDP)"))
        });
        let (admin, peers) = (admin.transpose()?, peers.transpose()?);
        if let Some(admin) = &admin {
            let address = admin.local_addr()?;
            tracing::info!(%address, "admin.listening");
        }
        Ok(Self { listener, admin, certificate, peers })
    }

    /// Waits until the host name in `mesh_advertise` resolves, and returns its addresses. Returns none if there is no
    /// host name.
    async fn wait_for_advertised_name(&self, config: &Config) -> Vec<SocketAddr> {
        let name = config.mesh_advertise.as_ref().filter(|host| host.literal().is_none());
        let Some((name, (_, families))) = name.zip(self.peers.as_ref()) else {
            return Vec::new();
        };
        let resolver = system_resolver();
        let reason = format!("waiting for the name in `mesh_advertise` to resolve: {name}");
        tokio::select! {
            resolved = dns_wait::wait_for_addresses(name, *families, &resolver) => resolved,
            never = self.serve_health_checks(&reason) => match never {},
        }
    }

    /// Waits while this machine's address can only be derived from the route to a seed, and no seed resolves yet.
    async fn wait_for_route(&self, config: &Config) -> anyhow::Result<()> {
        let peers = self.peers.as_ref().filter(|_| config.mesh_advertise.is_none());
        let Some((socket, families)) = peers else { return Ok(()) };
        if config.join.iter().all(|seed| seed.literal().is_some()) && !config.join.is_empty() {
            return Ok(());
        }

        let reason = "waiting for a name in `join` to resolve";
        tokio::select! {
            result = dns_wait::wait_for_route(socket.local_addr()?, *families, &config.join) => result,
            never = self.serve_health_checks(reason) => match never {},
        }
    }

    /// Serves health checks until the future is dropped.
    async fn serve_health_checks(&self, reason: &str) -> Infallible {
        tokio::select! {
            never = dns_wait::serve_health_checks(Some(&self.listener), self.certificate.as_ref(), reason) => never,
            never = dns_wait::serve_health_checks(self.admin.as_ref(), None, reason) => never,
        }
    }

    /// Builds the environment. `resolved` has the addresses of the host name in `mesh_advertise`.
    fn into_environment(
        self,
        config: &Config,
        resolved: &[SocketAddr],
    ) -> anyhow::Result<Environment> {
        let local_address = self.listener.local_addr()?;
        let peers = self.peers.map(|(socket, families)| {
            let selector = AddressSelector::new(socket.local_addr()?, families, &config.join);
            let configured = config.mesh_advertise.as_ref();
            let advertise = selector.select(configured.map(|host| (host, resolved)))?;
            MeshSockets::new(socket, advertise)
        });
        let mesh = peers.transpose()?;
        let client_files_max = open_files::raise_limit_for_clients(
            config.client.connections_max,
            config.ports.connections_max(),
        );
        let (clocks, tasks, storage) = (Clocks::system(), Spawner::default(), Arc::new(FsStorage));
        let (listener, admin, threads) = (self.listener, self.admin, thread_mode(config));
        Ok(Environment {
            listener,
            admin,
            local_address,
            mesh,
            ports: Vec::new(),
            gatewayworker: None,
            client_files_max,
            clocks,
            threads,
            tasks,
            storage,
        })
    }
}

/// Chooses the threads that serve clients. Unless each shard has its own thread, [`Environment::bind`] must be called
/// in a context that can spawn `!Send` tasks.
pub fn thread_mode(config: &Config) -> Threads {
    match (config.client.threads(), worker_thread_count(config)) {
        (1, _) => Threads::Shared,
        (_, 1) => Threads::FirstShared,
        _ => Threads::Dedicated,
    }
}

/// Returns the number of threads for the mesh and the state machines. Fewer are better: a message passes through
/// several tasks, and each thread switch costs a wake-up.
pub fn worker_thread_count(config: &Config) -> usize {
    config.worker_threads.max(1).into()
}

/// The cores that this process may use.
pub(super) fn core_count() -> usize {
    available_parallelism().map_or(1, NonZero::get)
}

impl MeshSockets {
    fn new(socket: UdpSocket, advertise: SocketAddr) -> anyhow::Result<Self> {
        let local_address = socket.local_addr()?;
        let (socket, runtime) =
            udp(socket, linger::record_arrivals).context("the socket for peers can't be used")?;
        let liveness_listener = bind_liveness_listener(local_address);
        tracing::info!(bound = %local_address, told = %advertise, "mesh.listening");
        Ok(Self {
            socket,
            runtime,
            liveness_listener,
            advertise,
            versions: PROTOCOL_MIN..=newest_protocol_version(),
        })
    }
}

/// In a build with debug assertions, the upgrade tests set `ORBWEB_NEXT_PROTOCOL`. The node then offers the next version,
/// which has the same frames.
fn newest_protocol_version() -> u16 {
    let is_raised = cfg!(debug_assertions) && std::env::var_os("ORBWEB_NEXT_PROTOCOL").is_some();
    PROTOCOL_MAX + u16::from(is_raised)
}

/// Listens for liveness connections (TCP) on the address of the mesh's UDP socket. If that fails, the node still works,
/// but detects dead processes slightly later.
fn bind_liveness_listener(address: SocketAddr) -> Option<std::net::TcpListener> {
    let listener = listen(address);
    listener.inspect_err(|error| tracing::info!(%address, %error, "lifeline.no_listener")).ok()
}

/// Binds a TCP socket and listens on it. The socket for GatewayWorker's PHP processes may come from the previous process.
pub(super) fn listen(address: SocketAddr) -> std::io::Result<std::net::TcpListener> {
    Ok(handover::current().listen(&PortAddress::Tcp(address))?.into())
}

fn listen_async(address: SocketAddr) -> std::io::Result<TcpListener> {
    listen(address).and_then(TcpListener::from_std)
}
