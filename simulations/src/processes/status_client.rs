//! Queries the readiness and status of nodes over HTTP, as an operator would.
use std::time::Duration;

use anyhow::{Context as _, ensure};
use orbweb_api::{ClusterStatus, NodeReport};
use orbweb_runtime::http_client::Request;
use serde::Deserialize;
use tokio::task::spawn_blocking;

use super::hosts::client_address;
use crate::harness::setup::API_KEY;

/// How long a node may take to respond. It queries all its peers for the response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Deserialize)]
struct Reply {
    result: ClusterStatus,
}

/// Succeeds if the node is ready for clients.
pub(super) async fn ready(node: usize) -> anyhow::Result<()> {
    get(node, "/readyz").await.map(drop).context("not ready")
}

/// Fetches a node's reports on itself and on all peers that it knows.
pub(super) async fn status(node: usize) -> anyhow::Result<Vec<NodeReport>> {
    let reply: Reply = serde_json::from_str(&get(node, "/api/status").await?)?;
    Ok(reply.result.nodes)
}

async fn get(node: usize, path: &str) -> anyhow::Result<String> {
    let request = Request::get(format!("http://{}{path}", client_address(node)));
    let send = move || {
        let response = request.header("x-api-key", API_KEY).send(REQUEST_TIMEOUT)?;
        ensure!(response.status.is_success(), "status {}", response.status);
        Ok(response.text()?)
    };
    spawn_blocking(send).await?
}
