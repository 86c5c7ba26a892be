//! Serves clients over WebSocket and HTTP: accepts connections, implements the client protocol, sends requests to the
//! state machines on behalf of clients, and writes deliveries directly to their sockets. The composition root starts
//! it. All decisions about channels are left to the state machines.
//!
//! Terms: a *shard* is an event loop that serves a subset of the connections; it has nothing to do with slots. A *tick*
//! is one step of a shard's timer wheel. The *state machines* implement ownership and delivery, and the node's *engine*
//! runs them. A *hook* is a call to the operator's backend. A *one-way* or *unidirectional* client only receives.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod admission;
pub mod backlog;
mod body;
mod connection;
mod deferred;
pub mod dialect;
mod endpoints;
mod forwarding;
mod frontend;
mod headers;
mod hijack;
mod hosts;
mod http;
mod http_connections;
mod hub;
mod large_reads;
mod limits;
pub mod mutant;
mod origin;
mod overload;
mod pending_input;
mod permits;
mod proxies;
mod rebalance;
mod refusals;
mod refused_request;
mod request_head;
mod rules;
mod scratch;
mod session;
mod shard;
mod shard_load;
mod slow_consumers;
pub mod socket;
mod sse_cursor;
mod stats;
mod subscriber_list;
mod timer_wheel;
pub mod token;
mod unsent;
pub mod upgrade;
mod wire;
pub mod ws;

use std::io;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use arc_swap::ArcSwap;
use axum::Router;
use thiserror::Error;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use orbweb_client::mailbox::{EngineSender, ShardReceiver, ShardSender};
use orbweb_config::network::Network;
use orbweb_delivery::event::ShardId;
use orbweb_runtime::linger;
use orbweb_runtime::tasks;

pub use admission::{
    AdmissionControl, AdmissionError, AdmissionPermit, AdmissionPolicy, ConnectHook,
};
pub use connection::{COMMANDS_BURST, COMMANDS_PER_SECOND};
pub use endpoints::PATH;
pub use forwarding::{AckCallback, CommandForwarder, CommandSink, ForwardedCommands};
pub use hosts::AllowedHosts;
pub use http::ClientAddress;
pub use large_reads::UNREAD_REPLY_BYTES_MAX;
pub use limits::{ConnectionQuota, LimitExceeded, QuotaTracker, Quotas};
pub use origin::Origins;
pub use rebalance::Rebalancer;
pub use refusals::{Cause, Incident, Refusals, excerpt};
pub use request_head::HEAD_BYTES_MAX;
pub use rules::{
    CHANNELS_MAX, COMMAND_BYTES_MAX, ClientPermissions, ConnectionLimits, GatewayConfig,
    GatewayConfigError, HISTORY_BYTES_MAX, HISTORY_MAX, REQUESTS_MAX, Threading, Timeouts,
};
pub use slow_consumers::{SLOW_CONSUMERS_MAX, SlowConsumer, SlowConsumerSearch};
pub use stats::GatewayStats;
pub use subscriber_list::{LISTED_SUBSCRIBERS_MAX, SubscriberInfo, SubscriberLister};

use frontend::Frontend;
use http::{HttpCapacity, HttpServer};
use permits::ConnectionPermits;
use rules::{REJECTIONS_MAX, http_connections_max};
use shard::{ACCEPT_QUEUE_LEN, Accepted, ShardCommand, ShardParts};
use shard_load::ShardLoads;
use socket::{Listener, Transport};

/// The gateway refuses new clients while more events than this are queued for the state machines. They handle this many
/// in about 100 ms.
const STATE_MACHINE_QUEUE_MAX: usize = 8192;

/// The threads on which the shards of a gateway run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Threads {
    /// Each shard has a dedicated thread.
    Dedicated,
    /// The first shard runs on the calling thread, which must accept tasks that aren't `Send`. Each other shard has a
    /// dedicated thread.
    FirstShared,
    /// All shards run on the calling thread, which must accept tasks that aren't `Send`.
    Shared,
}

impl Threads {
    /// Whether a shard runs on the calling thread.
    fn runs_locally(self, shard: u16) -> bool {
        match self {
            Self::Dedicated => false,
            Self::FirstShared => shard == 0,
            Self::Shared => true,
        }
    }
}

