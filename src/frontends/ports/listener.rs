//! A listener on a TCP address or a Unix socket. Accepted connections have one type for both.
use std::fs::{self, Permissions};
use std::io::{self, Read as _};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustix::fs::{Access, access};
use socket2::{Domain, SockAddr, SockRef, Socket, TcpKeepalive, Type};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, UnixListener};

use super::{PortProtocol, PortTls};
use orbweb_config::PortAddress;

/// Maximum number of connections waiting to be accepted.
const BACKLOG: i32 = 4_096;
/// The node's user and group may connect to a Unix socket.
const SOCKET_MODE: u32 = 0o660;
/// Idle time before the kernel sends TCP keep-alive probes. Idle connections are normal.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
/// Interval between keep-alive probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// A connected TCP or Unix socket, with or without TLS.
pub(super) trait PortSocket:
    AsyncRead + AsyncWrite + Unpin + Send + Sync + std::fmt::Debug
{
    /// Reads bytes that have already arrived, and returns their number.
    fn read_now(&mut self, buffer: &mut [u8]) -> usize;
    /// Sends the last bytes of the connection, if the socket accepts them immediately.
    fn close_now(&mut self, last_bytes: &[u8]);
}

/// A socket without TLS. It bypasses tokio, which doesn't know yet whether a new socket is ready.
trait PlainSocket: AsyncRead + AsyncWrite + AsFd + Unpin + Send + Sync + std::fmt::Debug {}

impl PlainSocket for TcpStream {}
impl PlainSocket for tokio::net::UnixStream {}

impl<S: PlainSocket> PortSocket for S {
    fn read_now(&mut self, buffer: &mut [u8]) -> usize {
        (&*SockRef::from(&*self)).read(buffer).unwrap_or(0)
    }

    fn close_now(&mut self, last_bytes: &[u8]) {
        if !last_bytes.is_empty() {
            let _ignored = SockRef::from(&*self).send(last_bytes);
        }
    }
}

/// A newly accepted connection.
pub(super) struct AcceptedConnection {
    pub(super) socket: Box<dyn PortSocket>,
    pub(super) address: String,
}

/// A bound socket. Dropping it removes the file of a Unix socket.
#[derive(Debug)]
pub struct PortListener {
    /// The protocol that it serves.
    pub protocol: PortProtocol,
    /// The bound address. Port 0 is replaced by the port that the kernel chose.
    pub address: PortAddress,
    /// If set, the port accepts only TLS.
    pub tls: Option<Arc<PortTls>>,
    socket: ListeningSocket,
}

#[derive(Debug)]
enum ListeningSocket {
    Tcp(TcpListener),
    Unix(UnixListener),
}

impl PortListener {
    /// Binds an address. Must be called within a tokio runtime.
    pub fn bind(protocol: PortProtocol, address: &PortAddress) -> io::Result<Self> {
        match address {
            PortAddress::Tcp(address) => {
                let socket = Socket::new(Domain::for_address(*address), Type::STREAM, None)?;
                socket.set_reuse_address(true)?;
                socket.bind(&(*address).into())?;
                let socket = TcpListener::from_std(start_listening(socket)?.into())?;
                let address = PortAddress::Tcp(socket.local_addr()?);
                Ok(Self { protocol, address, tls: None, socket: ListeningSocket::Tcp(socket) })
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
                    tls: None,
                    socket: ListeningSocket::Unix(socket),
                })
            }
        }
    }

    /// Checks, without side effects, that a Unix socket can be bound at `path`. An existing socket is not an error:
    /// either a running node owns it, or the next start removes it.
    pub fn check_path(path: &Path) -> io::Result<()> {
        SockAddr::unix(path)?;
        match fs::symlink_metadata(path) {
            Ok(metadata) if metadata.file_type().is_socket() => Ok(()),
            Ok(_) => Err(io::Error::other("the path exists and is not a socket")),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Ok(access(path.parent().unwrap_or(path), Access::WRITE_OK | Access::EXEC_OK)?)
            }
            Err(error) => Err(error),
        }
    }

    /// Accepts a connection. Cancel-safe.
    pub(super) async fn accept(&self) -> io::Result<AcceptedConnection> {
        match &self.socket {
            ListeningSocket::Tcp(listener) => {
                let (socket, peer_address) = listener.accept().await?;
                let keepalive =
                    TcpKeepalive::new().with_time(KEEPALIVE_IDLE).with_interval(KEEPALIVE_INTERVAL);
                // These calls fail if the client has already disconnected. The data that it sent must still be read.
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
            // If this fails, the next start removes the file.
            let _ignored = fs::remove_file(path);
        }
    }
}

fn start_listening(socket: Socket) -> io::Result<Socket> {
    socket.set_nonblocking(true)?;
    socket.listen(BACKLOG)?;
    Ok(socket)
}

/// Removes a socket left behind by a killed node. Keeps other files, and sockets that have a listener.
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
