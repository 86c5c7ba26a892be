//! Orbweb: two nodes with the default number of threads or one each. Channels with history have two replicas.
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result};
use orbweb_runtime::http_client::Request;
use serde_json::{Value, json};

use super::protobuf::command;
use super::pusher;
use super::{Step, System, install_dir, pids, room_name, token, upgrade};
use crate::frame::{Opcode, client_frame};
use crate::ports;
use crate::process::Server;
use crate::scenario::{Member, Recipients};

const TOKEN_SECRET: &str = "the secret of tokens that open nothing but a benchmark";
const API_KEY: &str = "the-key-of-a-benchmark";
const SLOTS: u64 = 16_384;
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
    servers: [Server; 2],
    addresses: [SocketAddr; 2],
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
    /// Starts two nodes, each with `shards` threads for connections. With 0, the nodes choose the number.
    pub(super) fn start(
        binary: &Path,
        directory: &Path,
        recipients: Recipients,
        shards: u16,
        protocol: Protocol,
    ) -> Result<Self> {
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
        let addresses = [ports::free()?, ports::free()?];
        let mesh = [ports::free()?, ports::free()?];
        let node = |index: usize, join: Option<SocketAddr>| {
            let mut args = vec!["serve".to_owned()];
            for (flag, value) in [
                ("--name", format!("n{index}")),
                ("--listen", addresses[index].to_string()),
                ("--mesh-listen", mesh[index].to_string()),
                ("--config", config.display().to_string()),
                ("--secret-file", secret.display().to_string()),
            ] {
                args.extend([flag.to_owned(), value]);
            }
            args.extend(join.map(|seed| format!("--join={seed}")));
            Server::start(directory, &format!("orbweb-{index}"), binary, args)
        };
        let mut first = node(0, None)?;
        first.wait_until_listening(addresses[0])?;
        let mut second = node(1, Some(mesh[0]))?;
        second.wait_until_listening(addresses[1])?;
        for (server, address) in [(&mut first, addresses[0]), (&mut second, addresses[1])] {
            server.wait_until("in a fully replicated cluster", || {
                is_cluster_ready(address).unwrap_or(false)
            })?;
        }
        Ok(Self { servers: [first, second], addresses, recipients, protocol })
    }
}

/// Whether this node sees two nodes, and all slots are owned and fully replicated.
fn is_cluster_ready(address: SocketAddr) -> Result<bool> {
    let request = Request::get(format!("http://{address}/api/status")).header("x-api-key", API_KEY);
    let status: Value = serde_json::from_str(&request.send(Duration::from_secs(10))?.text()?)?;
    let nodes = status["result"]["nodes"].as_array().context("no nodes")?;
    let sum = |field: &str| nodes.iter().filter_map(|node| node[field].as_u64()).sum::<u64>();
    let up = nodes.iter().filter(|node| node["state"] == "up" && node["serving"] == "full");
    Ok(up.count() == 2
        && sum("slots_owned") == SLOTS
        && sum("slots_claiming") == 0
        && sum("slots_under_replicated") == 0)
}

impl Orbweb {
    fn channel(&self, room: usize) -> String {
        match self.recipients {
            Recipients::Rooms { .. } => room_name(room),
            Recipients::User { .. } => format!("#u{room}"),
        }
    }
}

impl System for Orbweb {
    fn pids(&self) -> Vec<u32> {
        pids(&self.servers)
    }

    fn addresses(&self) -> [SocketAddr; 2] {
        self.addresses
    }

    fn handshake(&self, member: &Member) -> Result<Vec<Step>> {
        if self.protocol == Protocol::Pusher {
            return Ok(pusher::handshake(member));
        }
        let (token, channel) = (token(&member.user, TOKEN_SECRET)?, self.channel(member.room));
        let mut steps = if self.protocol == Protocol::Protobuf {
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
            let step = |message: Value, expect| Step {
                send: client_frame(Opcode::Text, message.to_string().as_bytes()).into(),
                expect,
            };
            vec![
                upgrade("/connection/websocket", None),
                step(json!({"id": 1, "connect": {"token": token}}), b"\"connect\":{"),
                step(json!({"id": 2, "subscribe": {"channel": channel}}), b"\"subscribe\":{"),
            ]
        };
        if matches!(self.recipients, Recipients::User { .. }) {
            // The server subscribes each client to its user's inbox.
            steps.pop();
        }
        Ok(steps)
    }

    fn publish_frame(&self, member: &Member, sequence: usize, data: &[u8]) -> Vec<u8> {
        if self.protocol == Protocol::Pusher {
            return pusher::publish_frame(member, data);
        }
        // Above the IDs that the handshake uses.
        let id = sequence + 3;
        let channel = self.channel(member.target_room);
        if self.protocol == Protocol::Protobuf {
            let fields = [(1, channel.as_bytes()), (2, data)];
            return client_frame(Opcode::Binary, &command(id, 7, &fields));
        }
        let prefix = format!(r#"{{"id":{id},"publish":{{"channel":"{channel}","data":"#);
        client_frame(Opcode::Text, &[prefix.as_bytes(), data, b"}}"].concat())
    }

    fn echoes(&self) -> bool {
        self.protocol != Protocol::Pusher
    }
}
