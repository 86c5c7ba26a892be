//! The I/O loop of one connection: processes the received requests, writes their replies in one batch, and waits for
//! more.
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::resp::{ProtocolError, RequestReader, Resp, RespRequest};
use super::service::RedisService;
use super::session::{RedisSession, RequestOutcome};
use orbweb_ports::{
    BufferedSocket, ConnectionError, PortConnection, PortService, RejectReason, SocketEvent,
};

/// Many client libraries write a whole pipeline before they read. So the node keeps reading, up to this limit, while
/// its replies are blocked.
const BUFFERED_INPUT_BYTES_MAX: usize = 64 << 20;

impl PortService for RedisService {
    async fn serve(self: Arc<Self>, connection: PortConnection) -> Result<(), ConnectionError> {
        RedisConnection::new(self, connection).serve().await
    }

    fn rejection_reply(&self, reason: RejectReason) -> &'static [u8] {
        match reason {
            RejectReason::TooManyConnections => b"-ERR max number of clients reached\r\n",
            RejectReason::OutOfMemory => b"-OOM the node has no memory for another connection\r\n",
            RejectReason::NotReady => b"-LOADING the node isn't ready yet\r\n",
        }
    }
}

/// The socket, parser and session of one client.
struct RedisConnection {
    socket: BufferedSocket,
    reader: RequestReader,
    session: RedisSession,
    is_eof: bool,
    /// A protocol error in the input. The replies to earlier requests are still sent.
    protocol_error: Option<ProtocolError>,
}

/// Why the connection has stopped processing requests.
enum StopReason {
    NeedsInput,
    /// The output buffer is at its high watermark.
    OutputCongested,
    /// The bus applies backpressure, because peers lag behind.
    BusFull,
    /// Too many of the client's commands were refused.
    Throttled(Duration),
    Quit,
    InvalidInput(ProtocolError),
}

impl RedisConnection {
    fn new(service: Arc<RedisService>, PortConnection { socket, entry }: PortConnection) -> Self {
        let session = RedisSession::new(service, entry);
        Self {
            socket,
            reader: RequestReader::default(),
            session,
            is_eof: false,
            protocol_error: None,
        }
    }

    async fn serve(mut self) -> Result<(), ConnectionError> {
        loop {
            let stop_reason = self.process_requests().await?;
            self.finish_batch().await;
            self.session.report_commands();
            match stop_reason {
                _ if self.socket.is_congested() => self.wait_for_client_to_read().await?,
                StopReason::OutputCongested => {}
                StopReason::NeedsInput if !self.is_eof => self.wait_for_event().await?,
                StopReason::NeedsInput | StopReason::Quit => return self.socket.flush().await,
                StopReason::BusFull => {
                    self.socket.try_flush().await;
                    self.session.service.context.bus.wait_for_capacity().await;
                }
                StopReason::Throttled(delay) => {
                    self.socket.try_flush().await;
                    sleep(delay).await;
                }
                StopReason::InvalidInput(protocol_error) => {
                    return self.close_with_error(protocol_error).await;
                }
            }
        }
    }

    async fn process_requests(&mut self) -> Result<StopReason, ConnectionError> {
        loop {
            let Self { socket, reader, session, .. } = self;
            if session.has_quit {
                return Ok(StopReason::Quit);
            } else if let Some(protocol_error) = self.protocol_error {
                return Ok(StopReason::InvalidInput(protocol_error));
            }
            if !socket.is_congested() {
                session.subscriptions.deliver(session.version, &mut socket.output)?;
            }
            if socket.is_congested() {
                return Ok(StopReason::OutputCongested);
            }
            if let Some(delay) = session.throttle.take_delay() {
                return Ok(StopReason::Throttled(delay));
            }
            let outcome = match reader.next(&mut socket.input, session.limits()) {
                Ok(Some(RespRequest::Command(args))) => {
                    session.handle_request(&args, &mut socket.output).await?
                }
                Ok(Some(RespRequest::TooLarge)) => session.reject_oversized(&mut socket.output),
                Ok(None) => return Ok(StopReason::NeedsInput),
                Err(protocol_error) => {
                    return Ok(StopReason::InvalidInput(
                        *self.protocol_error.insert(protocol_error),
                    ));
                }
            };
            if outcome != RequestOutcome::Accepted {
                self.reader.put_back();
                if outcome == RequestOutcome::WaitForBus {
                    return Ok(StopReason::BusFull);
                }
                self.finish_batch().await;
            }
        }
    }

    /// Writes the replies of the in-flight commands, until the output buffer is congested.
    async fn finish_batch(&mut self) {
        let RedisSession { pipeline, service, version, .. } = &mut self.session;
        pipeline.sync_subscriptions(&service.context.bus).await;
        while !self.socket.is_congested()
            && let Some(reply) = pipeline.next_reply().await
        {
            reply.write(*version, &mut self.socket.output);
        }
    }

    /// Waits for requests or messages.
    async fn wait_for_event(&mut self) -> Result<(), ConnectionError> {
        let Some(subscriber) = self.session.subscriptions.subscriber() else {
            return self.socket.next_event(true).await.map(|event| self.handle_event(event));
        };
        tokio::select! {
            biased;
            event = self.socket.next_event(true) => event.map(|event| self.handle_event(event)),
            () = subscriber.ready() => Ok(()),
        }
    }

    /// Waits until the client has read its replies or has sent more data.
    async fn wait_for_client_to_read(&mut self) -> Result<(), ConnectionError> {
        if self.is_eof || self.socket.input.len() > BUFFERED_INPUT_BYTES_MAX {
            return self.socket.flush().await;
        }
        tokio::select! {
            event = self.socket.next_event(true) => event.map(|event| self.handle_event(event)),
            error = self.session.subscriptions.disconnected() => Err(error),
        }
    }

    fn handle_event(&mut self, event: SocketEvent) {
        if event == SocketEvent::Closing {
            self.socket.read_remaining();
        }
        self.is_eof |= matches!(event, SocketEvent::Eof | SocketEvent::Closing);
    }

    async fn close_with_error(
        mut self,
        protocol_error: ProtocolError,
    ) -> Result<(), ConnectionError> {
        let error = Resp::error(format!("ERR Protocol error: {protocol_error}"));
        error.write(self.session.version, &mut self.socket.output);
        self.socket.flush().await?;
        let detail =
            format!("the client sent invalid RESP: {}", protocol_error.to_string().escape_debug());
        Err(ConnectionError::Refused { reason: "protocol", detail })
    }
}
