//! The measured systems: how to start each one, and the protocol that its clients speak.
use std::fmt;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum;
use rustls::ClientConfig;

use crate::client_pool::Step;
use crate::options::Options;
use crate::process::Server;
use crate::scenario::{Member, Scenario, Servers, Workload};

pub(crate) mod centrifuge;
mod external;
mod floor;
mod mosquitto;
mod nats;
mod orbweb;
mod protobuf;
mod pusher;
mod socketio;

use centrifuge::CentrifugeClients;
use orbweb::Protocol;

/// The script that installs the other systems.
const SETUP: &str = "tests/bench/peers/setup";
/// How many times to try starting a system. Another program may take the ports first.
const START_ATTEMPTS: usize = 3;

/// A system, by name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, ValueEnum)]
pub(crate) enum SystemKind {
    /// Baseline: the minimum cost on this kernel for a server that writes once per delivery
    Floor,
    /// The binary of the `dist` profile, or the one that ORBWEB_BINARY names
    Orbweb,
    /// The same, each node on one thread (`client.shards = 1`)
    OrbwebOne,
    /// The same as orbweb, with clients that speak Protobuf
    OrbwebProtobuf,
    /// The same as orbweb, with clients that speak Pusher; only in scenarios with rooms
    OrbwebPusher,
    /// Another version: the binary that ORBWEB_OTHER names
    OrbwebOther,
    /// nats-server
    Nats,
    /// Socket.IO with its Redis adapter, and Redis
    Socketio,
    /// Mosquitto, two brokers with a bridge
    Mosquitto,
    /// Running servers that speak Centrifuge's protocol, such as Centrifugo; see --address
    Centrifuge,
}

/// A running system and its client protocol.
pub(crate) trait System {
    /// The IDs of its processes.
    fn pids(&self) -> Vec<u32>;
    /// The address at which clients of each node connect.
    fn addresses(&self) -> &[SocketAddr];
    /// The configuration of its clients, if they use TLS.
    fn tls(&self) -> Option<Arc<ClientConfig>> {
        None
    }
    /// The steps by which a client authenticates and joins its room.
    fn handshake(&self, member: &Member) -> Result<Vec<Step>>;
    /// Encodes the frame that publishes `data` to the member's target room or user.
    fn publish_frame(&self, member: &Member, sequence: usize, data: &[u8]) -> Vec<u8>;
    /// Whether a client receives its own publications.
    fn echoes(&self) -> bool {
        true
    }
    /// Its clients, if they speak Centrifuge's protocol in JSON, and so can recover publications.
    fn centrifuge(&self) -> Option<&CentrifugeClients> {
        None
    }
}

impl SystemKind {
    /// Checks that the required programs are installed, or running.
    pub(crate) fn check_installed(self, options: &Options) -> Result<()> {
        match self {
            Self::Floor => Ok(()),
            Self::Orbweb | Self::OrbwebOne | Self::OrbwebProtobuf | Self::OrbwebPusher => {
                ensure_exists(&orbweb::binary(), ".ci/release/dist")
            }
            Self::OrbwebOther => {
                let binary = orbweb::other_binary()
                    .context("ORBWEB_OTHER isn't set; set it to the path of a binary")?;
                ensure_exists(&binary, "a build of that version")
            }
            Self::Nats => ensure_exists(&nats::binary(), SETUP),
            Self::Socketio => {
                ensure_exists(&socketio::packages(), SETUP)?;
                find_program("node").and(find_program("redis-server")).map(drop)
            }
            Self::Mosquitto => find_program("mosquitto").map(drop),
            Self::Centrifuge => external::check(&options.external),
        }
    }

    /// Whether the system and its clients can run this scenario.
    pub(crate) fn supports(self, scenario: &Scenario, options: &Options) -> bool {
        let recovers = matches!(scenario.workload, Workload::Storm);
        match self {
            Self::Orbweb | Self::OrbwebOne | Self::OrbwebOther => true,
            Self::OrbwebProtobuf => !recovers,
            Self::OrbwebPusher => !recovers && !scenario.is_one_to_one(),
            Self::Nats => !recovers && scenario.servers.keys == 0,
            Self::Floor | Self::Socketio | Self::Mosquitto => {
                !recovers && scenario.servers == Servers::BASIC
            }
            Self::Centrifuge => external::supports(scenario, &options.external),
        }
    }

    /// Starts the nodes of the scenario. They write their logs to the directory.
    pub(crate) fn start(
        self,
        directory: &Path,
        scenario: &Scenario,
        options: &Options,
    ) -> Result<Box<dyn System>> {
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
                    Box::new(orbweb::Orbweb::start(&binary, directory, scenario, shards, protocol)?)
                }
                Self::Nats => Box::new(nats::Nats::start(directory, scenario.servers)?),
                Self::Socketio => Box::new(socketio::SocketIo::start(directory)?),
                Self::Mosquitto => Box::new(mosquitto::Mosquitto::start(directory)?),
                Self::Centrifuge => Box::new(external::External::new(scenario, &options.external)?),
            })
        });
        let first = attempts.next().context("the number of start attempts is 0")?;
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
            Self::Centrifuge => "centrifuge",
        })
    }
}

/// The directory into which `setup` installs the other systems.
fn install_dir() -> PathBuf {
    Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("peers")
}

/// The source directory of this benchmark.
fn source_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/bench/peers")
}

fn ensure_exists(path: &Path, command: &str) -> Result<()> {
    ensure!(path.exists(), "{} is missing; get it with: {command}", path.display());
    Ok(())
}

/// Finds a program in `PATH` or an `sbin` directory. Debian installs some servers outside a normal user's `PATH`.
fn find_program(name: &str) -> Result<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let directories = std::env::split_paths(&path).chain(["/usr/sbin".into(), "/sbin".into()]);
    let found = directories.map(|directory| directory.join(name)).find(|path| path.is_file());
    found.with_context(|| format!("{name} is missing; install it with: {SETUP}"))
}

/// Returns this many free addresses.
fn free_addresses(count: usize) -> Result<Vec<SocketAddr>> {
    (0..count).map(|_| crate::ports::free()).collect()
}

fn pids(servers: &[Server]) -> Vec<u32> {
    servers.iter().map(Server::pid).collect()
}

/// The name of a room, for systems that name rooms.
fn room_name(room: usize) -> String {
    format!("room-{room}")
}

/// The WebSocket upgrade, which is the first step of every handshake.
fn upgrade(path: &str, protocol: Option<&str>) -> Step {
    Step { send: crate::frame::upgrade_request(path, protocol).into(), expect: b"HTTP/1.1 101 " }
}

/// Signs a connection token (JWT, HS256) for a user, valid for an hour.
fn token(user: &str, secret: &str) -> Result<String> {
    let expires_at =
        std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?.as_secs() + 3600;
    let claims = serde_json::json!({"sub": user, "exp": expires_at});
    Ok(orbweb_testing::jwt::hs256(secret.as_bytes(), &claims))
}
