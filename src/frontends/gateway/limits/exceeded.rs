//! The error for an exceeded limit: a message for the client, and a cause for the operator.
use thiserror::Error;

use crate::refusals::Cause;
use orbweb_protocol::codes::DisconnectCode;

/// A limit is exceeded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("{}", self.message())]
pub struct LimitExceeded {
    pub(super) scope: LimitScope,
    pub(super) kind: LimitKind,
    pub(super) max: u32,
}

/// Whom the limit applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LimitScope {
    User,
    Address,
    App,
    Namespace,
    Node,
}

/// The quantity that is limited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LimitKind {
    /// Open connections.
    Connections,
    /// New connections per second.
    Connects,
    Commands,
    Publications,
}

impl LimitExceeded {
    /// The cause under which the refusal is counted and logged.
    pub(crate) fn cause(self) -> Cause {
        match (self.scope, self.kind) {
            (LimitScope::User, LimitKind::Connections) => Cause::UserConnections,
            (LimitScope::Address, LimitKind::Connections) => Cause::AddressConnections,
            (LimitScope::User, _) => Cause::UserRate,
            (LimitScope::Address, _) => Cause::AddressRate,
            (LimitScope::App, _) => Cause::Connections,
            (LimitScope::Namespace, _) => Cause::NamespaceRate,
            (LimitScope::Node, _) => Cause::Busy,
        }
    }

    /// The disconnect code for this error. Retrying doesn't help against a connection limit, so SDKs stay disconnected,
    /// as with Centrifugo. A rate limit refills soon.
    pub(crate) fn disconnect(self) -> DisconnectCode {
        match self.kind {
            LimitKind::Connections => DisconnectCode::ConnectionLimit,
            LimitKind::Connects | LimitKind::Commands | LimitKind::Publications => {
                DisconnectCode::TooManyRequests
            }
        }
    }

    /// The message for the client. It fits into the 123 bytes of a close frame's reason.
    fn message(self) -> String {
        let (scope, table) = match self.scope {
            LimitScope::User => ("this user", "per_user."),
            LimitScope::Address => ("this address", "per_address."),
            LimitScope::App => ("this app", "pusher.apps."),
            LimitScope::Namespace => ("this namespace", ""),
            LimitScope::Node => ("this node", "client."),
        };
        let (kind, setting) = match self.kind {
            LimitKind::Connections => ("connections", "connections_max"),
            LimitKind::Connects => ("new connections per second", "connects_per_second"),
            LimitKind::Commands => ("commands per second", "commands_per_second"),
            LimitKind::Publications => ("publications per second", "publications_per_second"),
        };
        format!("{scope} may have {} {kind} ({table}{setting})", self.max)
    }
}
