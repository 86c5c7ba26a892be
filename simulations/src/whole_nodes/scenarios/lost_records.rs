//! Both replicas of a user's revocations lose power and their data. They come back empty, or new nodes replace them. No
//! operator acts, and the clocks are skewed.
//!
//! I29: no revoked token ever gets in, also after the next change of owner and after a restart of all nodes. And each
//! user with a fresh token gets in within a bound.
use std::time::Duration;

use anyhow::Context as _;
use rand::Rng as _;
use rand::seq::IndexedRandom as _;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::logins::visitor::{Token, Visitor};
use crate::checkers::ephemeral::Protocol;
use crate::harness::setup::inbox;
use crate::harness::{clock, http};
use crate::whole_nodes::{Cluster, STABLE_AFTER};

/// Users wait for missing replicas for this long.
pub(crate) const REPLICA_WAIT: Duration = Duration::from_secs(6);
/// The age of the revoked tokens. It exceeds the error that the clocks' drift causes during a run.
const TOKEN_AGE_SECONDS: u64 = 60;
const VISIT_INTERVAL: Duration = Duration::from_secs(1);
const USER: &str = "robbed";
const STOLEN_ID: &str = "stolen";

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    sleep(STABLE_AFTER).await;
    let (owner, follower) = cluster.owner_and_successor_of(inbox(USER).as_str()).await?;
    let params = json!({ "user": USER, "uid": STOLEN_ID }).to_string();
    http::post(&cluster.endpoints, owner, "/api/revoke_token", &params)
        .await
        .context("the revocation failed")?;

    // The backend's clock agrees with that of the node that a client visits.
    let issued_at = |node| (clock::clocks(node).wall)().as_secs() - TOKEN_AGE_SECONDS;
    let stolen: Vec<u64> = (0..cluster.setup.nodes).map(issued_at).collect();
    let survivors: Vec<usize> =
        cluster.running().into_iter().filter(|node| ![owner, follower].contains(node)).collect();

    let has_disks = cluster.setup.data_dir.is_some();
    let first_new = cluster.setup.nodes;
    let keep_names = !has_disks && cluster.rng.random_bool(0.5);
    cluster.kill(owner)?;
    cluster.kill(follower)?;
    for node in if keep_names { [owner, follower] } else { [first_new, first_new + 1] } {
        cluster.start_node(node, true).await?;
    }
    try_stolen_tokens(cluster, &survivors, &stolen, 2 * REPLICA_WAIT).await?;
    check_logins(cluster, &survivors, &stolen).await?;

    let next_owner = cluster.owner_of(inbox(USER).as_str()).await?;
    cluster.kill(next_owner)?;
    cluster.start_node(next_owner, true).await?;
    check_logins(cluster, &survivors, &stolen).await?;

    if has_disks {
        let nodes = cluster.running();
        for node in &nodes {
            cluster.kill(*node)?;
        }
        for node in nodes {
            cluster.start_node(node, true).await?;
        }
        check_logins(cluster, &survivors, &stolen).await?;
    }
    Ok(())
}

/// Checks that the user gets in with a fresh token and with a sign-in, and that the stolen tokens are still refused.
async fn check_logins(
    cluster: &mut Cluster,
    nodes: &[usize],
    stolen: &[u64],
) -> anyhow::Result<()> {
    for protocol in [Protocol::Centrifuge, Protocol::Pusher] {
        let node = *nodes.choose(&mut cluster.rng).expect("three nodes");
        let visitor = Visitor::new(cluster, node, protocol, USER.to_owned());
        visitor.with_token(Token::Fresh).expect_message(node).await?;
    }
    try_stolen_tokens(cluster, nodes, stolen, VISIT_INTERVAL).await
}

/// For some time, tries the stolen token on these nodes, with and without its time of issue.
async fn try_stolen_tokens(
    cluster: &mut Cluster,
    nodes: &[usize],
    issued_at: &[u64],
    duration: Duration,
) -> anyhow::Result<()> {
    let end = Instant::now() + duration;
    let mut visits = JoinSet::new();
    while Instant::now() < end {
        let node = *nodes.choose(&mut cluster.rng).expect("three nodes");
        let claims: [Value; 2] = [
            json!({ "sub": USER, "jti": STOLEN_ID, "iat": issued_at[node] }),
            json!({ "sub": USER, "jti": STOLEN_ID }),
        ];
        for claims in claims {
            let visitor = Visitor::new(cluster, node, Protocol::Centrifuge, USER.to_owned());
            visits.spawn_local(visitor.with_token(Token::Stored(claims)).expect_refusal());
        }
        sleep(VISIT_INTERVAL).await;
    }
    visits.join_all().await.into_iter().collect()
}
