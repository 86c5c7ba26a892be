//! Tests of the handover. Two `Ports` in one process stand for two processes of a node.
use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpStream, UnixStream};

use super::*;
use crate::tests::settings_with;
use crate::{
    ConnectionEntry, ConnectionError, PortConnection, PortListener, PortService, Ports,
    RejectReason, SocketEvent,
};
use orbweb_config::SecretString;
use orbweb_runtime::memory::MemoryBudget;
use orbweb_runtime::tasks::Spawner;

/// Answers each line with its number on this connection, and with its text. Each line is also tried as a password.
struct LineCounter;

impl PortService for LineCounter {
    type Resumed = u32;

    fn resume(&self, saved: &SavedSession, _: &ConnectionEntry) -> Option<u32> {
        saved.decode()
    }

    async fn serve(
        self: Arc<Self>,
        connection: PortConnection,
        mut lines: u32,
    ) -> Result<(), ConnectionError> {
        let PortConnection { mut socket, entry } = connection;
        loop {
            let event = socket.next_event(true).await?;
            if event == SocketEvent::Closing {
                socket.read_remaining();
            }
            while let Some(end) = socket.input.iter().position(|byte| *byte == b'\n') {
                let line = socket.input.split_to(end + 1);
                entry.authenticate(&line[..end]);
                lines += 1;
                socket.output.extend_from_slice(format!("{lines} ").as_bytes());
                socket.output.extend_from_slice(&line);
            }
            if matches!(event, SocketEvent::Closing | SocketEvent::Eof) {
                socket.flush().await?;
                socket.suspend(&lines);
                return Ok(());
            }
        }
    }

    fn rejection_reply(&self, _: RejectReason) -> &'static [u8] {
        b"rejected\n"
    }
}

struct Process {
    handover: Handover,
    ports: Ports,
}

/// The descriptors that a process has left.
#[derive(Default)]
struct Descriptors {
    listeners: Vec<OwnedFd>,
    connections: Option<OwnedFd>,
}

impl Process {
    /// Starts a process that isn't ready yet.
    fn start(address: &PortAddress, inherited: Descriptors, password: Option<&str>) -> Self {
        let handover = Handover::new([address.clone()]);
        for listener in inherited.listeners {
            handover.inherit_listener(listener.into());
        }
        if let Some(queue) = inherited.connections {
            handover.inherit_connections(&queue.into()).expect("a valid queue");
        }
        let settings =
            settings_with(|it| it.ports.redis.password = password.map(SecretString::new));
        let ports = Ports::new(settings, MemoryBudget::default(), handover.clone());
        let listener = PortListener::bind(PortProtocol::Redis, address, &handover).expect("bound");
        ports.serve(listener, Arc::new(LineCounter), &Spawner::default());
        Self { handover, ports }
    }

    fn open(self) -> Self {
        self.ports.open();
        self
    }

    async fn leave(self) -> Descriptors {
        self.handover.expect_successor();
        self.ports.drain().await;
        Descriptors {
            listeners: self.handover.listeners().expect("descriptors"),
            connections: self.handover.take_suspended().expect("a queue"),
        }
    }
}

struct Client(BufReader<UnixStream>);

impl Client {
    async fn connect(address: &PortAddress) -> Self {
        let PortAddress::Unix(path) = address else { panic!("not a Unix socket") };
        Self(BufReader::new(UnixStream::connect(path).await.expect("connected")))
    }

    async fn send(&mut self, text: &str) {
        self.0.write_all(text.as_bytes()).await.expect("written");
    }

    /// Returns an empty string when the connection closes.
    async fn reply(&mut self) -> String {
        let mut line = String::new();
        self.0.read_line(&mut line).await.expect("no reset");
        line
    }

    async fn ask(&mut self, text: &str) -> String {
        self.send(text).await;
        self.reply().await
    }
}

fn unix_address() -> (tempfile::TempDir, PortAddress) {
    let dir = tempfile::tempdir().expect("a directory");
    let address = PortAddress::Unix(dir.path().join("port"));
    (dir, address)
}

