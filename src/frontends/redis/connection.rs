//! The I/O loop of one connection: processes the received requests, writes their replies in one batch, and waits for
//! more.
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep};

use super::blocking::{BlockedCommand, StreamWaits};
use super::output;
use super::pipeline::Settled;
use super::resp::{ProtocolError, RequestReader, Resp, RespRequest};
use super::service::RedisService;
use super::session::pipelined::Completion;
use super::session::suspend::SavedRedisSession;
use super::session::{RedisSession, RequestOutcome};
use orbweb_client::bus::BusSubscriber;
use orbweb_client::store::with_own_timeout;
use orbweb_ports::{
    BufferedSocket, ConnectionEntry, ConnectionError, PortConnection, PortService, RejectReason,
    SavedSession, SocketEvent, yield_if_due,
};
use orbweb_runtime::memory::{MemoryCategory, MemoryTracker};

/// Many client libraries write a whole pipeline before they read. So the node keeps reading, up to this limit, while
/// its replies are blocked.
const BUFFERED_INPUT_BYTES_MAX: usize = 64 << 20;
/// Memory for each argument of a request: its entries in the parser, and a confirmation if it is a channel.
const ARG_BYTES: usize = 96;
/// The memory of a connection covers a request with this many arguments.
const FREE_ARGS_MAX: usize = 64;
/// How often a write checks whether it may run, while large replies use up the memory.
const MEMORY_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A command that waits for this long is withdrawn if its client leaves, because that may retry it on a new connection.
/// A client that closes right after its last write still gets it done.
const WITHDRAW_AFTER: Duration = Duration::from_millis(900);

impl PortService for RedisService {
    type Resumed = Option<Box<(SavedRedisSession, Option<BusSubscriber>)>>;

    fn resume(&self, saved: &SavedSession, entry: &ConnectionEntry) -> Option<Self::Resumed> {
        let saved: SavedRedisSession = saved.decode()?;
        saved.has_same_rights(entry).then(|| Some(Box::new((saved, None))))
    }

    fn resume_subscriber(
        &self,
        resumed: Self::Resumed,
        subscriber: &SavedSession,
        entry: &ConnectionEntry,
    ) -> Option<Self::Resumed> {
        let (session, _) = *resumed?;
        let subscriber =
            self.context.bus.restore(subscriber.decode()?, entry.unread_bytes_max())?;
        Some(Some(Box::new((session, Some(subscriber)))))
    }

    async fn serve(
        self: Arc<Self>,
        connection: PortConnection,
        resumed: Self::Resumed,
    ) -> Result<(), ConnectionError> {
        with_own_timeout(async move {
            let mut connection = RedisConnection::new(self, connection);
            if let Some(resumed) = resumed {
                let (saved, subscriber) = *resumed;
                connection.session.restore(saved);
                connection.session.subscriptions.restore(subscriber);
                connection.session.update_master_watch();
            }
            let result = connection.serve().await;
            connection.session.subscriptions.clear().await;
            result
        })
        .await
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
    /// Whether no more input will arrive.
    is_eof: bool,
    /// Whether that is because of the client, and not because the node stops.
    has_client_left: bool,
    /// It fires no later than `WITHDRAW_AFTER` into a round. Setting it for each round would cost more.
    round_timer: Pin<Box<Sleep>>,
    stream_waits: Option<Box<StreamWaits>>,
    /// The memory for the arguments of the current request.
    args_memory: MemoryTracker,
    /// Whether the current request is skipped for lack of memory.
    is_out_of_memory: bool,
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
    /// The node can't serve.
    Outage,
    /// Too many of the client's commands were refused, or a write waits for memory.
    Throttled(Duration),
    Quit,
    InvalidInput(ProtocolError),
}

impl RedisConnection {
    fn new(service: Arc<RedisService>, PortConnection { socket, entry }: PortConnection) -> Self {
        let args_memory = service.context.memory.tracker(MemoryCategory::Ports);
        let session = RedisSession::new(service, entry);
        Self {
            socket,
            reader: RequestReader::default(),
            session,
            is_eof: false,
            has_client_left: false,
            round_timer: Box::pin(sleep(WITHDRAW_AFTER)),
            stream_waits: None,
            args_memory,
            is_out_of_memory: false,
            protocol_error: None,
        }
    }

