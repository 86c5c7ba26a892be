//! The training workload for profile-guided optimisation (PGO) of the release binary. Users on two nodes connect and
//! publish to each other and to rooms, with and without history. PHP workers send to browsers, and Redis clients store
//! values. `.ci/release/dist` runs `exercise BINARY DIRECTORY ROUNDS` with an instrumented `BINARY`. In each round,
//! each user publishes once to each kind of channel.
//!
//! It needs nothing but the standard library, and waits for every delivery.
#![expect(clippy::print_stdout, reason = "it prints a summary of its work")]
#[path = "exercise/php.rs"]
mod php;
#[path = "exercise/redis.rs"]
mod redis;

use std::error::Error;
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// The number of users; half of them are on each node.
const USERS: usize = 40;
/// The number of members per room; half of them are on each node.
const ROOM_SIZE: usize = 10;
/// The number of user rounds per PHP round, and per Redis round.
const USER_ROUNDS_PER_BACKEND_ROUND: usize = 3;
/// How long to wait for a node to start, and for a response.
const TIMEOUT: Duration = Duration::from_secs(30);
const TEXT: &str = "a line of what people say to each other, neither short nor long";
/// The mask of client frames.
const MASK: [u8; 4] = [7, 1, 4, 2];
const CONFIG: &str = r#"
[client]
ping_interval = "5m"
[token]
hmac_secret = "the secret of tokens that open nothing but an exercise"
[channels]
allow_subscribe = true
allow_publish = true
[namespaces.chat]
history_size = 100
history_ttl = "1m"
recovery = true
allow_subscribe = true
allow_publish = true
[inbox]
allow_publish = true
[gatewayworker]
workers_advertise = "127.0.0.1:1236"
"#;

fn main() -> Result<()> {
    let mut args = std::env::args_os().skip(1);
    let (Some(binary), Some(directory), Some(rounds)) = (args.next(), args.next(), args.next())
    else {
        return Err("usage: exercise BINARY DIRECTORY ROUNDS".into());
    };
    let rounds: usize = rounds.to_string_lossy().parse()?;
    let (binary, directory) = (Path::new(&binary), Path::new(&directory));
    std::fs::write(directory.join("orbweb.toml"), CONFIG)?;
    std::fs::write(directory.join("secret"), stdout_of(Command::new(binary).arg("secret"))?)?;

    let first = Node::start(binary, directory, "n1", None)?;
    let second = Node::start(binary, directory, "n2", Some(first.mesh))?;
    let mut clients = Vec::new();
    for number in 0..USERS {
        let node = if number % 2 == 0 { &first } else { &second };
        clients.push(Client::connect_and_subscribe(
            node,
            &token(binary, directory, number)?,
            number,
        )?);
    }
    let started_at = Instant::now();
    for round in 0..rounds {
        for kind in ["room-", "chat:"] {
            for (number, client) in clients.iter_mut().enumerate() {
                client.publish(&format!("{kind}{}", number / ROOM_SIZE), round)?;
            }
            clients.iter_mut().try_for_each(|client| client.receive(ROOM_SIZE))?;
        }
        for (number, client) in clients.iter_mut().enumerate() {
            client.publish(&format!("#u{}", number ^ 1), round)?;
        }
        clients.iter_mut().try_for_each(|client| client.receive(1))?;
    }
    let publications = 3 * rounds * USERS;
    println!("{publications} publications in {:.1} s", started_at.elapsed().as_secs_f64());
    let started_at = Instant::now();
    let messages = php::exercise([&first, &second], rounds / USER_ROUNDS_PER_BACKEND_ROUND)?;
    println!("{messages} PHP messages in {:.1} s", started_at.elapsed().as_secs_f64());
    let started_at = Instant::now();
    let commands = redis::exercise([&first, &second], rounds / USER_ROUNDS_PER_BACKEND_ROUND)?;
    println!("{commands} Redis commands in {:.1} s", started_at.elapsed().as_secs_f64());
    second.stop()?;
    first.stop()
}

fn token(binary: &Path, directory: &Path, number: usize) -> Result<String> {
    let mut command = Command::new(binary);
    command.args(["token", "--user", &format!("u{number}"), "--config"]);
    Ok(stdout_of(command.arg(directory.join("orbweb.toml")))?.trim().to_owned())
}

/// The output of a command, if it succeeds.
fn stdout_of(command: &mut Command) -> Result<String> {
    let output = command.output()?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        return Err(format!("{command:?} exited with {}: {stderr}", output.status).into());
    }
    Ok(String::from_utf8(output.stdout)?)
}

/// A node process that exits when its standard input is closed.
struct Node {
    process: Child,
    clients: SocketAddr,
    mesh: SocketAddr,
    /// The address for GatewayWorker clients.
    browsers: SocketAddr,
    /// The address for GatewayWorker workers.
    workers: SocketAddr,
    redis: SocketAddr,
}

/// Returns distinct free addresses.
fn free_addresses<const N: usize>() -> Result<[SocketAddr; N]> {
    let mut addresses = [SocketAddr::from((Ipv4Addr::LOCALHOST, 0)); N];
    // Keep each listener open until all are bound, or the kernel might assign its port again.
    let mut listeners = Vec::new();
    for address in &mut addresses {
        let listener = TcpListener::bind(*address)?;
        *address = listener.local_addr()?;
        listeners.push(listener);
    }
    Ok(addresses)
}

