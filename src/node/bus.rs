//! Connects the bus with the other nodes: tells it who they are, and carries its letters. Also joins it to the shared
//! namespace.
use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio::sync::watch;

use super::started::Started;
use super::wiring::Ground;
use crate::api::Api;
use crate::bus::{Bus, BusMembers, BusSpace, SharedNamespace, SharedSpace};
use crate::delivery::event::ShardId;
use crate::mailbox::ShardReceiver;
use crate::membership::{Membership, Snapshot};
use crate::peers::Peers;
use crate::protocol::peer::{Lane, PeerFrame};

/// The protocols whose processes share `processes.shared_namespace` with clients.
const SHARED_SPACES: &[SharedSpace] =
    &[SharedSpace::plain(BusSpace::Redis, "redis"), crate::workerman::SHARED_SPACE];

/// Shares `processes.shared_namespace`, if it is set, in the name of a shard.
pub(super) fn share(
    ground: &Ground,
    api: Arc<ArcSwap<Api>>,
    (shard, mailbox): (ShardId, ShardReceiver),
    tasks: &mut Started,
) {
    let Some(name) = ground.config.ports.shared_namespace.clone() else { return };
    let namespace = SharedNamespace {
        name,
        spaces: SHARED_SPACES,
        rules: Box::new(move |channel| api.load().channel_rules(channel)),
        core: ground.core.clone(),
        shard,
        mailbox,
        wall: ground.clocks.wall,
    };
    tasks.part("shared namespace", ground.bus.share(namespace));
}

pub(super) fn connect(bus: &Bus, peers: &Peers, membership: &Membership, tasks: &mut Started) {
    tasks.part("members of the bus", follow(bus.clone(), membership.snapshots()));
    let peers = peers.clone();
    // A letter that doesn't leave is written again, like one that gets lost.
    let send = move |to, letter| {
        if let Err(error) = peers.send(&[to], Lane::Data, &PeerFrame::Bus { letter }) {
            tracing::error!(%error, "frame.not_encoded");
        }
    };
    tasks.part("letters of the bus", bus.clone().send_letters(send));
}

async fn follow(bus: Bus, mut snapshots: watch::Receiver<Arc<Snapshot>>) {
    let mut told = None;
    loop {
        let members = members(&snapshots.borrow_and_update());
        if told.as_ref() != Some(&members) {
            bus.set_members(&members);
            told = Some(members);
        }
        if snapshots.changed().await.is_err() {
            return;
        }
    }
}

fn members(snapshot: &Snapshot) -> BusMembers {
    let others = snapshot.members.iter().filter(|member| member.id != snapshot.me);
    let has_found_them = snapshot.members.len() > 1 || !snapshot.seeded;
    BusMembers {
        others: others.map(|member| member.id.incarnation).collect(),
        are_all: has_found_them && !snapshot.is_partial(),
    }
}
