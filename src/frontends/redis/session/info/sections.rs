//! The sections of `INFO`, with the fields that exporters and admin pages read. A field that a node doesn't measure
//! is omitted, unless parsers require it.
use std::sync::Mutex;
use std::time::Duration;

use rustix::param::clock_ticks_per_second;
use tokio::time::{Instant, sleep};

use super::REPORTED_VERSION;
use crate::commands;
use crate::service::RedisService;
use crate::session::RedisSession;
use crate::session::config::eviction_policy;
use crate::values::DATABASES;
use orbweb_client::bus::BusSpace;
use orbweb_ports::PortProtocol;
use orbweb_protocol::value::KeySpace;
use orbweb_runtime::memory::MemoryCategory;
use orbweb_runtime::tasks::lock;

/// Returns the lines of a section.
type Section = fn(&RedisSession) -> String;

/// The sections that need only this node, in Redis' order.
pub(super) const SECTIONS: [(&str, Section); 9] = [
    ("Server", server),
    ("Clients", clients),
    ("Memory", memory),
    ("Persistence", persistence),
    ("Stats", stats),
    ("Replication", |_| "role:master\r\nconnected_slaves:0\r\n".into()),
    ("CPU", cpu),
    ("Commandstats", command_stats),
    // Tools that read this must treat a node as a single Redis. Cluster clients send `CLUSTER` without asking.
    ("Cluster", |_| "cluster_enabled:0\r\n".into()),
];
/// Keys can't be counted while a slot registers its replicas or changes its owner. `INFO` waits this long for that.
const COUNT_TIMEOUT: Duration = Duration::from_secs(1);
const COUNT_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The rate of commands is an average over at least this time.
const RATE_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// Formats `name: value` pairs as lines.
macro_rules! fields {
    ($($name:ident: $value:expr),* $(,)?) => {
        [$(format!("{}:{}\r\n", stringify!($name), $value)),*].concat()
    };
}

/// What `INFO` keeps between calls.
#[derive(Debug)]
pub(crate) struct InfoState {
    /// Monitoring detects a restart by it.
    run_id: String,
    last_sample: Mutex<RateSample>,
}

#[derive(Debug, Default)]
struct RateSample {
    uptime: Duration,
    commands: u64,
    per_second: u64,
}

impl Default for InfoState {
    fn default() -> Self {
        let run_id = format!("{:032x}{:08x}", rand::random::<u128>(), rand::random::<u32>());
        Self { run_id, last_sample: Mutex::default() }
    }
}

impl InfoState {
    /// The average rate since the previous sample, so that no timer is needed.
    fn commands_per_second(&self, uptime: Duration, commands: u64) -> u64 {
        let mut last = lock(&self.last_sample);
        let interval = uptime.saturating_sub(last.uptime);
        if interval >= RATE_INTERVAL_MIN {
            let per_second = commands.saturating_sub(last.commands) as f64 / interval.as_secs_f64();
            *last = RateSample { uptime, commands, per_second: per_second.round() as u64 };
        }
        last.per_second
    }
}

fn server(RedisSession { service, is_sentinel, .. }: &RedisSession) -> String {
    let uptime = service.started_at.elapsed().as_secs();
    fields! {
        redis_version: REPORTED_VERSION,
        redis_mode: if *is_sentinel { "sentinel" } else { "standalone" },
        orbweb_version: env!("CARGO_PKG_VERSION"),
        os: format_args!("{} {}", std::env::consts::OS, std::env::consts::ARCH),
        arch_bits: usize::BITS,
        process_id: std::process::id(),
        run_id: service.info.run_id,
        tcp_port: service.context.addresses.local().map_or(0, |address| address.port),
        server_time_usec: (service.context.wall_clock)().as_micros(),
        uptime_in_seconds: uptime,
        uptime_in_days: uptime / 86_400,
    }
}

fn clients(RedisSession { service, .. }: &RedisSession) -> String {
    fields! {
        connected_clients: service.context.ports.connection_count(PortProtocol::Redis),
        blocked_clients: service.wait_queues.client_count(),
        tracking_clients: 0,
    }
}

