//! Runs the handshake of a client: decides whether it is admitted, and sends the response.
use std::future::pending;
use std::io;
use std::net::SocketAddr;

use axum::http::{HeaderMap, StatusCode};
use tokio::net::TcpStream;

use super::clients::ClientState;
use super::{Endpoint, EventLoop, EventLoopRef, run_turn, wait_until};
use crate::connect_hook::ConnectHookCall;
use crate::frame::{BodyFormat, ON_WEBSOCKET_CONNECT};
use crate::handshake::{self, Handshake, REQUEST_BYTES_MAX};
use orbweb_gateway::{AdmissionError, Cause};
use orbweb_runtime::log::span;

/// Reads a client's request and responds. Returns the bytes that followed the request; `None` if the client isn't
/// admitted.
pub(super) async fn perform_handshake(
    event_loop: &EventLoopRef,
    socket: &TcpStream,
    id: u32,
) -> Option<Vec<u8>> {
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
        if let Err(rejection) = decision {
            run_turn(event_loop, |event_loop| event_loop.reject_client(id, &rejection));
            return None;
        }
    }
    wait_until(event_loop, |event_loop| !event_loop.is_waiting_for_workers()).await;
    let early_data = request.split_off(handshake.length);
    run_turn(event_loop, |event_loop| event_loop.complete_handshake(id, handshake))
        .then_some(early_data)
}

/// Reads a client's request. Returns `None` if the client has disconnected or was rejected.
async fn read_request(
    event_loop: &EventLoopRef,
    socket: &TcpStream,
    id: u32,
) -> Option<(Vec<u8>, Handshake)> {
    let mut request = Vec::new();
    loop {
        // An error means that the connection is closed, which the read detects.
        let _closed = socket.readable().await;
        request.reserve(REQUEST_BYTES_MAX / 8);
        match socket.try_read_buf(&mut request) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
            Ok(0) | Err(_) => {
                run_turn(event_loop, |event_loop| event_loop.drop_client(id));
                return None;
            }
            Ok(_) => {}
        }
        match run_turn(event_loop, |event_loop| event_loop.check_request(id, &request)) {
            None => {}
            Some(Ok(handshake)) => return Some((request, handshake)),
            Some(Err(rejection)) => {
                run_turn(event_loop, |event_loop| event_loop.reject_client(id, &rejection));
                return None;
            }
        }
    }
}

/// Completes when the client disconnects. That can't be detected if it has sent more data after its request.
async fn wait_for_disconnect(socket: &TcpStream) {
    if let Ok(1..) = socket.peek(&mut [0]).await {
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
        let parsed = handshake::parse(request, resolve_address, self.settings.port)?;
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
        self.backup_updates.mark_dirty(id);
        // The worker learns of the handshake before the client does.
        if !self.send_event(
            id,
            ON_WEBSOCKET_CONNECT,
            BodyFormat::Serialized,
            &handshake.request_data,
        ) {
            self.drop_client(id);
            return false;
        }
        self.clients.unauthenticated.remove(id);
        self.send_http_response(id, ClientState::Open, handshake.response);
        true
    }

    /// Sends a client the reason for its rejection, and nothing else.
    fn reject_client(&mut self, id: u32, rejection: &AdmissionError) {
        if let Some(client) = self.clients.by_id.get_mut(&id) {
            // Otherwise the messages that workers have already sent would follow the response.
            client.output.clear();
            self.send_http_response(
                id,
                ClientState::Closing,
                crate::handshake::http_response(rejection),
            );
        }
    }

    fn send_http_response(&mut self, id: u32, next_state: ClientState, response: Vec<u8>) {
        let Some(client) = self.clients.by_id.get_mut(&id) else { return };
        client.state = next_state;
        match client.output.uncork(response.into()) {
            Ok(()) => self.writes.schedule(Endpoint::Client(id), &mut client.output),
            Err(_) => self.drop_client(id),
        }
    }
}
