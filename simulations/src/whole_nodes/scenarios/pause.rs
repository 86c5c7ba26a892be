//! Node processes are paused and resumed: the owner of a channel, its successor, and the requester of some clients. The
//! order is random, and no node is paused twice. Decisions that the others make in the meantime remain valid. No client
//! misses a publication.
use anyhow::ensure;
use rand::Rng;
use rand::seq::SliceRandom as _;
use tokio::time::sleep;

use crate::whole_nodes::{Cluster, STABLE_AFTER};

#[derive(Clone, Copy)]
enum Role {
    Owner,
    Successor,
    Requester,
}

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    let (mut roles, mut already_paused) =
        ([Role::Owner, Role::Successor, Role::Requester], Vec::new());
    roles.shuffle(&mut cluster.rng);
    for role in roles {
        sleep(STABLE_AFTER).await;
        let Some(node) = pick(role, &already_paused, cluster).await? else { continue };
        already_paused.push(node);
        cluster.pause(node);
        cluster.sleep_random_ms(100..=6_000).await;
        cluster.heal();
        cluster.wait_for_agreement().await?;
    }
    ensure!(already_paused.len() > 1, "vacuous run: fewer than two nodes were paused");
    cluster.quiesce().await?;
    let gaps = cluster.history.borrow().gaps();
    ensure!(gaps == 0, "I1: {gaps} gaps were announced");
    Ok(())
}

/// A node that has this role for some channel and isn't in `already_paused`.
async fn pick(
    role: Role,
    already_paused: &[usize],
    cluster: &mut Cluster,
) -> anyhow::Result<Option<usize>> {
    let first = cluster.rng.random_range(0..cluster.setup.channels);
    for number in first..first + cluster.setup.channels {
        let channel = cluster.setup.channel(number);
        let (owner, successor) = cluster.owner_and_successor_of(channel.as_str()).await?;
        let node = match role {
            Role::Owner => owner,
            Role::Successor => successor,
            // Clients are spread over all nodes.
            Role::Requester => {
                let others =
                    cluster.running().into_iter().filter(|node| ![owner, successor].contains(node));
                others.into_iter().find(|node| !already_paused.contains(node)).unwrap_or(owner)
            }
        };
        if !already_paused.contains(&node) {
            return Ok(Some(node));
        }
    }
    Ok(None)
}
