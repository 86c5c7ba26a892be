//! TLS on a port. The node supplies the certificate, and may replace it at any time.
use std::fmt;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use socket2::SockRef;
use tokio::io::AsyncWrite as _;
use tokio::sync::Semaphore;
use tokio::task::yield_now;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::server::Acceptor;
use tokio_rustls::server::TlsStream;

use super::listener::{PortSocket, read_without_waiting};

/// Maximum handshakes that compute a signature in one turn of the scheduler. A signature may take a millisecond.
const CONCURRENT_SIGNATURES_MAX: usize = 4;
/// Memory that the TLS buffers of a connection may use.
pub(super) const SESSION_BYTES: usize = 64 << 10;

/// Performs the TLS handshakes of a port.
pub struct PortTls {
    config: Box<dyn Fn() -> Arc<ServerConfig> + Send + Sync>,
    signing_permits: Semaphore,
}

impl PortTls {
    /// The closure returns the configuration for the next connection.
    pub fn new(config: impl Fn() -> Arc<ServerConfig> + Send + Sync + 'static) -> Self {
        Self {
            config: Box::new(config),
            signing_permits: Semaphore::new(CONCURRENT_SIGNATURES_MAX),
        }
    }

    pub(super) async fn accept(
        &self,
        socket: Box<dyn PortSocket>,
    ) -> io::Result<Box<dyn PortSocket>> {
        let client_hello = LazyConfigAcceptor::new(Acceptor::default(), socket).await?;
        let permit = self.signing_permits.acquire().await;
        let handshake = client_hello.into_stream((self.config)());
        yield_now().await;
        drop(permit);
        Ok(Box::new(handshake.await?))
    }
}

impl fmt::Debug for PortTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PortTls").finish_non_exhaustive()
    }
}

impl PortSocket for TlsStream<Box<dyn PortSocket>> {
    fn read_now(&mut self, buffer: &mut [u8]) -> usize {
        read_without_waiting(self, buffer)
    }

    fn plain(&self) -> Option<SockRef<'_>> {
        None
    }

    fn poll_readable(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.get_ref().0.poll_readable(cx)
    }

    fn close_now(&mut self, last_bytes: &[u8]) {
        let cx = &mut Context::from_waker(Waker::noop());
        if let Poll::Ready(Ok(_)) = Pin::new(&mut *self).poll_write(cx, last_bytes) {
            let _ignored = Pin::new(self).poll_shutdown(cx);
        }
    }
}
