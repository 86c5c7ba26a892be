//! The GatewayWorker part of the PGO workload. The nodes advertise one address to PHP, and a worker connected to the
//! first node serves the browsers of both.
use std::io::{BufReader, Read as _, Write as _};
use std::net::TcpStream;

use super::{Node, ROOM_SIZE, Result, TEXT, TIMEOUT, USERS, WebSocket};

/// The size of the header, which precedes `ext` and the body.
const HEADER_BYTES: usize = 28;
// Events and commands, by their numbers in GatewayWorker's protocol.
const ON_CONNECT: u8 = 1;
const ON_MESSAGE: u8 = 3;
const SEND_TO_ONE: u8 = 5;
const BIND_UID: u8 = 12;
const SEND_TO_UID: u8 = 14;
const JOIN_GROUP: u8 = 20;
const SEND_TO_GROUP: u8 = 22;
const WORKER_CONNECT: u8 = 200;

/// In each round, each browser receives one message by user ID, one by group and one by connection. Returns the number
/// of messages received.
pub(super) fn exercise(nodes: [&Node; 2], rounds: usize) -> Result<usize> {
    let mut worker = Worker::connect(nodes[0])?;
    let mut browsers = Vec::new();
    for number in 0..USERS {
        browsers.push(WebSocket::connect(nodes[number % nodes.len()].browsers, "/")?);
        let client = worker.wait_for_event(ON_CONNECT)?;
        worker.send(BIND_UID, client, &format!("u{number}"), "")?;
        worker.send(JOIN_GROUP, client, &format!("g{}", number / ROOM_SIZE), "")?;
    }
    for _ in 0..rounds {
        for number in 0..USERS {
            worker.send(SEND_TO_UID, 0, &format!(r#"["u{number}"]"#), TEXT)?;
        }
        receive(&mut browsers)?;
        for number in 0..USERS / ROOM_SIZE {
            let group = format!(r#"{{"group":["g{number}"],"exclude":null}}"#);
            worker.send(SEND_TO_GROUP, 0, &group, TEXT)?;
        }
        receive(&mut browsers)?;
        browsers.iter_mut().try_for_each(|browser| browser.write(TEXT))?;
        for _ in &browsers {
            let client = worker.wait_for_event(ON_MESSAGE)?;
            worker.send(SEND_TO_ONE, client, "", TEXT)?;
        }
        receive(&mut browsers)?;
    }
    Ok(3 * rounds * USERS)
}

/// Waits until each browser has received a message.
fn receive(browsers: &mut [WebSocket]) -> Result<()> {
    for browser in browsers {
        if browser.read_frame()? != TEXT.as_bytes() {
            return Err("a browser received an unexpected message".into());
        }
    }
    Ok(())
}

/// The connection of a simulated BusinessWorker to a node.
struct Worker(BufReader<TcpStream>);

impl Worker {
    fn connect(node: &Node) -> Result<Self> {
        let socket = TcpStream::connect(node.workers)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        let mut worker = Self(BufReader::new(socket));
        worker.send(WORKER_CONNECT, 0, "", r#"{"worker_key":"exercise:0","secret_key":""}"#)?;
        Ok(worker)
    }

    fn send(&mut self, command: u8, client: u32, ext: &str, body: &str) -> Result<()> {
        let length = u32::try_from(HEADER_BYTES + ext.len() + body.len())?;
        let mut frame = length.to_be_bytes().to_vec();
        frame.push(command);
        frame.extend([0; 12]);
        frame.extend(client.to_be_bytes());
        frame.extend([1, 0, 0]); // the body is plain text
        frame.extend(u32::try_from(ext.len())?.to_be_bytes());
        frame.extend([ext, body].concat().as_bytes());
        Ok(self.0.get_mut().write_all(&frame)?)
    }

    /// Waits for an event of this kind, and returns its client's ID.
    fn wait_for_event(&mut self, kind: u8) -> Result<u32> {
        loop {
            let mut header = [0; HEADER_BYTES];
            self.0.read_exact(&mut header)?;
            let read_u32 = |at: usize| {
                u32::from_be_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]])
            };
            let mut rest = vec![0; (read_u32(0) as usize).saturating_sub(HEADER_BYTES)];
            self.0.read_exact(&mut rest)?;
            if header[4] == kind {
                return Ok(read_u32(17));
            }
        }
    }
}
