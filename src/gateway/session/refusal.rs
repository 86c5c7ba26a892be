//! Why a command isn't carried out, and what the client is told.
use std::borrow::Cow;

use super::Scene;
use crate::config::channels::{Namespace, Table};
use crate::gateway::limits::Over;
use crate::gateway::refusals::{Cause, Refusals};
use crate::protocol::channel::Channel;
use crate::protocol::codes::{Disconnect, ErrorCode};
use crate::protocol::payload::PayloadError;

/// Letters of an explanation, which may quote the client.
const WHY_MAX: usize = 300;

/// Why a command isn't carried out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CommandRefusal {
    pub(super) code: Code,
    /// The mistake and how to correct it; empty if the code is enough.
    pub(super) why: Cow<'static, str>,
    /// The cause under which it is logged and counted, if it is.
    pub(super) cause: Option<Cause>,
    /// The user whom a refused token names. Nobody has proved to be that user.
    pub(super) named: Option<Box<str>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Code {
    Error(ErrorCode),
    Close(Disconnect),
}

impl CommandRefusal {
    pub(super) fn because(code: impl Into<Code>, why: impl Into<Cow<'static, str>>) -> Self {
        let code = code.into();
        let cause = match code {
            Code::Error(ErrorCode::BadRequest) | Code::Close(Disconnect::BadRequest) => {
                Some(Cause::Command)
            }
            Code::Error(ErrorCode::LimitExceeded | ErrorCode::TooManyRequests) => Some(Cause::Rate),
            Code::Error(ErrorCode::UnknownChannel) => Some(Cause::UnknownChannel),
            Code::Error(ErrorCode::PermissionDenied) => Some(Cause::Permission),
            Code::Error(ErrorCode::MethodNotFound | ErrorCode::NotAvailable) => {
                Some(Cause::NotAvailable)
            }
            _ => None,
        };
        let mut why = why.into();
        if let Some((end, _)) = why.char_indices().nth(WHY_MAX) {
            why.to_mut().truncate(end);
        }
        Self { code, why, cause, named: None }
    }

    pub(super) fn of(
        code: impl Into<Code>,
        why: impl Into<Cow<'static, str>>,
        cause: Cause,
    ) -> Self {
        Self { cause: Some(cause), ..Self::because(code, why) }
    }

    /// Counts and logs it, and remembers it for the user of the connection.
    pub(super) fn note(&self, refusals: &Refusals, user: &str) {
        let named = self.named.as_deref();
        if let Some(cause) = self.cause {
            refusals.note_of(named.unwrap_or(user), cause, &self.why);
        }
        match (named, self.code) {
            (Some(named), _) => refusals.remember(named, || {
                format!("refused a client with a token of {named}: {}", self.why)
            }),
            (None, Code::Error(code)) => refusals.remember(user, || {
                format!("refused a command of {user} with error {}: {}", code.code(), self.why)
            }),
            // The end of the connection is remembered.
            (None, Code::Close(_)) => {}
        }
    }
}

impl From<ErrorCode> for Code {
    fn from(code: ErrorCode) -> Self {
        Self::Error(code)
    }
}

impl From<Disconnect> for Code {
    fn from(code: Disconnect) -> Self {
        Self::Close(code)
    }
}

/// How a connection is closed whose client would get an error if it got replies.
pub(super) fn closing(error: ErrorCode, cause: Option<Cause>) -> Disconnect {
    match error {
        ErrorCode::TokenExpired if cause == Some(Cause::TokenTime) => Disconnect::Expired,
        // No SDK gets another token, with longer and longer pauses. The client's own program decides.
        ErrorCode::TokenExpired => Disconnect::InvalidToken,
        ErrorCode::TooManyRequests => Disconnect::TooManyRequests,
        ErrorCode::BadRequest => Disconnect::BadRequest,
        error if error.temporary() => Disconnect::ServerError,
        _ => Disconnect::PermissionDenied,
    }
}

/// Refuses a command that is over a limit. The refusal is counted and logged already.
pub(super) fn limited(code: impl Into<Code>, over: Over) -> CommandRefusal {
    CommandRefusal { code: code.into(), why: over.to_string().into(), cause: None, named: None }
}

pub(super) fn channel(name: &str) -> Result<Channel, CommandRefusal> {
    Channel::parse(name)
        .map_err(|error| CommandRefusal::because(ErrorCode::BadRequest, error.to_string()))
}

/// Refuses a payload that the parsers of other clients couldn't read.
pub(super) fn unreadable(error: PayloadError) -> CommandRefusal {
    CommandRefusal::because(ErrorCode::BadRequest, error.to_string())
}

/// The namespace of a channel.
pub(super) fn namespace(channel: &Channel, scene: Scene<'_>) -> Result<Namespace, CommandRefusal> {
    scene.rules.of(channel).ok_or_else(|| {
        let table = scene.rules.channels.table(channel);
        CommandRefusal::because(ErrorCode::UnknownChannel, format!("[{table}] isn't configured"))
    })
}

/// A refusal because a setting of the channel's namespace is off.
pub(super) fn switched_off(
    code: ErrorCode,
    channel: &Channel,
    setting: &str,
    scene: Scene<'_>,
) -> CommandRefusal {
    let why = match scene.rules.channels.table(channel) {
        Table::Status if setting == "allow_subscribe" => {
            format!(
                "{channel} tells whether a user is connected, and client.allow_status isn't set"
            )
        }
        Table::Status => format!("{channel} only tells whether a user is connected"),
        table => format!("{table}.{setting} isn't set"),
    };
    CommandRefusal::because(code, why)
}

/// The refusal of something about which a backend would have to decide for a client of another protocol.
pub(super) fn unasked(hook: &str) -> CommandRefusal {
    let why = format!("its {hook} isn't asked for clients of other protocols");
    CommandRefusal::because(ErrorCode::PermissionDenied, why)
}

impl Scene<'_> {
    /// Refuses a user id that is too long.
    pub(super) fn must_fit(self, user: &str) -> Result<(), CommandRefusal> {
        let (bytes, most) = (user.len(), self.rules.bounds.user_bytes_max);
        if bytes <= most as usize {
            return Ok(());
        }
        let why = format!("the user id has {bytes} bytes; at most {most} are allowed");
        Err(CommandRefusal::of(Disconnect::InvalidToken, why, Cause::TokenClaim))
    }

    /// Refuses what would make the node keep so many more bytes for a client than it has room for.
    pub(super) fn must_have_memory(self, bytes: usize) -> Result<(), CommandRefusal> {
        if self.rules.memory.has_room_for_client(bytes) {
            return Ok(());
        }
        let why = "this node is near `memory_max` and keeps nothing more for clients";
        Err(CommandRefusal::of(ErrorCode::NoMemory, why, Cause::Memory))
    }
}
