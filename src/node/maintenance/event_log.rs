//! The event log of a node: recent cluster events as sentences for operators, the current message rates, and the
//! measurements of the last hour. A task derives them by comparing successive observations, so
//! the message path isn't involved.
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::sync::watch;
use tokio::time::Instant;

use orbweb_api::cluster_query::ClusterEvent;
use orbweb_api::timeline::Sample;
use orbweb_delivery::event::StateMachineStatus;
use orbweb_gateway::{GatewayStats, Refusals};
use orbweb_gatewayworker::GatewayWorkerStats;
use orbweb_members::state::ClusterState;
use orbweb_membership::Snapshot;
use orbweb_protocol::ids::NodeName;
use orbweb_protocol::time::WallClock;
use orbweb_runtime::memory::{MemoryBudget, MemoryCategory};
use orbweb_runtime::tasks::lock;
use orbweb_runtime::timer::Timer;

mod local_node;
mod members;
mod refusals;
mod timeline;

use local_node::LocalNodeReporter;
use members::{MemberTracker, member_states};
pub use refusals::RecentRefusals;
use refusals::RefusalReporter;
use timeline::{Reading, Timeline};

/// Maximum number of events that a node keeps.
const EVENTS_MAX: usize = 200;
/// Maximum size of an event's text in bytes. Some texts quote client input.
const TEXT_BYTES_MAX: usize = 300;
/// How often the task samples the counters.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// For this long after an event, operators want frequent updates on how the cluster reacts.
const ACTIVE_PERIOD: Duration = Duration::from_secs(10);
/// The number of samples over which the message rates are averaged.
const RATE_WINDOW_SAMPLES: usize = 5;

/// A cluster event before its time and node are added.
#[derive(Clone, PartialEq, Eq, Debug)]
struct NewEvent {
    key: String,
    text: String,
    is_warning: bool,
}

impl NewEvent {
    /// An informational event. Events with the same key are duplicates.
    fn info(key: String, text: String) -> Self {
        Self { key, text, is_warning: false }
    }

    /// An event that needs an operator's attention.
    fn warning(key: String, text: String) -> Self {
        Self { key, text, is_warning: true }
    }
}

/// The number of events so far, and the time of the last one.
#[derive(Clone, Copy, Debug, Default)]
struct EventCounter {
    count: u64,
    last_at: Option<Instant>,
}

/// The recent events and message rates of a node. Its task writes it, and other components read it.
#[derive(Debug, Default)]
pub struct EventLog {
    events: Mutex<VecDeque<ClusterEvent>>,
    counter: watch::Sender<EventCounter>,
    recent_refusals: Mutex<RecentRefusals>,
    members: Mutex<MemberTracker>,
    timeline: Mutex<Timeline>,
    commands_per_s: AtomicU64,
    messages_per_s: AtomicU64,
}

impl EventLog {
    /// Returns the events, oldest first.
    pub fn events(&self) -> Vec<ClusterEvent> {
        lock(&self.events).iter().cloned().collect()
    }

    /// Returns the number of events since startup.
    pub fn event_count(&self) -> u64 {
        self.counter.borrow().count
    }

    /// Waits until the event count differs from `seen`. Returns immediately shortly after an event, because the nodes
    /// are then changing quickly and operators want to watch that.
    pub async fn wait_for_events(&self, seen: u64) {
        let has_new_events = |counter: &EventCounter| {
            counter.count != seen
                || counter.last_at.is_some_and(|last| last.elapsed() < ACTIVE_PERIOD)
        };
        let mut counter = self.counter.subscribe();
        // This can't fail, because `self` owns the sender.
        let _changed = counter.wait_for(has_new_events).await;
    }

    /// Returns the refusal counts of the last minutes.
    pub fn recent_refusals(&self) -> RecentRefusals {
        lock(&self.recent_refusals).clone()
    }

    /// Returns the commands from clients and the messages to clients, per second.
    pub fn message_rates(&self) -> (u64, u64) {
        (self.commands_per_s.load(Ordering::Relaxed), self.messages_per_s.load(Ordering::Relaxed))
    }

    /// Returns the measurements from this time on, in Unix milliseconds.
    pub fn samples_since(&self, time_ms: u64) -> Vec<Sample> {
        lock(&self.timeline).since(time_ms)
    }

    fn record(&self, node: &NodeName, time_ms: u64, new_event: NewEvent) {
        let NewEvent { key, mut text, is_warning } = new_event;
        text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
        let mut events = lock(&self.events);
        if events.len() >= EVENTS_MAX {
            events.pop_front();
        }
        events.push_back(ClusterEvent {
            time_ms,
            node: node.clone(),
            alarming: is_warning,
            about: key,
            text,
        });
        drop(events);
        self.counter.send_modify(|counter| {
            *counter = EventCounter { count: counter.count + 1, last_at: Some(Instant::now()) };
        });
    }
}

/// The state that the task observes.
pub struct Sources {
    /// The node that observes the events.
    pub node: NodeName,
    /// Membership snapshots, unless the node is standalone.
    pub snapshots: Option<watch::Receiver<Arc<Snapshot>>>,
    /// Provides the number of owned slots.
    pub status: Arc<ArcSwap<StateMachineStatus>>,
    /// Provides the serving state.
    pub cluster_state: Arc<ArcSwap<ClusterState>>,
    /// Provides the client counters.
    pub gateway: Arc<GatewayStats>,
    /// Provides the number of GatewayWorker clients.
    pub gatewayworker: Arc<GatewayWorkerStats>,
    /// Provides the memory pressure.
    pub memory: MemoryBudget,
    /// The clock for event timestamps.
    pub wall_clock: WallClock,
}

