//! Orbweb: nodes with the default number of threads or one each. Channels with history have two replicas.
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use orbweb_runtime::http_client::Request;
use rustls::ClientConfig;
use serde_json::Value;

use super::centrifuge::{CentrifugeClients, command_id};
use super::protobuf::command;
use super::pusher;
use super::{Step, System, free_addresses, install_dir, pids, token, upgrade};
use crate::frame::{Opcode, client_frame};
use crate::ports;
use crate::process::Server;
use crate::scenario::{Member, Recipients, Scenario, Servers};
use crate::tls::{self, Certificate};

const TOKEN_SECRET: &str = "the secret of tokens that open nothing but a benchmark";
const API_KEY: &str = "the-key-of-a-benchmark";
const SLOTS: u64 = 16_384;
/// The size of each value in the scenario `data`.
const VALUE_BYTES: usize = 100;
/// How many values are written at once.
const PIPELINE_LEN: usize = 64;
/// The ping interval is longer than a run, because the load generator doesn't respond to any system's pings.
const CONFIG: &str = r#"
copies = 2
[client]
ping_interval = "10m"
shards = SHARDS
[token]
hmac_secret = "the secret of tokens that open nothing but a benchmark"
[api]
keys = ["the-key-of-a-benchmark"]
[channels]
allow_subscribe = true
allow_publish = true
ROOMS
[inbox]
allow_publish = true
"#;
/// Settings that give rooms the same history as inboxes.
const HISTORY_SETTINGS: &str = "history_size = 100\nhistory_ttl = \"2m\"\nrecovery = true\n";
/// Settings of inboxes without history.
const NO_HISTORY_SETTINGS: &str = "history_size = 0\nhistory_ttl = \"0s\"\nrecovery = false\n";

/// The protocol of the clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Protocol {
    Json,
    Protobuf,
    Pusher,
}

pub(super) struct Orbweb {
    servers: Vec<Server>,
    addresses: Vec<SocketAddr>,
    tls: Option<Arc<ClientConfig>>,
    clients: CentrifugeClients,
    recipients: Recipients,
    protocol: Protocol,
}

/// The binary that is measured.
pub(super) fn binary() -> PathBuf {
    path_from_env("ORBWEB_BINARY")
        .unwrap_or_else(|| install_dir().with_file_name("dist").join("orbweb"))
}

/// The other binary that is measured, if `ORBWEB_OTHER` is set.
pub(super) fn other_binary() -> Option<PathBuf> {
    path_from_env("ORBWEB_OTHER")
}

/// Reads a path from an environment variable.
fn path_from_env(variable: &str) -> Option<PathBuf> {
    let path = PathBuf::from(std::env::var_os(variable)?);
    // The path must be absolute, because nodes run in their own working directory.
    Some(std::path::absolute(&path).unwrap_or(path))
}

impl Orbweb {
    /// Starts the nodes, each with `shards` threads for connections. With 0, the nodes choose the number.
    pub(super) fn start(
        binary: &Path,
        directory: &Path,
        scenario: &Scenario,
        shards: u16,
        protocol: Protocol,
    ) -> Result<Self> {
        let (recipients, Servers { nodes, tls, keys }) = (scenario.recipients, scenario.servers);
        let config = directory.join("orbweb.toml");
        let (rooms, inboxes) = match recipients {
            Recipients::Rooms { history: true, .. } => (HISTORY_SETTINGS, ""),
            Recipients::User { history: false } => ("", NO_HISTORY_SETTINGS),
            Recipients::Rooms { .. } | Recipients::User { .. } => ("", ""),
        };
        let text = CONFIG.replace("SHARDS", &shards.to_string()).replace("ROOMS\n", rooms);
        let app = if protocol == Protocol::Pusher { pusher::CONFIG } else { "" };
        std::fs::write(&config, format!("{text}{inboxes}{app}"))?;
        let secret = directory.join("secret");
        std::fs::write(
            &secret,
            format!("{:032x}{:032x}", rand::random::<u128>(), rand::random::<u128>()),
        )?;
        let (addresses, mesh) = (free_addresses(nodes)?, free_addresses(nodes)?);
        // The status needs a listener without TLS.
        let admin = if tls { free_addresses(nodes)? } else { addresses.clone() };
        let (certificate, redis) =
            (tls.then(|| Certificate::create(directory)).transpose()?, ports::free()?);
        let mut servers = Vec::new();
        for index in 0..nodes {
            let mut args = vec![
                "serve".to_owned(),
                format!("--name=n{index}"),
                format!("--listen={}", addresses[index]),
                format!("--mesh-listen={}", mesh[index]),
                format!("--config={}", config.display()),
                format!("--secret-file={}", secret.display()),
            ];
            args.extend((index > 0).then(|| format!("--join={}", mesh[0])));
            args.extend((index == 0 && keys > 0).then(|| format!("--set=redis.listen={redis}")));
            if let Some(Certificate { cert, key }) = &certificate {
                args.push(format!("--set=admin_listen={}", admin[index]));
                args.push(format!("--set=client.tls.cert={}", cert.display()));
                args.push(format!("--set=client.tls.key={}", key.display()));
            }
            let mut server = Server::start(directory, &format!("orbweb-{index}"), binary, args)?;
            server.wait_until_listening(addresses[index])?;
            servers.push(server);
        }
        for (server, address) in servers.iter_mut().zip(admin) {
            server.wait_until("in a fully replicated cluster", || {
                is_cluster_ready(address, nodes).unwrap_or(false)
            })?;
        }
        if keys > 0 {
            store_values(redis, keys).context("cannot store the values")?;
        }
        let tls = certificate.map(|it| tls::client_config(&it.cert)).transpose()?;
        let channel_prefix = if scenario.is_one_to_one() { "#u" } else { "room-" };
        let clients = CentrifugeClients { token_secret: TOKEN_SECRET.to_owned(), channel_prefix };
        Ok(Self { servers, addresses, tls, clients, recipients, protocol })
    }
}

