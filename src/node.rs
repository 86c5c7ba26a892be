//! The composition root of a node. It binds the sockets, connects the components and shuts them down. It contains no
//! protocol logic.
pub mod allocator;
mod bus;
mod certificates;
mod clock;
mod cluster;
mod config_changes;
mod context;
mod credentials;
mod drain_notice;
mod environment;
mod forwarder;
mod gatewayworker;
mod handover;
pub mod maintenance;
mod members;
mod metrics;
mod open_files;
mod outbox;
mod port_probe;
mod ports;
mod query_handler;
mod redis_peers;
mod reload;
mod restart;
mod routes;
mod self_check;
mod settings;
mod shards;
mod shared;
mod signals;
mod systemd;
mod task_set;
#[cfg(test)]
mod tests;
mod traces;
mod wiring;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use arc_swap::ArcSwap;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout};

use orbweb_api::{Api, DrainOutcome, DrainStage, NodeContext};
use orbweb_client::bus::Bus;
use orbweb_client::mailbox::EngineSender;
use orbweb_client::store::Store;
use orbweb_config::Config;
use orbweb_delivery::event::{Event, StateMachineStatus};
use orbweb_engine::Progress;
use orbweb_gateway::Gateway;
use orbweb_gateway::socket::Listener;
use orbweb_gateway::socket::tls::Certificate;
use orbweb_gatewayworker::GatewayWorker;
use orbweb_hooks::HookStats;
use orbweb_hooks::webhooks::{LocalEvents, WebhookEndpoint};
use orbweb_members::state::ClusterState;
use orbweb_membership::{MemberState, Membership};
use orbweb_ports::{Handover, Ports};
use orbweb_protocol::peer::SlotRange;
use orbweb_runtime::log;
use orbweb_runtime::tasks::{self, TaskExit};
use orbweb_transport::Peers;

pub use crate::node::maintenance::token_keys::token_verifier;
pub use clock::Clocks;
pub use environment::{
    Environment, MeshSockets, PreparedEnvironment, thread_mode, worker_thread_count,
};
pub use gatewayworker::check_workers_address;
pub use handover::InheritedSockets;
pub use outbox::outbox_settings;
pub(crate) use outbox::standalone_id;
pub use reload::socket::request_reload;
use reload::socket::{ReloadSocket, respond};
pub use reload::{ChangedSettings, ConfigSource, ReloadResult, Reloader};
pub use restart::Invocation;
use restart::RestartCheck;
pub(crate) use wiring::with_remedy;

use crate::node::maintenance::persistence::{Persistence, member_names};
use crate::node::maintenance::service_status::ServiceStatus;
use crate::node::maintenance::token_keys::JwksKeys;
use self_check::SelfCheck;
use settings::BackendHandles;
use signals::{SignalRequest, Signals};
use systemd::SystemdNotifier;
use task_set::TaskSet;

/// The rate at which a draining node closes connections. It is low enough that the clients don't all reconnect at once.
const CLOSES_PER_SECOND: u32 = 2_000;
/// The minimum time reserved for the final stop of a leaving node, so that the links can still send their close frames.
const STOP_TIMEOUT_MIN: Duration = Duration::from_millis(100);
/// How long the ports stay open when all nodes stop. Commands that wait for the cluster can't succeed any more.
const LAST_PORTS_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the links may take to close while application processes wait for the next process. That is enough to send the
/// close frames, but not to repeat a lost one: the next process resets such a link.
const RESTART_CLOSE_TIMEOUT: Duration = Duration::from_millis(15);
/// How often a node logs the progress of its handover.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// The exit code after a second stop signal.
const EXIT_SECOND_SIGNAL: i32 = 130;

