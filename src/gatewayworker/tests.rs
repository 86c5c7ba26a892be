//! The running thread between a worker written here and WebSocket clients of another library.
use std::collections::BTreeMap;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpListener, TcpStream};
use std::sync::Mutex;
use std::time::Duration;

use tokio::sync::watch;
use tungstenite::{Message, WebSocket};

use super::frame::sent;
use super::*;

mod nodes;

/// Longer than anything here takes, even on a busy machine.
const PATIENCE: Duration = Duration::from_secs(120);

struct Rig {
    served: GatewayWorker,
    clients: SocketAddr,
    workers: SocketAddr,
    cluster: watch::Sender<Cluster>,
    letters: mpsc::UnboundedReceiver<letter::Letter>,
}

const HERE: Incarnation = Incarnation(1);

/// The nodes that can reach each other as siblings.
type Network = Arc<Mutex<BTreeMap<Incarnation, Mailbox>>>;

/// Brings letters to other nodes, and shows them to a test.
struct Post {
    here: Incarnation,
    letters: mpsc::UnboundedSender<letter::Letter>,
    network: Network,
}

impl Mail for Post {
    fn send(&self, to: Incarnation, letter: Bytes) -> bool {
        let read = letter::Letter::read(&letter).expect("a letter");
        // The test may have ended.
        let _unread = self.letters.send(read);
        let mailbox = self.network.lock().expect("no panic").get(&to).cloned();
        mailbox.map(|mailbox| mailbox(self.here, letter)).is_some()
    }
}

fn rig(change: impl FnOnce(&mut GatewayWorkerSettings)) -> Rig {
    rig_at(HERE, Memory::new(1 << 30), &Network::default(), change)
}

fn rig_at(
    here: Incarnation,
    memory: Memory,
    network: &Network,
    change: impl FnOnce(&mut GatewayWorkerSettings),
) -> Rig {
    let joined = Cluster { joined: true, ..Cluster::default() };
    rig_in(joined, here, memory, network, change)
}

fn rig_in(
    cluster: Cluster,
    here: Incarnation,
    memory: Memory,
    network: &Network,
    change: impl FnOnce(&mut GatewayWorkerSettings),
) -> Rig {
    let listen = || TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
    let sockets = Sockets { clients: listen(), workers: listen() };
    let address = |socket: &TcpListener| socket.local_addr().expect("an address");
    let (clients, workers) = (address(&sockets.clients), address(&sockets.workers));
    let mut settings = GatewayWorkerSettings {
        node: SocketAddrV4::new(Ipv4Addr::LOCALHOST, workers.port()),
        port: clients.port(),
        secret: "s".to_owned(),
        binary: false,
        pings: Pings::default(),
        registers: Vec::new(),
        linger: Duration::ZERO,
    };
    change(&mut settings);
    let (cluster, told) = watch::channel(cluster);
    let (letters, post) = mpsc::unbounded_channel();
    let mail = Arc::new(Post { here, letters, network: network.clone() });
    let turnstile = Turnstile::open();
    let shortcuts = mpsc::channel(1).1;
    let (gateways, cluster_in) = (watch::Sender::default(), told);
    let parts = Parts {
        here,
        turnstile,
        memory,
        mail,
        cluster: cluster_in,
        gateways,
        shortcuts,
        way: None,
    };
    let served = GatewayWorker::start(settings, sockets, parts).expect("started");
    network.lock().expect("no panic").insert(here, served.mailbox());
    Rig { served, clients, workers, cluster, letters: post }
}

/// A connection as PHP makes it.
struct Php(TcpStream);

impl Php {
    fn connect(to: SocketAddr) -> Self {
        let socket = TcpStream::connect(to).expect("connected");
        socket.set_read_timeout(Some(PATIENCE)).expect("set");
        // As workers do. Otherwise a command may leave after a later question on another connection.
        socket.set_nodelay(true).expect("set");
        Self(socket)
    }

    fn worker(rig: &Rig) -> Self {
        Self::worker_named("Test:0", rig)
    }

