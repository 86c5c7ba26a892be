//! Server commands: `INFO`, `TIME`, `ROLE` and `WAIT`. A node presents itself as a master without replicas, because
//! clients may write to any node.
mod sections;

use super::RedisSession;
use crate::errors::integer_arg;
use crate::resp::Resp;
pub(crate) use sections::InfoState;
use sections::{SECTIONS, keyspace};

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
        requested.map(|(name, lines)| format!("# {name}\r\n{}", lines(session))).collect();
    if all || default || is_requested("keyspace") {
        sections.push(format!("# Keyspace\r\n{}", keyspace(&session.service).await));
    }
    Ok(Resp::Verbatim(sections.join("\r\n")))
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