/// Binds the sockets, runs a node until a signal or an API call asks it to leave, and then drains it. A second stop
/// signal exits the process immediately. SIGHUP reloads the configuration from `source`. After SIGUSR2, returns the
/// command with which the caller must replace the process.
pub async fn run(
    config: Config,
    source: ConfigSource,
    inherited: InheritedSockets,
) -> anyhow::Result<Option<Invocation>> {
    let mut process = Process {
        signals: Signals::listen()?,
        notifier: Arc::new(SystemdNotifier::from_env(|name| std::env::var_os(name))),
        handover: inherited.take_over(&config),
        invocation: Invocation::current(),
    };
    if process.notifier.is_connected() {
        process.handover.expect_successor();
    }
    let environment = tokio::select! {
        environment = Environment::prepare(&config) => environment?,
        () = process.signals.wait_for_stop() => return Ok(None),
    };
    match environment {
        PreparedEnvironment::Plain(environment) => {
            serve(config, environment, source, process).await
        }
        PreparedEnvironment::Tls(environment) => serve(config, environment, source, process).await,
    }
}

/// The node's links to the operating system, and to its own next process.
struct Process {
    signals: Signals,
    notifier: Arc<SystemdNotifier>,
    handover: Handover,
    invocation: Invocation,
}

async fn serve<L: Listener>(
    config: Config,
    environment: Environment<L>,
    source: ConfigSource,
    mut process: Process,
) -> anyhow::Result<Option<Invocation>> {
    let time_limit = config.drain_timeout;
    // The handover is more important, so the notice period for load balancers gets at most half of the time.
    let notice_period = config.drain_notice.min(time_limit / 2);
    let mut reloader = Reloader::new(config.clone(), source);
    let reload_socket = ReloadSocket::bind();
    let mut node = Node::start(config, environment).await?;
    process.handover.close_unclaimed();
    handover::store_listeners(&process.handover, &process.notifier).await;
    tasks::spawn_background("systemd notifier", process.notifier.clone().run(node.vitals()));
    let drain_state = node.context.drain_state();
    let mut restart_check = RestartCheck::new(process.invocation.clone(), node.context.faults());
    let restarts = loop {
        let request = tokio::select! {
            request = process.signals.next() => request,
            caller = reload_socket.accept() => {
                let result = reloader.reload(&node).await;
                restart_check.repeat_if_failed().await;
                respond(caller, &result);
                continue;
            }
            () = drain_state.requested() => SignalRequest::Leave,
            error = node.wait_for_failure() => return Err(error),
            failure = tasks::next_exit() => return Err(critical_task_error(failure, "this node can't continue")),
        };
        match request {
            SignalRequest::Leave => break false,
            SignalRequest::Reload => {
                process.notifier.reload(async { drop(reloader.reload(&node).await) }).await;
                restart_check.repeat_if_failed().await;
            }
            SignalRequest::Restart => match restart_check.run().await {
                Ok(()) => break true,
                Err(error) => tracing::error!(error = format!("{error:#}"), "node.not_restarted"),
            },
        }
    };
    drop(reload_socket);

    tracing::info!(timeout = ?time_limit, notice = ?notice_period, restarts, "node.leaving");
    let leave = async {
        let result = node.leave(notice_period, time_limit).await;
        tracing::info!("node.left");
        result?;
        tasks::take_panic().map_or(Ok(()), |failure| {
            Err(critical_task_error(failure, "this node may have left too early"))
        })
    };
    match restarts {
        true => process.restart_after(leave).await,
        false => process.stop_after(leave).await.map(|()| None),
    }
}

impl Process {
    /// Keeps the sockets while the node leaves. A stop signal meanwhile turns the restart into a stop.
    async fn restart_after(
        mut self,
        leave: impl Future<Output = anyhow::Result<()>>,
    ) -> anyhow::Result<Option<Invocation>> {
        self.handover.expect_successor();
        let mut leave = pin!(leave);
        let result = tokio::select! {
            biased;
            () = self.signals.wait_for_stop() => return self.stop_after(leave).await.map(|()| None),
            result = &mut leave => result,
        };
        // Data that only this node has is another reason to start again.
        if let Err(error) = result {
            log::print_stderr(&format!("orbweb: {error:#}"));
        }
        Ok(Some(self.invocation))
    }

