//! Connects the bus, which carries messages between backend processes, to the other nodes: feeds it the member list and
//! transports its packets. Also bridges the bus to the shared namespace.
use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio::sync::watch;

use super::shards::Shard;
use super::shared::SharedHandles;
use super::task_set::TaskSet;
use orbweb_api::Api;
use orbweb_client::bus::{BridgedNamespace, BridgedSpace, Bus, BusMembers, BusSpace};
use orbweb_membership::{Membership, Snapshot};
use orbweb_protocol::peer::{Lane, PeerFrame};
use orbweb_transport::Peers;

/// The protocols whose processes share `processes.shared_namespace` with clients.
const SHARED_SPACES: &[BridgedSpace] =
    &[BridgedSpace::passthrough(BusSpace::Redis, "redis"), orbweb_workerman::SHARED_SPACE];

/// Starts the bridge to `processes.shared_namespace`, if that is set. The bridge acts as the given shard.
pub(super) fn share_namespace(
    shared: &SharedHandles,
    api: Arc<ArcSwap<Api>>,
    Shard { id: shard, mailbox }: Shard,
    tasks: &mut TaskSet,
) {
    let Some(name) = shared.config.ports.shared_namespace.clone() else { return };
    let namespace = BridgedNamespace {
        name,
        spaces: SHARED_SPACES,
        channel_options: Box::new(move |channel| api.load().channel_rules(channel)),
        engine: shared.engine.clone(),
        shard,
        mailbox,
        wall_clock: shared.clocks.wall,
    };
    tasks.spawn_critical("shared namespace", shared.bus.share_namespace(namespace));
}

pub(super) fn connect(bus: &Bus, peers: &Peers, membership: &Membership, tasks: &mut TaskSet) {
    tasks.spawn_critical("bus members", sync_members(bus.clone(), membership.snapshots()));
    let peers = peers.clone();
    // A packet that can't be sent is retransmitted, like a lost one.
    let send = move |to, packet| {
        if let Err(error) = peers.send(&[to], Lane::Data, &PeerFrame::Bus { packet }) {
            tracing::error!(%error, "frame.not_encoded");
        }
    };
    tasks.spawn_critical("bus packets", bus.clone().send_packets(send));
}

async fn sync_members(bus: Bus, mut snapshots: watch::Receiver<Arc<Snapshot>>) {
    let mut last_sent = None;
    loop {
        let members = bus_members(&snapshots.borrow_and_update());
        if last_sent.as_ref() != Some(&members) {
            bus.set_members(&members);
            last_sent = Some(members);
        }
        if snapshots.changed().await.is_err() {
            return;
        }
    }
}

fn bus_members(snapshot: &Snapshot) -> BusMembers {
    let others = snapshot.members.iter().filter(|member| member.id != snapshot.me);
    let has_found_cluster = snapshot.members.len() > 1 || !snapshot.has_seeds;
    BusMembers {
        peers: others.map(|member| member.id.incarnation).collect(),
        exited: snapshot.dead.iter().map(|node| node.incarnation).collect(),
        is_complete: has_found_cluster && !snapshot.is_incomplete(),
        resumable_as: Some(snapshot.me.incarnation),
    }
}
