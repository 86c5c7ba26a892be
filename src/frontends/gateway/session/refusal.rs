//! Refusals of client commands: the code and reason for the client, and the cause for logs and metrics.
use std::borrow::Cow;

use super::Context;
use crate::limits::LimitExceeded;
use crate::refusals::{Cause, Refusals};
use orbweb_config::channels::{Namespace, Table};
use orbweb_delivery::event::Reply;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::codes::{DisconnectCode, ErrorCode};
use orbweb_protocol::message::ClientInfo;
use orbweb_protocol::payload::PayloadError;

/// Maximum length of a reason, in characters. A reason may quote client input.
const REASON_CHARS_MAX: usize = 300;

/// Why a command was refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CommandRefusal {
    pub(super) code: RefusalCode,
    /// The problem and how to fix it; empty if the code is enough.
    pub(super) reason: Cow<'static, str>,
    /// The cause under which the refusal is logged and counted, if any.
    pub(super) cause: Option<Cause>,
    /// The user id in a refused token. It is unverified.
    pub(super) token_user: Option<Box<str>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RefusalCode {
    Error(ErrorCode),
    Close(DisconnectCode),
}

impl CommandRefusal {
    pub(super) fn new(code: impl Into<RefusalCode>, reason: impl Into<Cow<'static, str>>) -> Self {
        let code = code.into();
        let cause = match code {
            RefusalCode::Error(ErrorCode::BadRequest)
            | RefusalCode::Close(DisconnectCode::BadRequest) => Some(Cause::Command),
            RefusalCode::Error(ErrorCode::LimitExceeded | ErrorCode::TooManyRequests) => {
                Some(Cause::Rate)
            }
            RefusalCode::Error(ErrorCode::UnknownChannel) => Some(Cause::UnknownChannel),
            RefusalCode::Error(ErrorCode::PermissionDenied) => Some(Cause::Permission),
            RefusalCode::Error(ErrorCode::MethodNotFound | ErrorCode::NotAvailable) => {
                Some(Cause::NotAvailable)
            }
            _ => None,
        };
        let mut reason = reason.into();
        if let Some((end, _)) = reason.char_indices().nth(REASON_CHARS_MAX) {
            reason.to_mut().truncate(end);
        }
        Self { code, reason, cause, token_user: None }
    }

    pub(super) fn with_cause(
        code: impl Into<RefusalCode>,
        reason: impl Into<Cow<'static, str>>,
        cause: Cause,
    ) -> Self {
        Self { cause: Some(cause), ..Self::new(code, reason) }
    }

    /// Counts and logs the refusal, and records it as an incident of the connection's user.
    pub(super) fn record(&self, refusals: &Refusals, info: &ClientInfo) {
        let (user, token_user) = (&*info.user, self.token_user.as_deref());
        if let Some(cause) = self.cause {
            refusals.record_for_user(info.client, token_user.unwrap_or(user), cause, &self.reason);
        }
        match (token_user, self.code) {
            (Some(token_user), _) => refusals.record_incident(token_user, || {
                format!("refused a client with a token of {token_user}: {}", self.reason)
            }),
            (None, RefusalCode::Error(code)) => refusals.record_incident(user, || {
                format!("refused a command of {user} with error {}: {}", code.code(), self.reason)
            }),
            // The shard records the incident when it closes the connection.
            (None, RefusalCode::Close(_)) => {}
        }
    }
}

impl From<ErrorCode> for RefusalCode {
    fn from(code: ErrorCode) -> Self {
        Self::Error(code)
    }
}

impl From<DisconnectCode> for RefusalCode {
    fn from(code: DisconnectCode) -> Self {
        Self::Close(code)
    }
}