/// The gateway failed to start.
#[derive(Debug, Error)]
pub enum StartError {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] GatewayConfigError),
    /// The thread or the runtime of a shard couldn't be created.
    #[error("failed to start a shard thread: {0}")]
    Thread(#[from] std::io::Error),
}

/// The bound sockets on which a gateway accepts connections.
#[derive(Debug)]
pub struct Listeners<L> {
    /// Serves clients. Without `admin`, it serves all routes.
    pub clients: L,
    /// A separate listener for the routes of backends and operators.
    pub admin: Option<L>,
}

/// The caller's routes. The gateway adds [`PATH`] and the other client endpoints.
#[derive(Debug, Default)]
pub struct Routes {
    /// The public routes.
    pub clients: Router,
    /// The routes for backends and operators.
    pub admin: Router,
}

/// A running gateway.
#[derive(Debug)]
pub struct Gateway<L: Listener> {
    shards: Vec<mpsc::Sender<ShardCommand<L::Transport>>>,
    stats: Arc<GatewayStats>,
    frontend: Arc<Frontend<L>>,
    rebalancer: Arc<Rebalancer>,
    /// The HTTP server for clients, and the one for backends and operators if they have a separate listener.
    servers: (Arc<HttpServer>, Option<Arc<HttpServer>>),
    /// Closes when all shards have stopped.
    stopped: mpsc::Receiver<()>,
}

/// Creates the mailboxes of `n` shards. The state machines need them before the gateway starts.
pub fn shards(n: usize) -> (Vec<ShardSender>, Vec<ShardReceiver>) {
    (0..n).map(|_| ShardSender::channel()).unzip()
}

impl<L: Listener> Gateway<L> {
    /// Starts a shard for each mailbox, and accepts clients. Requires a tokio runtime.
    pub fn start(
        config: GatewayConfig,
        Listeners { clients, admin }: Listeners<L>,
        routes: Routes,
        engine: EngineSender,
        forwarder: Arc<dyn CommandForwarder>,
        mailboxes: Vec<ShardReceiver>,
        threads: Threads,
    ) -> Result<Self, StartError> {
        let clients_per_shard =
            (threads != Threads::Shared).then_some(config.threading.clients_per_shard);
        let loads = ShardLoads::new(mailboxes.len(), clients_per_shard);
        let rebalancer = Arc::new(Rebalancer::new(config.rebalance));
        let linger = config.threading.linger;
        let rules = Arc::new(config.into_rules()?);
        let stats = Arc::new(GatewayStats::new(rules.refusals.clone()));
        let (alive, stopped) = mpsc::channel(1);
        let (mut shards, mut runtimes) = (Vec::new(), Vec::new());
        for (n, mailbox) in (0..).zip(mailboxes) {
            let (commands_tx, commands_rx) = mpsc::channel(ACCEPT_QUEUE_LEN);
            shards.push(commands_tx);
            let parts = ShardParts {
                id: ShardId(n),
                incarnation: forwarder.local_node(),
                rules: rules.clone(),
                stats: stats.clone(),
                engine: engine.clone(),
                mailbox,
                commands: commands_rx,
                load: loads.get(usize::from(n)),
                rebalancer: rebalancer.clone(),
            };
            if threads.runs_locally(n) {
                run_locally(parts, alive.clone());
                runtimes.push(Handle::current());
            } else {
                runtimes.push(run_on_thread(parts, linger, alive.clone())?);
            }
        }
        let frontend = Frontend::<L> {
            permits: ConnectionPermits::new(rules.limits.connections_max),
            stats: stats.clone(),
            dispatch: Box::new(dispatcher(shards.clone(), loads.clone())),
            is_overloaded: Box::new(overload_check(shards.clone(), loads.clone(), engine)),
            command_sink: command_sink(shards.clone()),
            forwarder,
            rules: ArcSwap::new(rules.clone()),
        };
        // Two servers split the file descriptors that are reserved for HTTP.
        let share = |total: usize| if admin.is_some() { total.div_ceil(2) } else { total };
        let capacity = HttpCapacity {
            connections_max: share(http_connections_max(&rules.limits, &rules.memory)),
            rejections_max: share(REJECTIONS_MAX),
        };
        let new_server = || {
            let (stats, memory) = (stats.clone(), rules.memory.clone());
            Arc::new(HttpServer::new(capacity, rules.timeouts.keep_alive, stats, memory))
        };
        let servers = (new_server(), admin.is_some().then(new_server));
        let gateway =
            Self { shards, stats, frontend: Arc::new(frontend), rebalancer, servers, stopped };
        gateway.set_trusted_proxies(&rules.proxies);
        gateway.set_routes(routes);
        gateway.listen(clients, admin, move || match threads {
            // Otherwise the main thread would do all handshakes, and it also runs the engine.
            Threads::FirstShared => runtimes[loads.by_preference()[0]].clone(),
            Threads::Dedicated | Threads::Shared => Handle::current(),
        });
        Ok(gateway)
    }

