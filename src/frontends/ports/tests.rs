//! Tests of the ports, using an echo protocol.
use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UnixStream};

use super::*;
use orbweb_config::{ByteSize, Config, PortAddress, SecretString};
use orbweb_runtime::memory::{MemoryBudget, MemoryCategory};
use orbweb_runtime::tasks::Spawner;

impl Ports {
    /// Ports with the default settings.
    pub(crate) fn for_tests() -> Self {
        Self::new(
            PortSettings::from_config(&Config::default()),
            MemoryBudget::default(),
            Handover::default(),
        )
    }

    /// Returns a connection and the client's side of its socket.
    pub(crate) fn connect(&self, protocol: PortProtocol) -> (PortConnection, UnixStream) {
        let (server, client) = UnixStream::pair().expect("two sockets");
        let entry = ConnectionEntry::register(self, protocol, "unix".to_owned());
        (PortConnection { socket: BufferedSocket::new(Box::new(server), &entry), entry }, client)
    }
}

struct Echo;

impl PortService for Echo {
    const READY_TIMEOUT: Duration = Duration::from_secs(60);

    type Resumed = ();

    fn resume(&self, _: &SavedSession, _: &ConnectionEntry) -> Option<()> {
        None
    }

    async fn serve(
        self: Arc<Self>,
        connection: PortConnection,
        (): (),
    ) -> Result<(), ConnectionError> {
        let PortConnection { mut socket, entry: _entry } = connection;
        loop {
            match socket.next_event(!socket.is_congested()).await? {
                SocketEvent::Read => socket.output.extend_from_slice(&socket.input.split()),
                SocketEvent::Flushed | SocketEvent::OutOfMemory => {}
                SocketEvent::Eof => return socket.flush().await,
                SocketEvent::Closing => {
                    socket.output.extend_from_slice(b"bye");
                    return socket.flush().await;
                }
            }
        }
    }

    fn rejection_reply(&self, reason: RejectReason) -> &'static [u8] {
        if reason == RejectReason::NotReady { b"wait" } else { b"full" }
    }
}

pub(crate) fn settings_with(change: impl FnOnce(&mut Config)) -> PortSettings {
    let mut config = Config::default();
    change(&mut config);
    PortSettings::from_config(&config)
}

fn start_echo_server(ports: &Ports) -> std::net::SocketAddr {
    let any_port = PortAddress::Tcp(([127, 0, 0, 1], 0).into());
    let listener = PortListener::bind(PortProtocol::Redis, &any_port, &Handover::default())
        .expect("a free port");
    let PortAddress::Tcp(address) = listener.address else { panic!("not TCP") };
    ports.serve(listener, Arc::new(Echo), &Spawner::default());
    address
}

async fn connect_and_echo(address: std::net::SocketAddr) -> TcpStream {
    let mut socket = TcpStream::connect(address).await.expect("connected");
    socket.write_all(b"x").await.expect("written");
    assert_eq!(socket.read_u8().await.expect("an echo"), b'x');
    socket
}

async fn read_to_end(mut socket: TcpStream) -> String {
    let mut text = String::new();
    socket.read_to_string(&mut text).await.expect("a clean close");
    text
}

#[tokio::test]
async fn connections_over_the_limit_are_rejected_and_the_others_drain_gracefully() {
    let ports = Ports::new(
        settings_with(|it| it.ports.redis.limits.connections_max = 1),
        MemoryBudget::default(),
        Handover::default(),
    );
    let address = start_echo_server(&ports);
    ports.open();
    let first = connect_and_echo(address).await;
    assert_eq!(read_to_end(TcpStream::connect(address).await.expect("connected")).await, "full");
    assert_eq!(ports.refusals(PortProtocol::Redis), [("too_many", 1)].into());
    assert_eq!(
        ports.list_connections()[0].address,
        first.local_addr().expect("an address").to_string()
    );
    ports.drain().await;
    assert_eq!(read_to_end(first).await, "bye");
    assert_eq!(
        (ports.list_connections(), ports.connection_count(PortProtocol::Redis)),
        (vec![], 0)
    );
}

#[tokio::test]
async fn a_connection_waits_for_readiness_until_the_timeout() {
    let ports = Ports::for_tests();
    let address = start_echo_server(&ports);
    let connect_and_register = async || {
        let socket = TcpStream::connect(address).await.expect("connected");
        while ports.list_connections().is_empty() {
            tokio::task::yield_now().await;
        }
        socket
    };
    let timed_out = connect_and_register().await;
    tokio::time::pause();
    assert_eq!(read_to_end(timed_out).await, "wait");
    tokio::time::resume();
    let mut waiting = connect_and_register().await;
    waiting.write_all(b"x").await.expect("written");
    ports.open();
    assert_eq!(waiting.read_u8().await.expect("an echo"), b'x');
}

