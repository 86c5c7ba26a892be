//! Accepts streams and speaks HTTP/1 on them, with the caller's routes. Through an [`Hijack`], a route takes the
//! stream over for something else. A stream for which there is no room gets an answer that says so. Each
//! listener has an [`HttpServer`] with places of its own, so that a crowd at one keeps nobody from the other.
use std::convert::Infallible;
use std::fs::File;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use axum::Router;
use axum::body::Body;
use axum::response::Response;
use hyper::body::{Body as _, Incoming};
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use rustix::io::Errno;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::body::NotifyOnEnd;
use super::hijack::Hijack;
use super::http_connections::{HttpConnection, HttpConnections, HttpPhase};
use super::overload::reject_overloaded;
use super::permits::ConnectionPermits;
use super::proxies::client_address;
use super::refusals::Cause;
use super::request_head::{HEAD_BYTES_MAX, HeadLimiter};
use super::socket::Listener;
use super::socket::tls::TlsErrorCell;
use super::stats::GatewayStats;
use crate::config::network::Network;
use crate::memory::MemoryBudget;
use crate::tasks;

/// How long a client may take to send the head of its first request.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a stream may take to send its first request after the entrance has closed. The request is on its way
/// then, because callers connect when they have one.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(1);
/// Pause after a failed accept. Trying again at once would only take processor time from the connections that
/// could close some files.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// The state that all streams of a listener share.
#[derive(Debug)]
pub(super) struct HttpServer {
    routes: ArcSwap<Router>,
    stats: Arc<GatewayStats>,
    /// The streams that speak HTTP.
    connections: Arc<HttpConnections>,
    /// Proxies that are trusted to name a client's address.
    proxies: ArcSwap<Vec<Network>>,
    /// Places for streams that are turned away.
    rejection_permits: ConnectionPermits,
    /// How long a stream is kept for its next request.
    keep_alive: Duration,
    /// Counts long heads of requests.
    memory: MemoryBudget,
    stop: CancellationToken,
}

/// The address of the client that a request comes from, as trusted proxies name it. The caller's routes find it
/// among the request's extensions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClientAddress(pub IpAddr);

/// Accepts streams until the entrance is closed. Requests that have begun still get their answers.
pub(super) async fn serve<L: Listener>(mut listener: L, server: Arc<HttpServer>) {
    let mut reserved = reserve_fd();
    loop {
        let accepted = tokio::select! {
            // Callers believe that they are connected as soon as they wait here.
            biased;
            accepted = listener.accept() => accepted,
            () = server.stop.cancelled() => return,
        };
        match accepted {
            Ok((io, from)) => match server.connections.admit(from.ip()).await {
                Some(tracked) => {
                    let tls_error = L::tls_error(&io);
                    tasks::spawn_isolated(serve_connection(
                        (io, tls_error),
                        (from.ip(), tracked),
                        server.clone(),
                    ));
                }
                None => server.reject(io, false),
            },
            Err(error) if is_connection_error(&error) => {}
            Err(error) => {
                server.record_accept_error(&error);
                // This frees a file, so that the gateway can accept the next client and tell it.
                drop(reserved.take());
                match timeout(ACCEPT_BACKOFF, listener.accept()).await {
                    Ok(Ok((io, _))) => reject_overloaded(io, false).await,
                    _ => tokio::time::sleep(ACCEPT_BACKOFF).await,
                }
                reserved = reserve_fd();
            }
        }
    }
}

/// A file that the gateway can close when no others are left.
fn reserve_fd() -> Option<File> {
    File::open("/dev/null").ok()
}

/// Whether accepting failed because the client is gone already.
fn is_connection_error(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionReset, InvalidInput, NotConnected};
    [ConnectionAborted, ConnectionReset, InvalidInput, NotConnected].contains(&error.kind())
}

impl HttpServer {
    /// An entrance without routes, with so many places for streams and for those that are turned away.
    pub(super) fn new(
        (connections_max, rejections_max): (usize, usize),
        keep_alive: Duration,
        stats: Arc<GatewayStats>,
        memory: MemoryBudget,
    ) -> Self {
        Self {
            routes: ArcSwap::default(),
            stats,
            connections: HttpConnections::new(connections_max),
            proxies: ArcSwap::default(),
            rejection_permits: ConnectionPermits::new(rejections_max),
            keep_alive,
            memory,
            stop: CancellationToken::new(),
        }
    }

    /// Accepts only the streams that wait already, and ends all behind their answers.
    pub(super) fn close(&self) {
        self.stop.cancel();
    }

    /// Whether streams are there that haven't asked anything yet.
    pub(super) fn has_new_connections(&self) -> bool {
        self.connections.has_new_connections()
    }

    /// Answers by other routes from the next request on.
    pub(super) fn set_routes(&self, routes: Router) {
        self.routes.store(Arc::new(routes));
    }

    /// Believes these proxies from the next request on.
    pub(super) fn set_proxies(&self, proxies: Vec<Network>) {
        self.proxies.store(Arc::new(proxies));
    }

    /// How long a new stream is kept for its next request. When places are scarce, that is a short time, so
    /// that idle streams keep nobody out.
    fn idle_timeout(&self) -> Duration {
        match self.connections.permits().are_scarce() {
            true => self.keep_alive.min(HEADER_TIMEOUT),
            false => self.keep_alive,
        }
    }

    /// `asked`: the head of its request is read already.
    fn reject(&self, io: impl AsyncRead + AsyncWrite + Unpin + Send + 'static, request_read: bool) {
        self.stats.handshakes_refused.add(1);
        self.stats.refusals.record(Cause::Requests, || {
            format!(
                "{} HTTP requests are open, which is all that there is room for",
                self.connections.permits().max()
            )
        });
        if let Some(permit) = self.rejection_permits.try_acquire() {
            tasks::spawn_isolated(async move {
                reject_overloaded(io, request_read).await;
                drop(permit);
            });
        }
    }

