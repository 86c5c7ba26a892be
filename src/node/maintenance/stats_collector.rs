//! Collects a node's statistics for operators: its busiest and largest channels, its slowest clients, and the client
//! requests that it refused. However often they are requested, each collection is followed by a cooldown that is many
//! times longer and grows with the cluster, so all nodes together spend less than 1% of a CPU core on it. Without
//! requests, nothing is collected.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant as StdInstant};

use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use crate::node::maintenance::event_log::EventLog;
use orbweb_api::cluster_query::{
    BusyChannel, DatabaseUsage, HistorySize, LargeChannel, NodeStats, ProcessConnection,
    RefusalCount, SlowClient,
};
use orbweb_delivery::channel_stats::{ChannelStats, PublicationCounter};
use orbweb_engine::EngineHandle;
use orbweb_gateway::{self as gateway, GatewayStats, SlowConsumerSearch};
use orbweb_ports::Ports;
use orbweb_protocol::ids::{NodeName, Slot};
use orbweb_protocol::value::KeySpace;
use orbweb_runtime::tasks;

/// How long publications are counted before the first response.
const WARM_UP: Duration = Duration::from_millis(300);
/// The minimum time for which collected statistics are cached.
const CACHE_TTL: Duration = Duration::from_secs(2);
/// The minimum ratio of the cooldown to the duration of a collection, per node in the cluster.
const COOLDOWN_FACTOR: u32 = 200;
/// Publications are counted for this long after the last request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum number of backend connections in the statistics.
const BACKEND_CONNECTIONS_MAX: usize = 20;

/// Collects and caches the statistics of this node.
pub(crate) struct StatsCollector {
    pub(crate) node: NodeName,
    pub(crate) engine: EngineHandle,
    pub(crate) search: SlowConsumerSearch,
    pub(crate) gateway: Arc<GatewayStats>,
    pub(crate) event_log: Arc<EventLog>,
    pub(crate) ports: Ports,
    pub(crate) cache: Mutex<StatsCache>,
}

/// The cached statistics, and the state of publication counting.
#[derive(Default)]
pub(crate) struct StatsCache {
    stats: Option<Arc<NodeStats>>,
    /// When the cached statistics expire.
    expires_at: Option<Instant>,
    /// When the current period of counting publications started.
    counted_since: Option<Instant>,
    requested_at: Option<Instant>,
}

impl StatsCollector {
    /// Returns the cached statistics, or collects new ones if they have expired. Concurrent callers share the result.
    pub(crate) async fn stats(self: &Arc<Self>) -> Arc<NodeStats> {
        let mut cache = self.cache.lock().await;
        cache.requested_at = Some(Instant::now());
        if let Some(stats) = &cache.stats
            && cache.expires_at.is_some_and(|expires_at| Instant::now() < expires_at)
        {
            return stats.clone();
        }
        if cache.counted_since.is_none() {
            self.set_counting(true).await;
            cache.counted_since = Some(Instant::now());
            tasks::spawn_background("survey", self.clone().stop_counting_when_idle());
            sleep(WARM_UP).await;
        }
        let counted_for = cache.counted_since.replace(Instant::now()).map(|since| since.elapsed());
        let (stats, cost) = self.collect(counted_for.unwrap_or(WARM_UP)).await;
        let nodes =
            self.engine.call(|machine, _| machine.ownership().cluster_state().view.len()).await;
        let cooldown = cost * COOLDOWN_FACTOR * nodes.unwrap_or(1) as u32;
        let stats = Arc::new(stats);
        cache.stats = Some(stats.clone());
        cache.expires_at = Some(Instant::now() + CACHE_TTL.max(cooldown));
        stats
    }

    async fn set_counting(&self, enabled: bool) -> PublicationCounter {
        let counted = self.engine.call(move |machine, _| machine.count_publications(enabled)).await;
        counted.flatten().unwrap_or_default()
    }

    /// Stops counting publications when no request has arrived for a while.
    async fn stop_counting_when_idle(self: Arc<Self>) {
        loop {
            sleep(IDLE_TIMEOUT / 3).await;
            let mut cache = self.cache.lock().await;
            if cache.requested_at.is_none_or(|requested_at| requested_at.elapsed() >= IDLE_TIMEOUT)
            {
                self.set_counting(false).await;
                cache.counted_since = None;
                return;
            }
        }
    }

