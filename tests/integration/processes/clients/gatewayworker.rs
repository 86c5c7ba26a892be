//! A GatewayWorker BusinessWorker. It queries the Register for the gateways, and exchanges binary frames with one.
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};

use anyhow::Result;
use serde_json::{Value, json};

const HEADER_BYTES: usize = 28;
// Commands, by their numbers in GatewayWorker's protocol.
const ON_MESSAGE: u8 = 3;
const SEND_TO_ONE: u8 = 5;
const WORKER_CONNECT: u8 = 200;

/// The addresses of the gateways that a Register lists.
pub(crate) fn gateways(register: SocketAddr) -> Result<Vec<SocketAddr>> {
    let mut stream = super::connect(register)?;
    stream.write_all(b"{\"event\":\"worker_connect\",\"secret_key\":\"\"}\n")?;
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line)?;
    Ok(serde_json::from_value(serde_json::from_str::<Value>(&line)?["addresses"].take())?)
}

pub(crate) struct Worker(TcpStream);

impl Worker {
    pub(crate) fn connect(gateway: SocketAddr, name: &str) -> Result<Self> {
        let mut worker = Self(super::connect(gateway)?);
        let hello = json!({ "worker_key": name, "secret_key": "" }).to_string();
        worker.send(WORKER_CONNECT, [0; 4], hello.as_bytes())?;
        Ok(worker)
    }

    /// Waits for a client's message, and sends it back to that client.
    pub(crate) fn echo(&mut self) -> Result<()> {
        loop {
            let mut header = [0; HEADER_BYTES];
            self.0.read_exact(&mut header)?;
            let field = |at: usize| [header[at], header[at + 1], header[at + 2], header[at + 3]];
            let [length, ext_length] = [0, 24].map(|at| u32::from_be_bytes(field(at)) as usize);
            let mut rest = vec![0; length.saturating_sub(HEADER_BYTES)];
            self.0.read_exact(&mut rest)?;
            if header[4] == ON_MESSAGE {
                return self.send(SEND_TO_ONE, field(17), &rest[ext_length..]);
            }
        }
    }

    fn send(&mut self, command: u8, connection_id: [u8; 4], body: &[u8]) -> Result<()> {
        let mut header = [0; HEADER_BYTES];
        header[..4].copy_from_slice(&u32::try_from(HEADER_BYTES + body.len())?.to_be_bytes());
        header[4] = command;
        header[17..21].copy_from_slice(&connection_id);
        header[21] = 1; // The body is a plain string, not a serialized value.
        Ok(self.0.write_all(&[&header[..], body].concat())?)
    }
}