    fn worker_named(name: &str, rig: &Rig) -> Self {
        let mut php = Self::connect(rig.workers);
        php.say(200, 0, "", &format!(r#"{{"worker_key":"{name}","secret_key":"s"}}"#));
        // Its answer shows that the worker is known.
        assert_eq!(Self::caller(rig).ask(11, 0, ""), "i:0;");
        php
    }

    fn caller(rig: &Rig) -> Self {
        let mut php = Self::connect(rig.workers);
        php.say(202, 0, "", r#"{"secret_key":"s"}"#);
        php
    }

    fn say(&mut self, command: u8, client: u32, ext: &str, body: &str) {
        let frame = sent(command, client, 1, ext.as_bytes(), body.as_bytes());
        self.0.write_all(&frame).expect("written");
    }

    fn take(&mut self, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        self.0.read_exact(&mut bytes).expect("enough bytes in time");
        bytes
    }

    fn length(&mut self) -> usize {
        let bytes = self.take(4);
        u32::from_be_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]) as usize
    }

    fn ask(&mut self, command: u8, client: u32, ext: &str) -> String {
        self.say(command, client, ext, "");
        let length = self.length();
        String::from_utf8(self.take(length)).expect("text")
    }

    /// The next event: its number, the client, the session and the body.
    fn event(&mut self) -> (u8, u32, String, String) {
        let length = self.length();
        let frame = [&(length as u32).to_be_bytes()[..], &self.take(length - 4)].concat();
        let frame = frame::Frame::read(&frame).expect("a frame");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        (frame.command, frame.client, text(frame.ext), text(frame.body))
    }

    /// Whether the other side has ended the connection.
    fn is_ended(&mut self) -> bool {
        match self.0.read_to_end(&mut Vec::new()) {
            Ok(_) => true,
            Err(error) => error.kind() == ErrorKind::ConnectionReset,
        }
    }

    /// Whether something arrives within a short time. It stays unread.
    fn has_input(&self) -> bool {
        self.0.set_read_timeout(Some(Duration::from_millis(100))).expect("set");
        let has_input = self.0.peek(&mut [0]).is_ok();
        self.0.set_read_timeout(Some(PATIENCE)).expect("set");
        has_input
    }
}

type Browser = WebSocket<TcpStream>;

fn browser(rig: &Rig) -> Browser {
    let socket = TcpStream::connect(rig.clients).expect("connected");
    socket.set_read_timeout(Some(PATIENCE)).expect("set");
    tungstenite::client("ws://localhost/chat?a=1", socket).expect("a handshake").0
}

/// A browser, and the number of its connection.
fn met(rig: &Rig, worker: &mut Php) -> (Browser, u32) {
    let browser = browser(rig);
    let (connect, client, ..) = worker.event();
    let (handshake, same, _, told) = worker.event();
    assert_eq!((connect, handshake, same), (1, 205, client));
    assert!(told.contains(r#"s:1:"a";s:1:"1";"#), "{told}");
    (browser, client)
}

fn text(browser: &mut Browser) -> String {
    browser.read().expect("a message").into_text().expect("text").to_string()
}

#[test]
fn events_come_in_the_order_of_each_client() {
    let rig = rig(|_| {});
    let mut worker = Php::worker(&rig);
    let (mut browser, client) = met(&rig, &mut worker);
    worker.say(204, client, "a:0:{}", "");
    assert_eq!(Php::caller(&rig).ask(203, client, ""), "a:0:{}");
    for n in 0..100 {
        browser.send(Message::text(n.to_string())).expect("sent");
    }
    browser.close(None).expect("sent");
    for n in 0..100 {
        assert_eq!(worker.event(), (3, client, "a:0:{}".to_owned(), n.to_string()));
    }
    assert_eq!(worker.event(), (4, client, "a:0:{}".to_owned(), String::new()));
}

#[test]
fn a_message_comes_with_the_session_that_was_written_before_it() {
    let rig = rig(|_| {});
    let mut worker = Php::worker(&rig);
    let (mut browser, client) = met(&rig, &mut worker);
    for n in 0..100 {
        worker.say(5, client, "", "go on");
        worker.say(204, client, &n.to_string(), "");
        assert_eq!(text(&mut browser), "go on");
        browser.send(Message::text("yes")).expect("sent");
        assert_eq!(worker.event(), (3, client, n.to_string(), "yes".to_owned()));
    }
}

#[test]
fn commands_take_effect_in_their_order_and_questions_see_them() {
    let rig = rig(|_| {});
    let mut worker = Php::worker(&rig);
    let (mut browser, client) = met(&rig, &mut worker);
    let mut asking = Php::caller(&rig);
    for n in 0..100 {
        worker.say(22, 0, r#"{"group":["g"],"exclude":null}"#, "before");
        worker.say(20, client, "g", "");
        worker.say(22, 0, r#"{"group":["g"],"exclude":null}"#, &n.to_string());
        assert_eq!(asking.ask(24, 0, "g"), "i:1;", "round {n}");
        worker.say(21, client, "g", "");
        assert_eq!(asking.ask(24, 0, "g"), "i:0;", "round {n}");
        assert_eq!(text(&mut browser), n.to_string());
    }
}

#[test]
fn commands_on_connections_of_their_own_take_effect_in_their_order() {
    let rig = rig(|_| {});
    let mut worker = Php::worker(&rig);
    let (mut browser, client) = met(&rig, &mut worker);
    for n in 0..100 {
        Php::caller(&rig).say(12, client, &format!("u{n}"), "");
        Php::caller(&rig).say(14, 0, &format!(r#"["u{n}"]"#), &n.to_string());
    }
    for n in 0..100 {
        assert_eq!(text(&mut browser), n.to_string());
    }
}

#[test]
fn order_holds_while_so_much_comes_that_the_thread_waits_for_more() {
    let rig = rig(|_| {});
    let mut worker = Php::worker(&rig);
    let (mut browser, client) = met(&rig, &mut worker);
    for n in 0..1000 {
        worker.say(5, client, "", &n.to_string());
        worker.say(204, client, &n.to_string(), "");
        std::thread::sleep(Duration::from_micros(100));
    }
    assert_eq!(Php::caller(&rig).ask(203, client, ""), "999");
    for n in 0..1000 {
        assert_eq!(text(&mut browser), n.to_string());
    }
}

#[test]
fn a_kicked_client_reads_the_last_words() {
    let rig = rig(|_| {});
    let mut worker = Php::worker(&rig);
    let (mut browser, client) = met(&rig, &mut worker);
    worker.say(7, client, "", "bye");
    assert_eq!(Php::caller(&rig).ask(11, client, ""), "i:0;", "gone at once");
    assert_eq!(worker.event(), (4, client, String::new(), String::new()));
    assert_eq!(text(&mut browser), "bye");
    assert!(browser.read().is_err(), "ended without a close frame");
}

#[test]
fn clients_that_vanish_disturb_nobody() {
    let rig = rig(|_| {});
    let mut worker = Php::worker(&rig);
    let (browser, client) = met(&rig, &mut worker);
    drop(browser);
    assert_eq!(worker.event().0, 4);
    // One that is gone before its handshake.
    drop(TcpStream::connect(rig.clients).expect("connected"));
    assert_eq!([worker.event().0, worker.event().0], [1, 4]);
    let (_browser, other) = met(&rig, &mut worker);
    let mut asking = Php::caller(&rig);
    assert_eq!([client, other].map(|client| asking.ask(11, client, "")), ["i:0;", "i:1;"]);
}

#[test]
fn long_messages_pass_both_ways() {
    let rig = rig(|_| {});
    let mut worker = Php::worker(&rig);
    let (mut browser, client) = met(&rig, &mut worker);
    let most = "x".repeat(frame::FRAME_BYTES_MAX - frame::HEAD_BYTES);
    browser.send(Message::text(most.clone())).expect("sent");
    let (_, _, _, body) = worker.event();
    assert!(body == most);
    worker.say(5, client, "", &most);
    assert!(text(&mut browser) == most);
    browser.send(Message::text(most + "x")).expect("sent");
    let closed = browser.read().expect("a close frame");
    let Message::Close(Some(frame)) = closed else { panic!("{closed:?}") };
    assert_eq!(u16::from(frame.code), 1009);
    assert_eq!(worker.event().0, 4);
}

#[test]
fn parts_of_messages_need_memory() {
    let memory = Memory::new(4 << 20);
    let rig = rig_at(HERE, memory.clone(), &Network::default(), |_| {});
    let mut worker = Php::worker(&rig);
    let (mut browser, client) = met(&rig, &mut worker);
    let frame = [&[0x82, 0xff][..], &(8_u64 << 20).to_be_bytes(), &[0; 4]].concat();
    browser.get_mut().write_all(&frame).expect("written");
    // The node may close the connection before it has read all.
    let _closed = browser.get_mut().write_all(&vec![0; 7 << 20]);
    assert_eq!(worker.event().0, 4);
    assert_eq!(Php::caller(&rig).ask(11, client, ""), "i:0;");
    let used = memory.used_by(crate::memory::MemoryPart::Unsent);
    assert!(used < 1 << 17, "{used} bytes are still counted");
}

#[test]
fn without_the_secret_nothing_is_done() {
    let rig = rig(|_| {});
    let mut worker = Php::worker(&rig);
    let (_browser, client) = met(&rig, &mut worker);
    for (command, body) in [(8, ""), (202, r#"{"secret_key":"x"}"#), (200, "{}")] {
        let mut stranger = Php::connect(rig.workers);
        stranger.say(command, client, "", body);
        assert!(stranger.is_ended(), "command {command}");
    }
    assert_eq!(Php::caller(&rig).ask(11, client, ""), "i:1;");
}

/// Other systems may refuse a limit of open files as high as the hard limit.
#[cfg(target_os = "linux")]
#[test]
fn connections_that_say_nothing_keep_nobody_out() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

    // Each needs two files of this process.
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files }).expect("allowed");
    let rig = rig(|_| {});
    let mut worker = Php::worker(&rig);
    let (mut browser, client) = met(&rig, &mut worker);
    let mut crowd = Vec::new();
    for (port, beginning) in [(rig.workers, "{"), (rig.clients, "GET / ")] {
        let connect = |_| {
            let mut stranger = Php::connect(port);
            stranger.0.write_all(beginning.as_bytes()).expect("written");
            stranger
        };
        let mut strangers: Vec<Php> = (0..=strangers::STRANGERS_MAX).map(connect).collect();
        assert!(strangers[0].is_ended(), "the first one makes room");
        crowd.extend(strangers);
    }
    let _another = self::browser(&rig);
    assert_eq!(Php::caller(&rig).ask(11, client, ""), "i:1;");
    worker.say(5, client, "", "still here");
    assert_eq!(text(&mut browser), "still here");
}

#[test]
fn a_client_needs_a_worker() {
    let rig = rig(|_| {});
    let mut alone = Php::connect(rig.clients);
    assert!(alone.is_ended());
    let mut worker = Php::worker(&rig);
    let (mut browser, client) = met(&rig, &mut worker);
    drop(worker);
    let mut worker = Php::worker(&rig);
    browser.send(Message::text("again")).expect("sent");
    assert_eq!(worker.event(), (3, client, String::new(), "again".to_owned()));
}

#[test]
fn clients_outlive_a_restart_of_the_workers() {
    let rig = rig(|_| {});
    let mut worker = Php::worker(&rig);
    let mut met = || met(&rig, &mut worker);
    let ((mut stays, staying), (leaves, leaving), (_kicked, kicked)) = (met(), met(), met());
    drop(worker);
    // The answer shows that the node has noticed.
    assert_eq!(Php::caller(&rig).ask(11, staying, ""), "i:1;");
    stays.send(Message::text("still there")).expect("sent");
    drop(leaves);
    let mut calling = Php::caller(&rig);
    calling.say(8, kicked, "", "");
    assert_eq!(calling.ask(11, kicked, ""), "i:0;");
    std::thread::scope(|scope| {
        // The same person may be back before the workers are.
        scope.spawn(|| browser(&rig));
        let mut worker = Php::worker(&rig);
        let closed = |client| (4, client, String::new(), String::new());
        assert_eq!(worker.event(), closed(kicked), "before all others");
        let mut events = [(); 4].map(|()| worker.event());
        events.sort_unstable();
        let said = (3, staying, String::new(), "still there".to_owned());
        let opened = [&events[0], &events[3]].map(|event| event.0);
        assert_eq!((opened, &events[1], &events[2]), ([1, 205], &said, &closed(leaving)));
    });
}

#[test]
fn the_register_tells_all_addresses_at_once_and_at_each_change() {
    let rig = rig(|_| {});
    let (mut php, own) = (Php::connect(rig.workers), rig.workers.port());
    let line = |php: &mut Php, others: &str| {
        let line = format!("{{\"event\":\"broadcast_addresses\",\"addresses\":[{others}]}}\n");
        assert_eq!(String::from_utf8(php.take(line.len())).expect("text"), line);
    };
    php.0.write_all(b"{\"event\":\"worker_connect\",\"secret_key\":\"s\"}\n").expect("written");
    line(&mut php, &format!("\"127.0.0.1:{own}\""));
    let other = SocketAddrV4::new(Ipv4Addr::new(127, 0, 0, 9), 1);
    let node = ServingNode { address: other, leaves: false };
    let nodes = [(Incarnation(2), node)].into();
    rig.cluster.send_replace(Cluster { nodes, ..Cluster::default() });
    line(&mut php, &format!("\"127.0.0.1:{own}\",\"127.0.0.9:1\""));
    let mut gateway = Php::connect(rig.workers);
    let told =
        b"{\"event\":\"gateway_connect\",\"address\":\"127.0.0.8:2\",\"secret_key\":\"s\"}\n";
    gateway.0.write_all(told).expect("written");
    line(&mut php, &format!("\"127.0.0.1:{own}\",\"127.0.0.8:2\",\"127.0.0.9:1\""));
    drop(gateway);
    line(&mut php, &format!("\"127.0.0.1:{own}\",\"127.0.0.9:1\""));
}

#[test]
fn silent_clients_are_pinged_and_closed() {
    let interval = Duration::from_millis(100);
    let pings = Pings { interval, unanswered_max: 1, message: "ping".to_owned() };
    let rig = rig(|settings| settings.pings = pings);
    let mut worker = Php::worker(&rig);
    let (mut browser, _) = met(&rig, &mut worker);
    assert_eq!(text(&mut browser), "ping");
    assert!(browser.read().is_err());
    assert_eq!(worker.event().0, 4);
}

#[tokio::test]
async fn a_leaving_node_closes_its_clients() {
    let rig = rig(|_| {});
    let mut worker = Php::worker(&rig);
    let (mut browser, client) = met(&rig, &mut worker);
    rig.served.drain(Duration::from_millis(50)).await;
    let closed = browser.read().expect("a close frame");
    let Message::Close(Some(frame)) = closed else { panic!("{closed:?}") };
    assert_eq!(u16::from(frame.code), 1001);
    assert_eq!(worker.event(), (4, client, String::new(), String::new()));
}

#[tokio::test]
async fn a_client_that_reads_nothing_holds_up_no_leaving_node() {
    let rig = rig(|_| {});
    let mut worker = Php::worker(&rig);
    let (_browser, client) = met(&rig, &mut worker);
    // Some of it finds no room in the system.
    let long = "x".repeat(hall::CLIENT_UNSENT_MAX);
    (0..20).for_each(|_| worker.say(5, client, "", &long));
    assert_eq!(Php::caller(&rig).ask(11, client, ""), "i:1;");
    let began = std::time::Instant::now();
    let left = tokio::time::timeout(PATIENCE, rig.served.drain(Duration::ZERO)).await;
    assert!(left.is_ok(), "it waits for the client");
    crate::timing::assert_within(4 * LAST_WAIT, began.elapsed(), "the drain");
    assert_eq!(worker.event(), (4, client, String::new(), String::new()));
}
