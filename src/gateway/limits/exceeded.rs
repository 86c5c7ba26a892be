//! A limit is reached: the client gets a text, the operator a cause.
use thiserror::Error;

use crate::gateway::refusals::Cause;
use crate::protocol::codes::DisconnectCode;

/// A limit is reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("{}", self.message())]
pub struct LimitExceeded {
    pub(super) scope: LimitScope,
    pub(super) kind: LimitKind,
    pub(super) max: u32,
}

/// The subject that has the limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LimitScope {
    User,
    Address,
    App,
    Namespace,
    Node,
}

/// The number that is too large.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LimitKind {
    Connections,
    Connects,
    Commands,
    Publications,
}

impl LimitExceeded {
    /// Why a client was refused.
    pub(in crate::gateway) fn cause(self) -> Cause {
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

    /// How a connection is closed for it. More connections than a user may have don't become fewer by trying
    /// again, so SDKs stay disconnected, as with Centrifugo. A rate has room again soon.
    pub(in crate::gateway) fn disconnect(self) -> DisconnectCode {
        match self.kind {
            LimitKind::Connections => DisconnectCode::ConnectionLimit,
            LimitKind::Connects | LimitKind::Commands | LimitKind::Publications => {
                DisconnectCode::TooManyRequests
            }
        }
    }

    /// The text for the client. It fits into a close frame, which has room for 123 bytes.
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
            LimitKind::Connects => ("new connections a second", "connects_per_second"),
            LimitKind::Commands => ("commands a second", "commands_per_second"),
            LimitKind::Publications => ("publications a second", "publications_per_second"),
        };
        format!("{scope} may have {} {kind} ({table}{setting})", self.max)
    }
}
