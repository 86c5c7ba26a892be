//! What the ports for an application's own processes share, whichever protocol they speak.
//!
//! A protocol is a [`PortService`]. `listener` binds its address, `admission` lets connections in, and each one then
//! has a [`PortWire`] for its bytes and a [`PortSeat`] in the list of connections. `rules` has the settings that a
//! reload changes, `counts` the metrics, `sentinel` the addresses at which nodes serve Redis.
//!
//! Connections are tasks on the engine's runtime, because most of their commands go to the engine and back.
mod admission;
mod counts;
mod listener;
mod rules;
mod seat;
mod sentinel;
#[cfg(test)]
mod tests;
mod wire;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::log::Causes;
use crate::memory::Memory;
use crate::tasks::lock;
use counts::ProtocolCounts;
use seat::Occupant;

pub use crate::config::PortProtocol;
pub use admission::Unwelcome;
pub use listener::PortListener;
pub use rules::{PortRights, PortRules};
pub use seat::{PortRow, PortSeat};
pub use sentinel::RedisAddresses;
pub use wire::{PortWire, WireError, WireNews};

/// Speaks one protocol.
pub trait PortService: Send + Sync + 'static {
    /// How long a connection may wait for a node that has just started.
    const PATIENCE: Duration = Duration::from_secs(3);

    /// Serves one connection, which is closed when this returns. An error is counted and logged.
    fn serve(
        self: Arc<Self>,
        connection: PortConnection,
    ) -> impl Future<Output = Result<(), WireError>> + Send;

    /// The bytes that a connection gets if it isn't let in.
    fn farewell(&self, _why: Unwelcome) -> &'static [u8] {
        b""
    }
}

/// A connection of a process.
#[derive(Debug)]
pub struct PortConnection {
    /// Its bytes.
    pub wire: PortWire,
    /// Its row in the list of connections.
    pub seat: PortSeat,
}

/// The connections at all ports of a node. A clone is the same.
#[derive(Clone, Debug)]
pub struct Ports(Arc<Harbour>);

#[derive(Debug)]
struct Harbour {
    rules: ArcSwap<PortRules>,
    memory: Memory,
    occupants: Mutex<BTreeMap<u64, Arc<Occupant>>>,
    last_id: AtomicU64,
    counts: [ProtocolCounts; PortProtocol::ALL.len()],
    causes: Mutex<Causes>,
    /// Cancelled when the node is ready for the first time.
    opened: CancellationToken,
    /// Cancelled when the node announces that it leaves.
    leaving: CancellationToken,
    /// Cancelled when connections are to finish their work.
    closing: CancellationToken,
    /// Cancelled when their time for that is over.
    stopped: CancellationToken,
    /// Listeners and connections.
    running: TaskTracker,
}

impl Ports {
    /// Ports whose connections wait until [`Ports::open`] is called.
    pub fn new(rules: PortRules, memory: Memory) -> Self {
        Self(Arc::new(Harbour {
            rules: ArcSwap::from_pointee(rules),
            memory,
            occupants: Mutex::default(),
            last_id: AtomicU64::new(0),
            counts: Default::default(),
            causes: Mutex::default(),
            opened: CancellationToken::new(),
            leaving: CancellationToken::new(),
            closing: CancellationToken::new(),
            stopped: CancellationToken::new(),
            running: TaskTracker::new(),
        }))
    }

    /// Begins to serve: the node is ready.
    pub fn open(&self) {
        self.0.opened.cancel();
    }

    /// Goes by other settings, and ends the connections that these wouldn't have let in with the same rights.
    pub fn follow(&self, rules: PortRules) {
        self.0.rules.store(Arc::new(rules));
        let rules = self.0.rules.load();
        let occupants = lock(&self.0.occupants);
        occupants.values().filter(|it| !it.is_allowed_by(&rules)).for_each(|it| it.ask_to_close());
    }

    /// Tells connections that the node is about to leave. They go on, and begin nothing that it would have to wait for.
    pub fn announce_leaving(&self) {
        self.0.leaving.cancel();
    }

    /// Stops listening, asks all connections to finish their work, and returns when they are gone.
    pub async fn drain(&self) {
        self.0.closing.cancel();
        lock(&self.0.occupants).values().for_each(|occupant| occupant.ask_to_close());
        self.0.running.close();
        self.0.running.wait().await;
    }

    /// Ends all listeners and connections at once.
    pub fn stop(&self) {
        self.0.closing.cancel();
        self.0.stopped.cancel();
    }

    /// All connections, the oldest first.
    pub fn rows(&self) -> Vec<PortRow> {
        lock(&self.0.occupants).values().map(|occupant| occupant.row()).collect()
    }

    /// The protocols for which this node has a port.
    pub fn protocols(&self) -> impl Iterator<Item = PortProtocol> {
        let listens = |protocol: &_| self.counts(*protocol).listens.load(Ordering::Relaxed);
        PortProtocol::ALL.into_iter().filter(listens)
    }

    /// How many connections speak a protocol.
    pub fn connections(&self, protocol: PortProtocol) -> u64 {
        self.counts(protocol).connections.load(Ordering::Relaxed)
    }

    /// How many commands of a protocol have come since the start.
    pub fn commands(&self, protocol: PortProtocol) -> u64 {
        self.counts(protocol).commands.load(Ordering::Relaxed)
    }

    fn counts(&self, protocol: PortProtocol) -> &ProtocolCounts {
        &self.0.counts[protocol as usize]
    }

    /// Counts a refusal. Each reason has a line in the log, at most once a minute.
    fn refuse(&self, occupant: &Occupant, reason: &'static str, detail: &dyn std::fmt::Display) {
        self.counts(occupant.protocol).count_refusal(reason);
        let protocol = occupant.protocol.name();
        let Some(count) = lock(&self.0.causes).note(&format!("{protocol} {reason}")) else {
            return;
        };
        let PortRow { address: from, name, .. } = occupant.row();
        let detail = crate::plain::in_line(&detail.to_string());
        tracing::warn!(%protocol, %reason, count, %from, %name, %detail, "port.refused");
    }
}
