//! The HTTP/1 server: accepts connections and serves the caller's routes. A route can take a connection over with a
//! [`Hijack`]. At capacity, a new connection gets an overload response. Each listener has its own [`HttpServer`] with
//! separate permits, so that overload on one doesn't block the other.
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
use tokio::runtime::Handle;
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
use orbweb_config::network::Network;
use orbweb_runtime::log::span;
use orbweb_runtime::memory::MemoryBudget;
use orbweb_runtime::tasks;

/// How long a client may take to send the head of its first request.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a connection may take to send its first request after shutdown has started. The request is already in
/// flight then, because callers connect when they have one to send.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(1);
/// The backoff after a failed accept. An immediate retry would only take CPU time from the connections that could free
/// file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// The state that all connections of a listener share.
#[derive(Debug)]
pub(super) struct HttpServer {
    routes: ArcSwap<Router>,
    stats: Arc<GatewayStats>,
    /// The open HTTP connections.
    connections: Arc<HttpConnections>,
    /// Proxies that are trusted to report a client's address.
    proxies: ArcSwap<Vec<Network>>,
    /// Permits for connections that are being rejected.
    rejection_permits: ConnectionPermits,
    /// How long an idle connection is kept open for its next request.
    keep_alive: Duration,
    /// The budget to which large request heads are charged.
    memory: MemoryBudget,
    stop: CancellationToken,
}

/// The client address of a request, as reported by trusted proxies. The caller's routes find it in the request's
/// extensions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClientAddress(pub IpAddr);

/// Accepts connections until the server is closed. Requests in progress still get their responses. `runtime`
/// picks where each connection is served.
pub(super) async fn serve<L: Listener>(
    mut listener: L,
    server: Arc<HttpServer>,
    runtime: impl Fn() -> Handle,
) {
    let mut reserved = reserve_fd();
    loop {
        let accepted = tokio::select! {
            // Accept first: clients in the listen backlog already consider themselves connected.
            biased;
            accepted = listener.accept() => accepted,
            () = server.stop.cancelled() => return,
        };
        match accepted {
            Ok((io, from)) => match server.connections.admit(from.ip()).await {
                Some(tracked) => {
                    let tls_error = L::tls_error(&io);
                    let runtime = runtime();
                    let _entered = runtime.enter();
                    tasks::spawn_isolated(serve_connection(
                        io,
                        tls_error,
                        from.ip(),
                        tracked,
                        server.clone(),
                    ));
                }
                None => server.reject(io, false),
            },
            Err(error) if is_connection_error(&error) => {}
            Err(error) => {
                server.record_accept_error(&error);
                // Free a file descriptor, so that the gateway can accept the next client and send it a rejection.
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

/// Reserves a file descriptor that the gateway can release when it runs out.
fn reserve_fd() -> Option<File> {
    File::open("/dev/null").ok()
}

/// Whether accepting failed because the client has already disconnected.
fn is_connection_error(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionReset, InvalidInput, NotConnected};
    [ConnectionAborted, ConnectionReset, InvalidInput, NotConnected].contains(&error.kind())
}

/// How many file descriptors one server may use.
#[derive(Clone, Copy)]
pub(super) struct HttpCapacity {
    /// The limit for open connections.
    pub(super) connections_max: usize,
    /// The limit for concurrent rejections.
    pub(super) rejections_max: usize,
}

impl HttpServer {
    /// Creates a server without routes.
    pub(super) fn new(
        HttpCapacity { connections_max, rejections_max }: HttpCapacity,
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

    /// Starts a graceful shutdown: accepts only connections that are already queued, and closes each after its
    /// response.
    pub(super) fn close(&self) {
        self.stop.cancel();
    }

    /// Whether any connection has yet to send its first request.
    pub(super) fn has_new_connections(&self) -> bool {
        self.connections.has_new_connections()
    }

    /// Replaces the routes, starting with the next request.
    pub(super) fn set_routes(&self, routes: Router) {
        self.routes.store(Arc::new(routes));
    }

    /// Replaces the trusted proxies, starting with the next request.
    pub(super) fn set_proxies(&self, proxies: Vec<Network>) {
        self.proxies.store(Arc::new(proxies));
    }

    /// The keep-alive timeout for a new connection. It is short when permits are scarce, so that idle connections don't
    /// lock others out.
    fn idle_timeout(&self) -> Duration {
        match self.connections.permits().are_scarce() {
            true => self.keep_alive.min(HEADER_TIMEOUT),
            false => self.keep_alive,
        }
    }

    /// Rejects a connection for lack of capacity. The flag says whether its request head has already been read.
    fn reject(&self, io: impl AsyncRead + AsyncWrite + Unpin + Send + 'static, request_read: bool) {
        self.stats.handshakes_refused.add(1);
        self.stats.refusals.record(Cause::Requests, || {
            format!(
                "{} HTTP requests are open, which is the maximum",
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
                    "{error}: raise the open file limit, such as LimitNOFILE in the systemd unit"
                )
            }),
            false => self.stats.refusals.record(Cause::Accept, || error.to_string()),
        }
    }

    /// Records a request that hyper has refused.
    fn record_parse_error(&self, error: &hyper::Error) {
        let is_out_of_memory = |source: &io::Error| source.kind() == io::ErrorKind::OutOfMemory;
        let source = std::error::Error::source(error).and_then(|it| it.downcast_ref());
        let refusals = &self.stats.refusals;
        if error.is_parse_too_large() {
            refusals.record(Cause::Head, || {
                format!(
                    "{error}: the request line and headers are limited to {} KiB in total, the URL to 64 KiB, and \
                    the number of headers to 100",
                    HEAD_BYTES_MAX / 1024
                )
            });
        } else if source.is_some_and(is_out_of_memory) {
            refusals.record(Cause::Memory, || "no memory for large request headers".to_owned());
        } else {
            return;
        }
        self.stats.handshakes_refused.add(1);
    }
}

async fn serve_connection<Io>(
    io: Io,
    tls_error: TlsErrorCell,
    from: IpAddr,
    tracked: HttpConnection,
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
        // A connection that has already sent a request can shut down immediately.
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
                // The rest of the request has arrived in the meantime.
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
        let _span = span::connection(from).entered();
        server.stats.handshakes_refused.add(1);
        server.stats.refusals.record(Cause::Tls, || error.to_string());
    }
    if let Err(error) = result {
        let _span = span::connection(from).entered();
        server.record_parse_error(&error);
        tracing::debug!(%error, "http.failed");
    }
}

/// Handles a request with these routes, and keeps the connection's phase up to date.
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
        // A response of unknown length lasts as long as the node has data to send.
        if response.body().size_hint().exact().is_some() {
            state.set_phase(HttpPhase::WritingResponse);
        }
        Ok(response.map(|body| {
            Body::new(NotifyOnEnd::new(body, move || on_response_end.set_phase(HttpPhase::Idle)))
        }))
    }
}
