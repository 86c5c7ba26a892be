//! The ports with a protocol that sends back what it gets.
use std::os::unix::fs::PermissionsExt as _;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UnixStream};

use super::listener::AcceptedConnection;
use super::*;
use crate::config::{ByteSize, Config, PortAddress, SecretText};
use crate::memory::MemoryPart;
use crate::tasks::Tasks;

impl Ports {
    /// Ports with the default settings.
    pub(crate) fn for_tests() -> Self {
        Self::new(PortRules::of(&Config::default()), Memory::default())
    }

    /// A connection, and the process's end of it.
    pub(crate) fn connect(&self, protocol: PortProtocol) -> (PortConnection, UnixStream) {
        let (near, far) = UnixStream::pair().expect("two sockets");
        (
            self.seat(
                protocol,
                AcceptedConnection { socket: Box::new(near), address: "unix".to_owned() },
            ),
            far,
        )
    }
}

struct Echo;

impl PortService for Echo {
    const PATIENCE: Duration = Duration::from_secs(60);

    async fn serve(self: Arc<Self>, connection: PortConnection) -> Result<(), WireError> {
        let PortConnection { mut wire, seat: _seat } = connection;
        loop {
            match wire.exchange(!wire.is_backed_up()).await? {
                WireNews::Read => wire.output.extend_from_slice(&wire.input.split()),
                WireNews::Written => {}
                WireNews::Ended => return wire.flush().await,
                WireNews::Closing => {
                    wire.output.extend_from_slice(b"bye");
                    return wire.flush().await;
                }
            }
        }
    }

    fn farewell(&self, why: Unwelcome) -> &'static [u8] {
        if why == Unwelcome::NotReady { b"wait" } else { b"full" }
    }
}

fn with(change: impl FnOnce(&mut Config)) -> PortRules {
    let mut config = Config::default();
    change(&mut config);
    PortRules::of(&config)
}

fn echo_at(ports: &Ports) -> std::net::SocketAddr {
    let any = PortAddress::Tcp(([127, 0, 0, 1], 0).into());
    let listener = PortListener::bind(PortProtocol::Redis, &any).expect("a free port");
    let PortAddress::Tcp(address) = listener.address else { panic!("not TCP") };
    ports.serve(listener, Arc::new(Echo), &Tasks::default());
    address
}

async fn echoed(address: std::net::SocketAddr) -> TcpStream {
    let mut socket = TcpStream::connect(address).await.expect("connected");
    socket.write_all(b"x").await.expect("written");
    assert_eq!(socket.read_u8().await.expect("an echo"), b'x');
    socket
}

async fn rest(mut socket: TcpStream) -> String {
    let mut text = String::new();
    socket.read_to_string(&mut text).await.expect("an orderly end");
    text
}

#[tokio::test]
async fn connections_beyond_the_limit_are_told_so_and_the_others_end_in_order() {
    let ports = Ports::new(with(|it| it.ports.redis.limits.connections_max = 1), Memory::default());
    let address = echo_at(&ports);
    ports.open();
    let first = echoed(address).await;
    assert_eq!(rest(TcpStream::connect(address).await.expect("connected")).await, "full");
    assert_eq!(ports.refusals(PortProtocol::Redis), [("too_many", 1)].into());
    assert_eq!(ports.rows()[0].address, first.local_addr().expect("an address").to_string());
    ports.drain().await;
    assert_eq!(rest(first).await, "bye");
    assert_eq!((ports.rows(), ports.connections(PortProtocol::Redis)), (vec![], 0));
}

#[tokio::test]
async fn a_connection_waits_until_the_node_is_ready_but_not_for_ever() {
    let ports = Ports::for_tests();
    let address = echo_at(&ports);
    let seated = async || {
        let socket = TcpStream::connect(address).await.expect("connected");
        while ports.rows().is_empty() {
            tokio::task::yield_now().await;
        }
        socket
    };
    let early = seated().await;
    tokio::time::pause();
    assert_eq!(rest(early).await, "wait");
    tokio::time::resume();
    let mut patient = seated().await;
    patient.write_all(b"x").await.expect("written");
    ports.open();
    assert_eq!(patient.read_u8().await.expect("an echo"), b'x');
}

