//! Saves a session for the node's next process, and restores it there.
use serde::{Deserialize, Serialize};

use super::RedisSession;
use super::client::ClientNames;
use super::transaction::{RedisTransaction, SavedTransaction};
use crate::resp::RespVersion;
use orbweb_ports::{ConnectionEntry, PortRights};

/// The state of a connection between two requests. The next release must be able to read it.
#[derive(Debug, Serialize, Deserialize)]
pub struct SavedRedisSession {
    is_resp3: bool,
    database: u8,
    rights: Option<PortRights>,
    names: ClientNames,
    #[serde(default)]
    is_read_only: bool,
    #[serde(default)]
    fails_over: bool,
    #[serde(default)]
    is_sentinel: bool,
    transaction: SavedTransaction,
}

impl SavedRedisSession {
    /// Whether the connection still has the rights with which its commands were queued.
    pub(crate) fn has_same_rights(&self, entry: &ConnectionEntry) -> bool {
        // After `RESET`, the entry still knows the password, but the client must log in again.
        self.rights == entry.rights() || (self.rights.is_none() && entry.needs_password())
    }
}

impl RedisSession {
    /// The subscriptions are saved separately.
    pub(crate) fn save(&self) -> SavedRedisSession {
        SavedRedisSession {
            is_resp3: self.version == RespVersion::Three,
            database: self.database,
            rights: self.rights,
            names: self.names.clone(),
            is_read_only: self.is_read_only,
            fails_over: self.fails_over,
            is_sentinel: self.is_sentinel,
            transaction: self.transaction.save(),
        }
    }

    pub(crate) fn restore(&mut self, saved: SavedRedisSession) {
        self.version = if saved.is_resp3 { RespVersion::Three } else { RespVersion::Two };
        (self.database, self.rights, self.names) = (saved.database, saved.rights, saved.names);
        self.is_read_only = saved.is_read_only;
        self.is_sentinel = saved.is_sentinel;
        if saved.fails_over {
            self.mark_failing_over();
        }
        self.transaction =
            RedisTransaction::restore(saved.transaction, &self.service.context.memory);
        self.report_activity(false);
    }
}