    async fn serve(&mut self) -> Result<(), ConnectionError> {
        loop {
            let stop_reason = self.process_requests().await?;
            let input_bytes = self.socket.input.len();
            self.drain_pipeline().await?;
            self.session.report_commands();
            match stop_reason {
                _ if self.socket.is_congested() => self.wait_for_client_to_read().await?,
                StopReason::OutputCongested => {}
                // A command has waited, and more input has arrived meanwhile.
                StopReason::NeedsInput if self.socket.input.len() > input_bytes => {}
                StopReason::NeedsInput if !self.is_eof => {
                    self.session.refuses_writes = false;
                    self.wait_for_event().await?;
                }
                StopReason::NeedsInput => return self.close_or_suspend().await,
                StopReason::Quit => return self.socket.flush().await,
                StopReason::BusFull => {
                    self.socket.try_flush().await;
                    self.session.service.context.bus.wait_for_capacity().await;
                }
                StopReason::Outage => Box::pin(self.wait_for_cluster()).await?,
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
            yield_if_due().await;
            let Self { socket, session, .. } = self;
            socket.check_aborted()?;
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
            let Some((outcome, reply)) = self.handle_next_request().await? else {
                self.socket.expect_input(self.reader.expected_bytes());
                return Ok(self
                    .protocol_error
                    .map_or(StopReason::NeedsInput, StopReason::InvalidInput));
            };
            if let Some(reply) = reply {
                self.write_reply(reply).await?;
            }
            if let RequestOutcome::Blocked(pop) = outcome {
                Box::pin(self.serve_blocked(*pop)).await?;
            } else if !matches!(outcome, RequestOutcome::Accepted) {
                self.reader.put_back();
                match outcome {
                    RequestOutcome::WaitForBus => return Ok(StopReason::BusFull),
                    RequestOutcome::WaitForMemory => {
                        return Ok(StopReason::Throttled(MEMORY_POLL_INTERVAL));
                    }
                    RequestOutcome::WaitForCluster => return Ok(StopReason::Outage),
                    _ => self.drain_pipeline().await?,
                }
            }
        }
    }

    /// Returns `None` if the input has no complete request, or is invalid.
    async fn handle_next_request(
        &mut self,
    ) -> Result<Option<(RequestOutcome, Option<Resp>)>, ConnectionError> {
        let Self { socket, reader, session, args_memory, is_out_of_memory, protocol_error, .. } =
            self;
        loop {
            let request = reader.next(&mut socket.input, session.limits());
            let Ok(request) = request.map_err(|error| *protocol_error = Some(error)) else {
                return Ok(None);
            };
            if !try_charge_args(args_memory, reader.arg_count()) {
                *is_out_of_memory = reader.skip();
                if request.is_some() {
                    reader.put_back();
                }
                continue;
            }
            return Ok(match request {
                Some(RespRequest::Command(args)) => {
                    Some(session.handle_request(&args, &mut socket.output).await?)
                }
                Some(RespRequest::TooLarge) => {
                    let outcome = session.reject_oversized(*is_out_of_memory, &mut socket.output);
                    *is_out_of_memory &= !matches!(outcome, RequestOutcome::Accepted);
                    Some((outcome, None))
                }
                None => None,
            });
        }
    }

    /// Replies to a blocked pop once it has members, or else at its timeout or when the connection ends.
    async fn serve_blocked(&mut self, mut pop: BlockedCommand) -> Result<(), ConnectionError> {
        self.session.report_commands();
        self.session.report_activity(true);
        let mut reply = None;
        while reply.is_none() && !self.is_eof {
            tokio::select! {
                biased;
                end = end_of_input(&mut self.socket) => self.handle_end_during_wait(end?)?,
                is_ready = pop.wait(self.stream_waits.get_or_insert_default()) => match is_ready {
                    true => reply = pop.retry().await,
                    false => break,
                },
            }
        }
        self.session.report_activity(false);
        self.write_reply(reply.unwrap_or(Resp::NilArray)).await
    }

    /// Runs the commands of the pipeline and writes their replies, until the output buffer is congested.
    async fn drain_pipeline(&mut self) -> Result<(), ConnectionError> {
        let RedisSession { pipeline, service, .. } = &mut self.session;
        pipeline.sync_subscriptions(&service.context.bus).await;

        while !self.socket.is_congested() && !self.session.pipeline.is_idle() {
            let settled = match self.session.pipeline.pop() {
                Some(reply @ Settled::Reply(_)) => reply,
                _ if self.session.has_quit => {
                    self.session.pipeline.clear();
                    break;
                }
                Some(settled) => settled,
                None => {
                    Box::pin(self.run_round()).await?;
                    continue;
                }
            };
            match self.session.complete(settled).await {
                Completion::Reply(reply) => self.write_reply(reply).await?,
                Completion::Blocked(command) => Box::pin(self.serve_blocked(*command)).await?,
            }
        }
        Ok(())
    }

    async fn write_reply(&mut self, reply: Resp) -> Result<(), ConnectionError> {
        let RedisSession { version, is_writing, service, .. } = &self.session;
        let overdraft = is_writing.then_some(&service.overdraft);
        let is_refused = output::write_reply(reply, *version, overdraft, &mut self.socket).await?;

        // A write that the client has already sent might delete what it hasn't got.
        if is_refused {
            self.session.refuses_writes = true;
            self.session.pipeline.refuse_writes();
        }
        Ok(())
    }

    /// Runs the next commands of the pipeline, and withdraws them if the client gives up.
    async fn run_round(&mut self) -> Result<(), ConnectionError> {
        let Self { session, socket, has_client_left, round_timer, .. } = self;
        let end = async {
            let deadline = Instant::now() + WITHDRAW_AFTER;
            round_timer.as_mut().await;
            round_timer.as_mut().reset(deadline);
            round_timer.as_mut().await;
            if *has_client_left { Ok(SocketEvent::Eof) } else { end_of_input(socket).await }
        };
        match session.run_round(end).await {
            Some(end) => self.handle_end_during_wait(end?),
            None => Ok(()),
        }
    }

    /// Like Redis, the node runs no later command of a client that has left.
    fn handle_end_during_wait(&mut self, end: SocketEvent) -> Result<(), ConnectionError> {
        self.session.has_quit |= end == SocketEvent::Eof;
        self.handle_event(end)
    }

    /// Waits through an outage, but only while the client does. Its command must not run long after it has given up.
    async fn wait_for_cluster(&mut self) -> Result<(), ConnectionError> {
        let store = self.session.service.context.store.clone();
        if !self.is_eof {
            tokio::select! {
                biased;
                end = end_of_input(&mut self.socket) => self.handle_end_during_wait(end?)?,
                () = store.wait_out_outage(self.session.outage_wait) => return Ok(()),
            }
        }

        self.session.stop_waiting();
        Ok(())
    }

    /// Waits for requests or messages.
    async fn wait_for_event(&mut self) -> Result<(), ConnectionError> {
        let Some(subscriber) = self.session.subscriptions.subscriber() else {
            let event = self.socket.next_event(true).await?;
            return self.handle_event(event);
        };

        let context = &self.session.service.context;
        let switch = async {
            let watch = self.session.master_watch.as_deref_mut()?;
            Some((watch.next_switch(context).await, watch))
        };
        tokio::select! {
            biased;
            Some((switch, watch)) = switch => {
                watch.write(&switch, &context.sentinel_name, self.session.version, &mut self.socket.output);
                Ok(())
            }
            event = self.socket.next_event(true) => self.handle_event(event?),
            () = subscriber.ready() => Ok(()),
        }
    }

    /// Waits until the client has read its replies or has sent more data.
    async fn wait_for_client_to_read(&mut self) -> Result<(), ConnectionError> {
        if self.is_eof || self.socket.input.len() > BUFFERED_INPUT_BYTES_MAX {
            return self.socket.flush().await;
        }
        let event = tokio::select! {
            event = self.socket.next_event(true) => event?,
            error = self.session.subscriptions.disconnected() => return Err(error),
        };
        // The input may hold many complete requests. They run once the client has read its replies.
        if event == SocketEvent::OutOfMemory {
            return self.socket.flush().await;
        }
        self.handle_event(event)
    }

    fn handle_event(&mut self, event: SocketEvent) -> Result<(), ConnectionError> {
        match event {
            SocketEvent::Closing => self.socket.read_remaining(),
            SocketEvent::OutOfMemory if self.reader.skip() => self.is_out_of_memory = true,
            SocketEvent::OutOfMemory => return Err(ConnectionError::OutOfMemory),
            _ => {}
        }
        self.has_client_left |= event == SocketEvent::Eof;
        self.is_eof |= matches!(event, SocketEvent::Eof | SocketEvent::Closing);
        Ok(())
    }

    /// Ends a connection whose requests are all answered. If the node restarts, its next process continues it.
    async fn close_or_suspend(&mut self) -> Result<(), ConnectionError> {
        self.socket.flush().await?;
        if self.reader.is_skipping() || !self.socket.can_suspend() {
            return Ok(());
        }

        let saved = self.session.save();
        match self.session.subscriptions.take() {
            Some(subscriber) => self.socket.suspend_subscriber(&saved, || subscriber.save()),
            None => self.socket.suspend(&saved),
        }
        Ok(())
    }

    async fn close_with_error(
        &mut self,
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

/// Reads ahead until the input ends, and returns the event that says why. Cancel-safe.
async fn end_of_input(socket: &mut BufferedSocket) -> Result<SocketEvent, ConnectionError> {
    let mut has_memory = true;
    loop {
        match socket
            .next_event(has_memory && socket.input.len() <= BUFFERED_INPUT_BYTES_MAX)
            .await?
        {
            SocketEvent::Read | SocketEvent::Flushed => {}
            SocketEvent::OutOfMemory => has_memory = false,
            end @ (SocketEvent::Eof | SocketEvent::Closing) => return Ok(end),
        }
    }
}

/// Sets the memory for a request with this many arguments. Returns `false` if the node doesn't have it.
fn try_charge_args(memory: &mut MemoryTracker, args: usize) -> bool {
    let (before, after) = (memory.bytes() as usize, args.saturating_sub(FREE_ARGS_MAX) * ARG_BYTES);
    if after < before {
        memory.sub(before - after);
        // A memory tracker reports small changes to the budget only when it is queried.
        memory.is_within_capacity();
    }
    after <= before || memory.try_add(after - before)
}
