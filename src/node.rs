//! The composition root of a node: binds its sockets, connects its parts and stops them again. It
//! decides nothing.
mod bus;
mod certificates;
mod clock;
mod credentials;
mod environment;
mod facts;
mod gatewayworker;
mod informant;
mod metrics;
mod neighbours;
mod notice;
mod open_files;
mod outbox;
mod place;
mod ports;
mod post;
mod redis;
mod reload;
mod self_check;
mod settings;
mod shards;
mod signals;
mod started;
mod systemd;
#[cfg(test)]
mod tests;
mod traces;
mod wiring;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use arc_swap::ArcSwap;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout};

use crate::api::{Api, DepartureStage, NodeFacts, Remains};
use crate::bus::Bus;
use crate::config::Config;
use crate::data_dir::DataDirError;
use crate::delivery::event::{CoreStatus, Event};
use crate::engine::Progress;
use crate::gateway::Gateway;
use crate::gateway::socket::Listener;
use crate::gateway::socket::tls::Certificate;
use crate::gatewayworker::GatewayWorker;
use crate::hooks::HookStats;
use crate::hooks::news::Reports;
use crate::log;
use crate::mailbox::CoreSender;
use crate::membership::{MemberState, Membership};
use crate::peers::Peers;
use crate::ports::Ports;
use crate::protocol::peer::SlotRange;
use crate::tasks::{self, Broken};

pub use crate::upkeep::token_keys::token_verifier;
pub use clock::Clocks;
pub use environment::{Environment, MeshSockets, Prepared, threads, workers};
pub use gatewayworker::check_workers_address;
pub use outbox::outbox_settings;
pub use reload::{Reloads, Source};

use crate::upkeep::data::{Data, names};
use crate::upkeep::token_keys::PublishedKeys;
use crate::upkeep::vitals::Vitals;
use self_check::SelfCheck;
use signals::{Signals, Wish};
use started::Started;
use systemd::Service;

/// How many connections a draining node closes in a second: few enough that their clients don't all
/// come back at once.
const CLOSED_PER_SECOND: u32 = 2_000;
/// Minimum time kept for stopping when a node leaves: the links still send farewells.
const STOP_TIMEOUT_MIN: Duration = Duration::from_millis(100);
/// Exit code of a node that is asked a second time to end.
const EXIT_AT_ONCE: i32 = 130;

/// Binds, runs a node until a signal or a caller of the API asks it to leave, and drains it. Once more asked
/// by a signal, it ends at once. SIGHUP loads the configuration again from `source`.
pub async fn run(config: Config, source: Source) -> anyhow::Result<()> {
    let mut signals = Signals::listen()?;
    let service = Arc::new(Service::find(|name| std::env::var_os(name)));
    let environment = tokio::select! {
        environment = Environment::prepare(&config) => environment?,
        () = signals.first_stop() => return Ok(()),
    };
    match environment {
        Prepared::Plain(environment) => serve(config, environment, source, signals, service).await,
        Prepared::Tls(environment) => serve(config, environment, source, signals, service).await,
    }
}

async fn serve<L: Listener>(
    config: Config,
    environment: Environment<L>,
    source: Source,
    mut signals: Signals,
    service: Arc<Service>,
) -> anyhow::Result<()> {
    let within = config.drain_timeout;
    // To hand over matters more.
    let notice = config.drain_notice.min(within / 2);
    let mut reloads = Reloads::new(config.clone(), source);
    let mut node = Node::start(config, environment).await?;
    tasks::errand("service", service.clone().report(node.vitals()));
    let departure = node.facts.departure();
    loop {
        let wish = tokio::select! {
            wish = signals.next() => wish,
            () = departure.asked() => Wish::Leave,
            error = node.failed() => return Err(error),
            broken = tasks::broken() => return Err(fault(broken, "this node can't go on")),
        };
        match wish {
            Wish::Leave => break,
            Wish::Reload => service.reload(reloads.reload(&node)).await,
        }
    }
    tracing::info!(timeout = ?within, ?notice, "node.leaving");
    tasks::errand("second signal", async move {
        signals.second_stop().await;
        tracing::warn!("node.killed_by_second_signal");
        log::exit(EXIT_AT_ONCE);
    });
    service.stopping().await;
    let left = node.leave(notice, within).await;
    tracing::info!("node.left");
    left?;
    tasks::panicked()
        .map_or(Ok(()), |broken| Err(fault(broken, "this node may have left too early")))
}

/// Logs that a part has ended which the node needs.
fn fault(broken: Broken, so: &'static str) -> anyhow::Error {
    tracing::error!(part = broken.part, panicked = broken.panicked, "node.broken");
    anyhow::Error::new(broken).context(so)
}

/// A running node.
pub struct Node<L: Listener = TcpListener> {
    core: CoreSender,
    gateway: Gateway<L>,
    /// Serves applications of GatewayWorker, if it is on.
    gatewayworker: Option<GatewayWorker>,
    /// The connections of an application's own processes.
    ports: Ports,
    bus: Bus,
    /// The certificate that clients see, if they connect with TLS.
    certificate: Option<Arc<Certificate>>,
    /// The API with the present configuration.
    api: Arc<ArcSwap<Api>>,
    membership: Option<Membership>,
    peers: Option<Peers>,
    progress: watch::Receiver<Progress>,
    failures: mpsc::Receiver<anyhow::Error>,
    status: Arc<ArcSwap<CoreStatus>>,
    facts: Arc<dyn NodeFacts>,
    published: Arc<PublishedKeys>,
    data: Option<Arc<Data>>,
    hook_stats: HookStats,
    /// Events that only this node knows.
    reports: Reports,
    self_check: Arc<SelfCheck>,
    tasks: Started,
}