#[tokio::test]
async fn a_unix_socket_replaces_only_an_abandoned_one_and_goes_with_its_listener() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("port");
    let bind = || PortListener::bind(PortProtocol::Channel, &PortAddress::Unix(path.clone()));
    std::fs::write(&path, "precious").expect("a file");
    assert!(bind().is_err());
    std::fs::remove_file(&path).expect("it is still there");
    drop(std::os::unix::net::UnixListener::bind(&path).expect("a socket"));
    let listener = bind().expect("the abandoned socket is replaced");
    assert!(bind().is_err(), "somebody listens");
    assert_eq!(path.metadata().expect("it stays").permissions().mode() & 0o777, 0o660);
    drop(listener);
    assert!(!path.exists());
}

#[tokio::test]
async fn a_new_password_ends_the_connections_that_have_the_old_one() {
    let password = |text| with(|it| it.ports.redis.password = Some(SecretText::new(text)));
    let ports = Ports::new(password("old"), Memory::default());
    let (PortConnection { mut wire, seat }, mut process) = ports.connect(PortProtocol::Redis);
    assert!(seat.needs_password() && !ports.connect(PortProtocol::Channel).0.seat.needs_password());
    assert_eq!([seat.log_in(b"new"), seat.log_in(b"old")], [None, Some(PortRights::ALL)]);
    ports.follow(password("old"));
    process.write_all(b"x").await.expect("written");
    assert_eq!(wire.exchange(true).await, Ok(WireNews::Read));
    ports.follow(password("new"));
    assert_eq!(wire.exchange(true).await, Ok(WireNews::Closing));
}

#[tokio::test]
async fn a_process_that_does_not_read_is_closed() {
    let rules = with(|it| it.ports.redis.limits.unread_max = ByteSize(1 << 20));
    let ports = Ports::new(rules, Memory::default());
    let (PortConnection { mut wire, seat }, _process) = ports.connect(PortProtocol::Redis);
    wire.output.resize(8 << 20, 0);
    assert_eq!(wire.exchange(true).await, Err(WireError::Unread));
    assert!(seat.row().unread_bytes > 1 << 20);
}

#[tokio::test]
async fn long_commands_count_as_memory_until_they_are_done() {
    let memory = Memory::new(32 << 20);
    let ports = Ports::new(with(|_| {}), memory.clone());
    let (PortConnection { mut wire, seat: _seat }, mut process) =
        ports.connect(PortProtocol::Redis);
    tokio::spawn(async move { process.write_all(&vec![0; 8 << 20]).await });
    while wire.input.len() < 300_000 {
        assert_eq!(wire.exchange(true).await, Ok(WireNews::Read));
    }
    assert!(memory.used_by(MemoryPart::Arriving) >= 290_000);
    wire.input.clear();
    assert_eq!(futures_util::FutureExt::now_or_never(wire.exchange(false)), None);
    assert_eq!(memory.used_by(MemoryPart::Arriving), 0);
    while wire.exchange(true).await != Err(WireError::NoMemory) {
        assert!(wire.input.len() <= 2 << 20, "a sixteenth of the memory");
    }
}

#[tokio::test]
async fn commands_are_read_although_their_sender_takes_no_answer_any_more() {
    let (PortConnection { mut wire, seat: _seat }, mut process) =
        Ports::for_tests().connect(PortProtocol::Channel);
    process.write_all(b"last words").await.expect("written");
    drop(process);
    wire.output.extend_from_slice(b"an event");
    while wire.exchange(true).await != Ok(WireNews::Ended) {}
    assert_eq!(&wire.input[..], b"last words");
}
