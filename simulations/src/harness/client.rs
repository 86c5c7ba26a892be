//! A virtual client. It connects to any available node and publishes at a steady rate. Like the SDKs, it tracks its
//! stream positions and recovers from them after a reconnect.
mod connection;
pub(crate) mod replies;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::Position;
use rand::Rng;
use rand::rngs::StdRng;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::endpoints::Endpoints;
use super::history;
use super::trace::Trace;
use super::websocket::WebSocketClient;
use connection::Connection;

/// The delay between connection attempts, like the initial backoff of the SDKs. It also applies if no node is
/// available.
const RECONNECT_MS: (u64, u64) = (100, 1_000);

/// The connect timeout of the SDKs.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The actions of clients besides receiving publications.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Activity {
    Publish,
    Idle,
    /// Query the presence of their channels and their attributes, once for each round number.
    Query(u64),
}

/// The SDK that a client imitates. The JavaScript SDK learns new epochs from publications; the others resubscribe.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Sdk {
    JavaScript,
    Other,
}

/// A virtual client that reaches the nodes through `D`.
pub(crate) struct Client<D> {
    pub(crate) number: history::ClientId,
    pub(crate) sdk: Sdk,
    /// The connection token that authenticates its user.
    pub(crate) token: Option<String>,
    pub(crate) channels: Vec<Channel>,
    /// The node to which it connects first.
    pub(crate) first_node: Option<usize>,
    /// The mean interval between publications.
    pub(crate) publish_interval: Duration,
    /// Bytes added to the payload of each publication.
    pub(crate) padding: usize,
    /// Whether it also sets an attribute of its user.
    pub(crate) sets_attribute: bool,
    /// Whether it keeps the members of its channels, as pages do: it reads the presence once, and applies the events.
    pub(crate) keeps_member_lists: bool,
    pub(crate) endpoints: D,
    pub(crate) activity: watch::Receiver<Activity>,
    /// The clients that currently neither read nor send.
    pub(crate) stalled_clients: watch::Receiver<BTreeSet<history::ClientId>>,
    /// The paused nodes. A client reads nothing from them.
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
                self.history
                    .borrow_mut()
                    .member_lists
                    .retain(|(client, _), _| *client != self.number);
                self.trace.log(format_args!(
                    "client {} disconnected from node {node}: {reason}",
                    self.number
                ));
            }
            let (min, max) = RECONNECT_MS;
            sleep(Duration::from_millis(self.rng.random_range(min..=max))).await;
        }
    }

    /// Runs one connection until it closes. Returns the close reason.
    async fn connect(&mut self, node: usize, number: u32) -> String {
        let from = SocketAddr::from(([10, 1, 0, self.number as u8], 10_000 + number as u16));
        let (socket, severed) = match self.endpoints.dial(node, from).await {
            Ok(dialled) => dialled,
            Err(error) => return format!("{error}"),
        };
        let handshake = tokio::select! {
            biased;
            () = severed.cancelled() => return "the connection was severed".to_owned(),
            handshake = timeout(CONNECT_TIMEOUT, Self::handshake(socket, node, self.paused_nodes.clone())) => handshake,
        };
        let Ok(handshake) = handshake else { return "the handshake timed out".to_owned() };
        match handshake {
            Ok(websocket) => Connection::new(self, websocket, node, number).run(severed).await,
            Err(error) => format!("{error:#}"),
        }
    }

    /// Performs the WebSocket handshake. Waits while the node is paused.
    async fn handshake(
        socket: D::Socket,
        node: usize,
        mut paused: watch::Receiver<BTreeSet<usize>>,
    ) -> anyhow::Result<WebSocketClient<D::Socket>> {
        paused.wait_for(|paused| !paused.contains(&node)).await?;
        WebSocketClient::handshake(socket).await
    }
}