    /// Leaves the sockets to systemd, which keeps them only if it starts the node again.
    async fn stop_after(
        self,
        leave: impl Future<Output = anyhow::Result<()>>,
    ) -> anyhow::Result<()> {
        let Self { signals, notifier, handover, invocation } = self;
        tasks::spawn_background("second signal", async move {
            signals.wait_for_second_stop().await;
            tracing::warn!("node.killed_by_second_signal");
            log::exit(EXIT_SECOND_SIGNAL);
        });
        notifier.stopping().await;
        // After a rollback, an older release couldn't bind an address that systemd holds.
        let mut has_successor = notifier.is_connected();
        if has_successor
            && invocation.has_new_binary()
            && let Err(error) = invocation.check().await
        {
            has_successor = false;
            if handover.keeps_listeners() {
                tracing::warn!(error = format!("{error:#}"), "sockets.not_kept");
            }
        }
        if !has_successor {
            handover::release(&handover, &notifier).await;
        }
        let result = leave.await;
        handover::store_connections(&handover, &notifier).await;
        result
    }
}

/// Logs that a critical task has exited, and returns the error for it.
fn critical_task_error(failure: TaskExit, consequence: &'static str) -> anyhow::Error {
    tracing::error!(part = failure.name, panicked = failure.panicked, "node.broken");
    anyhow::Error::new(failure).context(consequence)
}

/// A running node.
pub struct Node<L: Listener = TcpListener> {
    engine: EngineSender,
    gateway: Gateway<L>,
    /// Serves GatewayWorker applications, if enabled.
    gatewayworker: Option<GatewayWorker>,
    /// The ports for application processes, with their connections.
    ports: Ports,
    bus: Bus,
    store: Store,
    cluster_state: Arc<ArcSwap<ClusterState>>,
    /// The certificate of the client listener, if it uses TLS.
    certificate: Option<Arc<Certificate>>,
    backends: Backends,
    membership: Option<Membership>,
    peers: Option<Peers>,
    progress: watch::Receiver<Progress>,
    fatal_errors: mpsc::Receiver<anyhow::Error>,
    status: Arc<ArcSwap<StateMachineStatus>>,
    context: Arc<dyn NodeContext>,
    jwks: Arc<JwksKeys>,
    /// Saves and restores the data, if the node has a data directory.
    data: Option<Arc<Persistence>>,
    self_check: Arc<SelfCheck>,
    tasks: TaskSet,
}

/// The parts of a node that serve or call the application's backends.
struct Backends {
    /// The API with the current configuration.
    api: Arc<ArcSwap<Api>>,
    hook_stats: HookStats,
    /// Webhook events that originate on this node, outside the state machines.
    local_events: LocalEvents,
    /// The receivers of webhooks, which a reload replaces.
    webhook_endpoints: watch::Sender<Vec<WebhookEndpoint>>,
}

impl Backends {
    fn handles(&self) -> BackendHandles<'_> {
        BackendHandles { hooks: &self.hook_stats, local_events: &self.local_events }
    }
}

impl<L: Listener> Node<L> {
    /// Starts a node in the given environment. Unless the environment gives each shard its own thread, the caller must
    /// run in a context that can spawn `!Send` tasks.
    pub async fn start(config: Config, environment: Environment<L>) -> anyhow::Result<Self> {
        wiring::start(config, environment).await
    }

    /// Returns the context from which the API gets information about this node.
    pub fn context(&self) -> Arc<dyn NodeContext> {
        self.context.clone()
    }

    /// Returns the store through which the frontends read and write values.
    pub fn store(&self) -> Store {
        self.store.clone()
    }