impl Sources {
    fn now_ms(&self) -> u64 {
        u64::try_from((self.wall_clock)().as_millis()).unwrap_or(u64::MAX)
    }

    fn reading(&self) -> Reading {
        Reading {
            time_ms: self.now_ms(),
            clients: self.gateway.connections.get() + self.gatewayworker.clients.get(),
            memory_bytes: MemoryCategory::ALL.iter().map(|it| self.memory.used_by(*it)).sum(),
            messages: self.gateway.deliveries.get(),
            latencies: self.gateway.delivery_latency.snapshot(),
        }
    }
}

/// Updates the event log until the task is aborted.
pub async fn run(event_log: Arc<EventLog>, mut sources: Sources, timer: Timer) {
    let mut ticker = timer.ticker(SAMPLE_INTERVAL);
    let (mut local_node, mut refusal_reporter) =
        (LocalNodeReporter::default(), RefusalReporter::default());
    let mut counts = VecDeque::with_capacity(RATE_WINDOW_SAMPLES + 1);
    loop {
        let mut events = Vec::new();
        tokio::select! {
            () = changed(&mut sources.snapshots) => {
                if let Some(snapshots) = &mut sources.snapshots {
                    let snapshot = snapshots.borrow_and_update().clone();
                    let states = member_states(&snapshot);
                    events = lock(&event_log.members).observe(&snapshot.me.name, states, &snapshot.dead);
                }
            }
            _ = ticker.tick() => {
                let (status, cluster_state) = (sources.status.load(), sources.cluster_state.load());
                let low_memory = sources.memory.is_low();
                events = local_node.observe(&sources.node, &status, cluster_state.serving, low_memory);
                let refusals = &sources.gateway.refusals;
                let describe = |cause: &str| (Refusals::description(cause), refusals.last_detail(cause));
                events.extend(refusal_reporter.observe(&sources.node, refusals.by_cause(), describe));
                lock(&event_log.recent_refusals).observe(refusals.by_cause());
                let stats = &sources.gateway;
                event_log.update_rates(&mut counts, [stats.commands.get(), stats.deliveries.get()]);
                lock(&event_log.timeline).observe(sources.reading());
            }
        }
        let now = sources.now_ms();
        for event in events {
            event_log.record(&sources.node, now, event);
        }
    }
}

/// Waits for the next membership snapshot, or forever on a standalone node. Cancel-safe.
async fn changed(snapshots: &mut Option<watch::Receiver<Arc<Snapshot>>>) {
    let changed = match snapshots {
        Some(snapshots) => snapshots.changed().await.is_ok(),
        None => false,
    };
    if !changed {
        std::future::pending::<()>().await;
    }
}

impl EventLog {
    /// Computes the message rates from the latest counter samples.
    fn update_rates(&self, counts: &mut VecDeque<[u64; 2]>, latest: [u64; 2]) {
        counts.push_back(latest);
        if counts.len() > RATE_WINDOW_SAMPLES + 1 {
            counts.pop_front();
        }
        let samples = (counts.len() - 1).max(1) as u64;
        let [first_commands, first_messages] = counts.front().copied().unwrap_or(latest);
        self.commands_per_s
            .store((latest[0] - first_commands).div_ceil(samples), Ordering::Relaxed);
        self.messages_per_s
            .store((latest[1] - first_messages).div_ceil(samples), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    #[test]
    fn the_log_evicts_the_oldest_events_and_truncates_long_texts() {
        let event_log = EventLog::default();
        let node: NodeName = "n1".parse().expect("a name");
        for time in 0..EVENTS_MAX as u64 + 5 {
            event_log.record(
                &node,
                time,
                NewEvent::info(String::new(), "ä".repeat(TEXT_BYTES_MAX)),
            );
        }
        let events = event_log.events();
        assert_eq!((events.len(), events[0].time_ms), (EVENTS_MAX, 5));
        assert_eq!(events[0].text.len(), TEXT_BYTES_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn a_waiter_wakes_on_a_new_event_and_blocks_otherwise() {
        let (event_log, node) = (EventLog::default(), "n1".parse().expect("a name"));
        let waits = async |seen| {
            timeout(Duration::from_secs(60), event_log.wait_for_events(seen)).await.is_err()
        };
        assert!(waits(0).await && !waits(7).await, "the caller got the count 7 from another node");
        let record = async {
            event_log.record(&node, 1, NewEvent::info("a".to_owned(), "a".to_owned()));
        };
        tokio::join!(event_log.wait_for_events(0), record);
        assert!(event_log.event_count() == 1 && !waits(1).await, "more may follow");
        tokio::time::advance(ACTIVE_PERIOD).await;
        assert!(waits(1).await);
    }

    #[test]
    fn rates_cover_only_the_last_seconds() {
        let event_log = EventLog::default();
        let mut counts = VecDeque::new();
        for sample in 0..20 {
            // Busy at first, then idle.
            let commands = if sample < 10 { sample * 100 } else { 1000 };
            event_log.update_rates(&mut counts, [commands, sample * 7]);
            if sample == 9 {
                assert_eq!(event_log.message_rates(), (100, 7));
            }
        }
        assert_eq!(event_log.message_rates(), (0, 7));
    }
}
