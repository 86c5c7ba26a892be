//! One connection of a GlobalData client, which sends a command and waits for its answer.
//!
//! The protocol has no errors, and the client takes a late answer for that of its next command. So whenever a command
//! fails or takes too long, the node closes the connection: the client throws, and connects again.
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout_at};

use super::body::FrameBody;
use super::frame;
use super::number::PhpNumber;
use super::value::PhpValue;
use super::variables::SharedVariable;
use crate::php::PhpWriter;
use crate::ports::{PortConnection, PortService, PortWire, WireError, WireNews};
use crate::protocol::value::{KeySpace, ValueKey};
use crate::store::{Store, StoreError};

/// Time for an answer. The client waits for 5 s.
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(4);
/// Bytes of an unknown command that the log shows.
const SHOWN_BYTES_MAX: usize = 64;

/// Speaks GlobalData.
#[derive(Debug)]
pub struct GlobalDataService {
    store: Store,
}

/// Why a command ends its connection.
enum FailedCommand {
    /// The cause in words.
    BadRequest(&'static str),
    Unknown(Vec<u8>),
    Store(StoreError),
    Late,
}

impl GlobalDataService {
    /// Keeps the variables in this store.
    pub fn new(store: Store) -> Self {
        Self { store }
    }

    async fn answer_in_time(&self, body: &[u8], end: Instant) -> Result<Bytes, FailedCommand> {
        let answer = timeout_at(end, self.answer(body)).await.ok();
        // A node that stood still finds the answer before it looks at the clock.
        answer.filter(|_| Instant::now() < end).unwrap_or(Err(FailedCommand::Late))
    }

    async fn answer(&self, body: &[u8]) -> Result<Bytes, FailedCommand> {
        use FailedCommand::BadRequest;
        let body = FrameBody::read(body).ok_or(BadRequest("the body is no serialized array"))?;
        let command =
            body.command.and_then(PhpValue::name).ok_or(BadRequest("`cmd` is missing"))?;
        let name = body.key.and_then(PhpValue::name);
        let name = name.ok_or(BadRequest("`key` is no string and no number"))?;
        let key = ValueKey::new(KeySpace::Variables, &name).map_err(StoreError::from)?;
        let variable = SharedVariable { store: &self.store, key };
        let value = || {
            let value = body.value.unwrap_or(PhpValue::NULL).alone();
            value.ok_or(BadRequest("`value` has a reference to something outside it"))
        };
        let is_done = match &*command {
            b"get" => return Ok(variable.get().await?),
            b"set" => variable.set(value()?).await.map(|()| true)?,
            b"delete" => variable.delete().await.map(|()| true)?,
            b"add" => variable.add(value()?).await?,
            b"cas" => {
                let md5 = body.md5.and_then(PhpValue::string).unwrap_or_default();
                variable.swap(md5, value()?).await?
            }
            b"increment" => {
                let step = PhpNumber::of_step(body.step.unwrap_or(PhpValue::NULL).text);
                match variable.increment(step.ok_or(BadRequest("`step` is no number"))?).await? {
                    Some(sum) => return Ok(sum.serialized().into()),
                    None => false,
                }
            }
            other => return Err(FailedCommand::Unknown(other.to_vec())),
        };
        Ok(Bytes::from_static(if is_done { b"b:1;" } else { b"b:0;" }))
    }
}

impl PortService for GlobalDataService {
    async fn serve(self: Arc<Self>, connection: PortConnection) -> Result<(), WireError> {
        let PortConnection { mut wire, seat } = connection;
        // The client's clock has run while its first command waited for the node.
        let mut waited = seat.waited;
        loop {
            let news = wire.exchange(!wire.is_backed_up()).await?;
            if news == WireNews::Closing {
                wire.read_rest();
            }
            let is_last = matches!(news, WireNews::Ended | WireNews::Closing);
            while (is_last || !wire.is_backed_up())
                && let Some(body) = frame::take(&mut wire.input)?
            {
                if body == b"ping"[..] {
                    continue;
                }
                seat.count_commands(1);
                let time = ANSWER_TIMEOUT.saturating_sub(std::mem::take(&mut waited));
                match self.answer_in_time(&body, Instant::now() + time).await {
                    Ok(answer) => frame::put(&mut wire.output, &answer),
                    Err(failed) => return Err(failed.end(&mut wire).await),
                }
                if is_last {
                    wire.flush().await?;
                }
            }
            if is_last {
                return wire.flush().await;
            }
        }
    }
}

impl From<StoreError> for FailedCommand {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

impl FailedCommand {
    /// Sends the last words that the original server has, if any.
    async fn end(self, wire: &mut PortWire) -> WireError {
        let (last_words, reason, detail) = match self {
            Self::BadRequest(cause) => {
                (Some(b"bad request".to_vec()), "bad_request", cause.to_owned())
            }
            Self::Unknown(command) => {
                let shown = command[..command.len().min(SHOWN_BYTES_MAX)].escape_ascii();
                let detail = format!("GlobalData has no command `{shown}`");
                (Some([b"bad cmd ", &command[..]].concat()), "unknown_command", detail)
            }
            Self::Store(error) => (None, super::reason_of(error), error.to_string()),
            Self::Late => (None, "no_answer", StoreError::Unknown.to_string()),
        };
        if let Some(words) = last_words {
            let mut writer = PhpWriter::default();
            writer.text(&words);
            frame::put(&mut wire.output, &writer.done());
        }
        // The connection ends either way, and the command is the cause.
        let _unread = wire.flush().await;
        WireError::Refused { reason, detail }
    }
}
