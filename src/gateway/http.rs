//! Accepts streams and speaks HTTP/1 on them, with the caller's routes. Through an [`Exit`], a route takes the
//! stream over for something else. A stream for which there is no room gets an answer that says so. Each
//! listener has an [`Entrance`] with places of its own, so that a crowd at one keeps nobody from the other.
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

use super::body::Ending;
use super::exit::Exit;
use super::farewell::farewell;
use super::guests::{Guest, GuestPhase, Guests};
use super::heads::{HEAD_BYTES_MAX, Heads};
use super::places::ConnectionPlaces;
use super::proxies::client_address;
use super::refusals::Cause;
use super::socket::Listener;
use super::socket::tls::Noted;
use super::stats::GatewayStats;
use crate::config::network::Network;
use crate::memory::Memory;
use crate::tasks;

/// How long a client may take to send the head of its first request.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a stream may take to send its first request after the entrance has closed. The request is on its way
/// then, because callers connect when they have one.
const LAST_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause after a failed accept. Trying again at once would only take processor time from the connections that
/// could close some files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The state that all streams of a listener share.
#[derive(Debug)]
pub(super) struct Entrance {
    routes: ArcSwap<Router>,
    stats: Arc<GatewayStats>,
    /// The streams that speak HTTP.
    guests: Arc<Guests>,
    /// Proxies that are trusted to name a client's address.
    proxies: ArcSwap<Vec<Network>>,
    /// Places for streams that are turned away.
    farewells: ConnectionPlaces,
    /// How long a stream is kept for its next request.
    keep_alive: Duration,
    /// Counts long heads of requests.
    memory: Memory,
    stop: CancellationToken,
}

/// The address of the client that a request comes from, as trusted proxies name it. The caller's routes find it
/// among the request's extensions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClientAddress(pub IpAddr);

/// Accepts streams until the entrance is closed. Requests that have begun still get their answers.
pub(super) async fn serve<L: Listener>(mut listener: L, entrance: Arc<Entrance>) {
    let mut spare = spare_file();
    loop {
        let accepted = tokio::select! {
            // Callers believe that they are connected as soon as they wait here.
            biased;
            accepted = listener.accept() => accepted,
            () = entrance.stop.cancelled() => return,
        };
        match accepted {
            Ok((io, from)) => match entrance.guests.admit(from.ip()).await {
                Some(guest) => {
                    let noted = L::noted(&io);
                    tasks::single(speak((io, noted), (from.ip(), guest), entrance.clone()));
                }
                None => entrance.turn_away(io, false),
            },
            Err(error) if is_of_one_client(&error) => {}
            Err(error) => {
                entrance.note_failure(&error);
                // This frees a file, so that the gateway can accept the next client and tell it.
                drop(spare.take());
                match timeout(ACCEPT_PAUSE, listener.accept()).await {
                    Ok(Ok((io, _))) => farewell(io, false).await,
                    _ => tokio::time::sleep(ACCEPT_PAUSE).await,
                }
                spare = spare_file();
            }
        }
    }
}

/// A file that the gateway can close when no others are left.
fn spare_file() -> Option<File> {
    File::open("/dev/null").ok()
}

/// Whether accepting failed because the client is gone already.
fn is_of_one_client(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionReset, InvalidInput, NotConnected};
    [ConnectionAborted, ConnectionReset, InvalidInput, NotConnected].contains(&error.kind())
}

