//! Redis Cluster emulation, for clients that fail over only in cluster mode. Every node serves every key, so no node
//! ever redirects, and the topology is just advice on where to connect. It has one shard: a client that adds up the
//! replies of all masters, as for `DBSIZE` or `KEYS`, then gets each key once.
mod topology;

use super::RedisSession;
use crate::cluster_wide::ClusterWideCommand;
use crate::errors::quoted;
use crate::resp::{Resp, RespVersion};
use orbweb_config::HostPort;
use topology::{SLOTS, Topology, node_id};

/// These libraries switch to cluster mode by themselves if `CLUSTER` succeeds. They would then refuse other databases,
/// and commands whose keys have different hash slots. They are StackExchange.Redis, rueidis and valkey-go.
const AUTODETECTING_LIBRARIES: [&str; 3] = ["SE.Redis", "rueidis", "valkey"];
const DISABLED: Resp = Resp::static_error("ERR This instance has cluster support disabled");
const DOWN: Resp = Resp::static_error("CLUSTERDOWN The cluster is down");

/// The topology for this client. Fails if the node has no TCP address, or if the client must not use cluster mode.
fn topology(session: &RedisSession) -> Result<Topology, Resp> {
    let (context, names) = (&session.service.context, &session.names);
    // Before 2.7, StackExchange.Redis appends its name to that of the connection.
    let autodetects = AUTODETECTING_LIBRARIES.contains(&names.library.as_str())
        || names.client.contains("(SE.Redis");
    let local = context.addresses.local().filter(|_| session.database == 0 && !autodetects);
    let client = session.entry.address().parse().ok();
    let (local, peers) = (local.ok_or(DISABLED)?, context.addresses.peers());
    Ok(Topology::new(local, peers, context.ports.is_leaving(), client))
}

/// Like [`topology`], but a node that can't serve fails, so that the client asks another one.
fn serving_topology(session: &RedisSession) -> Result<Topology, Resp> {
    let topology = topology(session)?;
    session.service.context.store.is_serving().then_some(topology).ok_or(DOWN)
}

pub(crate) fn slots(session: &mut RedisSession, _: &[&[u8]]) -> Result<Resp, Resp> {
    let topology = serving_topology(session)?;
    let range = |first: usize, last: usize, nodes: &[HostPort]| {
        let bounds = [first, last].map(Resp::count);
        Resp::Array(bounds.into_iter().chain(nodes.iter().map(slots_entry)).collect())
    };
    if !session.names.library.is_empty() || session.version == RespVersion::Three {
        return Ok(Resp::Array(vec![range(0, SLOTS - 1, &topology.nodes)]));
    }
    // PHP's extension, which reports no library, never asks again when its master is down. It only tries the other
    // masters that it knows, so each of the other nodes gets one slot.
    let (master, others) = topology.nodes.split_at(1);
    let first_other = SLOTS - others.len();
    let others = (first_other..).zip(others.chunks(1)).map(|(slot, node)| range(slot, slot, node));
    Ok(Resp::Array([range(0, first_other - 1, master)].into_iter().chain(others).collect()))
}

fn slots_entry(node: &HostPort) -> Resp {
    let (port, id) = (Resp::Integer(node.port.into()), Resp::bulk(node_id(node)));
    Resp::Array(vec![Resp::bulk(&node.host), port, id, Resp::Map(Vec::new())])
}

pub(crate) fn shards(session: &mut RedisSession, _: &[&[u8]]) -> Result<Resp, Resp> {
    let topology = serving_topology(session)?;
    let entry = |node: &HostPort| {
        Resp::map([
            ("id", Resp::bulk(node_id(node))),
            ("port", Resp::Integer(node.port.into())),
            ("ip", Resp::bulk(&node.host)),
            ("endpoint", Resp::bulk(&node.host)),
            ("role", Resp::bulk(if node == topology.master() { "master" } else { "replica" })),
            ("replication-offset", Resp::Integer(0)),
            ("health", Resp::bulk("online")),
        ])
    };
    Ok(Resp::Array(vec![Resp::map([
        ("slots", Resp::Array([0, SLOTS - 1].map(Resp::count).into())),
        ("nodes", Resp::Array(topology.nodes.iter().map(entry).collect())),
    ])]))
}