    fn record_accept_error(&self, error: &io::Error) {
        self.stats.handshakes_refused.add(1);
        let fd_exhausted = [Errno::MFILE, Errno::NFILE].map(Errno::raw_os_error).map(Some);
        match fd_exhausted.contains(&error.raw_os_error()) {
            true => self.stats.refusals.record(Cause::Files, || {
                format!(
                    "{error}: raise the limit of open files, such as LimitNOFILE of the service"
                )
            }),
            false => self.stats.refusals.record(Cause::Accept, || error.to_string()),
        }
    }

    /// Notes a request that HTTP itself has refused.
    fn record_parse_error(&self, error: &hyper::Error) {
        let is_out_of_memory = |source: &io::Error| source.kind() == io::ErrorKind::OutOfMemory;
        let source = std::error::Error::source(error).and_then(|it| it.downcast_ref());
        let refusals = &self.stats.refusals;
        if error.is_parse_too_large() {
            refusals.record(Cause::Head, || {
                format!(
                    "{error}: the first line and the headers may have {} KiB together, the address 64 KiB, and \
                    there may be 100 headers",
                    HEAD_BYTES_MAX / 1024
                )
            });
        } else if source.is_some_and(is_out_of_memory) {
            refusals.record(Cause::Memory, || "the headers of a request are long".to_owned());
        } else {
            return;
        }
        self.stats.handshakes_refused.add(1);
    }
}

async fn serve_connection<Io>(
    (io, tls_error): (Io, TlsErrorCell),
    (from, tracked): (IpAddr, HttpConnection),
    server: Arc<HttpServer>,
) where
    Io: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let first_request = CancellationToken::new();
    let (hijack, mut handoff) = Hijack::new();
    let tracked = Arc::new(tracked);
    let (on_first_request, service_connection, service_server) =
        (first_request.clone(), tracked.clone(), server.clone());
    let service = service_fn(move |mut request: hyper::Request<Incoming>| {
        on_first_request.cancel();
        let client = client_address(from, request.headers(), &service_server.proxies.load());
        service_connection.set_client_address(client);
        request.extensions_mut().insert(ClientAddress(client));
        request.extensions_mut().insert(hijack.clone());
        handle_request(&service_connection, Router::clone(&service_server.routes.load()), request)
    });
    let io = HeadLimiter::new(io, tracked.state().clone(), server.memory.clone());
    let mut connection = hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(server.idle_timeout())
        .max_buf_size(HEAD_BYTES_MAX)
        .serve_connection(TokioIo::new(io), service);
    let mut first_request_timeout = std::pin::pin!(async {
        if timeout(HEADER_TIMEOUT, first_request.cancelled()).await.is_ok() {
            std::future::pending::<()>().await;
        }
    });
    let mut shutdown = std::pin::pin!(async {
        server.stop.cancelled().await;
        // A stream that asked something before may end now.
        let _received = timeout(SHUTDOWN_GRACE, first_request.cancelled()).await;
    });
    let mut shutting_down = false;
    let result = loop {
        tokio::select! {
            result = &mut connection => break result,
            Ok(handoff) = &mut handoff => {
                let parts = connection.into_parts();
                return handoff.complete(parts.io.into_inner().into_inner(), parts.read_buf).await;
            }
            () = first_request_timeout.as_mut() => break Ok(()),
            () = tracked.evicted() => match tracked.state().phase() {
                HttpPhase::Idle => {
                    tracked.state().set_phase(HttpPhase::Closing);
                    std::pin::Pin::new(&mut connection).graceful_shutdown();
                }
                HttpPhase::ReadingRequest => {
                    let io = connection.into_parts().io.into_inner().into_inner();
                    return server.reject(io, true);
                }
                // It has got the rest of the request meanwhile.
                HttpPhase::Processing => {}
                HttpPhase::New | HttpPhase::WritingResponse | HttpPhase::Closing => break Ok(()),
            },
            () = shutdown.as_mut(), if !shutting_down => {
                shutting_down = true;
                std::pin::Pin::new(&mut connection).graceful_shutdown();
            }
        }
    };
    drop(connection);
    drop(tracked);
    if let Some(error) = tls_error.get() {
        server.stats.handshakes_refused.add(1);
        server.stats.refusals.record(Cause::Tls, || error.to_string());
    }
    if let Err(error) = result {
        server.record_parse_error(&error);
        tracing::debug!(%from, %error, "http.failed");
    }
}

/// Answers a request by these routes. Meanwhile, others see for whom its stream waits.
fn handle_request(
    tracked: &HttpConnection,
    routes: Router,
    request: hyper::Request<Incoming>,
) -> impl Future<Output = Result<Response, Infallible>> + use<> {
    let state = tracked.state().clone();
    let (on_request_end, on_response_end) = (state.clone(), state.clone());
    let is_complete = request.body().is_end_stream();
    state.set_phase(if is_complete { HttpPhase::Processing } else { HttpPhase::ReadingRequest });
    let request = request.map(|body| {
        NotifyOnEnd::new(body, move || {
            if on_request_end.phase() == HttpPhase::ReadingRequest {
                on_request_end.set_phase(HttpPhase::Processing);
            }
        })
    });
    let response = TowerToHyperService::new(routes).call(request);
    async move {
        let response = response.await?;
        // An answer of unknown length goes on as long as the node has something to tell.
        if response.body().size_hint().exact().is_some() {
            state.set_phase(HttpPhase::WritingResponse);
        }
        Ok(response.map(|body| {
            Body::new(NotifyOnEnd::new(body, move || on_response_end.set_phase(HttpPhase::Idle)))
        }))
    }
}
