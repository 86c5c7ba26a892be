//! Every number that a client can see, with what it tells the SDK to do.
use serde::{Deserialize, Serialize};
use serde_json::json;

crate::named_enum! {
    /// An error in a reply. Temporary ones are retried by SDKs.
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
    #[repr(u32)]
    pub enum ErrorCode,
    /// The text on the wire.
    message {
        /// Something here isn't ready or failed; try again.
        Internal = 100: "internal server error",
        /// No or bad credentials.
        Unauthorized = 101: "unauthorized",
        /// No such channel or namespace.
        UnknownChannel = 102: "unknown channel",
        /// Configuration or token doesn't allow it.
        PermissionDenied = 103: "permission denied",
        /// No such RPC or API method.
        MethodNotFound = 104: "method not found",
        /// The connection is subscribed to this channel already.
        AlreadySubscribed = 105: "already subscribed",
        /// A size or count is over its limit.
        LimitExceeded = 106: "limit exceeded",
        /// The request can't be understood.
        BadRequest = 107: "bad request",
        /// The channel doesn't have this feature.
        NotAvailable = 108: "not available",
        /// The token's time is over; SDKs ask for a new one.
        TokenExpired = 109: "token expired",
        /// The connection's or subscription's time is over.
        Expired = 110: "expired",
        /// Too many requests at the moment; try again.
        TooManyRequests = 111: "too many requests",
        /// The position can't be recovered, and the client asked to be told.
        UnrecoverablePosition = 112: "unrecoverable position",
        /// A node that must hold the data has no memory left for it; try again later.
        NoMemory = 507: "not enough memory on the node",
        /// A node that must hold the data acknowledges only what its disk has, and can't write to it; try again later.
        NoDisk = 508: "the node can't write to its disk",
        /// The nodes that hold these values are missing. The request didn't run; try again later.
        NoReplica = 509: "the replicas of these values are missing",
    }
}

impl ErrorCode {
    /// The number on the wire.
    pub fn code(self) -> u32 {
        self as u32
    }

    /// Whether SDKs retry by themselves.
    pub fn is_temporary(self) -> bool {
        let is_unavailable = matches!(self, Self::NoMemory | Self::NoDisk | Self::NoReplica);
        is_unavailable || matches!(self, Self::Internal | Self::TooManyRequests)
    }
}

crate::named_enum! {
    /// Why the server ended one subscription. Codes from 2500 make SDKs subscribe again.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    #[repr(u32)]
    pub enum UnsubscribeCode,
    /// The text on the wire.
    reason {
        /// The server or its API said so; the SDK stays unsubscribed.
        Server = 2000: "server unsubscribe",
        /// The stream can't be continued here; the SDK subscribes again and recovers.
        InsufficientState = 2500: "insufficient state",
        /// The subscription's time is over.
        Expired = 2501: "subscription expired",
    }
}

impl UnsubscribeCode {
    /// The number on the wire.
    pub fn code(self) -> u32 {
        self as u32
    }
}

crate::named_enum! {
    /// Why the server closed a connection: the WebSocket close code. SDKs connect again by themselves,
    /// unless the code is one from 3500 to 3999.
    #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
    #[repr(u16)]
    pub enum DisconnectCode,
    /// The close reason.
    reason {
        /// The node is shutting down.
        Shutdown = 3001: "shutdown",
        /// Something failed here.
        ServerError = 3004: "internal server error",
        /// The connection's credentials ran out.
        Expired = 3005: "connection expired",
        /// The client reads too slowly: its backlog is full.
        Slow = 3008: "slow",
        /// A server-side subscription can't be continued.
        InsufficientState = 3010: "insufficient state",
        /// The server wants the client to connect again, perhaps elsewhere.
        ForceReconnect = 3011: "force reconnect",
        /// No pong within the time allowed.
        NoPong = 3012: "no pong",
        /// Too many requests.
        TooManyRequests = 3013: "too many requests",
        /// A message is longer than allowed. The WebSocket code for it, 1009, would keep the JavaScript SDK
        /// offline.
        MessageTooBig = 3100: "message too big",
        /// The client didn't authenticate in time. Centrifugo's code for it, 3502, would keep a phone offline that slept
        /// meanwhile, or got its token late.
        Stale = 3101: "stale",
        /// The token is invalid.
        InvalidToken = 3500: "invalid token",
        /// The client broke the protocol.
        BadRequest = 3501: "bad request",
        /// The server's API said so.
        ForceDisconnect = 3503: "force disconnect",
        /// Too many connections.
        ConnectionLimit = 3504: "connection limit",
        /// The endpoint doesn't speak the protocol asked for.
        InappropriateProtocol = 3506: "inappropriate protocol",
        /// Not allowed.
        PermissionDenied = 3507: "permission denied",
        /// The feature isn't there.
        NotAvailable = 3508: "not available",
    }
}

impl DisconnectCode {
    /// The close code.
    pub fn code(self) -> u16 {
        self as u16
    }

    /// The close reason as it is sent: the reason of the code, and `why` unless that is empty. The JavaScript
    /// SDK follows advice in JSON rather than the code.
    pub fn close_reason(self, detail: &str) -> String {
        let reason = match detail {
            "" => self.reason().to_owned(),
            detail => format!("{}: {detail}", self.reason()),
        };
        match self {
            // SDKs of version 1 of the protocol don't know the codes, and would connect again and again.
            Self::InappropriateProtocol => {
                json!({ "reason": reason, "reconnect": false }).to_string()
            }
            _ => reason,
        }
    }
}
