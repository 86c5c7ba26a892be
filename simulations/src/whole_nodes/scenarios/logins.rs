//! Clients connect and sign in while one or both replicas of their user's record are away, with skewed clocks.
//!
//! I29: a revoked user never gets in, and a client that gets in receives the next message to its user. Before the first
//! revocation, missing replicas keep nobody out for long.
pub(super) mod visitor;

use std::time::Duration;

use anyhow::{Context as _, ensure};
use rand::Rng;
use rand::seq::IndexedRandom as _;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::checkers::ephemeral::Protocol;
use crate::harness::conditions::Direction;
use crate::harness::setup::inbox;
use crate::harness::{clock, http};
use crate::whole_nodes::{Cluster, STABLE_AFTER};
use visitor::Visitor;

/// Users wait for missing replicas for this long. It outlasts each fault: `lost_records` covers the time after it.
pub(crate) const REPLICA_WAIT: Duration = Duration::from_secs(40);
/// Longer than all timers of a failover.
const LONG_FAULT: Duration = Duration::from_secs(14);
const SHORT_FAULT: Duration = Duration::from_secs(6);
/// The interval between new visitors, in milliseconds.
const VISIT_INTERVAL_MS: std::ops::RangeInclusive<u64> = 50..=500;
/// A Pusher client has no token: its connection's time counts. So a revocation must cover the skew of two clocks.
const REVOKED_AHEAD_SECONDS: u64 = 4 * 3_600;
const REVOKED: &str = "dismissed";

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    sleep(STABLE_AFTER).await;
    let (owner, follower) = cluster.owner_and_successor_of(inbox(REVOKED).as_str()).await?;
    let both = [owner, follower];
    let others: Vec<usize> =
        cluster.running().into_iter().filter(|node| !both.contains(node)).collect();

    cluster.partition(&both, Direction::Both);
    sleep(LONG_FAULT).await;
    let visitor = Visitor::new(cluster, others[0], Protocol::Centrifuge, REVOKED.to_owned());
    ensure!(
        visitor.log_in().await.is_some(),
        "I29: a user is kept out, although nothing was revoked"
    );
    recover(cluster).await?;

    let issued_before = (clock::clocks(owner).wall)().as_secs() + REVOKED_AHEAD_SECONDS;
    let params = json!({ "user": REVOKED, "issued_before": issued_before }).to_string();
    http::post(&cluster.endpoints, owner, "/api/invalidate_user_tokens", &params)
        .await
        .context("the revocation failed")?;

    // Both replicas are away, at once or one during the failover of the other.
    cluster.partition(&both, Direction::Both);
    visit(cluster, &others, LONG_FAULT, false).await?;
    cluster.heal();
    visit(cluster, &others, SHORT_FAULT, false).await?;
    recover(cluster).await?;

    cluster.pause(owner);
    cluster.sleep_random_ms(0..=1_500).await;
    cluster.pause(follower);
    let duration = cluster.rng.random_range(Duration::ZERO..LONG_FAULT);
    visit(cluster, &others, duration, false).await?;
    recover(cluster).await?;

    // With one node away, no message may be lost.
    cluster.pause(owner);
    visit(cluster, &others, SHORT_FAULT, true).await?;
    recover(cluster).await?;

    cluster.kill(owner)?;
    visit(cluster, &others, SHORT_FAULT, true).await?;
    cluster.quiesce().await
}

async fn recover(cluster: &mut Cluster) -> anyhow::Result<()> {
    cluster.heal();
    cluster.wait_until_ready().await?;
    sleep(STABLE_AFTER).await;
    Ok(())
}

/// For some time, the revoked user tries these nodes with both protocols. So do new users, if `has_guests`.
async fn visit(
    cluster: &mut Cluster,
    nodes: &[usize],
    duration: Duration,
    has_guests: bool,
) -> anyhow::Result<()> {
    let end = Instant::now() + duration;
    let mut visits = JoinSet::new();
    while Instant::now() < end {
        for protocol in [Protocol::Centrifuge, Protocol::Pusher] {
            let node = *nodes.choose(&mut cluster.rng).expect("three nodes");
            visits.spawn_local(
                Visitor::new(cluster, node, protocol, REVOKED.to_owned()).expect_refusal(),
            );
            if has_guests {
                let guest = format!("guest{}", cluster.rng.random::<u32>());
                visits.spawn_local(
                    Visitor::new(cluster, node, protocol, guest).expect_message(nodes[0]),
                );
            }
        }
        cluster.sleep_random_ms(VISIT_INTERVAL_MS).await;
    }
    visits.join_all().await.into_iter().collect()
}