pub(crate) fn nodes(session: &mut RedisSession, _: &[&[u8]]) -> Result<Resp, Resp> {
    let topology = serving_topology(session)?;
    Ok(Resp::Verbatim(topology.nodes.iter().map(|node| topology.describe(node) + "\n").collect()))
}

pub(crate) fn replicas(session: &mut RedisSession, args: &[&[u8]]) -> Result<Resp, Resp> {
    let topology = serving_topology(session)?;
    match topology.nodes.iter().position(|node| node_id(node).as_bytes() == args[2]) {
        Some(0) => Ok(Resp::Array(
            topology.nodes[1..].iter().map(|node| Resp::bulk(topology.describe(node))).collect(),
        )),
        Some(_) => Err(Resp::static_error("ERR The specified node is not a master")),
        None => Err(Resp::error(format!("ERR Unknown node {}", quoted(args[2])))),
    }
}

pub(crate) fn info(session: &mut RedisSession, _: &[&[u8]]) -> Result<Resp, Resp> {
    let nodes = topology(session)?.nodes.len();
    let (state, ok) = match session.service.context.store.is_serving() {
        true => ("ok", SLOTS),
        false => ("fail", 0),
    };
    Ok(Resp::Verbatim(format!(
        "cluster_state:{state}\r\ncluster_slots_assigned:{SLOTS}\r\ncluster_slots_ok:{ok}\r\n\
         cluster_slots_pfail:0\r\ncluster_slots_fail:{}\r\ncluster_known_nodes:{nodes}\r\ncluster_size:1\r\n\
         cluster_current_epoch:1\r\ncluster_my_epoch:1\r\ncluster_stats_messages_sent:0\r\n\
         cluster_stats_messages_received:0\r\ntotal_cluster_links_buffer_limit_exceeded:0\r\n",
        SLOTS - ok
    )))
}

pub(crate) fn myid(session: &mut RedisSession, _: &[&[u8]]) -> Result<Resp, Resp> {
    Ok(Resp::bulk(node_id(&topology(session)?.local)))
}

/// Redis' hash slot, as clients compute it. It is unrelated to the slot in which the cluster stores the key.
pub(crate) fn keyslot(_: &mut RedisSession, args: &[&[u8]]) -> Result<Resp, Resp> {
    let after_brace = args[2].splitn(2, |byte| *byte == b'{').nth(1).unwrap_or_default();
    let hashed = match after_brace.iter().position(|byte| *byte == b'}') {
        Some(length @ 1..) => &after_brace[..length],
        _ => args[2],
    };
    Ok(Resp::count(usize::from(crc16(hashed)) % SLOTS))
}

/// CRC-16/XMODEM.
fn crc16(bytes: &[u8]) -> u16 {
    let shift = |crc: u16, _| (crc << 1) ^ if crc & 0x8000 == 0 { 0 } else { 0x1021 };
    bytes.iter().fold(0, |crc, byte| (0..8).fold(crc ^ (u16::from(*byte) << 8), shift))
}

/// `READONLY` and `READWRITE`. Any node accepts writes in both modes.
pub(crate) fn set_read_only(session: &mut RedisSession, is_read_only: bool) -> Result<Resp, Resp> {
    session.is_read_only = is_read_only;
    Ok(Resp::OK)
}

/// The reply to `PUBSUB` on a cluster client's connection to a replica. The client adds up the replies of all nodes,
/// and that of the master already covers the cluster.
pub(super) fn replica_reply(
    session: &RedisSession,
    command: ClusterWideCommand,
    args: &[&[u8]],
) -> Option<Resp> {
    if !session.is_read_only || topology(session).ok().is_none_or(|it| *it.master() == it.local) {
        return None;
    }
    match command {
        ClusterWideCommand::Channels(_) => Some(Resp::Array(Vec::new())),
        ClusterWideCommand::NumPat => Some(Resp::Integer(0)),
        ClusterWideCommand::NumSub(_) => Some(Resp::Array(
            args[2..].iter().flat_map(|name| [Resp::bulk(name), Resp::Integer(0)]).collect(),
        )),
        _ => None,
    }
}
