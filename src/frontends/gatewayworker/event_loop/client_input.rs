//! Reads the messages of clients, and passes them to workers.
use std::io;
use std::rc::Rc;

use super::clients::{Client, ClientState};
use super::commands::READ_BUDGET_BYTES;
use super::handshake::perform_handshake;
use super::{EventLoop, EventLoopRef, run_turn, wait_until};
use crate::frame::{BodyFormat, FRAME_BYTES_MAX, HEADER_BYTES, ON_MESSAGE};
use crate::framing::{Framing, Outgoing, StreamDecoder};
use crate::router::Route;
use crate::stream::Stream;
use orbweb_gateway::Cause;
use orbweb_gateway::socket::Socket as _;
use orbweb_gateway::ws::{self, Flow, Incoming, SizedDecoder, WsError};

/// WebSocket close codes (RFC 6455, section 7.4.1).
const NORMAL: u16 = 1000;
const PROTOCOL_ERROR: u16 = 1002;
const TOO_BIG: u16 = 1009;
const TRY_AGAIN_LATER: u16 = 1013;

/// The incomplete input of a client.
enum Decoder {
    WebSocket(SizedDecoder<FRAME_BYTES_MAX>),
    Stream {
        decoder: StreamDecoder,
        framing: Framing,
        /// Whether backpressure has stopped the decoding, so that complete messages may be buffered.
        is_paused: bool,
    },
}

/// Reads from a client until it disconnects.
pub(super) async fn read_loop(
    event_loop: EventLoopRef,
    socket: Rc<Stream>,
    id: u32,
    framing: Framing,
) {
    let mut decoder = match framing.is_websocket() {
        true => Decoder::WebSocket(SizedDecoder::default()),
        false => Decoder::Stream { decoder: StreamDecoder::default(), framing, is_paused: false },
    };
    // The box is freed after the handshake, so an idle client's task stays small.
    if let Some(mut early_data) =
        Box::pin(perform_handshake(&event_loop, &socket, id, framing)).await
        && !early_data.is_empty()
    {
        run_turn(&event_loop, |event_loop| event_loop.decode(id, &mut decoder, &mut early_data));
    }
    // An aborted task stops only when it yields, and nothing below yields once the client is removed.
    while event_loop.borrow().clients.by_id.contains_key(&id) {
        wait_until(&event_loop, |event_loop| !event_loop.has_backpressure(id)).await;
        if matches!(decoder, Decoder::Stream { is_paused: true, .. }) {
            run_turn(&event_loop, |event_loop| event_loop.decode(id, &mut decoder, &mut []));
            continue;
        }
        // An error means that the connection is closed, which the read detects. This yields to other tasks.
        let _closed = socket.readable().await;
        run_turn(&event_loop, |event_loop| event_loop.read_from_client(id, &socket, &mut decoder));
    }
}

