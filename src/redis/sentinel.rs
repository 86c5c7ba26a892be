//! Each node answers as a sentinel that names the node itself as the master, and the other nodes as sentinels. So a client
//! with a list of nodes finds a living one when its own dies.
use super::RedisParts;
use super::resp::Resp;
use super::session::RedisSession;
use crate::config::HostPort;

/// The address of the master with this name.
fn master_address(parts: &RedisParts, name: &[u8]) -> Result<HostPort, Resp> {
    let own = parts.addresses.own().filter(|_| name == parts.sentinel_name.as_bytes());
    own.ok_or(Resp::fixed_error("ERR No such master with that name"))
}

/// The fields of a master or a sentinel. All their values are texts.
fn entry(name: &str, address: &HostPort, more: &[[&str; 2]]) -> Resp {
    let port = address.port.to_string();
    let fields = [["name", name], ["ip", &address.host], ["port", &port]];
    Resp::Map(fields.iter().chain(more).flatten().map(Resp::bulk).collect())
}

fn master_entry(parts: &RedisParts, address: &HostPort) -> Resp {
    let others = parts.addresses.others().len().to_string();
    let more = [
        ["flags", "master"],
        ["num-slaves", "0"],
        ["num-other-sentinels", &others],
        ["quorum", "1"],
    ];
    entry(&parts.sentinel_name, address, &more)
}

pub(super) fn address(session: &mut RedisSession, words: &[&[u8]]) -> Result<Resp, Resp> {
    Ok(match master_address(&session.door.parts, words[2]) {
        Ok(own) => Resp::Array(vec![Resp::bulk(own.host), Resp::bulk(own.port.to_string())]),
        Err(_) => Resp::NilArray,
    })
}

pub(super) fn master(session: &mut RedisSession, words: &[&[u8]]) -> Result<Resp, Resp> {
    let parts = &session.door.parts;
    Ok(master_entry(parts, &master_address(parts, words[2])?))
}

pub(super) fn masters(session: &mut RedisSession, _: &[&[u8]]) -> Result<Resp, Resp> {
    let parts = &session.door.parts;
    Ok(Resp::Array(parts.addresses.own().iter().map(|own| master_entry(parts, own)).collect()))
}

pub(super) fn sentinels(session: &mut RedisSession, words: &[&[u8]]) -> Result<Resp, Resp> {
    let parts = &session.door.parts;
    master_address(parts, words[2])?;
    let described = |other: &HostPort| entry(&other.to_string(), other, &[["flags", "sentinel"]]);
    Ok(Resp::Array(parts.addresses.others().iter().map(described).collect()))
}

pub(super) fn replicas(session: &mut RedisSession, words: &[&[u8]]) -> Result<Resp, Resp> {
    master_address(&session.door.parts, words[2]).map(|_| Resp::Array(Vec::new()))
}
