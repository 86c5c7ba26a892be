//! Sentinel emulation. Each node reports itself as the master and its peers as other sentinels. So a client with a list
//! of nodes finds a live one when its own node fails. A node that can't serve reports no master, so that the client
//! asks the next one. `switches.rs` notifies the clients that wait for an event.
pub(crate) mod switches;

use rand::seq::IndexedRandom as _;

use super::RedisSession;
use crate::context::RedisContext;
use crate::resp::Resp;
use orbweb_config::HostPort;

/// Whether a client opens its connection as one to a sentinel. StackExchange.Redis then requires that mode in `INFO`,
/// and refuses it on its other connections, which send `CLIENT` or `CONFIG` first.
pub(super) fn is_handshake(previous_command: Option<&str>, command: &str) -> bool {
    command == "sentinel|masters" && matches!(previous_command, None | Some("auth" | "hello"))
}

/// Returns the address that clients should use, if there is one.
fn current_master(context: &RedisContext) -> Option<HostPort> {
    let local = context.addresses.local().filter(|_| context.store.is_serving())?;
    let peers = if context.ports.is_leaving() { context.addresses.peers() } else { Vec::new() };
    Some(peers.choose(&mut rand::rng()).cloned().unwrap_or(local))
}

/// Returns the address of the master with this name.
fn master_address(context: &RedisContext, name: &[u8]) -> Result<HostPort, Resp> {
    let master = current_master(context).filter(|_| name == context.sentinel_name.as_bytes());
    master.ok_or(Resp::static_error("ERR No such master with that name"))
}

/// The fields of a master or sentinel. All values are strings.
fn entry(name: &str, address: &HostPort, extra_fields: &[[&str; 2]]) -> Resp {
    let port = address.port.to_string();
    let fields = [["name", name], ["ip", &address.host], ["port", &port]];
    Resp::Map(fields.iter().chain(extra_fields).flatten().map(Resp::bulk).collect())
}

fn master_entry(context: &RedisContext, address: &HostPort) -> Resp {
    let peer_count = context.addresses.peers().len().to_string();
    let extra_fields = [
        ["flags", "master"],
        ["num-slaves", "0"],
        ["num-other-sentinels", &peer_count],
        ["quorum", "1"],
    ];
    entry(&context.sentinel_name, address, &extra_fields)
}

pub(crate) fn get_master_addr_by_name(
    session: &mut RedisSession,
    args: &[&[u8]],
) -> Result<Resp, Resp> {
    Ok(match master_address(&session.service.context, args[2]) {
        Ok(local) => Resp::Array(vec![Resp::bulk(local.host), Resp::bulk(local.port.to_string())]),
        Err(_) => Resp::NilArray,
    })
}

pub(crate) fn master(session: &mut RedisSession, args: &[&[u8]]) -> Result<Resp, Resp> {
    let context = &session.service.context;
    Ok(master_entry(context, &master_address(context, args[2])?))
}

pub(crate) fn masters(session: &mut RedisSession, _: &[&[u8]]) -> Result<Resp, Resp> {
    let context = &session.service.context;
    Ok(Resp::Array(
        current_master(context).iter().map(|master| master_entry(context, master)).collect(),
    ))
}

pub(crate) fn sentinels(session: &mut RedisSession, args: &[&[u8]]) -> Result<Resp, Resp> {
    let context = &session.service.context;
    master_address(context, args[2])?;
    let sentinel_entry = |peer: &HostPort| entry(&peer.to_string(), peer, &[["flags", "sentinel"]]);
    Ok(Resp::Array(context.addresses.peers().iter().map(sentinel_entry).collect()))
}

pub(crate) fn replicas(session: &mut RedisSession, args: &[&[u8]]) -> Result<Resp, Resp> {
    master_address(&session.service.context, args[2]).map(|_| Resp::Array(Vec::new()))
}