    /// Trusts these proxies to report client addresses.
    fn set_trusted_proxies(&self, proxies: &[Network]) {
        let (clients, admin) = &self.servers;
        for server in admin.iter().chain([clients]) {
            server.set_proxies(proxies.to_vec());
        }
    }

    /// `runtime` picks where the next client's TLS handshake and HTTP requests run.
    fn listen(&self, clients: L, admin: Option<L>, runtime: impl Fn() -> Handle + Send + 'static) {
        let serve = http::serve(clients, self.servers.0.clone(), runtime);
        tasks::spawn_background("client listener", serve);
        if let Some((listener, server)) = admin.zip(self.servers.1.clone()) {
            tasks::spawn_background(
                "admin listener",
                http::serve(listener, server, Handle::current),
            );
        }
    }

    /// Replaces the routes, starting with the next request.
    pub fn set_routes(&self, Routes { clients, admin }: Routes) {
        let clients = match &self.servers.1 {
            Some(server) => {
                server.set_routes(admin);
                clients
            }
            None => clients.merge(admin),
        };
        self.servers.0.set_routes(endpoints::with_client_routes(clients, &self.frontend));
    }

    /// Applies the channels, permissions, tokens, origins and limits of a new configuration, and ignores its other
    /// settings. Clients stay connected and subscribed; their next commands are checked against the new configuration.
    pub async fn reload(&self, config: GatewayConfig) -> Result<(), GatewayConfigError> {
        let rebalance = config.rebalance;
        let rules = Arc::new(self.frontend.rules.load().reloaded(config)?);
        self.rebalancer.set_enabled(rebalance);
        self.set_trusted_proxies(&rules.proxies);
        self.frontend.rules.store(rules.clone());
        for shard in &self.shards {
            // An error means that the shard has already stopped.
            let _stopped = shard.send(ShardCommand::Reload(rules.clone())).await;
        }
        Ok(())
    }

    /// The current number of connections.
    pub fn connections(&self) -> usize {
        usize::try_from(self.stats.connections.get()).unwrap_or(usize::MAX)
    }

    /// The number of clients that hold a connection permit, including those admitted through [`AdmissionControl`].
    pub fn clients(&self) -> usize {
        self.frontend.permits.in_use()
    }

    /// The handle with which the node migrates clients to other nodes.
    pub fn rebalancer(&self) -> Arc<Rebalancer> {
        self.rebalancer.clone()
    }

    /// The sink for commands that other nodes forward to connections on this node.
    pub fn command_sink(&self) -> CommandSink {
        self.frontend.command_sink.clone()
    }

    /// A function that finds the slowest consumers.
    pub fn slow_consumer_search(&self) -> SlowConsumerSearch {
        shard::slow_consumer_search(self.shards.clone())
    }

    /// A function that lists subscribers of a channel.
    pub fn subscriber_lister(&self) -> SubscriberLister {
        shard::subscriber_lister(self.shards.clone())
    }

    /// Admission control for clients of other protocols, with the limits of this gateway.
    pub fn admission_control(&self) -> AdmissionControl {
        self.frontend.clone()
    }

    /// The counters that all shards update.
    pub fn stats(&self) -> Arc<GatewayStats> {
        self.stats.clone()
    }

