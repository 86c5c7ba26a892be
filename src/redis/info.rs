//! What a node says about itself to clients of Redis: `INFO`, `CONFIG GET` and some small commands. It is a master
//! without replicas, because clients may write at every node.
use std::fmt::Display;

use super::errors::number;
use super::resp::Resp;
use super::session::RedisSession;
use super::values::DATABASES;
use super::{CLAIMED_VERSION, RedisDoor, commands, glob};
use crate::memory::MemoryPart;
use crate::ports::PortProtocol;

/// The sections of `INFO`. The last one comes only on request.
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

pub(super) fn info(session: &mut RedisSession, words: &[&[u8]]) -> Result<Resp, Resp> {
    let asks =
        |name: &str| words[1..].iter().any(|word| word.eq_ignore_ascii_case(name.as_bytes()));
    let (usual, all) = (words.len() == 1 || asks("default"), asks("all") || asks("everything"));
    let wanted =
        SECTIONS.iter().filter(|name| all || asks(name) || (usual && **name != "Commandstats"));
    let sections: Vec<_> =
        wanted.map(|name| format!("# {name}\r\n{}", section(&session.door, name))).collect();
    Ok(Resp::Text(sections.join("\r\n")))
}

fn section(door: &RedisDoor, name: &str) -> String {
    let (ports, memory) = (&door.parts.ports, &door.parts.memory);
    let line = |name: &str, value: &dyn Display| format!("{name}:{value}\r\n");
    match name {
        "Server" => [
            line("redis_version", &CLAIMED_VERSION),
            line("redis_mode", &"standalone"),
            line("orbweb_version", &env!("CARGO_PKG_VERSION")),
            line("process_id", &std::process::id()),
            line("uptime_in_seconds", &door.opened.elapsed().as_secs()),
        ]
        .concat(),
        "Clients" => line("connected_clients", &ports.connections(PortProtocol::Redis)),
        "Memory" => [
            line("used_memory", &MemoryPart::ALL.iter().map(|it| memory.used_by(*it)).sum::<u64>()),
            line("maxmemory", &memory.max()),
            line("maxmemory_policy", &"noeviction"),
        ]
        .concat(),
        // The port opens only after the node has read its data.
        "Persistence" => line("loading", &0),
        "Stats" => line("total_commands_processed", &ports.commands(PortProtocol::Redis)),
        "Replication" => line("role", &"master") + &line("connected_slaves", &0),
        "Cluster" => line("cluster_enabled", &0),
        _ => (commands::all().iter().zip(door.counts.calls()))
            .filter(|(_, calls)| *calls > 0)
            .map(|(command, calls)| format!("cmdstat_{}:calls={calls}\r\n", command.name))
            .collect(),
    }
}

/// The settings of Redis that libraries ask for, with the values that describe a node.
pub(super) fn config_get(session: &mut RedisSession, words: &[&[u8]]) -> Result<Resp, Resp> {
    let (databases, memory) = (DATABASES.to_string(), session.door.parts.memory.max().to_string());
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
        words[2..].iter().map(|word| glob::checked(word).map(<[u8]>::to_ascii_lowercase));
    let patterns = patterns.collect::<Result<Vec<_>, _>>()?;
    let asked = (settings.into_iter())
        .filter(|(name, _)| patterns.iter().any(|pattern| glob::fits(pattern, name.as_bytes())));
    Ok(Resp::Map(asked.flat_map(|(name, value)| [name, value].map(Resp::bulk)).collect()))
}

pub(super) fn time(session: &mut RedisSession, _: &[&[u8]]) -> Result<Resp, Resp> {
    let now = (session.door.parts.wall)();
    let parts = [now.as_secs(), now.subsec_micros().into()];
    Ok(Resp::Array(parts.map(|part| Resp::bulk(part.to_string())).into()))
}

pub(super) fn role(_: &mut RedisSession, _: &[&[u8]]) -> Result<Resp, Resp> {
    Ok(Resp::Array(vec![Resp::bulk("master"), Resp::Integer(0), Resp::Array(Vec::new())]))
}

/// A write is answered only when its copies are made, so there is nothing to wait for. Tells how many there are.
pub(super) fn wait(session: &mut RedisSession, words: &[&[u8]]) -> Result<Resp, Resp> {
    number(words[1])?;
    match number(words[2]) {
        Err(_) => Err(Resp::fixed_error("ERR timeout is not an integer or out of range")),
        Ok(..0) => Err(Resp::fixed_error("ERR timeout is negative")),
        Ok(_) => {
            let parts = &session.door.parts;
            Ok(Resp::count(parts.addresses.others().len().min(parts.copies.saturating_sub(1))))
        }
    }
}

/// Clients needn't know where a key lies, so the nodes aren't a Redis Cluster to them.
pub(super) fn cluster(_: &mut RedisSession, _: &[&[u8]]) -> Result<Resp, Resp> {
    Err(Resp::fixed_error("ERR This instance has cluster support disabled"))
}
