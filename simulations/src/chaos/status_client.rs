//! Queries the readiness and status of nodes over HTTP, as an operator would.
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Context as _;
use orbweb_api::{ClusterStatus, NodeReport};
use serde::Deserialize;
use tokio::task::spawn_blocking;
use ureq::Agent;

use super::hosts::client_address;
use super::setup::API_KEY;

/// How long a node may take to respond. It queries all its peers for the response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// An HTTP client for `/readyz` and `/api/status`.
#[derive(Clone)]
pub(super) struct StatusClient(Agent);

#[derive(Deserialize)]
struct Reply {
    result: ClusterStatus,
}

impl StatusClient {
    pub(super) fn new() -> Self {
        let config = Agent::config_builder()
            .timeout_global(Some(REQUEST_TIMEOUT))
            // A pooled connection to a killed node would never get a response.
            .max_idle_connections(0)
            .build();
        Self(config.new_agent())
    }

    /// Succeeds if the node is ready for clients.
    pub(super) async fn ready(&self, node: usize) -> anyhow::Result<()> {
        let (agent, url) = (self.0.clone(), url(client_address(node), "/readyz"));
        spawn_blocking(move || agent.get(url).call().map(drop)).await?.context("not ready")
    }

    /// Fetches a node's reports on itself and on all peers that it knows.
    pub(super) async fn status(&self, node: usize) -> anyhow::Result<Vec<NodeReport>> {
        let (agent, url) = (self.0.clone(), url(client_address(node), "/api/status"));
        let request = move || -> anyhow::Result<Reply> {
            let mut response = agent.get(url).header("X-API-Key", API_KEY).call()?;
            Ok(response.body_mut().read_json()?)
        };
        Ok(spawn_blocking(request).await??.result.nodes)
    }
}

fn url(address: SocketAddr, path: &str) -> String {
    format!("http://{address}{path}")
}
