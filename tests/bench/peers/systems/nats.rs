//! nats-server: a cluster, each node with its WebSocket listener.
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Result;
use rustls::ClientConfig;

use super::{Step, System, free_addresses, install_dir, pids, room_name, upgrade};
use crate::frame::{Opcode, client_frame};
use crate::ports;
use crate::process::Server;
use crate::scenario::{Member, Servers};
use crate::tls::{self, Certificate};

const USER: &str = "bench";
const PASSWORD: &str = "a password that opens nothing but a benchmark";

pub(super) struct Nats {
    servers: Vec<Server>,
    addresses: Vec<SocketAddr>,
    tls: Option<Arc<ClientConfig>>,
}

pub(super) fn binary() -> PathBuf {
    install_dir().join("venv/bin/nats-server")
}

impl Nats {
    pub(super) fn start(directory: &Path, setup: Servers) -> Result<Self> {
        let (addresses, routes) = (free_addresses(setup.nodes)?, free_addresses(setup.nodes)?);
        let certificate = setup.tls.then(|| Certificate::create(directory)).transpose()?;
        let tls_setting = match &certificate {
            Some(Certificate { cert, key }) => {
                format!("tls {{ cert_file: {cert:?}, key_file: {key:?} }}")
            }
            None => "no_tls: true".to_owned(),
        };
        let node = |index: usize| -> Result<Server> {
            let others = routes.iter().filter(|route| **route != routes[index]);
            let others: Vec<_> = others.map(|route| format!("nats://{route}")).collect();
            let config = format!(
                "server_name: n{index}\n\
                 listen: \"{}\"\n\
                 authorization {{ user: {USER}, password: \"{PASSWORD}\" }}\n\
                 websocket {{ listen: \"{}\", {tls_setting} }}\n\
                 cluster {{ name: bench, listen: \"{}\", routes: {others:?} }}\n\
                 ping_interval: \"10m\"\n",
                ports::free()?,
                addresses[index],
                routes[index],
            );
            let path = directory.join(format!("nats-{index}.conf"));
            std::fs::write(&path, config)?;
            let args = ["--config".as_ref(), path.as_os_str()];
            let mut server = Server::start(directory, &format!("nats-{index}"), &binary(), args)?;
            server.wait_until_listening(addresses[index])?;
            Ok(server)
        };
        let servers = (0..setup.nodes).map(node).collect::<Result<_>>()?;
        let tls = certificate.map(|it| tls::client_config(&it.cert)).transpose()?;
        Ok(Self { servers, addresses, tls })
    }
}

impl System for Nats {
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
        let connect = format!(
            "CONNECT {{\"verbose\":false,\"pedantic\":false,\"user\":\"{USER}\",\
             \"pass\":\"{PASSWORD}\",\"lang\":\"rust\",\"version\":\"1\",\"protocol\":1}}\r\nPING\r\n"
        );
        let subscribe = format!("SUB {} 1\r\nPING\r\n", room_name(member.room));
        let step = |text: String| Step {
            send: client_frame(Opcode::Binary, text.as_bytes()).into(),
            expect: b"PONG\r\n",
        };
        let greeting = Step { send: vec![].into(), expect: b"INFO {" };
        Ok(vec![upgrade("/", None), greeting, step(connect), step(subscribe)])
    }

    fn publish_frame(&self, member: &Member, _: usize, data: &[u8]) -> Vec<u8> {
        let prefix = format!("PUB {} {}\r\n", room_name(member.target_room), data.len());
        client_frame(Opcode::Binary, &[prefix.as_bytes(), data, b"\r\n"].concat())
    }
}