/// Maps an error to a close code, for a one-way client, which can't receive error replies.
pub(super) fn close_code_for(error: ErrorCode, cause: Option<Cause>) -> DisconnectCode {
    match error {
        ErrorCode::TokenExpired
            if matches!(cause, Some(Cause::TokenTime | Cause::TokenRevoked)) =>
        {
            DisconnectCode::Expired
        }
        // No SDK fetches a new token with backoff here, so the application must decide.
        ErrorCode::TokenExpired => DisconnectCode::InvalidToken,
        ErrorCode::TooManyRequests => DisconnectCode::TooManyRequests,
        ErrorCode::BadRequest => DisconnectCode::BadRequest,
        error if error.is_temporary() => DisconnectCode::ServerError,
        _ => DisconnectCode::PermissionDenied,
    }
}

/// Refuses a command that exceeds a limit. The limiter has already counted and logged the refusal.
pub(super) fn limit_refusal(
    code: impl Into<RefusalCode>,
    exceeded: LimitExceeded,
) -> CommandRefusal {
    CommandRefusal {
        code: code.into(),
        reason: exceeded.to_string().into(),
        cause: None,
        token_user: None,
    }
}

pub(super) fn parse_channel(name: &str) -> Result<Channel, CommandRefusal> {
    Channel::parse(name)
        .map_err(|error| CommandRefusal::new(ErrorCode::BadRequest, error.to_string()))
}

/// Refuses a payload that other clients couldn't parse.
pub(super) fn invalid_payload(error: PayloadError) -> CommandRefusal {
    CommandRefusal::new(ErrorCode::BadRequest, error.to_string())
}

/// Looks up the namespace of a channel, or refuses the command if it isn't configured.
pub(super) fn namespace_of(
    channel: &Channel,
    ctx: Context<'_>,
) -> Result<Namespace, CommandRefusal> {
    ctx.rules.namespace(channel).ok_or_else(|| {
        let table = ctx.rules.channels.table(channel);
        CommandRefusal::new(ErrorCode::UnknownChannel, format!("[{table}] isn't configured"))
    })
}

/// Refuses a command because a setting of the channel's namespace is off.
pub(super) fn setting_disabled(
    code: ErrorCode,
    channel: &Channel,
    setting: &str,
    ctx: Context<'_>,
) -> CommandRefusal {
    let reason = match ctx.rules.channels.table(channel) {
        Table::Status if setting == "allow_subscribe" => {
            format!(
                "{channel} reports whether a user is connected, and client.allow_status isn't set"
            )
        }
        Table::Status if setting == "allow_subscribe_for_anonymous" => {
            "client.allow_status_for_anonymous isn't set".to_owned()
        }
        Table::Status => format!("{channel} only reports whether a user is connected"),
        table => format!("{table}.{setting} isn't set"),
    };
    CommandRefusal::new(code, reason)
}

/// Refuses an action that needs a hook, because hooks aren't called for clients of other protocols.
pub(super) fn hook_unsupported(hook: &str) -> CommandRefusal {
    let reason = format!("the channel's {hook} isn't called for clients of other protocols");
    CommandRefusal::new(ErrorCode::PermissionDenied, reason)
}

impl Context<'_> {
    /// Refuses a user id that is too long.
    pub(super) fn check_user_id_len(self, user: &str) -> Result<(), CommandRefusal> {
        let (bytes, max) = (user.len(), self.rules.client_limits.user_bytes_max);
        if bytes <= max as usize {
            return Ok(());
        }
        let reason = format!("the user id has {bytes} bytes; at most {max} are allowed");
        Err(CommandRefusal::with_cause(DisconnectCode::InvalidToken, reason, Cause::TokenClaim))
    }

    /// Refuses a command if the memory budget for clients can't cover `bytes` more.
    pub(super) fn check_memory(self, bytes: usize) -> Result<(), CommandRefusal> {
        if self.rules.memory.has_client_capacity(bytes) {
            return Ok(());
        }
        let reason = "this node is near `memory_max` and can't store more client state";
        Err(CommandRefusal::with_cause(ErrorCode::NoMemory, reason, Cause::Memory))
    }
}

/// The error code for a failed or unexpected reply.
pub(super) fn error_code(reply: &Reply) -> ErrorCode {
    match reply {
        Reply::Failed(code) => *code,
        _ => ErrorCode::Internal,
    }
}