    /// Collects all statistics. Also returns how long that occupied the threads that serve clients.
    async fn collect(&self, counted_for: Duration) -> (NodeStats, Duration) {
        let (mut stats, mut cost) = (ChannelStats::default(), Duration::ZERO);
        let mut next = Some(Slot(0));
        while let Some(from) = next {
            let mut partial = std::mem::take(&mut stats);
            let scanned = self.engine.call(move |machine, _| {
                let started_at = StdInstant::now();
                let next = machine.collect_channel_stats(from, &mut partial);
                (partial, next, started_at.elapsed())
            });
            // The engine stops when the node shuts down.
            let Some((partial, next_slot, elapsed)) = scanned.await else { break };
            (stats, next, cost) = (partial, next_slot, cost + elapsed);
        }
        let counter = self.set_counting(true).await;
        let found = (self.search)().await;
        let slow_clients = found.consumers.into_iter().map(|slow_consumer| SlowClient {
            client: slow_consumer.client.to_string(),
            user: slow_consumer.user.to_string(),
            node: self.node.clone(),
            unread_bytes: slow_consumer.unread_bytes,
            stuck: slow_consumer.stalled,
        });
        let started_at = StdInstant::now();
        let processes = self.processes();
        cost += started_at.elapsed();
        let databases = self.databases(&mut cost).await;
        let node_stats = NodeStats {
            busiest: busiest(&counter, counted_for),
            rooms: largest_channels(&stats),
            histories: histories(&stats),
            slow_clients: slow_clients.collect(),
            refusals: self.refusals(),
            processes,
            databases,
        };
        (node_stats, cost + found.elapsed)
    }

    /// Measures the databases in the owned slots, and adds the time that this took to `cost`.
    async fn databases(&self, cost: &mut Duration) -> Vec<DatabaseUsage> {
        let (mut usage, mut next) = (BTreeMap::new(), Some(Slot(0)));
        while let Some(first) = next {
            let mut partial = std::mem::take(&mut usage);
            let step = self.engine.call(move |machine, _| {
                let started_at = StdInstant::now();
                let next = machine.ownership().add_space_usage(first, &mut partial);
                (partial, next, started_at.elapsed())
            });
            let Some((partial, next_slot, elapsed)) = step.await else { break };
            (usage, next, *cost) = (partial, next_slot, *cost + elapsed);
        }
        let databases = usage.into_iter().filter_map(|(space, usage)| match space {
            KeySpace::Database(database) if space.is_database() => {
                Some(DatabaseUsage { database, keys: usage.keys, bytes: usage.bytes })
            }
            _ => None,
        });
        databases.collect()
    }

    /// Returns the busiest connections of backend processes on the Redis and Workerman ports.
    fn processes(&self) -> Vec<ProcessConnection> {
        let mut rows = self.ports.list_connections();
        rows.sort_by_key(|row| std::cmp::Reverse(row.commands));
        let busiest = rows.into_iter().take(BACKEND_CONNECTIONS_MAX).map(|row| ProcessConnection {
            protocol: row.protocol.name().to_owned(),
            node: self.node.clone(),
            address: row.address,
            name: row.name,
            library: row.library,
            key: row.key_name,
            age_s: row.age.as_secs(),
            commands: row.commands,
            unread_bytes: row.unread_bytes,
        });
        busiest.collect()
    }

    fn refusals(&self) -> Vec<RefusalCount> {
        let recent = self.event_log.recent_refusals();
        let refused = self.gateway.refusals.by_cause().filter(|(_, count)| *count > 0);
        let refused = refused.map(|(cause, count)| RefusalCount {
            cause: cause.to_owned(),
            fault: gateway::Refusals::description(cause).to_owned(),
            count,
            lately: recent.recent_count(cause, count),
            detail: self.gateway.refusals.last_detail(cause),
        });
        refused.collect()
    }
}

fn busiest(counter: &PublicationCounter, counted_for: Duration) -> Vec<BusyChannel> {
    let ms = counted_for.as_millis().max(1) as u64;
    let top = counter.top();
    let busiest = top.iter().map(|(count, channel, _)| BusyChannel {
        channel: channel.to_string(),
        per_minute: count * 60_000 / ms,
    });
    busiest.collect()
}

fn largest_channels(stats: &ChannelStats) -> Vec<LargeChannel> {
    let channels = stats.by_subscribers.iter();
    channels
        .map(|(clients, channel, _)| LargeChannel { channel: channel.to_string(), clients })
        .collect()
}

fn histories(stats: &ChannelStats) -> Vec<HistorySize> {
    let histories = stats.by_history_bytes.iter().map(|(bytes, channel, publications)| {
        HistorySize { channel: channel.to_string(), publications, bytes }
    });
    histories.collect()
}