    /// Returns the cluster state that the state machines got last.
    pub fn cluster_state(&self) -> Arc<ClusterState> {
        self.cluster_state.load_full()
    }

    /// Returns the slots that this node owns, in order. The list may be up to 0.2 s old.
    pub fn owned_slots(&self) -> Vec<SlotRange> {
        self.status.load().owned_ranges.to_vec()
    }

    /// Waits for a fatal error.
    pub async fn wait_for_failure(&mut self) -> anyhow::Error {
        match self.fatal_errors.recv().await {
            Some(error) => error,
            None => anyhow::anyhow!("the node's tasks have exited"),
        }
    }

    /// Returns the state that the node reports to systemd.
    fn vitals(&self) -> ServiceStatus {
        ServiceStatus {
            context: self.context(),
            snapshots: self.membership.as_ref().map(Membership::snapshots),
            engine: self.status.clone(),
        }
    }

    /// Announces that this node is leaving, hands over its slots, closes its connections and stops. This takes at most
    /// `time_limit`, or `STOP_TIMEOUT_MIN` if that is longer. Fails if other nodes remain that may lack some of its
    /// data, or if its data is neither fully on other nodes nor on its disk.
    pub async fn drain(mut self, time_limit: Duration) -> anyhow::Result<()> {
        let deadline = Instant::now() + time_limit;
        let remaining = || deadline.saturating_duration_since(Instant::now());
        let drain_state = self.context.drain_state();
        drain_state.advance_to(DrainStage::Closing);
        self.ports.announce_leaving();
        let members = self.membership.as_ref().map(|it| member_names(&it.snapshots().borrow()));
        if let Some(membership) = &self.membership {
            membership.set_state(MemberState::Leaving);
        }
        // A quarter of the time is reserved for closing connections.
        let handed_over = timeout(time_limit * 3 / 4, self.hand_over()).await.is_ok();
        let had_successors = !handed_over || self.has_active_peers();
        // Missing members may be serving elsewhere, and will never get what this node has accepted without them.
        let is_cut_off = !had_successors && self.data.is_none() && self.misses_members();
        if !handed_over {
            tracing::warn!(slots_owned = self.status.load().slots_owned, "drain.timed_out");
        }
        self.close_connections(remaining().saturating_sub(STOP_TIMEOUT_MIN)).await;
        let connections_left = self.gateway.connections() as u64;
        drain_state.advance_to(DrainStage::Closed);
        drain_state.calls_completed().await;
        let ports_limit = if had_successors { Duration::MAX } else { LAST_PORTS_TIMEOUT };
        self.close_ports(remaining().saturating_sub(STOP_TIMEOUT_MIN).min(ports_limit)).await;
        // The handover has continued meanwhile, and its last moments may save the last replicas.
        let reserve = if self.data.is_some() { remaining() / 2 } else { Duration::ZERO };
        let last_wait = remaining().saturating_sub(reserve + 2 * STOP_TIMEOUT_MIN);
        let handed_over =
            handed_over || timeout(last_wait, self.wait_until_drained()).await.is_ok();
        let status = self.status.load_full();
        let only_replicas = match (is_cut_off, handed_over) {
            (true, _) => status.slots_owned,
            (false, true) => 0,
            (false, false) => status.replication.only_replicas,
        };
        // Without peers, nobody has taken over the slots. With peers, the status may predate the end of the handover.
        let slots_left = match handed_over && had_successors {
            true => 0,
            false => status.slots_owned.max(only_replicas),
        };
        let persist_result = match &self.data {
            Some(data) => {
                let is_replicated = handed_over && self.has_active_peers();
                let persist_result = data.stop(members.unwrap_or_default(), is_replicated);
                // A hanging disk may block the shutdown only if no other node has the data.
                match is_replicated {
                    true => timeout(remaining().max(STOP_TIMEOUT_MIN), persist_result)
                        .await
                        .unwrap_or(Ok(())),
                    false => persist_result.await,
                }
            }
            None => Ok(()),
        };
        self.stop(remaining().max(STOP_TIMEOUT_MIN)).await;
        drain_state.advance_to(DrainStage::Left(DrainOutcome { slots_left, connections_left }));
        let _notified = timeout(STOP_TIMEOUT_MIN, drain_state.requesters_notified()).await;
        if only_replicas > 0 {
            tracing::error!(slots = only_replicas, "drain.only_replica");
        }
        persist_result?;
        anyhow::ensure!(
            only_replicas == 0,
            "this node may have had the only replica of {only_replicas} slots, and no other node took them over \
             within `drain_timeout`; their data is lost unless this node restarts with its `data_dir`"
        );
        Ok(())
    }

