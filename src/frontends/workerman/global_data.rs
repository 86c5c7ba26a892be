//! One connection to GlobalData, Workerman's service for shared variables. The client sends a command and waits for the
//! reply.
//!
//! The protocol has no error replies, and the client would take a late reply for the reply to its next command. So the
//! node closes the connection when a command fails or times out. The client then throws and reconnects.
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout_at};

use super::body::FrameBody;
use super::frame::{self, FrameReader};
use super::labels::{LOGGED_BYTES_MAX, error_label};
use super::variables::SharedVariable;
use orbweb_client::store::{Store, StoreError};
use orbweb_php::{FALSE, PhpNumber, PhpValue, PhpWriter, TRUE};
use orbweb_ports::{
    BufferedSocket, ConnectionEntry, ConnectionError, PortConnection, PortService, SavedSession,
    SocketEvent, yield_if_due,
};
use orbweb_protocol::value::{KeySpace, ValueKey};

/// Timeout for a reply. The PHP client waits for 5 s.
pub const REPLY_TIMEOUT: Duration = Duration::from_secs(4);
/// A larger reply needs its memory before it is encoded.
const SMALL_REPLY_BYTES_MAX: usize = 64 << 10;

/// Serves the GlobalData protocol.
#[derive(Debug)]
pub struct GlobalDataService {
    store: Store,
}

/// A command failure, which closes the connection.
enum CommandError {
    /// Contains a description of the problem.
    BadRequest(&'static str),
    UnknownCommand(Vec<u8>),
    Store(StoreError),
    Timeout,
}

impl GlobalDataService {
    /// Creates a service that keeps the variables in `store`.
    pub fn new(store: Store) -> Self {
        Self { store }
    }

    async fn execute_until(&self, body: &[u8], deadline: Instant) -> Result<Bytes, CommandError> {
        let reply = timeout_at(deadline, self.execute(body)).await.ok();
        // After a process stall, the timeout future polls the reply before it checks the clock.
        reply.filter(|_| Instant::now() < deadline).unwrap_or(Err(CommandError::Timeout))
    }

    async fn execute(&self, body: &[u8]) -> Result<Bytes, CommandError> {
        use CommandError::BadRequest;
        let body =
            FrameBody::parse(body).ok_or(BadRequest("the body is not a serialized array"))?;
        let command =
            body.command.and_then(PhpValue::name).ok_or(BadRequest("`cmd` is missing"))?;
        let name = body.key.and_then(PhpValue::name);
        let name = name.ok_or(BadRequest("`key` is neither a string nor a number"))?;
        let key = ValueKey::new(KeySpace::Variables, &name).map_err(StoreError::from)?;
        let variable = SharedVariable { store: &self.store, key };
        let value = || {
            let value = body.value.unwrap_or(PhpValue::NULL).to_standalone();
            value.ok_or(BadRequest("`value` references a value outside itself"))
        };
        let succeeded = match &*command {
            b"get" => return Ok(variable.get().await?),
            b"set" => variable.set(value()?).await.map(|()| true)?,
            b"delete" => variable.delete().await.map(|()| true)?,
            b"add" => variable.add(value()?).await?,
            b"cas" => {
                let md5 = body.md5.and_then(PhpValue::string).unwrap_or_default();
                variable.compare_and_swap(md5, value()?).await?
            }
            b"increment" => {
                let step = PhpNumber::parse_operand(body.step.unwrap_or(PhpValue::NULL).raw());
                match variable.increment(step.ok_or(BadRequest("`step` is not a number"))?).await? {
                    Some(sum) => return Ok(sum.serialized().into()),
                    None => false,
                }
            }
            other => return Err(CommandError::UnknownCommand(other.to_vec())),
        };
        Ok(Bytes::from_static(if succeeded { TRUE } else { FALSE }))
    }
}

impl PortService for GlobalDataService {
    type Resumed = ();

    fn resume(&self, _: &SavedSession, _: &ConnectionEntry) -> Option<()> {
        Some(())
    }

    async fn serve(
        self: Arc<Self>,
        connection: PortConnection,
        (): (),
    ) -> Result<(), ConnectionError> {
        let PortConnection { mut socket, entry } = connection;
        // The client's timeout was already running while its first command waited for the node to become ready.
        let mut waited = entry.ready_wait;
        let mut frames = FrameReader::default();
        loop {
            let event = socket.next_event(!socket.is_congested()).await?;
            if event == SocketEvent::Closing {
                socket.read_remaining();
            } else if event == SocketEvent::OutOfMemory {
                return Err(ConnectionError::OutOfMemory);
            }
            let is_closing = matches!(event, SocketEvent::Eof | SocketEvent::Closing);
            while (is_closing || !socket.is_congested())
                && let Some(body) = frames.next(&mut socket)?
            {
                yield_if_due().await;
                if body == b"ping"[..] {
                    continue;
                }
                entry.count_commands(1);
                let time_left = REPLY_TIMEOUT.saturating_sub(std::mem::take(&mut waited));
                match self.execute_until(&body, Instant::now() + time_left).await {
                    Ok(reply)
                        if reply.len() > SMALL_REPLY_BYTES_MAX
                            && !socket.try_reserve_output(size_of::<u32>() + reply.len()) =>
                    {
                        return Err(ConnectionError::OutOfMemory);
                    }
                    Ok(reply) => frame::encode(&mut socket.output, &reply),
                    Err(error) => return Err(error.close(&mut socket).await),
                }
                if is_closing {
                    socket.flush().await?;
                }
            }
            if is_closing {
                socket.flush().await?;
                socket.suspend(&());
                return Ok(());
            }
        }
    }
}

impl From<StoreError> for CommandError {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

impl CommandError {
    /// Sends the error string that the original server would send, if any. Returns the error that closes the
    /// connection.
    async fn close(self, socket: &mut BufferedSocket) -> ConnectionError {
        let (error_reply, reason, detail) = match self {
            Self::BadRequest(cause) => {
                (Some(b"bad request".to_vec()), "bad_request", cause.to_owned())
            }
            Self::UnknownCommand(command) => {
                let escaped = command[..command.len().min(LOGGED_BYTES_MAX)].escape_ascii();
                let detail = format!("GlobalData has no command `{escaped}`");
                (Some([b"bad cmd ", &command[..]].concat()), "unknown_command", detail)
            }
            Self::Store(error) => (None, error_label(error), error.to_string()),
            Self::Timeout => (None, "no_answer", StoreError::OutcomeUnknown.to_string()),
        };
        if let Some(message) = error_reply {
            let mut writer = PhpWriter::default();
            writer.string(&message);
            frame::encode(&mut socket.output, &writer.finish());
        }
        // The connection closes either way, and the command is the cause to report.
        let _ignored = socket.flush().await;
        ConnectionError::Refused { reason, detail }
    }
}
