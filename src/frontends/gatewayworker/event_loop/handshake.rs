//! Runs the handshake of a client: decides whether it is admitted, and sends the response.
use std::future::{pending, poll_fn};
use std::io;
use std::net::SocketAddr;

use axum::http::{HeaderMap, StatusCode};
use tokio::net::TcpStream;
use tokio::task::yield_now;
use tokio::time::timeout;

use super::clients::ClientState;
use super::worker_outage::WORKER_TIMEOUT;
use super::{Endpoint, EventLoop, EventLoopRef, run_turn, wait_until};
use crate::connect_hook::ConnectHookCall;
use crate::frame::{BodyFormat, ON_WEBSOCKET_CONNECT};
use crate::framing::Framing;
use crate::handshake::{self, Handshake, REQUEST_BYTES_MAX};
use crate::stream::Stream;
use orbweb_gateway::socket::Socket as _;
use orbweb_gateway::socket::tls::TlsSocket;
use orbweb_gateway::{AdmissionError, Cause};
use orbweb_runtime::log::span;

/// Maximum number of TLS handshakes that advance before other work gets a turn. A signature may take a millisecond.
pub(super) const CONCURRENT_SIGNATURES_MAX: usize = 4;
/// Explains a refusal of the connect hook that may be due to the missing cookies.
const COOKIES_WITHHELD: &str = "the connect hook got no cookies, because the page is on another host: \
     if that is yours, list its origin in `client.allowed_origins`";

/// Reads a client's request, if its protocol has one, and responds. Returns the bytes that followed the request; `None`
/// if the client isn't admitted.
pub(super) async fn perform_handshake(
    event_loop: &EventLoopRef,
    socket: &Stream,
    id: u32,
    framing: Framing,
) -> Option<Vec<u8>> {
    if !event_loop.borrow().clients.by_id.get(&id)?.connect_event_sent {
        let _timed_out =
            timeout(WORKER_TIMEOUT, wait_until(event_loop, EventLoop::has_workers)).await;
        if framing.is_websocket() {
            run_turn(event_loop, |event_loop| event_loop.send_connect_event(id));
        }
    }
    if let Stream::Tls(tls) = socket
        && let Err(error) = accept_tls(event_loop, tls).await
    {
        run_turn(event_loop, |event_loop| {
            // Other errors mean that the client has disconnected, as a health check does.
            if error.kind() == io::ErrorKind::InvalidData {
                event_loop.record_refusal(id, Cause::Tls, || error.to_string());
            }
            event_loop.drop_client(id);
        });
        return None;
    }
    let (mut request, handshake) = read_request(event_loop, socket, id).await?;
    let hook_call = event_loop.borrow_mut().call_connect_hook(id, &handshake);
    if let Some(hook_call) = hook_call {
        let decision = match hook_call {
            // Both arms are cancel-safe.
            Ok(hook_call) => tokio::select! {
                decision = hook_call.decision() => decision,
                () = wait_for_disconnect(socket) => {
                    run_turn(event_loop, |event_loop| event_loop.drop_client(id));
                    return None;
                }
            },
            Err(rejection) => Err(rejection),
        };
        if let Err(mut rejection) = decision {
            run_turn(event_loop, |event_loop| {
                if handshake.lacks_cookies && rejection.status == StatusCode::FORBIDDEN {
                    rejection.message = format!("{} ({COOKIES_WITHHELD})", rejection.message);
                    event_loop.record_refusal(id, Cause::Origin, || COOKIES_WITHHELD.to_owned());
                }
                event_loop.reject_client(id, &rejection);
            });
            return None;
        }
    }
    wait_until(event_loop, |event_loop| !event_loop.is_waiting_for_workers()).await;
    let early_data = request.split_off(handshake.length);
    run_turn(event_loop, |event_loop| event_loop.complete_handshake(id, handshake))
        .then_some(early_data)
}

async fn accept_tls(event_loop: &EventLoopRef, socket: &TlsSocket<TcpStream>) -> io::Result<()> {
    let signing_permits = event_loop.borrow().signing_permits.clone();
    loop {
        poll_fn(|context| socket.poll_flush_and_readable(context)).await?;
        let _permit = signing_permits.acquire().await;
        let is_complete = socket.try_handshake()?;
        yield_now().await;
        if is_complete {
            return Ok(());
        }
    }
}