/// Writes this many values through a Redis port.
fn store_values(redis: SocketAddr, count: u32) -> Result<()> {
    let mut socket = TcpStream::connect(redis)?;
    socket.set_read_timeout(Some(Duration::from_secs(30)))?;
    let mut replies = BufReader::new(socket.try_clone()?).lines();
    let (keys, value) = (Vec::from_iter(0..count), "x".repeat(VALUE_BYTES));
    for keys in keys.chunks(PIPELINE_LEN) {
        let commands: Vec<_> =
            keys.iter().map(|key| format!("SET key:{key} {value}\r\n")).collect();
        socket.write_all(commands.concat().as_bytes())?;
        for _ in keys {
            let reply = replies.next().context("the node closed the connection")??;
            ensure!(reply == "+OK", "the node replied '{reply}'");
        }
    }
    Ok(())
}

/// Whether this node sees this many nodes, and all slots are owned and fully replicated.
fn is_cluster_ready(address: SocketAddr, size: usize) -> Result<bool> {
    let request = Request::get(format!("http://{address}/api/status")).header("x-api-key", API_KEY);
    let status: Value = serde_json::from_str(&request.send(Duration::from_secs(10))?.text()?)?;
    let nodes = status["result"]["nodes"].as_array().context("no nodes")?;
    let sum = |field: &str| nodes.iter().filter_map(|node| node[field].as_u64()).sum::<u64>();
    let up = nodes.iter().filter(|node| node["state"] == "up" && node["serving"] == "full");
    Ok(up.count() == size
        && sum("slots_owned") == SLOTS
        && sum("slots_claiming") == 0
        && sum("slots_under_replicated") == 0)
}

impl System for Orbweb {
    fn pids(&self) -> Vec<u32> {
        pids(&self.servers)
    }

    fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    fn tls(&self) -> Option<Arc<ClientConfig>> {
        self.tls.clone()
    }

    fn handshake(&self, member: &Member) -> Result<Vec<Step>> {
        if self.protocol == Protocol::Pusher {
            return Ok(pusher::handshake(member));
        }
        let mut steps = if self.protocol == Protocol::Protobuf {
            let token = token(&member.user, TOKEN_SECRET)?;
            let channel = self.clients.channel(member.room);
            let step = |send: Vec<u8>, expect| Step {
                send: client_frame(Opcode::Binary, &send).into(),
                expect,
            };
            vec![
                upgrade("/connection/websocket", Some("centrifuge-protobuf")),
                // A reply starts with the command ID and the field tag of the result.
                step(command(1, 4, &[(1, token.as_bytes())]), b"\x08\x01\x2a"),
                step(command(2, 5, &[(1, channel.as_bytes())]), b"\x08\x02\x32"),
            ]
        } else {
            self.clients.handshake(member, None)?
        };
        if matches!(self.recipients, Recipients::User { .. }) {
            // The server subscribes each client to its user's inbox.
            steps.pop();
        }
        Ok(steps)
    }

    fn publish_frame(&self, member: &Member, sequence: usize, data: &[u8]) -> Vec<u8> {
        match self.protocol {
            Protocol::Json => self.clients.publish_frame(member, sequence, data),
            Protocol::Protobuf => {
                let channel = self.clients.channel(member.target_room);
                let fields = [(1, channel.as_bytes()), (2, data)];
                client_frame(Opcode::Binary, &command(command_id(sequence), 7, &fields))
            }
            Protocol::Pusher => pusher::publish_frame(member, data),
        }
    }

    fn echoes(&self) -> bool {
        self.protocol != Protocol::Pusher
    }

    fn centrifuge(&self) -> Option<&CentrifugeClients> {
        (self.protocol == Protocol::Json).then_some(&self.clients)
    }
}
