//! Tests the running thread with a fake PHP worker and the WebSocket clients of another library.
//!
//! The tests here and in `tests/nodes.rs` use the command numbers of GatewayWorker's `GatewayProtocol.php`:
//!
//! | number | name |
//! | --- | --- |
//! | 1 | `CMD_ON_CONNECT` |
//! | 3 | `CMD_ON_MESSAGE` |
//! | 4 | `CMD_ON_CLOSE` |
//! | 5 | `CMD_SEND_TO_ONE` |
//! | 7 | `CMD_KICK` |
//! | 8 | `CMD_DESTROY` |
//! | 10 | `CMD_GET_ALL_CLIENT_SESSIONS` |
//! | 11 | `CMD_IS_ONLINE` |
//! | 12 | `CMD_BIND_UID` |
//! | 14 | `CMD_SEND_TO_UID` |
//! | 15 | `CMD_GET_CLIENT_ID_BY_UID` |
//! | 20 | `CMD_JOIN_GROUP` |
//! | 21 | `CMD_LEAVE_GROUP` |
//! | 22 | `CMD_SEND_TO_GROUP` |
//! | 24 | `CMD_GET_CLIENT_COUNT_BY_GROUP` |
//! | 200 | `CMD_WORKER_CONNECT` |
//! | 202 | `CMD_GATEWAY_CLIENT_CONNECT` |
//! | 203 | `CMD_GET_SESSION_BY_CLIENT_ID` |
//! | 204 | `CMD_SET_SESSION` |
//! | 205 | `CMD_ON_WEBSOCKET_CONNECT` |
use std::collections::BTreeMap;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpListener, TcpStream};
use std::sync::Mutex;
use std::time::Duration;

use tokio::sync::watch;
use tungstenite::{Message, WebSocket};

use super::frame::php_frame;
use super::*;

mod allow_all;
mod nodes;

pub(crate) use allow_all::AllowAll;

/// Longer than any step takes, even on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);

/// A running frontend, with the addresses of its ports for clients and for PHP processes.
struct Fixture {
    frontend: GatewayWorker,
    clients: SocketAddr,
    workers: SocketAddr,
    cluster: watch::Sender<Cluster>,
    envelopes: mpsc::UnboundedReceiver<envelope::Envelope>,
    network: Network,
}

const LOCAL_NODE: Incarnation = Incarnation(1);

/// The nodes that can reach each other.
type Network = Arc<Mutex<BTreeMap<Incarnation, EnvelopeHandler>>>;

/// Delivers envelopes to other nodes, and passes a copy to the test.
struct TestTransport {
    local_node: Incarnation,
    envelopes: mpsc::UnboundedSender<envelope::Envelope>,
    network: Network,
}

impl NodeTransport for TestTransport {
    fn send(&self, to: Incarnation, envelope: Bytes) -> bool {
        let decoded = envelope::Envelope::decode(&envelope).expect("an envelope");
        // The test may have finished.
        let _unread = self.envelopes.send(decoded);
        let handler = self.network.lock().expect("no panic").get(&to).cloned();
        handler.map(|handler| handler(self.local_node, envelope)).is_some()
    }

    fn is_serving(&self) -> bool {
        true
    }
}

fn fixture(change: impl FnOnce(&mut GatewayWorkerSettings, &mut ListenerSettings)) -> Fixture {
    fixture_at(LOCAL_NODE, MemoryBudget::new(1 << 30), &Network::default(), change)
}

fn fixture_at(
    local_node: Incarnation,
    memory: MemoryBudget,
    network: &Network,
    change: impl FnOnce(&mut GatewayWorkerSettings, &mut ListenerSettings),
) -> Fixture {
    let joined = Cluster { joined: true, ..Cluster::default() };
    fixture_with_cluster(joined, local_node, memory, network, change)
}