    /// Stops accepting clients and closes all connections with code 3001, spread evenly over the given period. Returns
    /// when all are closed and every new HTTP connection has sent a request or closed. The admin listener keeps
    /// running.
    pub async fn drain(&self, period: Duration) {
        self.servers.0.close();
        for shard in &self.shards {
            // An error means that the shard has already stopped.
            let _stopped = shard.send(ShardCommand::Drain(period)).await;
        }
        // The first sleep lets the server accept the connections in its listen backlog.
        loop {
            tokio::time::sleep(Duration::from_millis(50)).await;
            if self.connections() == 0 && !self.servers.0.has_new_connections() {
                return;
            }
        }
    }

    /// Stops all shards, closes the remaining connections, and waits until the shards have exited.
    pub async fn stop(mut self) {
        self.servers.0.close();
        if let Some(server) = &self.servers.1 {
            server.close();
        }
        for shard in self.shards.drain(..) {
            let _stopped = shard.send(ShardCommand::Stop).await;
        }
        while self.stopped.recv().await.is_some() {}
    }
}

/// Returns a function that dispatches a client to the preferred shard or, if its queue is full, to another one.
fn dispatcher<T: Transport>(
    shards: Vec<mpsc::Sender<ShardCommand<T>>>,
    loads: ShardLoads,
) -> impl Fn(Accepted<T>) -> bool + Send + Sync {
    move |accepted| {
        let mut command = ShardCommand::Accept(accepted);
        for shard in loads.by_preference() {
            let load = loads.get(shard);
            load.add_connection();
            match shards[shard].try_send(command) {
                Ok(()) => return true,
                Err(
                    mpsc::error::TrySendError::Full(returned)
                    | mpsc::error::TrySendError::Closed(returned),
                ) => command = returned,
            }
            load.remove_connection();
        }
        false
    }
}

/// Routes forwarded commands to the shard that their session id encodes.
fn command_sink<T: Transport>(shards: Vec<mpsc::Sender<ShardCommand<T>>>) -> CommandSink {
    Arc::new(move |commands, ack| {
        let Some(shard) = shards.get(usize::from(commands.session.0 as u16)) else {
            return ack(false);
        };
        if let Err(
            mpsc::error::TrySendError::Full(returned) | mpsc::error::TrySendError::Closed(returned),
        ) = shard.try_send(ShardCommand::Forward(commands, ack))
            && let ShardCommand::Forward(_, ack) = returned
        {
            ack(false);
        }
    })
}

/// Returns a function that checks whether the node is overloaded with admitted clients: their subscriptions wait, or
/// all shards or the state machines have long queues.
fn overload_check<T: Transport>(
    shards: Vec<mpsc::Sender<ShardCommand<T>>>,
    loads: ShardLoads,
    engine: EngineSender,
) -> impl Fn() -> bool + Send + Sync {
    move || {
        let is_backlogged =
            |shard: &mpsc::Sender<ShardCommand<T>>| shard.capacity() < ACCEPT_QUEUE_LEN / 2;
        loads.is_behind()
            || engine.overload().is_set()
            || engine.queued() > STATE_MACHINE_QUEUE_MAX
            || shards.iter().all(is_backlogged)
    }
}

/// Runs a shard on this thread; `alive` is dropped when it stops.
fn run_locally<T: Transport>(parts: ShardParts<T>, alive: mpsc::Sender<()>) {
    tasks::local::spawn_critical("shard", async move {
        parts.run().await;
        drop(alive);
    });
}

/// Runs a shard on a dedicated thread, and returns its runtime.
fn run_on_thread<T: Transport>(
    parts: ShardParts<T>,
    linger: Duration,
    alive: mpsc::Sender<()>,
) -> io::Result<Handle> {
    let name = format!("shard-{}", parts.id.0);
    let (started_tx, started_rx) = sync_channel(1);
    tasks::spawn_critical_thread(name, move || {
        match linger::runtime(linger) {
            Ok(runtime) => {
                let _sent = started_tx.send(Ok(runtime.handle().clone()));
                runtime.block_on(parts.run());
            }
            Err(error) => drop(started_tx.send(Err(error))),
        }
        drop(alive);
    })?;
    started_rx.recv().expect("the thread reports whether it started")
}

#[cfg(test)]
extern crate self as orbweb_gateway;
#[cfg(test)]
pub(crate) mod tests;
