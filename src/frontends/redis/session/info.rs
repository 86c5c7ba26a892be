//! Server commands: `INFO`, `CONFIG GET`, `TIME`, `ROLE`, `WAIT` and `CLUSTER`. A node presents itself as a master
//! without replicas, because clients may write to any node.
mod sections;

use std::collections::BTreeMap;

use super::RedisSession;
use crate::errors::integer_arg;
use crate::glob;
use crate::resp::Resp;
use crate::values::DATABASES;
use orbweb_ports::yield_if_due;
pub(crate) use sections::InfoState;
use sections::{SECTIONS, eviction_policy, keyspace};

/// The Redis version that the node reports. Client libraries infer from it which commands they may send.
pub(super) const REPORTED_VERSION: &str = "7.2.0";

pub(crate) async fn info(session: &mut RedisSession, args: &[&[u8]]) -> Result<Resp, Resp> {
    let is_requested =
        |name: &str| args[1..].iter().any(|arg| arg.eq_ignore_ascii_case(name.as_bytes()));
    let (default, all) = (
        args.len() == 1 || is_requested("default"),
        is_requested("all") || is_requested("everything"),
    );
    let requested = SECTIONS
        .iter()
        .filter(|(name, _)| all || is_requested(name) || (default && *name != "Commandstats"));
    let mut sections: Vec<_> =
        requested.map(|(name, lines)| format!("# {name}\r\n{}", lines(&session.service))).collect();
    if all || default || is_requested("keyspace") {
        sections.push(format!("# Keyspace\r\n{}", keyspace(&session.service).await));
    }
    Ok(Resp::Verbatim(sections.join("\r\n")))
}

/// Returns the Redis settings that client libraries query, with values that describe this node.
pub(crate) async fn config_get(session: &mut RedisSession, args: &[&[u8]]) -> Result<Resp, Resp> {
    let (databases, memory) =
        (DATABASES.to_string(), session.service.context.memory.max().to_string());
    let settings = [
        ("appendonly", "no"),
        ("databases", &databases),
        ("maxmemory", &memory),
        ("maxmemory-policy", eviction_policy(&session.service)),
        (
            "notify-keyspace-events",
            if session.service.context.notifies_expired { "xKE" } else { "" },
        ),
        ("save", ""),
        ("timeout", "0"),
    ];
    let mut matching = BTreeMap::new();
    for pattern in &args[2..] {
        let pattern = glob::check_length(pattern)?.to_ascii_lowercase();
        matching.extend(
            settings.into_iter().filter(|(name, _)| glob::matches(&pattern, name.as_bytes())),
        );
        yield_if_due().await;
    }
    Ok(Resp::Map(
        matching.into_iter().flat_map(|(name, value)| [name, value].map(Resp::bulk)).collect(),
    ))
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
