//! A limit is reached: the client gets a text, the operator a cause.
use thiserror::Error;

use crate::gateway::refusals::Cause;
use crate::protocol::codes::Disconnect;

/// A limit is reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("{}", self.text())]
pub struct Over {
    pub(super) whose: Whose,
    pub(super) what: What,
    pub(super) max: u32,
}

/// The subject that has the limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Whose {
    User,
    Address,
    App,
    Namespace,
    Node,
}

/// The number that is too large.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum What {
    Connections,
    Connects,
    Commands,
    Publications,
}

impl Over {
    /// Why a client was refused.
    pub(in crate::gateway) fn cause(self) -> Cause {
        match (self.whose, self.what) {
            (Whose::User, What::Connections) => Cause::UserConnections,
            (Whose::Address, What::Connections) => Cause::AddressConnections,
            (Whose::User, _) => Cause::UserRate,
            (Whose::Address, _) => Cause::AddressRate,
            (Whose::App, _) => Cause::Connections,
            (Whose::Namespace, _) => Cause::NamespaceRate,
            (Whose::Node, _) => Cause::Busy,
        }
    }

    /// How a connection is closed for it. More connections than a user may have don't become fewer by trying
    /// again, so SDKs stay disconnected, as with Centrifugo. A rate has room again soon.
    pub(in crate::gateway) fn closing(self) -> Disconnect {
        match self.what {
            What::Connections => Disconnect::ConnectionLimit,
            What::Connects | What::Commands | What::Publications => Disconnect::TooManyRequests,
        }
    }

    /// The text for the client. It fits into a close frame, which has room for 123 bytes.
    fn text(self) -> String {
        let (whose, table) = match self.whose {
            Whose::User => ("this user", "per_user."),
            Whose::Address => ("this address", "per_address."),
            Whose::App => ("this app", "pusher.apps."),
            Whose::Namespace => ("this namespace", ""),
            Whose::Node => ("this node", "client."),
        };
        let (what, setting) = match self.what {
            What::Connections => ("connections", "connections_max"),
            What::Connects => ("new connections a second", "connects_per_second"),
            What::Commands => ("commands a second", "commands_per_second"),
            What::Publications => ("publications a second", "publications_per_second"),
        };
        format!("{whose} may have {} {what} ({table}{setting})", self.max)
    }
}
