//! Server commands: `INFO`, `CONFIG GET`, `TIME`, `ROLE`, `WAIT` and `CLUSTER`. A node presents itself as a master
//! without replicas, because clients may write to any node.
use std::fmt::Display;

use super::RedisSession;
use crate::errors::integer_arg;
use crate::resp::Resp;
use crate::service::RedisService;
use crate::values::DATABASES;
use crate::{commands, glob};
use orbweb_ports::PortProtocol;
use orbweb_runtime::memory::MemoryCategory;

/// The Redis version that the node reports. Client libraries infer from it which commands they may send.
pub(super) const REPORTED_VERSION: &str = "7.2.0";
/// The sections of `INFO`. The last one is returned only on request.
const SECTIONS: [&str; 8] = [
    "Server",
    "Clients",
    "Memory",
    "Persistence",
    "Stats",
    "Replication",
    "Cluster",
    "Commandstats",
];

pub(crate) fn info(session: &mut RedisSession, args: &[&[u8]]) -> Result<Resp, Resp> {
    let is_requested =
        |name: &str| args[1..].iter().any(|arg| arg.eq_ignore_ascii_case(name.as_bytes()));
    let (default, all) = (
        args.len() == 1 || is_requested("default"),
        is_requested("all") || is_requested("everything"),
    );
    let requested = SECTIONS
        .iter()
        .filter(|name| all || is_requested(name) || (default && **name != "Commandstats"));
    let sections: Vec<_> =
        requested.map(|name| format!("# {name}\r\n{}", section(&session.service, name))).collect();
    Ok(Resp::Verbatim(sections.join("\r\n")))
}

fn section(service: &RedisService, name: &str) -> String {
    let (ports, memory) = (&service.context.ports, &service.context.memory);
    let line = |name: &str, value: &dyn Display| format!("{name}:{value}\r\n");
    match name {
        "Server" => [
            line("redis_version", &REPORTED_VERSION),
            line("redis_mode", &"standalone"),
            line("orbweb_version", &env!("CARGO_PKG_VERSION")),
            line("process_id", &std::process::id()),
            line("uptime_in_seconds", &service.started_at.elapsed().as_secs()),
        ]
        .concat(),
        "Clients" => line("connected_clients", &ports.connection_count(PortProtocol::Redis)),
        "Memory" => [
            line(
                "used_memory",
                &MemoryCategory::ALL.iter().map(|it| memory.used_by(*it)).sum::<u64>(),
            ),
            line("maxmemory", &memory.max()),
            line("maxmemory_policy", &"noeviction"),
        ]
        .concat(),
        // The port opens only after the node has loaded its data.
        "Persistence" => line("loading", &0),
        "Stats" => line("total_commands_processed", &ports.command_count(PortProtocol::Redis)),
        "Replication" => line("role", &"master") + &line("connected_slaves", &0),
        "Cluster" => line("cluster_enabled", &0),
        _ => (commands::all().iter().zip(service.command_counts.calls()))
            .filter(|(_, calls)| *calls > 0)
            .map(|(command, calls)| format!("cmdstat_{}:calls={calls}\r\n", command.name))
            .collect(),
    }
}

/// Returns the Redis settings that client libraries query, with values that describe this node.
pub(crate) fn config_get(session: &mut RedisSession, args: &[&[u8]]) -> Result<Resp, Resp> {
    let (databases, memory) =
        (DATABASES.to_string(), session.service.context.memory.max().to_string());
    let settings = [
        ("appendonly", "no"),
        ("databases", &databases),
        ("maxmemory", &memory),
        ("maxmemory-policy", "noeviction"),
        ("notify-keyspace-events", ""),
        ("save", ""),
        ("timeout", "0"),
    ];
    let patterns =
        args[2..].iter().map(|arg| glob::check_length(arg).map(<[u8]>::to_ascii_lowercase));
    let patterns = patterns.collect::<Result<Vec<_>, _>>()?;
    let matching = (settings.into_iter())
        .filter(|(name, _)| patterns.iter().any(|pattern| glob::matches(pattern, name.as_bytes())));
    Ok(Resp::Map(matching.flat_map(|(name, value)| [name, value].map(Resp::bulk)).collect()))
}

pub(crate) fn time(session: &mut RedisSession, _: &[&[u8]]) -> Result<Resp, Resp> {
    let now = (session.service.context.wall_clock)();
    let parts = [now.as_secs(), now.subsec_micros().into()];
    Ok(Resp::Array(parts.map(|part| Resp::bulk(part.to_string())).into()))
}

pub(crate) fn role(_: &mut RedisSession, _: &[&[u8]]) -> Result<Resp, Resp> {
    Ok(Resp::Array(vec![Resp::bulk("master"), Resp::Integer(0), Resp::Array(Vec::new())]))
}

/// A write is acknowledged only after it is replicated, so there is nothing to wait for. Returns the number of
/// replicas.
pub(crate) fn wait(session: &mut RedisSession, args: &[&[u8]]) -> Result<Resp, Resp> {
    integer_arg(args[1])?;
    match integer_arg(args[2]) {
        Err(_) => Err(Resp::static_error("ERR timeout is not an integer or out of range")),
        Ok(..0) => Err(Resp::static_error("ERR timeout is negative")),
        Ok(_) => {
            let context = &session.service.context;
            Ok(Resp::count(
                context.addresses.peers().len().min(context.replication_factor.saturating_sub(1)),
            ))
        }
    }
}

/// Clients needn't know which node owns a key, so the nodes don't present themselves as a Redis Cluster.
pub(crate) fn cluster(_: &mut RedisSession, _: &[&[u8]]) -> Result<Resp, Resp> {
    Err(Resp::static_error("ERR This instance has cluster support disabled"))
}
