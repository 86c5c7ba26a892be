//! The mesh's UDP socket on tokio. It always waits for readability, but for writability only after the send buffer was
//! full. Every sent datagram frees buffer space, so most of those wake-ups would be useless.
use std::fmt;
use std::io::{self, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker, ready};

use quinn::udp::{RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use orbweb_runtime::tasks::lock;

use super::fragmentation::PathMtus;

/// quinn's socket abstraction, implemented on a UDP socket.
#[derive(Debug)]
pub(super) struct MeshSocket {
    incoming: AsyncFd<Arc<UdpSocket>>,
    state: UdpSocketState,
    paths: PathMtus,
    outgoing: Arc<WriteReadiness>,
    /// Called with the number of datagrams after each receive.
    on_receive: fn(u32),
}

/// The state for waiting until the socket is writable.
#[derive(Debug)]
struct WriteReadiness {
    /// A duplicate descriptor of the same socket.
    socket: Arc<UdpSocket>,
    /// Set while the send buffer is full.
    registration: Mutex<Option<AsyncFd<Arc<UdpSocket>>>>,
    waiters: Arc<WriteWaiters>,
}

/// All tasks that wait for writability. The descriptor alone would wake only one of them.
#[derive(Default)]
struct WriteWaiters(Mutex<Vec<Waker>>);

impl MeshSocket {
    /// Takes ownership of a socket. Needs a tokio runtime.
    pub(super) fn new(socket: UdpSocket, on_receive: fn(u32)) -> io::Result<Self> {
        let state = UdpSocketState::new((&socket).into())?;
        let duplicate = Arc::new(socket.try_clone()?);
        let outgoing = WriteReadiness {
            socket: duplicate,
            registration: Mutex::default(),
            waiters: Arc::default(),
        };
        let incoming = register_with_reactor(Arc::new(socket), Interest::READABLE)?;
        let (paths, outgoing) = (PathMtus::default(), Arc::new(outgoing));
        Ok(Self { incoming, state, paths, outgoing, on_receive })
    }
}

impl AsyncUdpSocket for MeshSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(WritePoller(self.outgoing.clone()))
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let sent = self.paths.send(&self.state, self.incoming.get_ref(), transmit);
        if let Err(error) = &sent
            && error.kind() == io::ErrorKind::WouldBlock
        {
            self.outgoing.register()?;
        }
        sent
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        loop {
            let mut ready = ready!(self.incoming.poll_read_ready(cx))?;
            let received = self.state.recv((&**self.incoming.get_ref()).into(), bufs, meta);
            (self.on_receive)(received.as_ref().map_or(0, |&count| count as u32));
            match received {
                // Fewer datagrams than buffers means that the socket is drained. Clearing readiness saves the next poll
                // a system call.
                Ok(count) if count < bufs.len() => ready.clear_ready(),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    ready.clear_ready();
                    continue;
                }
                _ => {}
            }
            return Poll::Ready(received);
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.incoming.get_ref().local_addr()
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }

    fn max_transmit_segments(&self) -> usize {
        self.state.max_gso_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.state.gro_segments()
    }
}

impl WriteReadiness {
    /// Registers for writability, because the send buffer is full.
    fn register(&self) -> io::Result<()> {
        let mut registration = lock(&self.registration);
        if registration.is_none() {
            *registration = Some(register_with_reactor(self.socket.clone(), Interest::WRITABLE)?);
        }
        Ok(())
    }

    fn poll_writable(&self, cx: &Context<'_>) -> Poll<io::Result<()>> {
        let mut registration = lock(&self.registration);
        let Some(descriptor) = registration.as_ref() else { return Poll::Ready(Ok(())) };
        self.waiters.add(cx.waker());
        let wake_all = Waker::from(self.waiters.clone());
        let _ready = ready!(descriptor.poll_write_ready(&mut Context::from_waker(&wake_all)))?;
        *registration = None;
        drop(registration);
        wake_all.wake();
        Poll::Ready(Ok(()))
    }
}

/// Polls writability for one task.
#[derive(Debug)]
struct WritePoller(Arc<WriteReadiness>);

impl UdpPoller for WritePoller {
    fn poll_writable(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.poll_writable(cx)
    }
}

impl WriteWaiters {
    fn add(&self, waker: &Waker) {
        let mut wakers = lock(&self.0);
        if !wakers.iter().any(|other| other.will_wake(waker)) {
            wakers.push(waker.clone());
        }
    }
}

impl Wake for WriteWaiters {
    fn wake(self: Arc<Self>) {
        let wakers = std::mem::take(&mut *lock(&self.0));
        for waker in wakers {
            waker.wake();
        }
    }
}

impl fmt::Debug for WriteWaiters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("WriteWaiters").field(&lock(&self.0).len()).finish()
    }
}

/// Registers a socket with the reactor for one kind of readiness.
#[expect(
    deprecated,
    reason = "unsound only for types that close their descriptor early, which std's sockets don't"
)]
fn register_with_reactor(
    socket: Arc<UdpSocket>,
    interest: Interest,
) -> io::Result<AsyncFd<Arc<UdpSocket>>> {
    AsyncFd::with_interest(socket, interest)
}

#[cfg(test)]
mod tests;
