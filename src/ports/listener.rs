//! Listens at a TCP address or a Unix socket, and hides which of the two a connection has.
use std::fs::{self, Permissions};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::path::Path;
use std::time::Duration;

use rustix::fs::{Access, access};
use socket2::{Domain, SockAddr, SockRef, Socket, TcpKeepalive, Type};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, UnixListener};

use super::PortProtocol;
use crate::config::PortAddress;

/// Maximum number of connections that wait to be accepted.
const BACKLOG: i32 = 4_096;
/// The node's user and group may use a Unix socket.
const SOCKET_MODE: u32 = 0o660;
/// Silence after which the system asks whether a process's machine is still there. Idle connections are usual.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
/// Pause between such questions.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// A connected socket of either kind.
pub(super) trait PortSocket:
    AsyncRead + AsyncWrite + AsFd + Unpin + Send + Sync + std::fmt::Debug
{
}

impl PortSocket for TcpStream {}
impl PortSocket for tokio::net::UnixStream {}

/// A connection that was just accepted.
pub(super) struct AcceptedConnection {
    pub(super) socket: Box<dyn PortSocket>,
    pub(super) address: String,
}

/// A bound socket. The file of a Unix socket is removed with it.
#[derive(Debug)]
pub struct PortListener {
    /// The protocol that it is for.
    pub protocol: PortProtocol,
    /// Its address, with the port that the system chose in place of 0.
    pub address: PortAddress,
    socket: ListeningSocket,
}

#[derive(Debug)]
enum ListeningSocket {
    Tcp(TcpListener),
    Unix(UnixListener),
}

impl PortListener {
    /// Binds an address. Must be called on a runtime.
    pub fn bind(protocol: PortProtocol, address: &PortAddress) -> io::Result<Self> {
        match address {
            PortAddress::Tcp(address) => {
                let socket = Socket::new(Domain::for_address(*address), Type::STREAM, None)?;
                socket.set_reuse_address(true)?;
                socket.bind(&(*address).into())?;
                let socket = TcpListener::from_std(start_listening(socket)?.into())?;
                let address = PortAddress::Tcp(socket.local_addr()?);
                Ok(Self { protocol, address, socket: ListeningSocket::Tcp(socket) })
            }
            PortAddress::Unix(path) => {
                remove_stale_socket(path)?;
                let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
                socket.bind(&SockAddr::unix(path)?)?;
                fs::set_permissions(path, Permissions::from_mode(SOCKET_MODE))?;
                let socket = UnixListener::from_std(start_listening(socket)?.into())?;
                Ok(Self {
                    protocol,
                    address: address.clone(),
                    socket: ListeningSocket::Unix(socket),
                })
            }
        }
    }

    /// Checks that a Unix socket can be bound at `path`, and changes nothing. A socket that exists is no fault: it
    /// belongs to a running node, or the next start removes it.
    pub fn check_path(path: &Path) -> io::Result<()> {
        SockAddr::unix(path)?;
        match fs::symlink_metadata(path) {
            Ok(metadata) if metadata.file_type().is_socket() => Ok(()),
            Ok(_) => Err(io::Error::other("a file that isn't a socket has this path")),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Ok(access(path.parent().unwrap_or(path), Access::WRITE_OK | Access::EXEC_OK)?)
            }
            Err(error) => Err(error),
        }
    }

    /// Cancel-safe.
    pub(super) async fn accept(&self) -> io::Result<AcceptedConnection> {
        match &self.socket {
            ListeningSocket::Tcp(listener) => {
                let (socket, peer_address) = listener.accept().await?;
                let keepalive =
                    TcpKeepalive::new().with_time(KEEPALIVE_IDLE).with_interval(KEEPALIVE_INTERVAL);
                // These fail if the process has gone already. What it sent is still worth reading.
                let _ignored = socket.set_nodelay(true);
                let _ignored = SockRef::from(&socket).set_tcp_keepalive(&keepalive);
                Ok(AcceptedConnection {
                    socket: Box::new(socket),
                    address: peer_address.to_string(),
                })
            }
            ListeningSocket::Unix(listener) => {
                let (socket, _) = listener.accept().await?;
                Ok(AcceptedConnection { socket: Box::new(socket), address: "unix".to_owned() })
            }
        }
    }
}

impl Drop for PortListener {
    fn drop(&mut self) {
        if let PortAddress::Unix(path) = &self.address {
            // If it stays, the next start removes it.
            let _ignored = fs::remove_file(path);
        }
    }
}

fn start_listening(socket: Socket) -> io::Result<Socket> {
    socket.set_nonblocking(true)?;
    socket.listen(BACKLOG)?;
    Ok(socket)
}

/// Removes the socket that a killed node has left. Other files stay, and so does a socket at which somebody listens.
fn remove_stale_socket(path: &Path) -> io::Result<()> {
    if !fs::symlink_metadata(path).is_ok_and(|metadata| metadata.file_type().is_socket()) {
        return Ok(());
    }
    let probe = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    probe.set_nonblocking(true)?;
    match probe.connect(&SockAddr::unix(path)?) {
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => fs::remove_file(path),
        _ => Ok(()),
    }
}