impl Node {
    /// Starts a node and waits until it is ready for clients.
    fn start(
        binary: &Path,
        directory: &Path,
        name: &str,
        join: Option<SocketAddr>,
    ) -> Result<Self> {
        let [clients, mesh, browsers, workers, redis] = free_addresses()?;
        let mut command = Command::new(binary);
        command.args(["serve", "--stop-with-stdin", "--name", name]);
        // Each run has another secret, so it can't use the data of an earlier one.
        let data_dir = directory.join(format!("{name}.data"));
        if data_dir.exists() {
            std::fs::remove_dir_all(&data_dir)?;
        }
        command.env("STATE_DIRECTORY", data_dir);
        command.args(["--listen", &clients.to_string(), "--mesh-listen", &mesh.to_string()]);
        command.arg("--config").arg(directory.join("orbweb.toml"));
        command.arg("--secret-file").arg(directory.join("secret"));
        command.arg(format!("--set=gatewayworker.listen={browsers}"));
        command.arg(format!("--set=gatewayworker.workers_listen={workers}"));
        command.arg(format!("--set=redis.listen={redis}"));
        command.args(join.map(|seed| format!("--join={seed}")));
        let log = File::create(directory.join(format!("{name}.log")))?;
        let process = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(log).spawn()?;
        let node = Self { process, clients, mesh, browsers, workers, redis };
        let started_at = Instant::now();
        while !node.is_ready().unwrap_or(false) {
            if started_at.elapsed() > TIMEOUT {
                return Err(
                    format!("{name} isn't ready; its log is in {}", directory.display()).into()
                );
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        Ok(node)
    }

    fn is_ready(&self) -> Result<bool> {
        let mut stream = TcpStream::connect(self.clients)?;
        stream.write_all(b"GET /readyz HTTP/1.0\r\n\r\n")?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        Ok(response.contains(" 200 "))
    }

    fn stop(mut self) -> Result<()> {
        drop(self.process.stdin.take());
        let status = self.process.wait()?;
        if status.success() { Ok(()) } else { Err(format!("a node exited with {status}").into()) }
    }
}

/// A user on a node, subscribed to one room without history and one with history.
struct Client {
    socket: WebSocket,
    id: usize,
    /// Publications that have arrived but that no call has waited for yet.
    received: usize,
    replies: usize,
}

impl Client {
    fn connect_and_subscribe(node: &Node, token: &str, number: usize) -> Result<Self> {
        let socket = WebSocket::connect(node.clients, "/connection/websocket")?;
        let mut client = Self { socket, id: 0, received: 0, replies: 0 };
        client.send(&format!(r#""connect":{{"token":"{token}"}}"#))?;
        for kind in ["room-", "chat:"] {
            client.send(&format!(r#""subscribe":{{"channel":"{kind}{}"}}"#, number / ROOM_SIZE))?;
        }
        client.receive(0)?;
        Ok(client)
    }

    fn publish(&mut self, channel: &str, round: usize) -> Result<()> {
        let data = format!(r#"{{"round":{round},"text":"{TEXT}"}}"#);
        self.send(&format!(r#""publish":{{"channel":"{channel}","data":{data}}}"#))
    }

    fn send(&mut self, command: &str) -> Result<()> {
        self.id += 1;
        self.socket.write(&format!(r#"{{"id":{},{command}}}"#, self.id))
    }

    /// Waits for this many publications, and for the replies to all commands.
    fn receive(&mut self, publications: usize) -> Result<()> {
        while self.received < publications || self.replies < self.id {
            let frame = self.socket.read_frame()?;
            for message in frame.split(|byte| *byte == b'\n') {
                let message = std::str::from_utf8(message)?;
                if message.contains(r#""error":"#) {
                    return Err(format!("a node returned {message}").into());
                }
                self.received += usize::from(message.contains(r#""pub":"#));
                self.replies += usize::from(message.starts_with(r#"{"id":"#));
            }
        }
        self.received -= publications;
        Ok(())
    }
}

/// A minimal WebSocket client.
struct WebSocket {
    socket: TcpStream,
    /// Bytes that were read after the last complete frame.
    buffer: Vec<u8>,
}

impl WebSocket {
    fn connect(address: SocketAddr, path: &str) -> Result<Self> {
        let mut socket = TcpStream::connect(address)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        let request = format!(
            "GET {path} HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
            Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
        );
        socket.write_all(request.as_bytes())?;
        let mut response = Vec::new();
        while !response.ends_with(b"\r\n\r\n") {
            let mut byte = [0];
            socket.read_exact(&mut byte)?;
            response.extend(byte);
        }
        Ok(Self { socket, buffer: Vec::new() })
    }

    fn write(&mut self, text: &str) -> Result<()> {
        let masked = text.bytes().zip(MASK.into_iter().cycle()).map(|(byte, mask)| byte ^ mask);
        let length = u16::try_from(text.len())?.to_be_bytes();
        let mut frame = if text.len() < 126 {
            vec![0x81, 0x80 | length[1]]
        } else {
            vec![0x81, 0x80 | 126, length[0], length[1]]
        };
        frame.extend(MASK);
        frame.extend(masked);
        Ok(self.socket.write_all(&frame)?)
    }

    /// Reads the next frame and returns its payload.
    fn read_frame(&mut self) -> Result<Vec<u8>> {
        loop {
            let (header_len, length) = match self.buffer[..] {
                [_, 127, ..] => return Err("a frame of over 64 KiB".into()),
                [_, 126, high, low, ..] => (4, usize::from(u16::from_be_bytes([high, low]))),
                [_, length, ..] if length < 126 => (2, usize::from(length)),
                _ => (2, usize::MAX - 2),
            };
            if self.buffer.len() >= header_len + length {
                let rest = self.buffer.split_off(header_len + length);
                return Ok(std::mem::replace(&mut self.buffer, rest).split_off(header_len));
            }
            let mut buffer = [0; 4096];
            match self.socket.read(&mut buffer)? {
                0 => return Err("a node closed a connection".into()),
                read => self.buffer.extend_from_slice(&buffer[..read]),
            }
        }
    }
}
