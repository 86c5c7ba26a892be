//! A listener on a TCP address, on a Unix socket, or in memory. Accepted connections have one type for all.
use std::fs::{self, File, Permissions};
use std::future::{pending, poll_fn};
use std::io::{self, Read as _};
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::path::Path;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, UNIX_EPOCH};

use rustix::fs::{Access, Timespec, Timestamps, UTIME_NOW, access, futimens};
use socket2::{Domain, SockAddr, SockRef, Socket, TcpKeepalive, Type};
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::sync::mpsc;

use super::{Handover, PortProtocol, PortTls};
use orbweb_config::PortAddress;
use orbweb_runtime::tasks::lock;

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
    /// The kernel's socket, unless the connection has TLS.
    fn plain(&self) -> Option<SockRef<'_>>;
    /// Completes when the client has sent something, or has disconnected.
    fn poll_readable(&self, cx: &mut Context<'_>) -> Poll<()>;
}

/// A socket without TLS. It bypasses tokio, which doesn't know yet whether a new socket is ready.
trait PlainSocket: AsyncRead + AsyncWrite + AsFd + Unpin + Send + Sync + std::fmt::Debug {
    fn poll_read_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>>;
}

impl PlainSocket for TcpStream {
    fn poll_read_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Self::poll_read_ready(self, cx)
    }
}

impl PlainSocket for UnixStream {
    fn poll_read_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Self::poll_read_ready(self, cx)
    }
}

impl<S: PlainSocket> PortSocket for S {
    fn read_now(&mut self, buffer: &mut [u8]) -> usize {
        (&*SockRef::from(&*self)).read(buffer).unwrap_or(0)
    }

    fn close_now(&mut self, last_bytes: &[u8]) {
        if !last_bytes.is_empty() {
            let _ignored = SockRef::from(&*self).send(last_bytes);
        }
    }

    fn plain(&self) -> Option<SockRef<'_>> {
        Some(self.into())
    }

    fn poll_readable(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.poll_read_ready(cx).map(drop)
    }
}

impl PortSocket for DuplexStream {
    fn read_now(&mut self, buffer: &mut [u8]) -> usize {
        read_without_waiting(self, buffer)
    }

    fn close_now(&mut self, last_bytes: &[u8]) {
        let _ignored =
            Pin::new(self).poll_write(&mut Context::from_waker(Waker::noop()), last_bytes);
    }

    fn plain(&self) -> Option<SockRef<'_>> {
        None
    }

    /// Only a connection of the previous process waits for this.
    fn poll_readable(&self, _: &mut Context<'_>) -> Poll<()> {
        Poll::Ready(())
    }
}

/// [`PortSocket::read_now`] for a stream that isn't the kernel's.
pub(super) fn read_without_waiting(
    stream: &mut (impl AsyncRead + Unpin),
    buffer: &mut [u8],
) -> usize {
    let mut buffer = ReadBuf::new(buffer);
    let _ignored = Pin::new(stream).poll_read(&mut Context::from_waker(Waker::noop()), &mut buffer);
    buffer.filled().len()
}

/// A newly accepted connection.
pub(super) struct AcceptedConnection {
    pub(super) socket: Box<dyn PortSocket>,
    pub(super) address: String,
}

/// A bound socket. Dropping it removes the file of a Unix socket, unless the next process takes the socket over.
#[derive(Debug)]
pub struct PortListener {
    /// The protocol that it serves.
    pub protocol: PortProtocol,
    /// The bound address. Port 0 is replaced by the port that the kernel chose.
    pub address: PortAddress,
    /// If set, the port accepts only TLS.
    pub tls: Option<Arc<PortTls>>,
    socket: ListeningSocket,
    handover: Handover,
}

#[derive(Debug)]
enum ListeningSocket {
    Tcp(TcpListener),
    Unix(UnixListener),
    Memory(Mutex<mpsc::Receiver<DuplexStream>>),
}

impl PortListener {
    /// Binds an address, unless `handover` has its socket. Must be called within a tokio runtime.
    pub fn bind(
        protocol: PortProtocol,
        address: &PortAddress,
        handover: &Handover,
    ) -> io::Result<Self> {
        let socket = handover.listen(address)?;
        let address = local_address(&socket)?;
        let socket = match address {
            PortAddress::Tcp(_) => ListeningSocket::Tcp(TcpListener::from_std(socket.into())?),
            PortAddress::Unix(_) => ListeningSocket::Unix(UnixListener::from_std(socket.into())?),
        };
        Ok(Self { protocol, address, tls: None, socket, handover: handover.clone() })
    }

    /// A listener for simulations. It binds nothing, and accepts the streams that it receives.
    pub fn in_memory(
        protocol: PortProtocol,
        address: SocketAddr,
        streams: mpsc::Receiver<DuplexStream>,
    ) -> Self {
        let (address, socket) =
            (PortAddress::Tcp(address), ListeningSocket::Memory(streams.into()));
        Self { protocol, address, tls: None, socket, handover: Handover::default() }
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
        Ok(match &self.socket {
            ListeningSocket::Tcp(listener) => {
                let (socket, peer_address) = listener.accept().await?;
                AcceptedConnection::tcp(socket, peer_address)
            }
            ListeningSocket::Unix(listener) => AcceptedConnection::unix(listener.accept().await?.0),
            ListeningSocket::Memory(streams) => match poll_fn(|cx| lock(streams).poll_recv(cx))
                .await
            {
                Some(stream) => {
                    AcceptedConnection { socket: Box::new(stream), address: "memory".to_owned() }
                }
                None => pending().await,
            },
        })
    }