impl EventLoop {
    fn read_from_client(&mut self, id: u32, socket: &Stream, decoder: &mut Decoder) {
        self.read_from_worker_of(id);
        // The worker may have disconnected in the meantime.
        if self.has_backpressure(id) {
            return;
        }
        let is_closing = |it: &Client| {
            matches!(it.state, ClientState::Detached | ClientState::Closing)
                && it.last_pongs.is_empty()
        };
        let mut buffer = std::mem::take(&mut self.read_buffer);
        match socket.try_read(&mut buffer) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Ok(0) | Err(_) => self.drop_client(id),
            Ok(_) if self.clients.by_id.get(&id).is_none_or(is_closing) => {}
            Ok(length) => self.decode(id, decoder, &mut buffer[..length]),
        }
        self.read_buffer = buffer;
    }

    /// Reads the pending input from a client's worker. Otherwise the client's reply could reach the worker with an
    /// older session than the one that the worker has written in the meantime.
    fn read_from_worker_of(&mut self, id: u32) {
        let client = self.clients.by_id.get(&id);
        let route = client.and_then(|client| {
            self.php_connections.router.current_route(&client.worker, &self.peers)
        });
        if let Some(Route::Local(connection)) = route {
            self.read_connection(connection, READ_BUDGET_BYTES);
        }
    }

    /// Handles the messages that are complete with these bytes.
    fn decode(&mut self, id: u32, decoder: &mut Decoder, bytes: &mut [u8]) {
        let buffered_bytes = match decoder {
            Decoder::WebSocket(decoder) => {
                if let Err(error) =
                    decoder.feed(bytes, |incoming| self.handle_incoming(id, &incoming))
                {
                    let code = if error == WsError::TooBig { TOO_BIG } else { error.code() };
                    return self.refuse_input(id, code, &error.to_string());
                }
                decoder.buffered_bytes()
            }
            Decoder::Stream { decoder, framing, is_paused } => {
                decoder.push(bytes);
                *is_paused = self.decode_stream(id, decoder, *framing);
                decoder.buffered_bytes()
            }
        };
        if let Some(client) = self.clients.by_id.get_mut(&id)
            && !client.account_partial(
                buffered_bytes,
                || self.directory.session(id),
                &mut self.writes,
            )
        {
            self.close_for_input(id, TRY_AGAIN_LATER, "this node has no memory for the message");
        }
    }

    /// Returns whether backpressure has stopped it. One read may have thousands of lines, and each event carries the
    /// session.
    fn decode_stream(&mut self, id: u32, decoder: &mut StreamDecoder, framing: Framing) -> bool {
        while !self.has_backpressure(id) {
            match decoder.next_message(framing) {
                Ok(Some(message))
                    if matches!(self.handle_message(id, &message), Flow::Continue) => {}
                Ok(_) => return false,
                Err(error) => {
                    self.refuse_input(id, PROTOCOL_ERROR, &error.to_string());
                    return false;
                }
            }
        }
        true
    }

    fn handle_incoming(&mut self, id: u32, incoming: &Incoming<'_>) -> Flow {
        match incoming {
            Incoming::Text(text) => self.handle_message(id, text.as_bytes()),
            Incoming::Binary(bytes) => self.handle_message(id, bytes),
            Incoming::Ping(payload) => {
                self.clients.send(id, &mut Outgoing::framed(&ws::pong(payload)), &mut self.writes);
                Flow::Continue
            }
            Incoming::Pong => {
                self.handle_pong(id);
                Flow::Continue
            }
            Incoming::Close(_) => {
                self.close_for_input(id, NORMAL, "");
                Flow::Stop
            }
        }
    }

    fn handle_message(&mut self, id: u32, message: &[u8]) -> Flow {
        let client = match self.clients.by_id.get_mut(&id) {
            Some(client) if client.is_open() => client,
            Some(client) if !client.last_pongs.is_empty() => return Flow::Continue,
            Some(_) | None => return Flow::Stop,
        };
        client.idle_checks = 0;
        if HEADER_BYTES + self.directory.session(id).len() + message.len() > FRAME_BYTES_MAX {
            self.refuse_input(
                id,
                TOO_BIG,
                "the message and the session together are too long for a worker",
            );
            return Flow::Stop;
        }
        self.writes.batching.record_input();
        if self.send_event(id, ON_MESSAGE, BodyFormat::Raw, message) {
            return Flow::Continue;
        }
        self.drop_client(id);
        Flow::Stop
    }

    fn refuse_input(&mut self, id: u32, code: u16, reason: &str) {
        self.record_refusal(id, Cause::Framing, || reason.to_owned());
        self.close_for_input(id, code, reason);
    }

    /// Closes a client whose further input must not be decoded.
    fn close_for_input(&mut self, id: u32, code: u16, reason: &str) {
        if let Some(client) = self.clients.by_id.get_mut(&id) {
            client.last_pongs.clear();
        }
        self.close_with_reason(id, code, reason);
    }
}