fn fixture_with_cluster(
    cluster: Cluster,
    local_node: Incarnation,
    memory: MemoryBudget,
    network: &Network,
    change: impl FnOnce(&mut GatewayWorkerSettings, &mut ListenerSettings),
) -> Fixture {
    let listen = || TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
    let (client_socket, worker_socket) = (listen(), listen());
    let address = |socket: &TcpListener| socket.local_addr().expect("an address");
    let (clients, workers) = (address(&client_socket), address(&worker_socket));
    let mut settings = GatewayWorkerSettings {
        node_address: SocketAddrV4::new(Ipv4Addr::LOCALHOST, workers.port()),
        secret: "s".to_owned(),
        node_down_close: NodeDownClose::default(),
        resume: Resume::Off,
        session_ttl: Duration::ZERO,
        registers: Vec::new(),
        linger: Duration::ZERO,
    };
    let (framing, pings) = (Framing::WebSocketText, Pings::default());
    let mut listener = ListenerSettings { port: clients.port(), framing, pings, certificate: None };
    change(&mut settings, &mut listener);
    let sockets = Sockets {
        clients: vec![(client_socket, listener)],
        workers: worker_socket,
        inherited: Vec::new(),
    };
    let (cluster, cluster_rx) = watch::channel(cluster);
    let (envelopes, envelope_rx) = mpsc::unbounded_channel();
    let transport = Arc::new(TestTransport { local_node, envelopes, network: network.clone() });
    let admission = Arc::new(AllowAll::default());
    let direct_links = mpsc::channel(1).1;
    let (gateways, cluster_in) = (watch::Sender::default(), cluster_rx);
    let dependencies = Dependencies {
        local_node,
        admission,
        memory,
        stats: Arc::default(),
        transport,
        cluster: cluster_in,
        gateways,
        direct_links,
        bridge_context: None,
    };
    let frontend = GatewayWorker::start(settings, sockets, dependencies).expect("started");
    network.lock().expect("no panic").insert(local_node, frontend.envelope_handler());
    Fixture {
        frontend,
        clients,
        workers,
        cluster,
        envelopes: envelope_rx,
        network: network.clone(),
    }
}

/// A connection of a fake PHP process.
struct PhpProcess(TcpStream);

impl PhpProcess {
    fn connect(to: SocketAddr) -> Self {
        let socket = TcpStream::connect(to).expect("connected");
        socket.set_read_timeout(Some(TIMEOUT)).expect("set");
        // Real workers do the same. Otherwise a command may be sent after a later query on another connection.
        socket.set_nodelay(true).expect("set");
        Self(socket)
    }

    fn worker(fixture: &Fixture) -> Self {
        Self::worker_named("Test:0", fixture)
    }