    /// Accepts a connection that is in the backlog now. It bypasses tokio, which may not know of it yet.
    pub(super) fn accept_now(&self) -> Option<AcceptedConnection> {
        let (socket, peer_address) = self.raw()?.accept().ok()?;
        socket.set_nonblocking(true).ok()?;
        Some(match peer_address.as_socket() {
            Some(address) => {
                AcceptedConnection::tcp(TcpStream::from_std(socket.into()).ok()?, address)
            }
            None => AcceptedConnection::unix(UnixStream::from_std(socket.into()).ok()?),
        })
    }

    /// Records that this process accepts connections now. The record is the modification time of the socket itself, so
    /// the next process finds it even after a crash.
    pub(super) fn mark_served(&self) {
        let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
        // If this fails, the next process assumes a long wait.
        if let Some(socket) = self.raw() {
            let _ignored =
                futimens(&*socket, &Timestamps { last_access: now, last_modification: now });
        }
    }

    /// The longest time that a request in an inherited socket can have waited. `None` if the socket isn't inherited.
    pub fn time_unserved(&self) -> Option<Duration> {
        self.raw().filter(|_| self.handover.is_inherited(&self.address)).map(|socket| {
            let file = socket.as_fd().try_clone_to_owned().map(File::from);
            let marked = file.and_then(|file| file.metadata()?.modified()).unwrap_or(UNIX_EPOCH);
            marked.elapsed().unwrap_or_default()
        })
    }

    fn raw(&self) -> Option<SockRef<'_>> {
        match &self.socket {
            ListeningSocket::Tcp(listener) => Some(listener.into()),
            ListeningSocket::Unix(listener) => Some(listener.into()),
            ListeningSocket::Memory(_) => None,
        }
    }
}

impl Drop for PortListener {
    fn drop(&mut self) {
        if let PortAddress::Unix(path) = &self.address
            && !self.handover.outlives_process(&self.address)
        {
            // If this fails, the next start removes the file.
            let _ignored = fs::remove_file(path);
        }
    }
}

impl AcceptedConnection {
    fn tcp(socket: TcpStream, peer_address: SocketAddr) -> Self {
        let keepalive =
            TcpKeepalive::new().with_time(KEEPALIVE_IDLE).with_interval(KEEPALIVE_INTERVAL);
        // These calls fail if the client has already disconnected. The data that it sent must still be read.
        let _ignored = socket.set_nodelay(true);
        let _ignored = SockRef::from(&socket).set_tcp_keepalive(&keepalive);
        Self { socket: Box::new(socket), address: peer_address.to_string() }
    }

    fn unix(socket: UnixStream) -> Self {
        Self { socket: Box::new(socket), address: "unix".to_owned() }
    }

    /// Registers a connection of the previous process with tokio.
    pub(super) fn inherited(socket: Socket, address: String) -> io::Result<Self> {
        let socket: Box<dyn PortSocket> = match socket.local_addr()?.is_unix() {
            true => Box::new(UnixStream::from_std(socket.into())?),
            false => Box::new(TcpStream::from_std(socket.into())?),
        };
        Ok(Self { socket, address })
    }

    /// Whether the client has sent bytes that the node hasn't read.
    pub(super) fn has_input(&self) -> bool {
        self.socket.plain().is_some_and(|it| matches!(it.peek(&mut [MaybeUninit::uninit()]), Ok(1)))
    }
}

/// Returns a new socket that listens on the address.
pub(super) fn bind_socket(address: &PortAddress) -> io::Result<Socket> {
    let socket = match address {
        PortAddress::Tcp(address) => {
            let socket = Socket::new(Domain::for_address(*address), Type::STREAM, None)?;
            socket.set_reuse_address(true)?;
            socket.bind(&(*address).into())?;
            socket
        }
        PortAddress::Unix(path) => {
            remove_stale_socket(path)?;
            let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
            socket.bind(&SockAddr::unix(path)?)?;
            fs::set_permissions(path, Permissions::from_mode(SOCKET_MODE))?;
            socket
        }
    };
    socket.set_nonblocking(true)?;
    socket.listen(BACKLOG)?;
    Ok(socket)
}

pub(super) fn local_address(socket: &Socket) -> io::Result<PortAddress> {
    let address = socket.local_addr()?;
    let path = || address.as_pathname().map(|path| PortAddress::Unix(path.to_owned()));
    let address = address.as_socket().map(PortAddress::Tcp).or_else(path);
    address.ok_or_else(|| io::Error::other("the socket has neither an IP address nor a path"))
}

pub(super) fn is_socket_file(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|metadata| metadata.file_type().is_socket())
}

/// Removes a socket left behind by a killed node. Keeps other files, and sockets that have a listener.
fn remove_stale_socket(path: &Path) -> io::Result<()> {
    if !is_socket_file(path) {
        return Ok(());
    }
    let probe = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    probe.set_nonblocking(true)?;
    match probe.connect(&SockAddr::unix(path)?) {
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => fs::remove_file(path),
        _ => Ok(()),
    }
}