    fn misses_members(&self) -> bool {
        self.membership.as_ref().is_some_and(|it| !it.snapshots().borrow().missing().is_empty())
    }

    async fn hand_over(&mut self) {
        // Sending fails only if the engine has stopped, and then this node owns nothing.
        let _stopped = self.engine.push(Event::Leave).await;
        while timeout(PROGRESS_INTERVAL, self.wait_until_drained()).await.is_err() {
            let status = self.status.load();
            let only_replicas = status.replication.only_replicas;
            tracing::info!(slots_owned = status.slots_owned, only_replicas, "drain.progress");
        }
    }

    async fn wait_until_drained(&mut self) {
        let _stopped = self.progress.wait_for(|progress| progress.drained).await;
    }

    /// The ports close last: processes that know only this node have no other one to go to.
    async fn close_ports(&self, time_limit: Duration) {
        let closed = async {
            self.ports.drain().await;
            if self.ports.protocols().next().is_some() {
                // The last messages of the backend processes must reach the other nodes before the links close.
                self.bus.sync().await;
            }
        };
        let workers_port_closed = async {
            if let Some(gatewayworker) = &self.gatewayworker {
                gatewayworker::close_workers_port(gatewayworker).await;
            }
        };
        let _timed_out =
            timeout(time_limit, async { tokio::join!(closed, workers_port_closed) }).await;
    }

    async fn close_connections(&self, time_limit: Duration) {
        let clients = u32::try_from(self.gateway.clients()).unwrap_or(u32::MAX);
        let close_period = Duration::from_secs(1) * clients / CLOSES_PER_SECOND;
        let drain_state = self.context.drain_state();
        let closed = async {
            let close_period = close_period.min(time_limit * 3 / 4);
            let drain_gatewayworker = async {
                if let Some(gatewayworker) = &self.gatewayworker {
                    gatewayworker.drain(close_period).await;
                }
            };
            tokio::join!(self.gateway.drain(close_period), drain_gatewayworker);
            drain_state.calls_completed().await;
        };
        if timeout(time_limit, closed).await.is_err() {
            tracing::warn!(connections = self.gateway.connections(), "drain.connections_left");
        }
    }

    /// Stops without a handover. Waits at most `time_limit` for the components to stop.
    pub async fn stop(self, time_limit: Duration) {
        let Self { gateway, ports, membership, peers, tasks, .. } = self;
        ports.stop();
        let stopped = async {
            gateway.stop().await;
            if let Some(membership) = membership {
                membership.shutdown().await;
            }
            if let Some(peers) = peers {
                match handover::current().keeps_listeners() {
                    true => drop(timeout(RESTART_CLOSE_TIMEOUT, peers.close()).await),
                    false => peers.close().await,
                }
            }
        };
        if timeout(time_limit, stopped).await.is_err() {
            tracing::debug!("node.stopped_late");
        }
        tasks.abort_all();
    }
}

/// Builds the fatal error of a node that the cluster has refused: the reason, and its consequence.
fn cluster_refusal_error(reason: impl std::fmt::Display) -> anyhow::Result<()> {
    Err(anyhow::anyhow!("{reason}")).context("this node can't be part of the cluster")
}
