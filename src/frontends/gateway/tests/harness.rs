//! The test harness: a gateway on in-memory sockets with a paused clock, and clients that write raw bytes to it.
//! The tests of other frontends include this file, so it uses only the crate's public items.
use std::io::IoSlice;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::FutureExt as _;
use serde_json::{Value, json};
use tokio::task::LocalSet;

use super::fake_core::FakeCore;
use orbweb_client::mailbox::EngineSender;
use orbweb_config::channels::{Channels, Namespace};
use orbweb_gateway::socket::Socket;
use orbweb_gateway::socket::memory::{MemoryDialer, MemoryListener, MemorySocket};
use orbweb_gateway::{
    CommandForwarder, ForwardedCommands, Gateway, GatewayConfig, Listeners, Routes, Threads, shards,
};
use orbweb_protocol::ids::Incarnation;

/// The buffer size of a test socket in each direction, in bytes.
const SOCKET_BYTES: usize = 256 * 1024;
pub(crate) const SECRET: &[u8] = b"a secret for tests";

/// A running gateway, with the means to connect clients to it.
pub(crate) struct Harness {
    pub(crate) gateway: Gateway<MemoryListener>,
    /// The fake state machines behind the gateway.
    pub(crate) core: FakeCore,
    dialer: MemoryDialer,
    /// Connects to the admin listener.
    admin: MemoryDialer,
}

/// A frame that a client reads, or the end of the stream.
#[derive(Debug, PartialEq)]
pub(crate) enum Received {
    Messages(Vec<Value>),
    Binary(Vec<u8>),
    Close(u16, String),
    Ping,
    Pong(Vec<u8>),
    Eof,
}

/// A test client that reads and writes raw bytes.
pub(crate) struct Client {
    socket: MemorySocket,
    buffer: Vec<u8>,
    messages: std::collections::VecDeque<Value>,
    answer_pings: bool,
}

/// The command forwarder of a node without peers.
pub(crate) struct NoPeers;

#[async_trait]
impl CommandForwarder for NoPeers {
    fn local_node(&self) -> Incarnation {
        Incarnation(1)
    }

    async fn forward(&self, _: Incarnation, _: ForwardedCommands) -> Option<bool> {
        Some(false)
    }
}

fn routes() -> Routes {
    let route = |path, response: &'static str| {
        axum::Router::new().route(path, axum::routing::get(async move || response))
    };
    Routes { clients: route("/hello", "hello"), admin: route("/health", "well") }
}

/// Runs a test on two shards of one thread.
pub(crate) async fn run<F: AsyncFnOnce(Harness)>(config: GatewayConfig, test: F) {
    run_on(false, config, test).await;
}

/// Runs a test on a gateway with a separate admin listener.
pub(crate) async fn run_with_admin_listener<F: AsyncFnOnce(Harness)>(
    config: GatewayConfig,
    test: F,
) {
    run_on(true, config, test).await;
}

async fn run_on<F: AsyncFnOnce(Harness)>(separate_admin: bool, config: GatewayConfig, test: F) {
    LocalSet::new()
        .run_until(async {
            let (senders, receivers) = shards(2);
            let (engine, events) = EngineSender::channel();
            let fake = FakeCore::spawn(senders, events);
            let (listener, dialer) = MemoryListener::bind(16);
            let (admin_listener, admin) = MemoryListener::bind(16);
            let listeners =
                Listeners { clients: listener, admin: separate_admin.then_some(admin_listener) };
            let (forwarder, threads) = (Arc::new(NoPeers), Threads::Shared);
            let gateway =
                Gateway::start(config, listeners, routes(), engine, forwarder, receivers, threads)
                    .expect("a valid configuration");
            test(Harness { gateway, core: fake, dialer, admin }).await;
        })
        .await;
}

