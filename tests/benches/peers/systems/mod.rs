//! The systems that are measured: how each is started, and how a client speaks to it.
use std::fmt;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum;

use crate::client_pool::Step;
use crate::process::Server;
use crate::scenario::{Member, Scenario};

mod floor;
mod mosquitto;
mod nats;
mod orbweb;
mod protobuf;
mod pusher;
mod socketio;

use orbweb::Protocol;

/// The script that installs the other systems.
const SETUP: &str = "tests/benches/peers/setup";
/// How often to try a start. Another program may take the ports first.
const START_ATTEMPTS: usize = 3;

/// A system, by name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, ValueEnum)]
pub(crate) enum SystemKind {
    /// The least that any server can cost on this kernel if it writes once for each delivery
    Floor,
    /// The binary of the profile `dist`, or the one that ORBWEB_BINARY names
    Orbweb,
    /// The same, each node on one thread (`client.shards = 1`)
    OrbwebOne,
    /// The same as orbweb, with clients that speak Protobuf
    OrbwebProtobuf,
    /// The same as orbweb, with clients that speak Pusher; only where rooms publish
    OrbwebPusher,
    /// Another version: the binary that ORBWEB_OTHER names
    OrbwebOther,
    /// nats-server
    Nats,
    /// Socket.IO with its Redis adapter, and Redis
    Socketio,
    /// Mosquitto, two brokers with a bridge
    Mosquitto,
}

/// Two nodes that run, and what their clients say.
pub(crate) trait System {
    /// The processes that it consists of.
    fn pids(&self) -> Vec<u32>;
    /// The address at which clients of each node connect.
    fn addresses(&self) -> [SocketAddr; 2];
    /// The messages of a client until it is authenticated and in its room.
    fn handshake(&self, member: &Member) -> Result<Vec<Step>>;
    /// The frame by which a client publishes data to the room or user that it publishes to.
    fn publish_frame(&self, member: &Member, sequence: usize, data: &[u8]) -> Vec<u8>;
    /// Whether a client gets what it publishes itself.
    fn echoes(&self) -> bool {
        true
    }
}

impl SystemKind {
    /// Checks that everything that it needs is here.
    pub(crate) fn check_installed(self) -> Result<()> {
        match self {
            Self::Floor => Ok(()),
            Self::Orbweb | Self::OrbwebOne | Self::OrbwebProtobuf | Self::OrbwebPusher => {
                ensure_exists(&orbweb::binary(), ".ci/dist")
            }
            Self::OrbwebOther => {
                let binary = orbweb::other_binary().context("ORBWEB_OTHER names no binary")?;
                ensure_exists(&binary, "a build of that version")
            }
            Self::Nats => ensure_exists(&nats::binary(), SETUP),
            Self::Socketio => {
                ensure_exists(&socketio::packages(), SETUP)?;
                find_program("node").and(find_program("redis-server")).map(drop)
            }
            Self::Mosquitto => find_program("mosquitto").map(drop),
        }
    }

    /// Whether its clients can do this work.
    pub(crate) fn supports(self, scenario: &Scenario) -> bool {
        self != Self::OrbwebPusher || !scenario.is_one_to_one()
    }

    /// Starts two nodes as the scenario needs them; logs go into the folder.
    pub(crate) fn start(self, directory: &Path, scenario: &Scenario) -> Result<Box<dyn System>> {
        let mut attempts = (0..START_ATTEMPTS).map(|_| -> Result<Box<dyn System>> {
            Ok(match self {
                Self::Floor => Box::new(floor::Floor::start(directory)?),
                Self::Orbweb
                | Self::OrbwebOne
                | Self::OrbwebProtobuf
                | Self::OrbwebPusher
                | Self::OrbwebOther => {
                    let other = (self == Self::OrbwebOther).then(orbweb::other_binary).flatten();
                    let binary = other.unwrap_or_else(orbweb::binary);
                    let shards = u16::from(self == Self::OrbwebOne);
                    let protocol = match self {
                        Self::OrbwebProtobuf => Protocol::Protobuf,
                        Self::OrbwebPusher => Protocol::Pusher,
                        _ => Protocol::Json,
                    };
                    let recipients = scenario.recipients;
                    Box::new(orbweb::Orbweb::start(
                        &binary, directory, recipients, shards, protocol,
                    )?)
                }
                Self::Nats => Box::new(nats::Nats::start(directory)?),
                Self::Socketio => Box::new(socketio::SocketIo::start(directory)?),
                Self::Mosquitto => Box::new(mosquitto::Mosquitto::start(directory)?),
            })
        });
        let first = attempts.next().context("no start is allowed")?;
        first.or_else(|error| attempts.find_map(Result::ok).ok_or(error))
    }
}

impl fmt::Display for SystemKind {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Floor => "floor",
            Self::Orbweb => "orbweb",
            Self::OrbwebOne => "orbweb-one",
            Self::OrbwebProtobuf => "orbweb-protobuf",
            Self::OrbwebPusher => "orbweb-pusher",
            Self::OrbwebOther => "orbweb-other",
            Self::Nats => "nats",
            Self::Socketio => "socketio",
            Self::Mosquitto => "mosquitto",
        })
    }
}

/// The folder into which `setup` installs the other systems.
fn install_dir() -> PathBuf {
    Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("peers")
}

/// This folder of the repository.
fn source_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/benches/peers")
}

fn ensure_exists(path: &Path, command: &str) -> Result<()> {
    ensure!(path.exists(), "{} is missing; it comes by: {command}", path.display());
    Ok(())
}

/// The path of a program of the machine. Debian has some servers in folders that only root's `PATH` names.
fn find_program(name: &str) -> Result<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let directories = std::env::split_paths(&path).chain(["/usr/sbin".into(), "/sbin".into()]);
    let found = directories.map(|directory| directory.join(name)).find(|path| path.is_file());
    found.with_context(|| format!("{name} is missing; it comes by: {SETUP}"))
}

fn pids(servers: &[Server]) -> Vec<u32> {
    servers.iter().map(Server::pid).collect()
}

/// The name of a room, in systems that give it one.
fn room_name(room: usize) -> String {
    format!("room-{room}")
}

/// The first step of every client.
fn upgrade(path: &str, protocol: Option<&str>) -> Step {
    Step { send: crate::frame::upgrade_request(path, protocol).into(), expect: b"HTTP/1.1 101 " }
}

/// A connect token (JWT, HS256) of a user, for an hour.
fn token(user: &str, secret: &str) -> Result<String> {
    let expires_at =
        std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?.as_secs() + 3600;
    let claims = serde_json::json!({"sub": user, "exp": expires_at});
    let key = jsonwebtoken::EncodingKey::from_secret(secret.as_bytes());
    Ok(jsonwebtoken::encode(&jsonwebtoken::Header::default(), &claims, &key)?)
}