fn memory(session: &RedisSession) -> String {
    let service = &session.service;
    let memory = &service.context.memory;
    let used = MemoryCategory::ALL.iter().map(|it| memory.used_by(*it)).sum::<u64>();
    let (scripts, script_bytes) = service.scripts.cache_usage();
    fields! {
        used_memory: used,
        used_memory_human: human_size(used),
        used_memory_dataset: service.context.store.local_usage().unwrap_or_default().bytes,
        used_memory_scripts: script_bytes,
        number_of_cached_scripts: scripts,
        maxmemory: memory.max(),
        maxmemory_human: human_size(memory.max()),
        maxmemory_policy: eviction_policy(session),
    }
}

/// The port opens only after the node has loaded its data. A node has no RDB or AOF files.
fn persistence(_: &RedisSession) -> String {
    fields! {
        loading: 0,
        async_loading: 0,
        rdb_bgsave_in_progress: 0,
        aof_enabled: 0,
        aof_rewrite_in_progress: 0,
    }
}

fn stats(RedisSession { service, .. }: &RedisSession) -> String {
    let (ports, uptime) = (&service.context.ports, service.started_at.elapsed());
    let commands = ports.command_count(PortProtocol::Redis);
    let values = service.context.store.local_usage().unwrap_or_default();
    fields! {
        total_commands_processed: commands,
        instantaneous_ops_per_sec: service.info.commands_per_second(uptime, commands),
        rejected_connections: ports.refusals(PortProtocol::Redis).get("too_many").unwrap_or(&0),
        expired_keys: values.expired,
        evicted_keys: values.evicted,
        pubsub_patterns: service.context.bus.pattern_count(BusSpace::Redis),
    }
}

/// Empty on a system without `/proc`.
fn cpu(_: &RedisSession) -> String {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // The program's name may contain spaces. The user and system time are the 12th and 13th field after it.
    let mut ticks = stat.rsplit(')').next().unwrap_or_default().split_whitespace().skip(11);
    let mut seconds = || Some(ticks.next()?.parse::<f64>().ok()? / clock_ticks_per_second() as f64);
    let (Some(user), Some(system)) = (seconds(), seconds()) else { return String::new() };
    fields! { used_cpu_sys: system, used_cpu_user: user }
}

/// The node doesn't time commands, but exporters skip a line without these fields.
fn command_stats(RedisSession { service, .. }: &RedisSession) -> String {
    let counts = commands::all().iter().zip(service.command_counts.calls());
    (counts.filter(|(_, calls)| *calls > 0))
        .map(|(it, calls)| {
            format!("cmdstat_{}:calls={calls},usec=0,usec_per_call=0.00\r\n", it.name)
        })
        .collect()
}

/// The keys of the whole cluster. Empty if a node doesn't respond, because clients use `INFO` to test a connection.
pub(super) async fn keyspace(service: &RedisService) -> String {
    let (store, deadline) = (&service.context.store, Instant::now() + COUNT_TIMEOUT);
    let counts = loop {
        match store.key_counts().await {
            None if store.is_serving() && Instant::now() < deadline => {
                sleep(COUNT_RETRY_INTERVAL).await
            }
            counts => break counts.unwrap_or_default(),
        }
    };
    let line = |database| {
        let count = counts.get(&KeySpace::Database(database)).filter(|count| count.keys > 0)?;
        Some(format!("db{database}:keys={},expires={},avg_ttl=0\r\n", count.keys, count.with_ttl))
    };
    (0..DATABASES).filter_map(line).collect()
}

/// Formats a size as Redis does: `512B`, `1.50K`, `2.00M`.
fn human_size(bytes: u64) -> String {
    match (bytes.max(1).ilog2() / 10).min(5) as usize {
        0 => format!("{bytes}B"),
        power => {
            let unit = char::from(b"KMGTP"[power - 1]);
            format!("{:.2}{unit}", bytes as f64 / (1_u64 << (10 * power)) as f64)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_formatted_as_in_redis() {
        let sizes = [0, 1023, 1536, 256 << 20, u64::MAX].map(human_size);
        assert_eq!(sizes, ["0B", "1023B", "1.50K", "256.00M", "16384.00P"]);
    }

    #[test]
    fn the_rate_is_an_average_since_the_previous_sample() {
        let state = InfoState::default();
        let rate = |ms, commands| state.commands_per_second(Duration::from_millis(ms), commands);
        assert_eq!([rate(2000, 100), rate(2010, 900), rate(4000, 1100)], [50, 50, 500]);
    }
}
