//! All error, unsubscribe and close codes that a client can see, and how SDKs react to each.
use serde::{Deserialize, Serialize};
use serde_json::json;

crate::named_enum! {
    /// An error in a reply. SDKs retry after temporary errors.
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
    #[repr(u32)]
    pub enum ErrorCode,
    /// The error message on the wire.
    message {
        /// The server isn't ready or has failed; try again.
        Internal = 100: "internal server error",
        /// The credentials are missing or invalid.
        Unauthorized = 101: "unauthorized",
        /// No such channel or namespace.
        UnknownChannel = 102: "unknown channel",
        /// The configuration or the token doesn't allow the request.
        PermissionDenied = 103: "permission denied",
        /// No such RPC or API method.
        MethodNotFound = 104: "method not found",
        /// The connection is subscribed to this channel already.
        AlreadySubscribed = 105: "already subscribed",
        /// A size or count is over its limit.
        LimitExceeded = 106: "limit exceeded",
        /// The request is malformed.
        BadRequest = 107: "bad request",
        /// The channel doesn't have this feature.
        NotAvailable = 108: "not available",
        /// The token has expired; SDKs fetch a new one.
        TokenExpired = 109: "token expired",
        /// The connection or the subscription has expired.
        Expired = 110: "expired",
        /// Too many requests at the moment; try again.
        TooManyRequests = 111: "too many requests",
        /// The position can't be recovered, and the client asked for an error in this case.
        UnrecoverablePosition = 112: "unrecoverable position",
        /// A required replica is out of memory; try again later.
        NoMemory = 507: "not enough memory on the node",
        /// A required replica acknowledges only persisted data, and can't write to its disk; try again later.
        NoDisk = 508: "the node can't write to its disk",
        /// The replicas of these values are missing. The request didn't run; try again later.
        NoReplica = 509: "the replicas of these values are missing",
    }
}

impl ErrorCode {
    /// The numeric code on the wire.
    pub fn code(self) -> u32 {
        self as u32
    }

    /// Whether SDKs retry automatically.
    pub fn is_temporary(self) -> bool {
        let is_unavailable = matches!(self, Self::NoMemory | Self::NoDisk | Self::NoReplica);
        is_unavailable || matches!(self, Self::Internal | Self::TooManyRequests)
    }
}

crate::named_enum! {
    /// Why the server unsubscribed a client from a channel. Codes from 2500 make SDKs resubscribe.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    #[repr(u32)]
    pub enum UnsubscribeCode,
    /// The reason on the wire.
    reason {
        /// The server or a caller of its API requested it; the SDK stays unsubscribed.
        Server = 2000: "server unsubscribe",
        /// The stream can't be continued; the SDK resubscribes and recovers.
        InsufficientState = 2500: "insufficient state",
        /// The subscription has expired.
        Expired = 2501: "subscription expired",
    }
}

impl UnsubscribeCode {
    /// The numeric code on the wire.
    pub fn code(self) -> u32 {
        self as u32
    }
}

crate::named_enum! {
    /// Why the server closed a connection: the WebSocket close code. SDKs reconnect automatically, unless the code is
    /// between 3500 and 3999.
    #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
    #[repr(u16)]
    pub enum DisconnectCode,
    /// The text that a close frame carries with the code.
    reason {
        /// The node is shutting down.
        Shutdown = 3001: "shutdown",
        /// An internal error occurred.
        ServerError = 3004: "internal server error",
        /// The connection's credentials have expired.
        Expired = 3005: "connection expired",
        /// The client is a slow consumer: its backlog is full.
        Slow = 3008: "slow",
        /// A server-side subscription can't be continued.
        InsufficientState = 3010: "insufficient state",
        /// The server asks the client to reconnect, possibly to another node.
        ForceReconnect = 3011: "force reconnect",
        /// No pong arrived before the timeout.
        NoPong = 3012: "no pong",
        /// The client has exceeded a rate limit, or has too many queued commands.
        TooManyRequests = 3013: "too many requests",
        /// A message is longer than allowed. The WebSocket code for it, 1009, would keep the JavaScript SDK
        /// offline.
        MessageTooBig = 3100: "message too big",
        /// The client didn't authenticate in time. Centrifugo's code for this, 3502, would stop a phone from
        /// reconnecting if it was asleep or got its token late.
        Stale = 3101: "stale",
        /// The token is missing or revoked, or a new one wouldn't help for another reason.
        InvalidToken = 3500: "invalid token",
        /// The client violated the protocol.
        BadRequest = 3501: "bad request",
        /// A caller of the server API requested it.
        ForceDisconnect = 3503: "force disconnect",
        /// Too many connections.
        ConnectionLimit = 3504: "connection limit",
        /// The endpoint doesn't support the requested protocol.
        InappropriateProtocol = 3506: "inappropriate protocol",
        /// The client isn't allowed to connect.
        PermissionDenied = 3507: "permission denied",
        /// The feature isn't available.
        NotAvailable = 3508: "not available",
    }
}

impl DisconnectCode {
    /// The number in the close frame. SDKs don't reconnect after one from 3500 to 3999.
    pub fn code(self) -> u16 {
        self as u16
    }

    /// The close reason as it is sent: the reason of the code, followed by `detail` unless that is empty. The
    /// JavaScript SDK follows reconnect advice in a JSON reason rather than the code.
    pub fn close_reason(self, detail: &str) -> String {
        let reason = match detail {
            "" => self.reason().to_owned(),
            detail => format!("{}: {detail}", self.reason()),
        };
        match self {
            // SDKs for version 1 of the protocol don't know the codes, and would reconnect forever.
            Self::InappropriateProtocol => {
                json!({ "reason": reason, "reconnect": false }).to_string()
            }
            _ => reason,
        }
    }
}
