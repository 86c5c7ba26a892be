//! A TCP load balancer without session affinity, for the real SDKs. It forwards each connection to a random running
//! node.
use std::net::SocketAddr;

use anyhow::Context as _;
use rand::rngs::StdRng;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::spawn_local;

use super::endpoints::TcpEndpoints;
use super::hosts::own_address;
use crate::harness::endpoints::Endpoints as _;

/// Binds a port, and accepts connections until the run ends.
pub(super) async fn start(endpoints: TcpEndpoints, rng: StdRng) -> anyhow::Result<SocketAddr> {
    let listener =
        TcpListener::bind((own_address(), 0)).await.context("failed to bind the load balancer")?;
    let address = listener.local_addr()?;
    spawn_local(accept(listener, endpoints, rng));
    Ok(address)
}

async fn accept(listener: TcpListener, endpoints: TcpEndpoints, mut rng: StdRng) {
    while let Ok((client, from)) = listener.accept().await {
        let Some(node) = endpoints.choose(None, &mut rng) else { continue };
        let endpoints = endpoints.clone();
        spawn_local(async move { forward(client, endpoints, node, from).await });
    }
}

/// Forwards data until one side closes the connection or it is severed. Neither side learns the reason.
async fn forward(mut client: TcpStream, endpoints: TcpEndpoints, node: usize, from: SocketAddr) {
    let Ok((mut server, severed)) = endpoints.dial(node, from).await else { return };
    let transfer = copy_bidirectional(&mut client, &mut server);
    let _result = severed.run_until_cancelled(transfer).await;
}