/// The default configuration. Channels without a namespace are ephemeral, `chat:` has history and presence, `quiet:`
/// allows nothing, and `seen:` sends joins and leaves.
pub(crate) fn config() -> GatewayConfig {
    let plain = Namespace { allow_subscribe: true, allow_publish: true, ..Namespace::default() };
    let chat = Namespace {
        history_size: 100,
        history_ttl: Duration::from_secs(60),
        recovery: true,
        presence: true,
        allow_presence: true,
        allow_history: true,
        ..plain.clone()
    };
    let seen = Namespace { join_leave: true, ..plain.clone() };
    let namespaces = [("chat", chat), ("quiet", Namespace::default()), ("seen", seen)];
    let namespaces = namespaces.map(|(name, namespace)| (name.to_owned(), namespace)).into();
    let channels = Channels { without_namespace: plain, namespaces, ..Channels::default() };
    let node = "n1".parse().expect("a node name");
    let mut config = GatewayConfig::new(node, channels);
    config.token_secret = Some(SECRET.to_vec());
    config
}

/// A JWT with these claims, signed with [`SECRET`].
pub(crate) fn token(claims: &Value) -> String {
    orbweb_testing::jwt::hs256(SECRET, claims)
}

impl Harness {
    pub(crate) async fn dial(&self) -> MemorySocket {
        self.dial_from([10, 0, 0, 1]).await
    }

    async fn dial_from(&self, address: [u8; 4]) -> MemorySocket {
        self.dialer.dial((address, 999).into(), SOCKET_BYTES).await.expect("a listener")
    }

    /// A client that has completed its WebSocket handshake.
    pub(crate) async fn open(&self, query: &str) -> Client {
        let (response, client) = self.handshake(query, "").await;
        assert!(response.starts_with("HTTP/1.1 101 "), "{response}");
        client
    }

    /// Sends a GET request to the admin listener and returns the response head.
    pub(crate) async fn get_admin(&self, path: &str) -> String {
        let from = "10.0.0.2:999".parse().expect("an address");
        let socket = self.admin.dial(from, SOCKET_BYTES).await.expect("a listener");
        let mut operator = Client::from_socket(socket);
        operator.write(get_request(path).as_bytes()).await;
        operator.read_head().await
    }

    /// A client that has sent nothing yet.
    pub(crate) async fn raw(&self) -> Client {
        Client::from_socket(self.dial().await)
    }

    /// Sends a raw request from this address. Returns the client once the gateway has read all of it. The client hasn't
    /// read anything yet.
    pub(crate) async fn start_request(&self, address: [u8; 4], request: &str) -> Client {
        let client = Client::from_socket(self.dial_from(address).await);
        client.write(request.as_bytes()).await;
        // The paused clock advances only when all tasks are idle.
        tokio::time::sleep(Duration::from_millis(1)).await;
        client
    }

    /// Sends a GET request. Returns the response head and the client.
    pub(crate) async fn get(&self, path: &str) -> (String, Client) {
        let mut client = self.raw().await;
        client.write(get_request(path).as_bytes()).await;
        (client.read_head().await, client)
    }

    /// Sends a raw request. Returns the response head and the client.
    pub(crate) async fn http_request(&self, request: impl AsRef<[u8]>) -> (String, Client) {
        let mut client = self.raw().await;
        client.write(request.as_ref()).await;
        (client.read_head().await, client)
    }

    /// Sends a handshake with additional header lines. Returns the response head and the client.
    pub(crate) async fn handshake(&self, query: &str, headers: &str) -> (String, Client) {
        self.handshake_at(orbweb_gateway::PATH, query, headers).await
    }

    pub(crate) async fn handshake_at(
        &self,
        path: &str,
        query: &str,
        headers: &str,
    ) -> (String, Client) {
        let mut client = self.raw().await;
        let head = format!(
            "GET {path}{query} HTTP/1.1\r\nHost: a.org\r\nUpgrade: websocket\r\n\
             Connection: keep-alive, Upgrade\r\nSec-WebSocket-Version: 13\r\n\
             Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n{headers}\r\n"
        );
        client.write(head.as_bytes()).await;
        (client.read_head().await, client)
    }

    /// A client of `user` that has sent its connect command and received the reply.
    pub(crate) async fn connect(&self, user: &str) -> Client {
        self.connect_as(user, "python").await
    }

