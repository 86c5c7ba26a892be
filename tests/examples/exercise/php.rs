//! The part of the exercise for applications of GatewayWorker: the nodes have one address for PHP, and a worker beside
//! the first one serves the browsers of both.
use std::io::{BufReader, Read as _, Write as _};
use std::net::TcpStream;

use super::{MEMBERS, Node, PATIENCE, Result, TEXT, USERS, Web};

/// Bytes before `ext` and the body.
const HEAD_BYTES: usize = 28;
// Events and commands, by their numbers in GatewayWorker's protocol.
const CONNECTED: u8 = 1;
const SAID: u8 = 3;
const SEND_TO_ONE: u8 = 5;
const BIND_UID: u8 = 12;
const SEND_TO_UID: u8 = 14;
const JOIN_GROUP: u8 = 20;
const SEND_TO_GROUP: u8 = 22;
const WORKER: u8 = 200;

/// In each round, each browser gets one message in each way. Returns how many messages came.
pub(super) fn exercise(nodes: [&Node; 2], rounds: usize) -> Result<usize> {
    let mut worker = Worker::enter(nodes[0])?;
    let mut browsers = Vec::new();
    for number in 0..USERS {
        browsers.push(Web::dial(nodes[number % nodes.len()].browsers, "/")?);
        let client = worker.event(CONNECTED)?;
        worker.say(BIND_UID, client, &format!("u{number}"), "")?;
        worker.say(JOIN_GROUP, client, &format!("g{}", number / MEMBERS), "")?;
    }
    for _ in 0..rounds {
        for number in 0..USERS {
            worker.say(SEND_TO_UID, 0, &format!(r#"["u{number}"]"#), TEXT)?;
        }
        hear(&mut browsers)?;
        for number in 0..USERS / MEMBERS {
            let group = format!(r#"{{"group":["g{number}"],"exclude":null}}"#);
            worker.say(SEND_TO_GROUP, 0, &group, TEXT)?;
        }
        hear(&mut browsers)?;
        browsers.iter_mut().try_for_each(|browser| browser.write(TEXT))?;
        for _ in &browsers {
            let client = worker.event(SAID)?;
            worker.say(SEND_TO_ONE, client, "", TEXT)?;
        }
        hear(&mut browsers)?;
    }
    Ok(3 * rounds * USERS)
}

/// Waits until each has got a message.
fn hear(browsers: &mut [Web]) -> Result<()> {
    for browser in browsers {
        if browser.frame()? != TEXT.as_bytes() {
            return Err("a browser got another message".into());
        }
    }
    Ok(())
}

/// A BusinessWorker.
struct Worker(BufReader<TcpStream>);

impl Worker {
    fn enter(node: &Node) -> Result<Self> {
        let socket = TcpStream::connect(node.workers)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(PATIENCE))?;
        let mut worker = Self(BufReader::new(socket));
        worker.say(WORKER, 0, "", r#"{"worker_key":"exercise:0","secret_key":""}"#)?;
        Ok(worker)
    }

    fn say(&mut self, command: u8, client: u32, ext: &str, body: &str) -> Result<()> {
        let length = u32::try_from(HEAD_BYTES + ext.len() + body.len())?;
        let mut frame = length.to_be_bytes().to_vec();
        frame.push(command);
        frame.extend([0; 12]);
        frame.extend(client.to_be_bytes());
        frame.extend([1, 0, 0]); // the body is plain text
        frame.extend(u32::try_from(ext.len())?.to_be_bytes());
        frame.extend([ext, body].concat().as_bytes());
        Ok(self.0.get_mut().write_all(&frame)?)
    }

    /// Waits for an event of a kind, and returns the number of its client.
    fn event(&mut self, wanted: u8) -> Result<u32> {
        loop {
            let mut head = [0; HEAD_BYTES];
            self.0.read_exact(&mut head)?;
            let number = |at: usize| {
                u32::from_be_bytes([head[at], head[at + 1], head[at + 2], head[at + 3]])
            };
            let mut rest = vec![0; (number(0) as usize).saturating_sub(HEAD_BYTES)];
            self.0.read_exact(&mut rest)?;
            if head[4] == wanted {
                return Ok(number(17));
            }
        }
    }
}
