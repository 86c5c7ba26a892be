//! Socket.IO: two Node.js processes, connected through Redis.
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::Result;
use serde_json::json;

use super::{Step, System, find_program, install_dir, pids, room_name, source_dir, token, upgrade};
use crate::frame::{Opcode, client_frame};
use crate::ports;
use crate::process::Server;
use crate::scenario::Member;

const TOKEN_SECRET: &str = "the secret of tokens that open nothing but a benchmark";

pub(super) struct SocketIo {
    servers: [Server; 3],
    addresses: [SocketAddr; 2],
}

pub(super) fn packages() -> PathBuf {
    install_dir().join("js/node_modules/socket.io")
}

impl SocketIo {
    pub(super) fn start(directory: &Path) -> Result<Self> {
        let redis_address = ports::free()?;
        let port = redis_address.port().to_string();
        let args = ["--bind", "127.0.0.1", "--port", &port, "--save", "", "--appendonly", "no"];
        let mut redis = Server::start(directory, "redis", &find_program("redis-server")?, args)?;
        redis.wait_until_listening(redis_address)?;
        // The script must be next to the packages, because Node.js resolves them relative to it.
        let script = install_dir().join("js/server.mjs");
        std::fs::copy(source_dir().join("js/server.mjs"), &script)?;
        let addresses = [ports::free()?, ports::free()?];
        let node = |index: usize| -> Result<Server> {
            let args = [
                script.display().to_string(),
                addresses[index].port().to_string(),
                port.clone(),
                TOKEN_SECRET.to_owned(),
            ];
            let name = format!("socketio-{index}");
            Server::start(directory, &name, &find_program("node")?, args)
        };
        let mut nodes = [node(0)?, node(1)?];
        for (node, address) in nodes.iter_mut().zip(addresses) {
            node.wait_until_listening(address)?;
        }
        let [first, second] = nodes;
        Ok(Self { servers: [redis, first, second], addresses })
    }
}

impl System for SocketIo {
    fn pids(&self) -> Vec<u32> {
        pids(&self.servers)
    }

    fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    fn handshake(&self, member: &Member) -> Result<Vec<Step>> {
        let auth = json!({"token": token(&member.user, TOKEN_SECRET)?});
        let step = |text: String, expect| Step {
            send: client_frame(Opcode::Text, text.as_bytes()).into(),
            expect,
        };
        Ok(vec![
            upgrade("/socket.io/?EIO=4&transport=websocket", None),
            // Wait for the Engine.IO handshake, the namespace handshake, and the acknowledgement of the first event.
            Step { send: vec![].into(), expect: b"0{\"sid\"" },
            step(format!("40{auth}"), b"40{\"sid\""),
            step(format!("420{}", json!(["join", room_name(member.room)])), b"430["),
        ])
    }

    fn publish_frame(&self, member: &Member, _: usize, data: &[u8]) -> Vec<u8> {
        let prefix = format!(r#"42["publish","{}","#, room_name(member.target_room));
        client_frame(Opcode::Text, &[prefix.as_bytes(), data, b"]"].concat())
    }
}