/// Reads a client's request. Returns `None` if the client has disconnected or was rejected.
async fn read_request(
    event_loop: &EventLoopRef,
    socket: &Stream,
    id: u32,
) -> Option<(Vec<u8>, Handshake)> {
    let mut request = Vec::new();
    loop {
        match run_turn(event_loop, |event_loop| event_loop.check_request(id, &request)) {
            None => {}
            Some(Ok(handshake)) => return Some((request, handshake)),
            Some(Err(rejection)) => {
                run_turn(event_loop, |event_loop| event_loop.reject_client(id, &rejection));
                return None;
            }
        }
        // An error means that the connection is closed, which the read detects.
        let _closed = socket.readable().await;
        let read = {
            let buffer = &mut event_loop.borrow_mut().read_buffer[..REQUEST_BYTES_MAX];
            socket.try_read(buffer).inspect(|length| request.extend_from_slice(&buffer[..*length]))
        };
        match read {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Ok(0) | Err(_) => {
                run_turn(event_loop, |event_loop| event_loop.drop_client(id));
                return None;
            }
            Ok(_) => {}
        }
    }
}

/// Completes when the client disconnects. That can't be detected if it has sent more data after its request.
async fn wait_for_disconnect(socket: &Stream) {
    let Some(tcp) = socket.tcp() else { return pending().await };
    if let Ok(1..) = tcp.peek(&mut [0]).await {
        pending().await
    }
}

impl EventLoop {
    /// Parses a client's request, and acquires an admission permit for it. Returns `None` if the request is incomplete.
    fn check_request(
        &mut self,
        id: u32,
        request: &[u8],
    ) -> Option<Result<Handshake, AdmissionError>> {
        let client = self.clients.by_id.get_mut(&id)?;
        let from = client.from;
        let resolve_address = |headers: &HeaderMap| {
            SocketAddr::new(self.admission.address(from.ip(), headers), from.port())
        };
        let withholds_cookies = |headers: &HeaderMap| self.admission.withholds_cookies(headers);
        let parsed = match client.listener.framing.is_websocket() {
            true => {
                handshake::parse(request, resolve_address, withholds_cookies, client.listener.port)?
            }
            false => Ok(handshake::without_request(from, client.listener.port)),
        };
        if let Err(rejection) = &parsed {
            let _span = span::connection(from).entered();
            self.admission.record_refusal(Cause::Handshake, || rejection.message.clone());
        }
        Some(parsed.and_then(|handshake| {
            if !self.writes.has_capacity(0) {
                return Err(AdmissionError {
                    status: StatusCode::SERVICE_UNAVAILABLE,
                    message: "this node has no memory for more clients".to_owned(),
                });
            }
            client.permit = self.admission.admit(from.ip(), &handshake.headers)?;
            Ok(handshake)
        }))
    }

    /// Calls the backend's connect hook for a client; `None` if no hook is configured.
    fn call_connect_hook(
        &mut self,
        id: u32,
        handshake: &Handshake,
    ) -> Option<Result<ConnectHookCall, AdmissionError>> {
        let hook_call =
            ConnectHookCall::start(&self.admission, self.settings.node_address, id, handshake)?;
        // The client has sent its request, so the backend's latency doesn't count against its handshake timeout.
        self.clients.unauthenticated.remove(id);
        Some(hook_call)
    }

    /// Admits a client. Returns false if it has disconnected, or if no worker can be notified.
    fn complete_handshake(&mut self, id: u32, handshake: Handshake) -> bool {
        let Some(client) = self.clients.by_id.get_mut(&id) else { return false };
        client.from = handshake.from;
        client.device = handshake.device;
        self.backup_updates.mark_dirty(id);
        // The worker learns of the handshake before the client does.
        if !client.listener.framing.is_websocket() {
            self.send_connect_event(id);
        } else if !self.send_event(
            id,
            ON_WEBSOCKET_CONNECT,
            BodyFormat::Serialized,
            &handshake.request_data,
        ) {
            self.drop_client(id);
        }
        self.clients.admit(id);
        self.send_response(id, ClientState::Open, handshake.response);
        self.clients.by_id.contains_key(&id)
    }

    /// Sends a WebSocket client the reason for its rejection, and nothing else. Other protocols have no way to say it.
    fn reject_client(&mut self, id: u32, rejection: &AdmissionError) {
        if let Some(client) = self.clients.by_id.get_mut(&id) {
            // Otherwise the messages that workers have already sent would follow the response.
            client.output.clear();
            let response =
                client.listener.framing.is_websocket().then(|| handshake::http_response(rejection));
            self.send_response(id, ClientState::Closing, response.unwrap_or_default());
        }
    }

    fn send_response(&mut self, id: u32, next_state: ClientState, response: Vec<u8>) {
        let Some(client) = self.clients.by_id.get_mut(&id) else { return };
        client.state = next_state;
        match client.output.uncork(response.into()) {
            Ok(()) => self.writes.schedule(Endpoint::Client(id), &mut client.output),
            Err(_) => self.drop_client(id),
        }
    }
}
