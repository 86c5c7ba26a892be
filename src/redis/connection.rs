//! One connection: takes the requests that have come, writes their answers together, and waits for more.
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::RedisDoor;
use super::resp::{RequestReader, Resp, RespFault, RespRequest};
use super::session::{RedisSession, RequestFate};
use crate::ports::{PortConnection, PortWire, WireError, WireNews};

/// Many libraries write a whole pipeline before they read. So the node reads on while its answers wait, up to so much.
const WAITING_INPUT_BYTES_MAX: usize = 64 << 20;

pub(super) struct RedisConnection {
    wire: PortWire,
    reader: RequestReader,
    session: RedisSession,
    /// Whether no more input comes.
    has_ended: bool,
    /// What was wrong with the input. The answers to the requests before it still go out.
    fault: Option<RespFault>,
}

/// Why the connection takes no further request now.
enum Standstill {
    NoRequest,
    /// Many answers wait for the client to read them.
    BackedUp,
    /// Other nodes are behind with messages.
    BusIsFull,
    /// The client was refused too often.
    Pause(Duration),
    Quit,
    Fault(RespFault),
}

impl RedisConnection {
    pub(super) fn new(door: Arc<RedisDoor>, PortConnection { wire, seat }: PortConnection) -> Self {
        let session = RedisSession::new(door, seat);
        Self { wire, reader: RequestReader::default(), session, has_ended: false, fault: None }
    }

    pub(super) async fn serve(mut self) -> Result<(), WireError> {
        loop {
            let standstill = self.take_requests().await?;
            self.finish_run().await;
            self.session.report_commands();
            match standstill {
                _ if self.wire.is_backed_up() => self.wait_for_reader().await?,
                Standstill::BackedUp => {}
                Standstill::NoRequest if !self.has_ended => self.wait().await?,
                Standstill::NoRequest | Standstill::Quit => return self.wire.flush().await,
                Standstill::BusIsFull => {
                    self.wire.write_at_once().await;
                    self.session.door.parts.bus.room().await;
                }
                Standstill::Pause(pause) => {
                    self.wire.write_at_once().await;
                    sleep(pause).await;
                }
                Standstill::Fault(fault) => return self.close_for(fault).await,
            }
        }
    }

    async fn take_requests(&mut self) -> Result<Standstill, WireError> {
        loop {
            let Self { wire, reader, session, .. } = self;
            if session.has_quit {
                return Ok(Standstill::Quit);
            } else if let Some(fault) = self.fault {
                return Ok(Standstill::Fault(fault));
            }
            if !wire.is_backed_up() {
                session.subscriptions.deliver(session.version, &mut wire.output)?;
            }
            if wire.is_backed_up() {
                return Ok(Standstill::BackedUp);
            }
            if let Some(pause) = session.pace.take_pause() {
                return Ok(Standstill::Pause(pause));
            }
            let fate = match reader.next(&mut wire.input, session.limits()) {
                Ok(Some(RespRequest::Command(words))) => {
                    session.take(&words, &mut wire.output).await?
                }
                Ok(Some(RespRequest::TooLarge)) => session.refuse_large(&mut wire.output),
                Ok(None) => return Ok(Standstill::NoRequest),
                Err(fault) => return Ok(Standstill::Fault(*self.fault.insert(fault))),
            };
            if fate != RequestFate::Taken {
                self.reader.put_back();
                if fate == RequestFate::AfterRoom {
                    return Ok(Standstill::BusIsFull);
                }
                self.finish_run().await;
            }
        }
    }

    /// Writes the answers of the commands that are under way, as far as the output has room.
    async fn finish_run(&mut self) {
        let RedisSession { pipeline, door, version, .. } = &mut self.session;
        pipeline.settle(&door.parts.bus).await;
        while !self.wire.is_backed_up()
            && let Some(answer) = pipeline.next_answer().await
        {
            answer.write(*version, &mut self.wire.output);
        }
    }

    /// Waits for requests or messages.
    async fn wait(&mut self) -> Result<(), WireError> {
        let Some(subscriber) = self.session.subscriptions.subscriber() else {
            return self.wire.exchange(true).await.map(|news| self.note(news));
        };
        tokio::select! {
            biased;
            news = self.wire.exchange(true) => news.map(|news| self.note(news)),
            () = subscriber.ready() => Ok(()),
        }
    }

    /// Waits until the client has read its answers, or has sent more.
    async fn wait_for_reader(&mut self) -> Result<(), WireError> {
        if self.has_ended || self.wire.input.len() > WAITING_INPUT_BYTES_MAX {
            return self.wire.flush().await;
        }
        tokio::select! {
            news = self.wire.exchange(true) => news.map(|news| self.note(news)),
            error = self.session.subscriptions.cut_off() => Err(error),
        }
    }

    fn note(&mut self, news: WireNews) {
        if news == WireNews::Closing {
            self.wire.read_rest();
        }
        self.has_ended |= matches!(news, WireNews::Ended | WireNews::Closing);
    }

    async fn close_for(mut self, fault: RespFault) -> Result<(), WireError> {
        let error = Resp::error(format!("ERR Protocol error: {fault}"));
        error.write(self.session.version, &mut self.wire.output);
        self.wire.flush().await?;
        let detail = format!("it doesn't speak RESP: {}", fault.to_string().escape_debug());
        Err(WireError::Refused { reason: "protocol", detail })
    }
}
