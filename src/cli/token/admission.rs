//! Checks whether a node admits a client with a token. A temporary node is started with the client settings of the
//! configuration, and runs the same code as `orbweb serve`. It listens on a free loopback port and has no peers.
use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context as _, bail};
use serde::Deserialize;
use serde_json::{Map, Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::cli::secret::generate_secret;
use crate::node::{Environment, Node, token_verifier};
use orbweb_config::token_key::Algorithm;
use orbweb_config::{Config, SecretString};
use orbweb_gateway::token::{SigningKey, Token, TokenError, TokenVerifier};
use orbweb_protocol::codes::ErrorCode;
use orbweb_runtime::linger;

/// The timeout for the node's reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for stopping the node.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// The claims of a token, re-signed with a temporary key. So they can be checked without the original signing key.
pub(super) struct AdmissionCheck {
    config: Config,
    key: SigningKey,
    claims: Map<String, Value>,
}

/// The part of a node's reply that matters here.
#[derive(Deserialize)]
struct NodeReply {
    #[serde(default)]
    id: u32,
    error: Option<NodeRefusal>,
    push: Option<NodePush>,
}

#[derive(Deserialize)]
struct NodePush {
    disconnect: Option<NodeRefusal>,
}

#[derive(Deserialize)]
struct NodeRefusal {
    code: u32,
    #[serde(alias = "reason")]
    message: String,
    /// Whether the client may retry. If so, the token itself was accepted.
    #[serde(default)]
    temporary: bool,
}

impl fmt::Display for NodeRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        if self.code == ErrorCode::AlreadySubscribed.code() {
            // The client has no other subscription.
            f.write_str(": the server subscribes users to their inbox by itself")?;
        }
        write!(f, " (code {})", self.code)
    }
}

impl AdmissionCheck {
    pub(super) fn new(config: &Config, claims: Map<String, Value>) -> anyhow::Result<Self> {
        let secret = generate_secret()?;
        let key = SigningKey::parse(Algorithm::Hs256, &secret)?;
        Ok(Self { config: isolated_config(config, &secret), key, claims })
    }

    /// Verifies the claims as a node that has the key would.
    pub(super) fn verify(&self, now: u64) -> anyhow::Result<Result<Token, TokenError>> {
        let verifier: TokenVerifier = token_verifier(&self.config)?;
        Ok(verifier.decode(&self.key.sign(None, &self.claims)?, now))
    }

    /// Connects with the token, or subscribes with it if it is a subscription token. Returns the reason if the node
    /// refuses.
    pub(super) fn refusal_reason(&self, token: &Token) -> anyhow::Result<Option<String>> {
        let commands = match token {
            Token::Connect(_) => vec![self.connect_command(&self.claims)?],
            Token::Subscription(claims) => {
                let mut connect_claims = self.claims.clone();
                connect_claims
                    .retain(|name, _| !matches!(&**name, "channel" | "channels" | "subs"));
                connect_claims.entry("sub").or_insert_with(|| "".into());
                // A token with a `client` claim works only on that connection. The claim is removed, so that the others
                // are still checked.
                let mut unbound_claims = self.claims.clone();
                unbound_claims.remove("client");
                let token = self.key.sign(None, &unbound_claims)?;
                let subscribe = json!({ "channel": claims.channel, "token": token });
                vec![
                    self.connect_command(&connect_claims)?,
                    json!({ "id": 2, "subscribe": subscribe }),
                ]
            }
        };
        let runtime = linger::runtime(Duration::ZERO).context("cannot start a node")?;
        runtime.block_on(async {
            let environment = Environment::bind(&self.config)?;
            let address = environment.local_address;
            let node = Node::start(self.config.clone(), environment).await?;
            let response = timeout(REPLY_TIMEOUT, send_commands(address, &commands)).await;
            node.stop(STOP_TIMEOUT).await;
            response.context("a node with this configuration doesn't respond")?
        })
    }

    fn connect_command(&self, claims: &Map<String, Value>) -> anyhow::Result<Value> {
        Ok(json!({ "id": 1, "connect": { "token": self.key.sign(None, claims)? } }))
    }
}

/// Returns a configuration with the same client and channel settings, and a single token key.
fn isolated_config(config: &Config, secret: &str) -> Config {
    let mut isolated = Config {
        listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
        dev: config.dev,
        client_limits: config.client_limits,
        channels: config.channels.clone(),
        client: config.client.clone(),
        token: config.token.clone(),
        ..Config::default()
    };
    isolated.client.shards = 1;
    isolated.client.tls = Default::default();
    isolated.token.hmac_secret = Some(SecretString::new(secret));
    isolated.token.keys.clear();
    isolated.token.jwks_url = None;
    isolated
}

/// Sends commands over HTTP streaming, and reads until the node has replied to the last one or refused one.
async fn send_commands(address: SocketAddr, commands: &[Value]) -> anyhow::Result<Option<String>> {
    let body: Vec<String> = commands.iter().map(Value::to_string).collect();
    let body = body.join("\n");
    let mut stream = TcpStream::connect(address).await?;
    let head = format!(
        "POST /connection/http_stream HTTP/1.1\r\nHost: {address}\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    stream.write_all(format!("{head}{body}").as_bytes()).await?;
    let mut lines = BufReader::new(stream).lines();
    let mut last_line = String::new();
    loop {
        let Some(line) = lines.next_line().await? else {
            bail!("a node with this configuration admits no clients: {last_line}");
        };
        let Ok(message) = serde_json::from_str::<NodeReply>(&line) else {
            // A line of the HTTP response head.
            last_line = line;
            continue;
        };
        let closed = message.push.and_then(|push| push.disconnect);
        if let Some(refusal) = closed.or(message.error).filter(|refusal| !refusal.temporary) {
            return Ok(Some(refusal.to_string()));
        }
        if usize::try_from(message.id).is_ok_and(|id| id == commands.len()) {
            return Ok(None);
        }
    }
}