impl Entrance {
    /// An entrance without routes, with so many places for streams and for those that are turned away.
    pub(super) fn new(
        (places, farewells): (usize, usize),
        keep_alive: Duration,
        stats: Arc<GatewayStats>,
        memory: Memory,
    ) -> Self {
        Self {
            routes: ArcSwap::default(),
            stats,
            guests: Guests::new(places),
            proxies: ArcSwap::default(),
            farewells: ConnectionPlaces::new(farewells),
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
    pub(super) fn has_fresh(&self) -> bool {
        self.guests.has_fresh()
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
    fn patience(&self) -> Duration {
        match self.guests.places().are_scarce() {
            true => self.keep_alive.min(HEADER_TIMEOUT),
            false => self.keep_alive,
        }
    }

    /// `asked`: the head of its request is read already.
    fn turn_away(&self, io: impl AsyncRead + AsyncWrite + Unpin + Send + 'static, asked: bool) {
        self.stats.handshakes_refused.add(1);
        self.stats.refusals.note(Cause::Requests, || {
            format!(
                "{} HTTP requests are open, which is all that there is room for",
                self.guests.places().max()
            )
        });
        if let Some(place) = self.farewells.take() {
            tasks::single(async move {
                farewell(io, asked).await;
                drop(place);
            });
        }
    }

    fn note_failure(&self, error: &io::Error) {
        self.stats.handshakes_refused.add(1);
        let no_files = [Errno::MFILE, Errno::NFILE].map(Errno::raw_os_error).map(Some);
        match no_files.contains(&error.raw_os_error()) {
            true => self.stats.refusals.note(Cause::Files, || {
                format!(
                    "{error}: raise the limit of open files, such as LimitNOFILE of the service"
                )
            }),
            false => self.stats.refusals.note(Cause::Accept, || error.to_string()),
        }
    }

    /// Notes a request that HTTP itself has refused.
    fn note_unread(&self, error: &hyper::Error) {
        let no_memory = |source: &io::Error| source.kind() == io::ErrorKind::OutOfMemory;
        let source = std::error::Error::source(error).and_then(|it| it.downcast_ref());
        let refusals = &self.stats.refusals;
        if error.is_parse_too_large() {
            refusals.note(Cause::Head, || {
                format!(
                    "{error}: the first line and the headers may have {} KiB together, the address 64 KiB, and \
                    there may be 100 headers",
                    HEAD_BYTES_MAX / 1024
                )
            });
        } else if source.is_some_and(no_memory) {
            refusals.note(Cause::Memory, || "the headers of a request are long".to_owned());
        } else {
            return;
        }
        self.stats.handshakes_refused.add(1);
    }
}

async fn speak<Io>(
    (io, noted): (Io, Noted),
    (from, guest): (IpAddr, Guest),
    entrance: Arc<Entrance>,
) where
    Io: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let asked = CancellationToken::new();
    let (exit, mut left) = Exit::new();
    let guest = Arc::new(guest);
    let (first, caller, answering) = (asked.clone(), guest.clone(), entrance.clone());
    let service = service_fn(move |mut request: hyper::Request<Incoming>| {
        first.cancel();
        let client = client_address(from, request.headers(), &answering.proxies.load());
        caller.count_for(client);
        request.extensions_mut().insert(ClientAddress(client));
        request.extensions_mut().insert(exit.clone());
        answer(&caller, Router::clone(&answering.routes.load()), request)
    });
    let io = Heads::new(io, guest.stream().clone(), entrance.memory.clone());
    let mut connection = hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(entrance.patience())
        .max_buf_size(HEAD_BYTES_MAX)
        .serve_connection(TokioIo::new(io), service);
    let mut silent = std::pin::pin!(async {
        if timeout(HEADER_TIMEOUT, asked.cancelled()).await.is_ok() {
            std::future::pending::<()>().await;
        }
    });
    let mut closed = std::pin::pin!(async {
        entrance.stop.cancelled().await;
        // A stream that asked something before may end now.
        let _heard = timeout(LAST_TIMEOUT, asked.cancelled()).await;
    });
    let mut leaving = false;
    let ended = loop {
        tokio::select! {
            ended = &mut connection => break ended,
            Ok(left) = &mut left => {
                let parts = connection.into_parts();
                return left.go_on(parts.io.into_inner().into_inner(), parts.read_buf).await;
            }
            () = silent.as_mut() => break Ok(()),
            () = guest.asked_to_leave() => match guest.stream().phase() {
                GuestPhase::Idle => {
                    guest.stream().turn(GuestPhase::Leaving);
                    std::pin::Pin::new(&mut connection).graceful_shutdown();
                }
                GuestPhase::Asking => {
                    let io = connection.into_parts().io.into_inner().into_inner();
                    return entrance.turn_away(io, true);
                }
                // It has got the rest of the request meanwhile.
                GuestPhase::Working => {}
                GuestPhase::Fresh | GuestPhase::Answering | GuestPhase::Leaving => break Ok(()),
            },
            () = closed.as_mut(), if !leaving => {
                leaving = true;
                std::pin::Pin::new(&mut connection).graceful_shutdown();
            }
        }
    };
    drop(connection);
    drop(guest);
    if let Some(mistake) = noted.get() {
        entrance.stats.handshakes_refused.add(1);
        entrance.stats.refusals.note(Cause::Tls, || mistake.to_string());
    }
    if let Err(error) = ended {
        entrance.note_unread(&error);
        tracing::debug!(%from, %error, "http.failed");
    }
}

/// Answers a request by these routes. Meanwhile, others see for whom its stream waits.
fn answer(
    guest: &Guest,
    routes: Router,
    request: hyper::Request<Incoming>,
) -> impl Future<Output = Result<Response, Infallible>> + use<> {
    let stream = guest.stream().clone();
    let (whole, read) = (stream.clone(), stream.clone());
    let is_whole = request.body().is_end_stream();
    stream.turn(if is_whole { GuestPhase::Working } else { GuestPhase::Asking });
    let request = request.map(|body| {
        Ending::new(body, move || {
            if whole.phase() == GuestPhase::Asking {
                whole.turn(GuestPhase::Working);
            }
        })
    });
    let answer = TowerToHyperService::new(routes).call(request);
    async move {
        let answer = answer.await?;
        // An answer of unknown length goes on as long as the node has something to tell.
        if answer.body().size_hint().exact().is_some() {
            stream.turn(GuestPhase::Answering);
        }
        Ok(answer.map(|body| Body::new(Ending::new(body, move || read.turn(GuestPhase::Idle)))))
    }
}