#[tokio::test]
async fn old_and_new_clients_are_served_by_the_next_process() {
    let (_dir, address) = unix_address();
    let first = Process::start(&address, Descriptors::default(), None).open();
    // More than fit into one message of the queue.
    let mut clients = Vec::new();
    for number in 0..260 {
        let mut client = Client::connect(&address).await;
        assert_eq!(client.ask(&format!("whole\nhalf {number}")).await, "1 whole\n");
        clients.push(client);
    }
    let descriptors = first.leave().await;
    let mut late = Client::connect(&address).await;
    late.send("late\n").await;
    let _second = Process::start(&address, descriptors, None).open();
    for (number, client) in clients.iter_mut().enumerate() {
        assert_eq!(client.ask(" rest\n").await, format!("2 half {number} rest\n"));
    }
    assert_eq!(late.reply().await, "1 late\n");
}

#[tokio::test]
async fn a_login_lasts_as_long_as_its_password() {
    let (_dir, address) = unix_address();
    let first = Process::start(&address, Descriptors::default(), Some("old")).open();
    let mut client = Client::connect(&address).await;
    client.ask("old\n").await;
    let second = Process::start(&address, first.leave().await, Some("old")).open();
    assert!(lock(&second.ports.0.pending_logins).is_empty());
    assert_eq!(client.ask("x\n").await, "2 x\n");
    let third = Process::start(&address, second.leave().await, Some("new")).open();
    assert_eq!(client.reply().await, "");
    assert_eq!(third.ports.refusals(PortProtocol::Redis), [("revoked", 1)].into());
}

#[tokio::test]
async fn a_slow_start_rejects_only_the_clients_that_wait() {
    let (_dir, address) = unix_address();
    let first = Process::start(&address, Descriptors::default(), None).open();
    let (mut idle, mut busy) = (Client::connect(&address).await, Client::connect(&address).await);
    idle.ask("a\n").await;
    busy.ask("a\n").await;
    let second = Process::start(&address, first.leave().await, None);
    tokio::time::pause();
    assert_eq!(busy.ask("b\n").await, "rejected\n");
    tokio::time::resume();
    let _second = second.open();
    assert_eq!(idle.ask("b\n").await, "2 b\n");
}

#[tokio::test]
async fn the_next_process_knows_how_long_the_socket_was_unserved() {
    let (_dir, address) = unix_address();
    let descriptors = Process::start(&address, Descriptors::default(), None).leave().await;
    let handover = Handover::new([address.clone()]);
    let socket = std::fs::File::from(descriptors.listeners.into_iter().next().expect("a listener"));
    handover.inherit_listener(OwnedFd::from(socket.try_clone().expect("a descriptor")).into());
    let listener = PortListener::bind(PortProtocol::Redis, &address, &handover).expect("inherited");
    let hour = Duration::from_secs(3600);
    assert!(listener.time_unserved().is_some_and(|it| it < hour));
    socket.set_modified(std::time::SystemTime::now() - hour).expect("a timestamp");
    assert!(listener.time_unserved().is_some_and(|it| it >= hour));
}

#[tokio::test]
async fn a_socket_that_is_no_longer_configured_frees_its_port() {
    let stored = bind_socket(&PortAddress::Tcp(([127, 0, 0, 1], 0).into())).expect("a free port");
    let address = local_address(&stored).expect("an address");
    Handover::new([]).inherit_listener(stored.try_clone().expect("a descriptor"));
    let PortAddress::Tcp(tcp) = address else { panic!("not TCP") };
    assert!(TcpStream::connect(tcp).await.is_err());
    bind_socket(&address).expect("the port is free");
}

#[tokio::test]
async fn a_unix_socket_whose_file_is_gone_is_bound_again() {
    let (dir, address) = unix_address();
    let descriptors = Process::start(&address, Descriptors::default(), None).leave().await;
    std::fs::remove_file(dir.path().join("port")).expect("the file was kept");
    let _second = Process::start(&address, descriptors, None).open();
    assert_eq!(Client::connect(&address).await.ask("a\n").await, "1 a\n");
}

#[tokio::test]
async fn without_a_successor_everything_closes() {
    let (dir, address) = unix_address();
    let process = Process::start(&address, Descriptors::default(), None).open();
    let mut client = Client::connect(&address).await;
    client.ask("a\n").await;
    process.handover.release();
    process.ports.drain().await;
    assert_eq!(client.reply().await, "");
    assert!(!dir.path().join("port").exists());
}