    fn worker_named(name: &str, fixture: &Fixture) -> Self {
        let mut php = Self::connect(fixture.workers);
        php.send(200, 0, "", &format!(r#"{{"worker_key":"{name}","secret_key":"s"}}"#));
        // The response shows that the worker is registered.
        assert_eq!(Self::caller(fixture).query(11, 0, ""), "i:0;");
        php
    }

    /// Connects as a GatewayClient: a PHP process that sends commands and queries, but gets no events.
    fn caller(fixture: &Fixture) -> Self {
        let mut php = Self::connect(fixture.workers);
        php.send(202, 0, "", r#"{"secret_key":"s"}"#);
        php
    }

    fn send(&mut self, command: u8, client: u32, ext: &str, body: &str) {
        let frame = php_frame(command, client, 1, ext.as_bytes(), body.as_bytes());
        self.0.write_all(&frame).expect("written");
    }

    fn read_bytes(&mut self, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        self.0.read_exact(&mut bytes).expect("enough bytes in time");
        bytes
    }

    fn read_length(&mut self) -> usize {
        let bytes = self.read_bytes(4);
        u32::from_be_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]) as usize
    }

    fn query(&mut self, command: u8, client: u32, ext: &str) -> String {
        self.send(command, client, ext, "");
        let length = self.read_length();
        String::from_utf8(self.read_bytes(length)).expect("text")
    }

    /// Reads the next event: its command code, the client, the session and the body.
    fn next_event(&mut self) -> (u8, u32, String, String) {
        let length = self.read_length();
        let frame = [&(length as u32).to_be_bytes()[..], &self.read_bytes(length - 4)].concat();
        let frame = frame::Frame::parse(&frame).expect("a frame");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        if frame.command == frame::PROBE {
            // Like a worker that isn't GatewayWorker's, it doesn't answer.
            return self.next_event();
        }
        (frame.command, frame.client, text(frame.ext), text(frame.body))
    }

    /// Whether the node has closed the connection.
    fn is_closed(&mut self) -> bool {
        match self.0.read_to_end(&mut Vec::new()) {
            Ok(_) => true,
            Err(error) => error.kind() == ErrorKind::ConnectionReset,
        }
    }

    /// Whether something arrives within a short time. It stays unread.
    fn has_input(&self) -> bool {
        self.0.set_read_timeout(Some(Duration::from_millis(100))).expect("set");
        let has_input = self.0.peek(&mut [0]).is_ok();
        self.0.set_read_timeout(Some(TIMEOUT)).expect("set");
        has_input
    }
}

/// A WebSocket client.
type Browser = WebSocket<TcpStream>;

fn browser(fixture: &Fixture) -> Browser {
    let socket = TcpStream::connect(fixture.clients).expect("connected");
    socket.set_read_timeout(Some(TIMEOUT)).expect("set");
    tungstenite::client("ws://localhost/chat?a=1", socket).expect("a handshake").0
}

/// Connects a browser, and returns it with its client ID.
fn connect_client(fixture: &Fixture, worker: &mut PhpProcess) -> (Browser, u32) {
    let browser = browser(fixture);
    let (connect, client, ..) = worker.next_event();
    let (handshake, same, _, request_data) = worker.next_event();
    assert_eq!((connect, handshake, same), (1, 205, client));
    assert!(request_data.contains(r#"s:1:"a";s:1:"1";"#), "{request_data}");
    (browser, client)
}

fn read_text(browser: &mut Browser) -> String {
    browser.read().expect("a message").into_text().expect("text").to_string()
}

#[test]
fn the_events_of_a_client_arrive_in_order() {
    let fixture = fixture(|_, _| {});
    let mut worker = PhpProcess::worker(&fixture);
    let (mut browser, client) = connect_client(&fixture, &mut worker);
    worker.send(204, client, "a:0:{}", "");
    assert_eq!(PhpProcess::caller(&fixture).query(203, client, ""), "a:0:{}");
    for n in 0..100 {
        browser.send(Message::text(n.to_string())).expect("sent");
    }
    browser.close(None).expect("sent");
    for n in 0..100 {
        assert_eq!(worker.next_event(), (3, client, "a:0:{}".to_owned(), n.to_string()));
    }
    assert_eq!(worker.next_event(), (4, client, "a:0:{}".to_owned(), String::new()));
}

#[test]
fn a_message_comes_with_the_session_that_was_written_before_it() {
    let fixture = fixture(|_, _| {});
    let mut worker = PhpProcess::worker(&fixture);
    let (mut browser, client) = connect_client(&fixture, &mut worker);
    for n in 0..100 {
        worker.send(5, client, "", "go on");
        worker.send(204, client, &n.to_string(), "");
        assert_eq!(read_text(&mut browser), "go on");
        browser.send(Message::text("yes")).expect("sent");
        assert_eq!(worker.next_event(), (3, client, n.to_string(), "yes".to_owned()));
    }
}

#[test]
fn commands_take_effect_in_order_and_queries_see_them() {
    let fixture = fixture(|_, _| {});
    let mut worker = PhpProcess::worker(&fixture);
    let (mut browser, client) = connect_client(&fixture, &mut worker);
    let mut querier = PhpProcess::caller(&fixture);
    for n in 0..100 {
        worker.send(22, 0, r#"{"group":["g"],"exclude":null}"#, "before");
        worker.send(20, client, "g", "");
        worker.send(22, 0, r#"{"group":["g"],"exclude":null}"#, &n.to_string());
        assert_eq!(querier.query(24, 0, "g"), "i:1;", "round {n}");
        worker.send(21, client, "g", "");
        assert_eq!(querier.query(24, 0, "g"), "i:0;", "round {n}");
        assert_eq!(read_text(&mut browser), n.to_string());
    }
}

#[test]
fn commands_on_separate_connections_take_effect_in_order() {
    let fixture = fixture(|_, _| {});
    let mut worker = PhpProcess::worker(&fixture);
    let (mut browser, client) = connect_client(&fixture, &mut worker);
    for n in 0..100 {
        PhpProcess::caller(&fixture).send(12, client, &format!("u{n}"), "");
        PhpProcess::caller(&fixture).send(14, 0, &format!(r#"["u{n}"]"#), &n.to_string());
    }
    for n in 0..100 {
        assert_eq!(read_text(&mut browser), n.to_string());
    }
}

#[test]
fn order_is_preserved_while_the_thread_lingers() {
    let fixture = fixture(|_, _| {});
    let mut worker = PhpProcess::worker(&fixture);
    let (mut browser, client) = connect_client(&fixture, &mut worker);
    for n in 0..1000 {
        worker.send(5, client, "", &n.to_string());
        worker.send(204, client, &n.to_string(), "");
        std::thread::sleep(Duration::from_micros(100));
    }
    assert_eq!(PhpProcess::caller(&fixture).query(203, client, ""), "999");
    for n in 0..1000 {
        assert_eq!(read_text(&mut browser), n.to_string());
    }
}

#[test]
fn a_kicked_client_gets_the_last_message() {
    let fixture = fixture(|_, _| {});
    let mut worker = PhpProcess::worker(&fixture);
    let (mut browser, client) = connect_client(&fixture, &mut worker);
    worker.send(7, client, "", "bye");
    assert_eq!(PhpProcess::caller(&fixture).query(11, client, ""), "i:0;", "removed at once");
    assert_eq!(worker.next_event(), (4, client, String::new(), String::new()));
    assert_eq!(read_text(&mut browser), "bye");
    assert!(browser.read().is_err(), "closed without a close frame");
}

#[test]
fn a_client_is_not_silent_while_its_worker_is_too_busy_to_hear_it() {
    let fixture = fixture(|_, listener| {
        listener.pings =
            Pings { interval: Duration::from_secs(1), message: "ping".into(), unanswered_max: 3 };
    });
    let mut worker = PhpProcess::worker(&fixture);
    let (mut browser, client) = connect_client(&fixture, &mut worker);
    browser
        .send(Message::text("x".repeat(frame::FRAME_BYTES_MAX - frame::HEADER_BYTES)))
        .expect("sent");

    for _ in 0..5 {
        assert_eq!(read_text(&mut browser), "ping");
        browser.send(Message::text("pong")).expect("sent");
    }
    assert_eq!(PhpProcess::caller(&fixture).query(11, client, ""), "i:1;");
}

#[test]
fn a_destroyed_client_gets_the_message_before_it() {
    let fixture = fixture(|_, _| {});
    let mut worker = PhpProcess::worker(&fixture);
    let (mut browser, client) = connect_client(&fixture, &mut worker);

    let commands = [php_frame(5, client, 1, b"", b"bye"), php_frame(8, client, 1, b"", b"")];
    worker.0.write_all(&commands.concat()).expect("written");
    assert_eq!(read_text(&mut browser), "bye");
    assert_eq!(worker.next_event().0, 4);
}

#[test]
fn a_kicked_client_may_be_slow_to_read_its_last_message() {
    let fixture = fixture(|_, _| {});
    let mut worker = PhpProcess::worker(&fixture);
    let (mut browser, client) = connect_client(&fixture, &mut worker);

    let firmware = "x".repeat(900_000);
    worker.send(7, client, "", &firmware);
    // The pause is the fault: it outlasts the timeout of other closes.
    std::thread::sleep(Duration::from_secs(7));
    browser.send(Message::text("heartbeat")).expect("sent");
    assert!(read_text(&mut browser) == firmware);
}

#[test]
fn abrupt_disconnects_do_not_affect_other_clients() {
    let fixture = fixture(|_, _| {});
    let mut worker = PhpProcess::worker(&fixture);
    let (browser, client) = connect_client(&fixture, &mut worker);
    drop(browser);
    assert_eq!(worker.next_event().0, 4);
    // A client that disconnects before its handshake.
    drop(TcpStream::connect(fixture.clients).expect("connected"));
    assert_eq!([worker.next_event().0, worker.next_event().0], [1, 4]);
    let (_browser, other) = connect_client(&fixture, &mut worker);
    let mut querier = PhpProcess::caller(&fixture);
    assert_eq!([client, other].map(|client| querier.query(11, client, "")), ["i:0;", "i:1;"]);
}

#[test]
fn large_messages_pass_in_both_directions() {
    let fixture = fixture(|_, _| {});
    let mut worker = PhpProcess::worker(&fixture);
    let (mut browser, client) = connect_client(&fixture, &mut worker);
    let largest = "x".repeat(frame::FRAME_BYTES_MAX - frame::HEADER_BYTES);
    browser.send(Message::text(largest.clone())).expect("sent");
    let (_, _, _, body) = worker.next_event();
    assert!(body == largest);
    worker.send(5, client, "", &largest);
    assert!(read_text(&mut browser) == largest);
    browser.send(Message::text(largest + "x")).expect("sent");
    let closed = browser.read().expect("a close frame");
    let Message::Close(Some(frame)) = closed else { panic!("{closed:?}") };
    assert_eq!(u16::from(frame.code), 1009);
    assert_eq!(worker.next_event().0, 4);
}

#[test]
fn a_burst_of_lines_waits_for_a_busy_worker() {
    let fixture = fixture(|_, listener| listener.framing = Framing::Lines);
    let mut worker = PhpProcess::worker(&fixture);
    let mut device = PhpProcess::connect(fixture.clients);
    let (_, client, ..) = worker.next_event();
    // Each event carries the session, so the lines of one read would overflow the worker's backlog.
    let session = "x".repeat(100_000);
    worker.send(204, client, &session, "");
    while PhpProcess::caller(&fixture).query(203, client, "") != session {}
    let lines: String = (0..1_000).map(|n| format!("{n}\n")).collect();
    device.0.write_all(lines.as_bytes()).expect("written");
    drop(device);
    for n in 0..1_000 {
        assert_eq!(worker.next_event().3, n.to_string());
    }
    assert_eq!(worker.next_event().0, 4);
}

#[test]
fn partial_messages_count_towards_the_memory_limit() {
    let memory = MemoryBudget::new(4 << 20);
    let fixture = fixture_at(LOCAL_NODE, memory.clone(), &Network::default(), |_, _| {});
    let mut worker = PhpProcess::worker(&fixture);
    let (mut browser, client) = connect_client(&fixture, &mut worker);
    let frame = [&[0x82, 0xff][..], &(8_u64 << 20).to_be_bytes(), &[0; 4]].concat();
    browser.get_mut().write_all(&frame).expect("written");
    // The node may close the connection before it has read everything.
    let _closed = browser.get_mut().write_all(&vec![0; 7 << 20]);
    assert_eq!(worker.next_event().0, 4);
    assert_eq!(PhpProcess::caller(&fixture).query(11, client, ""), "i:0;");
    let used = memory.used_by(orbweb_runtime::memory::MemoryCategory::Unsent);
    assert!(used < 1 << 17, "{used} bytes are still counted");
}

#[test]
fn commands_without_the_secret_are_rejected() {
    let fixture = fixture(|_, _| {});
    let mut worker = PhpProcess::worker(&fixture);
    let (_browser, client) = connect_client(&fixture, &mut worker);
    for (command, body) in [(8, ""), (202, r#"{"secret_key":"x"}"#), (200, "{}")] {
        let mut connection = PhpProcess::connect(fixture.workers);
        connection.send(command, client, "", body);
        assert!(connection.is_closed(), "command {command}");
    }
    assert_eq!(PhpProcess::caller(&fixture).query(11, client, ""), "i:1;");
}

/// Other operating systems may refuse to raise the open file limit to the hard limit.
#[cfg(target_os = "linux")]
#[test]
fn unauthenticated_connections_lock_nobody_out() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

    // Each connection needs two file descriptors in this process.
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files }).expect("allowed");
    let fixture = fixture(|_, _| {});
    let mut worker = PhpProcess::worker(&fixture);
    let (mut browser, client) = connect_client(&fixture, &mut worker);
    let mut open_connections = Vec::new();
    for (port, prefix) in [(fixture.workers, "{"), (fixture.clients, "GET / ")] {
        let connect = |_| {
            let mut connection = PhpProcess::connect(port);
            connection.0.write_all(prefix.as_bytes()).expect("written");
            connection
        };
        let mut connections: Vec<PhpProcess> =
            (0..=unauthenticated::UNAUTHENTICATED_MAX).map(connect).collect();
        assert!(connections[0].is_closed(), "the oldest one is evicted");
        open_connections.extend(connections);
    }
    let _another = self::browser(&fixture);
    assert_eq!(PhpProcess::caller(&fixture).query(11, client, ""), "i:1;");
    worker.send(5, client, "", "still here");
    assert_eq!(read_text(&mut browser), "still here");
}

#[test]
fn a_client_needs_a_worker() {
    let fixture = fixture(|_, _| {});
    let mut unserved = PhpProcess::connect(fixture.clients);
    assert!(unserved.is_closed());
    let mut worker = PhpProcess::worker(&fixture);
    let (mut browser, client) = connect_client(&fixture, &mut worker);
    drop(worker);
    let mut worker = PhpProcess::worker(&fixture);
    browser.send(Message::text("again")).expect("sent");
    assert_eq!(worker.next_event(), (3, client, String::new(), "again".to_owned()));
}

#[test]
fn clients_outlive_a_restart_of_the_workers() {
    let fixture = fixture(|_, _| {});
    let mut worker = PhpProcess::worker(&fixture);
    let mut connect = || connect_client(&fixture, &mut worker);
    let ((mut staying_browser, staying), (leaving_browser, leaving), (_kicked, kicked)) =
        (connect(), connect(), connect());
    drop(worker);
    // The response shows that the node has noticed the disconnect.
    assert_eq!(PhpProcess::caller(&fixture).query(11, staying, ""), "i:1;");
    staying_browser.send(Message::text("still there")).expect("sent");
    drop(leaving_browser);
    let mut caller = PhpProcess::caller(&fixture);
    caller.send(8, kicked, "", "");
    assert_eq!(caller.query(11, kicked, ""), "i:0;");
    std::thread::scope(|scope| {
        // The same user may reconnect before the workers do.
        scope.spawn(|| browser(&fixture));
        let mut worker = PhpProcess::worker(&fixture);
        let closed = |client| (4, client, String::new(), String::new());
        assert_eq!(worker.next_event(), closed(kicked), "before all others");
        let mut events = [(); 4].map(|()| worker.next_event());
        events.sort_unstable();
        let message = (3, staying, String::new(), "still there".to_owned());
        let opened = [&events[0], &events[3]].map(|event| event.0);
        assert_eq!((opened, &events[1], &events[2]), ([1, 205], &message, &closed(leaving)));
    });
}

#[test]
fn the_register_sends_all_addresses_on_connect_and_on_each_change() {
    let fixture = fixture(|_, _| {});
    let (mut php, own) = (PhpProcess::connect(fixture.workers), fixture.workers.port());
    let line = |php: &mut PhpProcess, others: &str| {
        let line = format!("{{\"event\":\"broadcast_addresses\",\"addresses\":[{others}]}}\n");
        assert_eq!(String::from_utf8(php.read_bytes(line.len())).expect("text"), line);
    };
    php.0.write_all(b"{\"event\":\"worker_connect\",\"secret_key\":\"s\"}\n").expect("written");
    line(&mut php, &format!("\"127.0.0.1:{own}\""));
    let other = SocketAddrV4::new(Ipv4Addr::new(127, 0, 0, 9), 1);
    let node = ServingNode { address: other, is_draining: false };
    let nodes = [(Incarnation(2), node)].into();
    fixture.cluster.send_replace(Cluster { nodes, ..Cluster::default() });
    line(&mut php, &format!("\"127.0.0.1:{own}\",\"127.0.0.9:1\""));
    let mut gateway = PhpProcess::connect(fixture.workers);
    let registration =
        b"{\"event\":\"gateway_connect\",\"address\":\"127.0.0.8:2\",\"secret_key\":\"s\"}\n";
    gateway.0.write_all(registration).expect("written");
    line(&mut php, &format!("\"127.0.0.1:{own}\",\"127.0.0.8:2\",\"127.0.0.9:1\""));
    drop(gateway);
    line(&mut php, &format!("\"127.0.0.1:{own}\",\"127.0.0.9:1\""));
}

#[test]
fn idle_clients_are_pinged_and_closed() {
    let interval = Duration::from_millis(100);
    let pings = Pings { interval, unanswered_max: 1, message: "ping".to_owned() };
    let fixture = fixture(|_, listener| listener.pings = pings);
    let mut worker = PhpProcess::worker(&fixture);
    let (mut browser, _) = connect_client(&fixture, &mut worker);
    assert_eq!(read_text(&mut browser), "ping");
    assert!(browser.read().is_err());
    assert_eq!(worker.next_event().0, 4);
}

#[tokio::test]
async fn a_draining_node_closes_its_clients() {
    let fixture = fixture(|_, _| {});
    let mut worker = PhpProcess::worker(&fixture);
    let (mut browser, client) = connect_client(&fixture, &mut worker);
    fixture.frontend.drain(Duration::from_millis(50)).await;
    let closed = browser.read().expect("a close frame");
    let Message::Close(Some(frame)) = closed else { panic!("{closed:?}") };
    assert_eq!(u16::from(frame.code), 1001);
    assert_eq!(worker.next_event(), (4, client, String::new(), String::new()));
}

#[tokio::test]
async fn a_client_that_does_not_read_does_not_block_a_drain() {
    let fixture = fixture(|_, _| {});
    let mut worker = PhpProcess::worker(&fixture);
    let (_browser, client) = connect_client(&fixture, &mut worker);
    // Part of this doesn't fit into the socket buffers.
    let long = "x".repeat(event_loop::CLIENT_BACKLOG_MAX);
    for _ in 0..20 {
        worker.send(5, client, "", &long);
    }
    assert_eq!(PhpProcess::caller(&fixture).query(11, client, ""), "i:1;");
    let start = std::time::Instant::now();
    let drained = tokio::time::timeout(TIMEOUT, fixture.frontend.drain(Duration::ZERO)).await;
    assert!(drained.is_ok(), "the drain waits for the client");
    orbweb_testing::timing::assert_within(
        worker_probes::PROBE_TIMEOUT + 4 * drain::CLOSE_TIMEOUT,
        start.elapsed(),
        "the drain",
    );
    assert_eq!(worker.next_event(), (4, client, String::new(), String::new()));
}
