//! A new page that connects with a token, or signs in with Pusher's protocol.
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use orbweb_gateway::socket::memory::MemorySocket;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use crate::checkers::ephemeral::Protocol;
use crate::harness::endpoints::{Endpoints, MemoryEndpoints};
use crate::harness::ephemeral::pusher_signature;
use crate::harness::setup::Setup;
use crate::harness::websocket::{Frame, WebSocketClient};
use crate::harness::{clock, http};
use crate::whole_nodes::Cluster;

const ADDRESS: ([u8; 4], u16) = ([10, 2, 0, 3], 10_000);
/// The time for a failover and several attempts to log in.
const VISIT_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_DELAY: Duration = Duration::from_millis(500);
const GREETING: &str = "welcome";

pub(crate) type Connection = WebSocketClient<MemorySocket>;

/// The token of a Centrifuge client.
pub(crate) enum Token {
    /// The same one at each attempt, with these claims.
    Stored(Value),
    /// The backend issues one for each attempt, by the clock of the visited node.
    Fresh,
}

pub(crate) struct Visitor {
    endpoints: MemoryEndpoints,
    node: usize,
    protocol: Protocol,
    user: String,
    token: Token,
}

impl Visitor {
    pub(crate) fn new(cluster: &Cluster, node: usize, protocol: Protocol, user: String) -> Self {
        let token = Token::Stored(json!({ "sub": user }));
        Self { endpoints: cluster.endpoints.clone(), node, protocol, user, token }
    }

    pub(crate) fn with_token(self, token: Token) -> Self {
        Self { token, ..self }
    }

    pub(crate) async fn expect_refusal(self) -> anyhow::Result<()> {
        ensure!(
            self.log_in().await.is_none(),
            "I29: a revoked user got in with {:?} on node {}",
            self.protocol,
            self.node
        );
        Ok(())
    }

    /// Logs in. The backend then publishes a message that isn't stored, so that no replay can make up for it.
    pub(crate) async fn expect_message(self, backend_node: usize) -> anyhow::Result<()> {
        let visit = async {
            let mut connection = loop {
                if let Some(connection) = self.log_in().await {
                    break connection;
                }
                sleep(RETRY_DELAY).await;
            };

            let params = json!({ "channel": format!("#{}", self.user), "data": GREETING, "skip_history": true });
            while http::post(&self.endpoints, backend_node, "/api/publish", &params.to_string())
                .await
                .is_err()
            {
                sleep(RETRY_DELAY).await;
            }
            while !read_text(&mut connection).await?.contains(GREETING) {}
            Some(())
        };
        let received = timeout(VISIT_TIMEOUT, visit).await.ok().flatten();
        received
            .with_context(|| format!("I29: {} got no message with {:?}", self.user, self.protocol))
    }

    /// Returns the connection if the node confirms the user.
    pub(crate) async fn log_in(&self) -> Option<Connection> {
        let (socket, _severed) =
            self.endpoints.dial(self.node, SocketAddr::from(ADDRESS)).await.ok()?;
        if self.protocol == Protocol::Pusher {
            return self.sign_in(socket).await;
        }

        let mut connection = WebSocketClient::handshake(socket).await.ok()?;
        let claims = match &self.token {
            Token::Stored(claims) => claims.clone(),
            Token::Fresh => {
                json!({ "sub": self.user, "iat": (clock::clocks(self.node).wall)().as_secs() })
            }
        };
        let connect = json!({ "id": 1, "connect": { "token": Setup::sign(&claims) } });
        connection.send(connect.to_string()).await.ok()?;
        read_text(&mut connection).await?.contains("\"connect\"").then_some(connection)
    }

    async fn sign_in(&self, socket: MemorySocket) -> Option<Connection> {
        let mut connection =
            WebSocketClient::handshake_at("/app/key?protocol=7", socket).await.ok()?;
        let established: Value = serde_json::from_str(&read_text(&mut connection).await?).ok()?;
        let established: Value = serde_json::from_str(established["data"].as_str()?).ok()?;

        let user_data = json!({ "id": self.user }).to_string();
        let signature =
            pusher_signature(&format!("{}::user::{user_data}", established["socket_id"].as_str()?));
        let data = json!({ "auth": format!("key:{signature}"), "user_data": user_data });
        connection
            .send(json!({ "event": "pusher:signin", "data": data }).to_string())
            .await
            .ok()?;
        read_text(&mut connection).await?.contains("pusher:signin_success").then_some(connection)
    }
}

async fn read_text(connection: &mut Connection) -> Option<String> {
    if let Frame::Text(text) = connection.read().await { Some(text) } else { None }
}
