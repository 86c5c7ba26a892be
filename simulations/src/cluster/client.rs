//! A virtual client. It speaks the client protocol to any node that lets it in, publishes at its pace, keeps
//! its positions as the SDKs do, and comes back with them when a connection ends.
mod connection;
mod replies;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use orbweb::protocol::channel::Channel;
use orbweb::protocol::ids::Position;
use rand::Rng;
use rand::rngs::StdRng;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::endpoints::Endpoints;
use super::history;
use super::trace::Trace;
use super::websocket::WebSocketClient;
use connection::Connection;

/// The time between two attempts to connect, as SDKs do at first; also if there is no node to connect to.
const RECONNECT_MS: (u64, u64) = (100, 1_000);

/// How long SDKs wait for a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The work of clients beside listening.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Activity {
    Publish,
    Idle,
    /// They ask for presence in their channels and for their attributes, once for each number.
    Query(u64),
}

/// The SDK that a client behaves like. JavaScript's learns new epochs from publications; others subscribe
/// again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Sdk {
    JavaScript,
    Other,
}

/// See the module.
pub(crate) struct Client<D> {
    pub(crate) number: history::ClientId,
    pub(crate) sdk: Sdk,
    /// The token that proves which user it belongs to.
    pub(crate) token: Option<String>,
    pub(crate) channels: Vec<Channel>,
    /// The node to which it connects first.
    pub(crate) first_node: Option<usize>,
    /// The average time between two publications.
    pub(crate) publish_interval: Duration,
    /// Bytes added to the payload of each publication.
    pub(crate) padding: usize,
    /// Whether it also sets an attribute of its user.
    pub(crate) sets_attribute: bool,
    pub(crate) endpoints: D,
    pub(crate) activity: watch::Receiver<Activity>,
    /// The clients that neither read nor send for now.
    pub(crate) stalled_clients: watch::Receiver<BTreeSet<history::ClientId>>,
    /// The nodes that stand still: nothing comes from them.
    pub(crate) paused_nodes: watch::Receiver<BTreeSet<usize>>,
    pub(crate) history: history::SharedHistory,
    pub(crate) trace: Trace,
    pub(crate) rng: StdRng,
    /// Its position in each channel that it has ever subscribed to.
    pub(crate) positions: BTreeMap<Channel, Position>,
}

impl<D: Endpoints> Client<D> {
    /// Runs until its task is dropped.
    pub(crate) async fn run(mut self) {
        for number in 0.. {
            let preferred = self.first_node.filter(|_| number == 0);
            if let Some(node) = self.endpoints.choose(preferred, &mut self.rng) {
                let reason = self.connect(node, number).await;
                self.trace.log(format_args!("client {} left node {node}: {reason}", self.number));
            }
            let (min, max) = RECONNECT_MS;
            sleep(Duration::from_millis(self.rng.random_range(min..=max))).await;
        }
    }

    /// One connection, from its beginning to its end. Returns why it ended.
    async fn connect(&mut self, node: usize, number: u32) -> String {
        let from = SocketAddr::from(([10, 1, 0, self.number as u8], 10_000 + number as u16));
        let (socket, severed) = match self.endpoints.dial(node, from).await {
            Ok(dialled) => dialled,
            Err(error) => return format!("{error}"),
        };
        let handshake = tokio::select! {
            biased;
            () = severed.cancelled() => return "it was cut off".to_owned(),
            handshake = timeout(CONNECT_TIMEOUT, Self::handshake(socket, node, self.paused_nodes.clone())) => handshake,
        };
        let Ok(handshake) = handshake else { return "no handshake in time".to_owned() };
        match handshake {
            Ok(websocket) => Connection::new(self, websocket, (node, number)).run(severed).await,
            Err(error) => format!("{error:#}"),
        }
    }

    /// The handshake. It waits while the node stands still.
    async fn handshake(
        socket: D::Socket,
        node: usize,
        mut paused: watch::Receiver<BTreeSet<usize>>,
    ) -> anyhow::Result<WebSocketClient<D::Socket>> {
        paused.wait_for(|paused| !paused.contains(&node)).await?;
        WebSocketClient::handshake(socket).await
    }
}