    pub(crate) async fn connect_as(&self, user: &str, sdk: &str) -> Client {
        let mut client = self.open("").await;
        let token = token(&json!({ "sub": user }));
        let reply =
            client.request(json!({"id": 1, "connect": {"token": token, "name": sdk}})).await;
        assert_eq!(reply["connect"]["node"], "n1", "{reply}");
        client
    }
}

fn get_request(path: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nHost: a.org\r\n\r\n")
}

impl Client {
    fn from_socket(socket: MemorySocket) -> Self {
        Self { socket, buffer: Vec::new(), messages: Default::default(), answer_pings: true }
    }

    pub(crate) fn ignore_pings(&mut self) {
        self.answer_pings = false;
    }

    /// The TCP user timeout that the gateway set on the socket; `None` = the system's default.
    pub(crate) fn user_timeout(&self) -> Option<Duration> {
        self.socket.peer_user_timeout()
    }

    /// Whether there is something to read.
    pub(crate) fn has_unread(&self) -> bool {
        self.socket.readable().now_or_never().is_some()
    }

    pub(crate) async fn write(&self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            match self.socket.try_write_vectored(&[IoSlice::new(bytes)]) {
                Ok(written) => bytes = &bytes[written..],
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {
                    self.socket.writable().await.expect("an in-memory socket");
                }
                Err(_) => return,
            }
        }
    }

    /// Sends a masked frame.
    pub(crate) async fn send_frame(&self, first_byte: u8, payload: &[u8]) {
        self.write(&masked(first_byte, payload)).await;
    }

    pub(crate) async fn send_text(&self, text: &str) {
        self.send_frame(0x81, text.as_bytes()).await;
    }

    pub(crate) async fn send(&self, command: Value) {
        self.send_text(&command.to_string()).await;
    }

    /// Sends a command and waits for its reply.
    pub(crate) async fn request(&mut self, command: Value) -> Value {
        let id = command["id"].clone();
        self.send(command).await;
        let mut others = Vec::new();
        loop {
            let message = self.message().await;
            if message["id"] == id {
                // The caller can still read the messages that came before.
                for other in others.into_iter().rev() {
                    self.messages.push_front(other);
                }
                return message;
            }
            others.push(message);
        }
    }

    /// The next message. Pings are answered and skipped.
    pub(crate) async fn message(&mut self) -> Value {
        loop {
            if let Some(message) = self.messages.pop_front() {
                if message != json!({}) {
                    return message;
                }
                if self.answer_pings {
                    self.send_text("{}").await;
                }
                continue;
            }
            match self.read().await {
                Received::Messages(messages) => self.messages.extend(messages),
                other => panic!("expected a message, got {other:?}"),
            }
        }
    }

    /// Reads until the connection closes, and returns the close code. Pings are answered.
    pub(crate) async fn closed(&mut self) -> u16 {
        loop {
            match self.read().await {
                Received::Close(code, _) => return code,
                Received::Eof => panic!("closed without a code"),
                Received::Messages(messages)
                    if self.answer_pings && messages.contains(&json!({})) =>
                {
                    self.send_text("{}").await;
                }
                Received::Messages(_)
                | Received::Binary(_)
                | Received::Ping
                | Received::Pong(_) => {}
            }
        }
    }

    /// The next frame as text. Pings aren't answered.
    pub(crate) async fn frame_text(&mut self) -> String {
        loop {
            if let Some((_, payload)) = self.take_frame() {
                return String::from_utf8(payload).expect("UTF-8");
            }
            assert!(self.fill().await, "closed without a frame");
        }
    }

    /// The next frame.
    pub(crate) async fn read(&mut self) -> Received {
        loop {
            if let Some((opcode, payload)) = self.take_frame() {
                return match opcode {
                    1 => Received::Messages(
                        serde_json::Deserializer::from_slice(&payload)
                            .into_iter()
                            .map(|message| message.expect("valid JSON"))
                            .collect(),
                    ),
                    2 => Received::Binary(payload),
                    8 => {
                        let code = u16::from_be_bytes([payload[0], payload[1]]);
                        Received::Close(code, String::from_utf8_lossy(&payload[2..]).into())
                    }
                    9 => Received::Ping,
                    10 => Received::Pong(payload),
                    other => panic!("unexpected opcode {other}"),
                };
            }
            if !self.fill().await {
                return Received::Eof;
            }
        }
    }

    /// Reads more bytes into the buffer. Returns false at EOF.
    async fn fill(&mut self) -> bool {
        let read_timeout = Duration::from_secs(120);
        let ready = tokio::time::timeout(read_timeout, self.socket.readable()).await;
        ready.expect("something to read within two minutes").expect("an in-memory socket");
        let mut chunk = vec![0; 64 * 1024];
        let read = self.socket.try_read(&mut chunk).expect("it is readable");
        self.buffer.extend_from_slice(&chunk[..read]);
        read > 0
    }

    pub(crate) async fn read_head(&mut self) -> String {
        loop {
            if let Some(end) = self.buffer.windows(4).position(|w| w == b"\r\n\r\n") {
                let head = self.buffer.drain(..end + 4).collect();
                return String::from_utf8(head).expect("UTF-8");
            }
            assert!(self.fill().await, "closed without a response");
        }
    }

    /// Reads up to and including `delimiter`; `None` if the connection closes first.
    pub(crate) async fn read_until(&mut self, delimiter: &str) -> Option<String> {
        loop {
            if let Some(index) =
                self.buffer.windows(delimiter.len()).position(|w| w == delimiter.as_bytes())
            {
                let text = self.buffer.drain(..index + delimiter.len()).collect();
                return Some(String::from_utf8(text).expect("UTF-8"));
            }
            if !self.fill().await {
                return None;
            }
        }
    }

    /// The next Protobuf message, including its length prefix.
    pub(crate) async fn protobuf_message(&mut self) -> Vec<u8> {
        loop {
            let prefix_len = self.buffer.iter().take_while(|byte| **byte > 0x7f).count() + 1;
            let length = self.buffer.iter().take(prefix_len).rev();
            let length = length.fold(0, |sum, byte| sum << 7 | usize::from(byte & 0x7f));
            if self.buffer.len() >= prefix_len + length {
                return self.buffer.drain(..prefix_len + length).collect();
            }
            assert!(self.fill().await, "closed without a message");
        }
    }

    /// Reads until the connection closes, and returns the bytes as a string.
    pub(crate) async fn read_to_end(&mut self) -> String {
        while self.fill().await {}
        String::from_utf8_lossy(&std::mem::take(&mut self.buffer)).into_owned()
    }

    fn take_frame(&mut self) -> Option<(u8, Vec<u8>)> {
        let bytes = &self.buffer;
        let (len, header_len) = match *bytes.get(1)? {
            126 => (usize::from(u16::from_be_bytes([*bytes.get(2)?, *bytes.get(3)?])), 4),
            127 => {
                let len = bytes.get(2..10)?.try_into().expect("eight bytes");
                (usize::try_from(u64::from_be_bytes(len)).expect("it fits"), 10)
            }
            short => (usize::from(short), 2),
        };
        let opcode = bytes[0] & 15;
        let payload = bytes.get(header_len..header_len + len)?.to_vec();
        self.buffer.drain(..header_len + len);
        Some((opcode, payload))
    }
}

/// A masked WebSocket frame, as a client sends it.
pub(crate) fn masked(first: u8, payload: &[u8]) -> Vec<u8> {
    let mut frame = vec![first];
    match payload.len() {
        short @ 0..=125 => frame.push(0x80 | short as u8),
        middle @ 126..=0xffff => {
            frame.push(0x80 | 126);
            frame.extend((middle as u16).to_be_bytes());
        }
        long => {
            frame.push(0x80 | 127);
            frame.extend((long as u64).to_be_bytes());
        }
    }
    let mask = [1, 2, 3, 4];
    frame.extend(mask);
    frame.extend(payload.iter().zip(mask.iter().cycle()).map(|(b, m)| b ^ m));
    frame
}