#[tokio::test]
async fn a_unix_socket_replaces_only_a_stale_one_and_is_removed_on_drop() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("port");
    let bind = || {
        PortListener::bind(
            PortProtocol::Channel,
            &PortAddress::Unix(path.clone()),
            &Handover::default(),
        )
    };
    std::fs::write(&path, "precious").expect("a file");
    assert!(bind().is_err());
    std::fs::remove_file(&path).expect("it is still there");
    drop(std::os::unix::net::UnixListener::bind(&path).expect("a socket"));
    let listener = bind().expect("the stale socket is replaced");
    assert!(bind().is_err(), "the socket has a listener");
    assert_eq!(
        path.metadata().expect("the socket still exists").permissions().mode() & 0o777,
        0o660
    );
    drop(listener);
    assert!(!path.exists());
}

#[tokio::test]
async fn changing_the_password_closes_connections_that_use_the_old_one() {
    let password =
        |text| settings_with(|it| it.ports.redis.password = Some(SecretString::new(text)));
    let ports = Ports::new(password("old"), MemoryBudget::default(), Handover::default());
    let (PortConnection { mut socket, entry }, mut client) = ports.connect(PortProtocol::Redis);
    assert!(
        entry.needs_password() && !ports.connect(PortProtocol::Channel).0.entry.needs_password()
    );
    assert_eq!(
        [entry.authenticate(b"new"), entry.authenticate(b"old")],
        [None, Some(PortRights::ALL)]
    );
    ports.apply_settings(password("old"));
    client.write_all(b"x").await.expect("written");
    assert_eq!(socket.next_event(true).await, Ok(SocketEvent::Read));
    ports.apply_settings(password("new"));
    assert_eq!(socket.next_event(true).await, Err(ConnectionError::Revoked));
}

#[tokio::test]
async fn connections_that_never_log_in_lose_their_place() {
    let settings = settings_with(|it| {
        it.ports.redis.password = Some(SecretString::new("password"));
        it.ports.redis.limits.connections_max = 1;
    });
    let ports = Ports::new(settings, MemoryBudget::default(), Handover::default());
    let address = start_echo_server(&ports);
    ports.open();
    let (evicted, timed_out) = (connect_and_echo(address).await, connect_and_echo(address).await);
    assert_eq!(read_to_end(evicted).await, "");
    tokio::time::pause();
    assert_eq!(read_to_end(timed_out).await, "");
    assert_eq!(ports.refusals(PortProtocol::Redis), [("no_login", 2)].into());
}

#[tokio::test(start_paused = true)]
async fn a_client_that_does_not_read_is_disconnected() {
    let settings = settings_with(|it| it.ports.redis.limits.unread_max = ByteSize(1 << 20));
    let ports = Ports::new(settings, MemoryBudget::default(), Handover::default());
    let (PortConnection { mut socket, entry }, _client) = ports.connect(PortProtocol::Redis);
    socket.output.resize(8 << 20, 0);
    assert_eq!(socket.next_event(true).await, Err(ConnectionError::SlowConsumer));
    assert!(entry.info().unread_bytes > 1 << 20);
}

#[tokio::test(start_paused = true)]
async fn large_commands_are_charged_to_memory_until_they_are_consumed() {
    let memory = MemoryBudget::new(8 << 20);
    let ports = Ports::new(settings_with(|_| {}), memory.clone(), Handover::default());
    let (PortConnection { mut socket, entry: _entry }, mut client) =
        ports.connect(PortProtocol::Redis);
    tokio::spawn(async move { client.write_all(&vec![0; 8 << 20]).await });
    while socket.input.len() < 300_000 {
        assert_eq!(socket.next_event(true).await, Ok(SocketEvent::Read));
    }
    assert!(memory.used_by(MemoryCategory::Ports) >= 290_000);
    socket.input.clear();
    assert_eq!(futures_util::FutureExt::now_or_never(socket.next_event(false)), None);
    assert_eq!(memory.used_by(MemoryCategory::Ports), 0);
    while socket.next_event(true).await != Ok(SocketEvent::OutOfMemory) {
        assert!(socket.input.len() <= 4 << 20, "half of the memory");
    }
}

#[tokio::test]
async fn commands_are_read_after_their_sender_has_disconnected() {
    let (PortConnection { mut socket, entry: _entry }, mut client) =
        Ports::for_tests().connect(PortProtocol::Channel);
    client.write_all(b"last words").await.expect("written");
    drop(client);
    socket.output.extend_from_slice(b"an event");
    while socket.next_event(true).await != Ok(SocketEvent::Eof) {}
    assert_eq!(&socket.input[..], b"last words");
}
