//! Mosquitto: two bridged brokers, MQTT 3.1.1 over WebSocket, QoS 0.
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};

use super::{Step, System, find_program, pids, room_name, upgrade};
use crate::frame::{Opcode, client_frame};
use crate::ports;
use crate::process::Server;
use crate::scenario::Member;

const USER: &str = "bench";
const PASSWORD: &str = "a password that opens nothing but a benchmark";

pub(super) struct Mosquitto {
    servers: [Server; 2],
    addresses: [SocketAddr; 2],
}

impl Mosquitto {
    pub(super) fn start(directory: &Path) -> Result<Self> {
        let addresses = [ports::free()?, ports::free()?];
        let mqtt = [ports::free()?, ports::free()?];
        let passwords = create_password_file(directory)?;
        let node = |index: usize| -> Result<Server> {
            // Without `user root`, a broker started by root switches to a user that can't read the directory.
            let mut config = format!(
                "user root\npassword_file {passwords}\nmax_queued_messages 0\nset_tcp_nodelay true\n\
                 listener {} 127.0.0.1\n\
                 listener {} 127.0.0.1\nprotocol websockets\n",
                mqtt[index].port(),
                addresses[index].port(),
            );
            if index == 1 {
                config += &format!(
                    "connection other\naddress {}\ntopic # both 0\n\
                     remote_username {USER}\nremote_password {PASSWORD}\n",
                    mqtt[0]
                );
            }
            let path = directory.join(format!("mosquitto-{index}.conf"));
            std::fs::write(&path, config)?;
            let args = ["-c".as_ref(), path.as_os_str()];
            let name = format!("mosquitto-{index}");
            let mut server = Server::start(directory, &name, &find_program("mosquitto")?, args)?;
            server.wait_until_listening(addresses[index])?;
            Ok(server)
        };
        Ok(Self { servers: [node(0)?, node(1)?], addresses })
    }
}

/// Creates the broker's password file with `mosquitto_passwd`.
fn create_password_file(directory: &Path) -> Result<String> {
    let file = directory.join("mosquitto.passwords");
    let tool = find_program("mosquitto_passwd")?;
    let status =
        Command::new(tool).args(["-c", "-b"]).arg(&file).args([USER, PASSWORD]).status()?;
    ensure!(status.success(), "mosquitto_passwd failed to create {}", file.display());
    Ok(file.display().to_string())
}

impl System for Mosquitto {
    fn pids(&self) -> Vec<u32> {
        pids(&self.servers)
    }

    fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    fn handshake(&self, member: &Member) -> Result<Vec<Step>> {
        // Protocol level 4; flags for user name, password and clean session; no keep-alive.
        let mut connect = vec![0, 4, b'M', b'Q', b'T', b'T', 4, 0xc2, 0, 0];
        connect
            .extend([mqtt_string(&member.user), mqtt_string(USER), mqtt_string(PASSWORD)].concat());
        let mut subscribe = vec![0, 1];
        subscribe.extend(mqtt_string(&room_name(member.room)));
        subscribe.push(0);
        let step = |kind, body: &[u8], expect| Step {
            send: client_frame(Opcode::Binary, &packet(kind, body)).into(),
            expect,
        };
        Ok(vec![
            upgrade("/mqtt", Some("mqtt")),
            step(0x10, &connect, &[0x20, 2, 0, 0]),
            step(0x82, &subscribe, &[0x90, 3, 0, 1, 0]),
        ])
    }

    fn publish_frame(&self, member: &Member, _: usize, data: &[u8]) -> Vec<u8> {
        let body = [&mqtt_string(&room_name(member.target_room)), data].concat();
        client_frame(Opcode::Binary, &packet(0x30, &body))
    }
}

/// Encodes a length-prefixed string.
fn mqtt_string(text: &str) -> Vec<u8> {
    [&(text.len() as u16).to_be_bytes(), text.as_bytes()].concat()
}

fn packet(kind: u8, body: &[u8]) -> Vec<u8> {
    let mut packet = vec![kind];
    let mut length = body.len();
    loop {
        let continuation = if length > 127 { 0x80 } else { 0 };
        packet.push((length % 128) as u8 | continuation);
        length /= 128;
        if length == 0 {
            break;
        }
    }
    packet.extend_from_slice(body);
    packet
}