impl<L: Listener> Node<L> {
    /// Starts a node in an environment that the caller makes. Unless it gives each shard its own
    /// thread, the caller must be where tasks that aren't `Send` can be spawned.
    pub async fn start(config: Config, environment: Environment<L>) -> anyhow::Result<Self> {
        wiring::start(config, environment).await
    }

    /// The facts about this node that the API tells.
    pub fn facts(&self) -> Arc<dyn NodeFacts> {
        self.facts.clone()
    }

    /// The slots that this node owns, in order. The list may be 0.2 s old.
    pub fn owned(&self) -> Vec<SlotRange> {
        self.status.load().owned.to_vec()
    }

    /// Waits for an error after which this node can't go on.
    pub async fn failed(&mut self) -> anyhow::Error {
        match self.failures.recv().await {
            Some(error) => error,
            None => anyhow::anyhow!("the node's tasks ended"),
        }
    }

    fn vitals(&self) -> Vitals {
        Vitals {
            facts: self.facts(),
            snapshots: self.membership.as_ref().map(Membership::snapshots),
            engine: self.status.clone(),
        }
    }

    /// Announces that this node leaves, hands its slots over, closes connections, and stops. This
    /// takes at most `within`, or `STOP_TIMEOUT_MIN` if that is longer. Fails if no other node has all of its data, and its
    /// disk doesn't, either.
    pub async fn drain(mut self, within: Duration) -> Result<(), DataDirError> {
        let deadline = Instant::now() + within;
        let left = || deadline.saturating_duration_since(Instant::now());
        let departure = self.facts.departure();
        departure.reach(DepartureStage::Closing);
        self.ports.announce_leaving();
        let members = self.membership.as_ref().map(|it| names(&it.snapshots().borrow()));
        if let Some(membership) = &self.membership {
            membership.set_state(MemberState::Leaving);
        }
        // A quarter of the time is kept for closing connections.
        let handed_over = timeout(within * 3 / 4, self.hand_over()).await.is_ok();
        let owned = self.status.load().slots_owned;
        if !handed_over {
            tracing::warn!(slots_owned = owned, "drain.timed_out");
        }
        // A node without others has nobody to hand over to, and its status may be older than the end of that.
        let slots_left = if handed_over && self.has_others() { 0 } else { owned };
        self.close_connections(left().saturating_sub(STOP_TIMEOUT_MIN)).await;
        let connections_left = self.gateway.connections() as u64;
        departure.reach(DepartureStage::Closed);
        departure.calls_answered().await;
        let kept = match &self.data {
            Some(data) => {
                let others_have_it = handed_over && self.has_others();
                let kept = data.stop(members.unwrap_or_default(), others_have_it);
                // A disk that hangs may keep only that node from leaving whose data nobody else has.
                match others_have_it {
                    true => timeout(left().max(STOP_TIMEOUT_MIN), kept).await.unwrap_or(Ok(())),
                    false => kept.await,
                }
            }
            None => Ok(()),
        };
        self.stop(left().max(STOP_TIMEOUT_MIN)).await;
        departure.reach(DepartureStage::Left(Remains { slots_left, connections_left }));
        let _told = timeout(STOP_TIMEOUT_MIN, departure.callers_told()).await;
        kept
    }

    async fn hand_over(&mut self) {
        // Sending fails only if the engine has ended, and then this node owns nothing.
        let _ended = self.core.push(Event::Leave).await;
        let _ended = self.progress.wait_for(|progress| progress.drained).await;
    }

    async fn close_connections(&self, within: Duration) {
        let clients = u32::try_from(self.gateway.clients()).unwrap_or(u32::MAX);
        let pace = Duration::from_secs(1) * clients / CLOSED_PER_SECOND;
        let departure = self.facts.departure();
        let closed = async {
            let pace = pace.min(within * 3 / 4);
            let of_php = async {
                if let Some(gatewayworker) = &self.gatewayworker {
                    gatewayworker.drain(pace).await;
                }
            };
            let of_processes = async {
                self.ports.drain().await;
                if self.ports.protocols().next().is_some() {
                    // Their last messages must reach the other nodes before the links end.
                    self.bus.settle().await;
                }
            };
            tokio::join!(self.gateway.drain(pace), of_php, of_processes);
            departure.calls_answered().await;
        };
        if timeout(within, closed).await.is_err() {
            tracing::warn!(connections = self.gateway.connections(), "drain.connections_left");
        }
    }

    /// Stops without handing anything over, and waits no longer than `within` for the parts to end.
    pub async fn stop(self, within: Duration) {
        let Self { gateway, ports, membership, peers, tasks, .. } = self;
        ports.stop();
        let ended = async {
            gateway.stop().await;
            if let Some(membership) = membership {
                membership.shutdown().await;
            }
            if let Some(peers) = peers {
                peers.close().await;
            }
        };
        if timeout(within, ended).await.is_err() {
            tracing::debug!("node.stopped_late");
        }
        tasks.end();
    }
}

/// The error with which this process ends: the reason, and what it means for the node.
fn fatal(reason: impl std::fmt::Display) -> anyhow::Result<()> {
    Err(anyhow::anyhow!("{reason}")).context("this node can't be part of the cluster")
}
