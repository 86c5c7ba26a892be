//! The users in one channel, each with its clients.
use std::collections::BTreeMap;
use std::sync::Arc;

use orbweb_protocol::ids::ClientId;
use orbweb_protocol::message::{ClientInfo, PRESENCE_CLIENTS_MAX};
use orbweb_protocol::small_map::SmallMap;

/// Maximum number of changes to buffer while a query is pending. Beyond that, the shard queries again.
const CHANGES_MAX: usize = 2 * PRESENCE_CLIENTS_MAX;
/// The memory of a user or a change, without the client's info. Trees and vectors are at least half full.
const USER_BYTES: usize = 2 * size_of::<(Arc<str>, PresentUser)>();
/// The memory of each client of a user.
const CLIENT_BYTES: usize = 2 * size_of::<ClientId>();

/// A join or a leave of a client or a user.
#[derive(Debug, Clone)]
pub(in crate::shard) struct MemberChange {
    pub(in crate::shard) info: ClientInfo,
    pub(in crate::shard) is_join: bool,
}

/// The members of one channel.
#[derive(Debug, Default)]
pub(super) struct MemberList {
    users: BTreeMap<Arc<str>, PresentUser>,
    /// The total number of clients.
    pub(super) clients: usize,
    /// The memory of the users, clients and `changes`, in bytes.
    pub(super) bytes: usize,
    /// Whether the owner's first response has arrived.
    pub(super) is_loaded: bool,
    /// The request number of the pending query for the full list.
    pub(super) pending_query: Option<u64>,
    /// The joins and leaves since that query was sent.
    changes: Vec<MemberChange>,
}

#[derive(Debug)]
struct PresentUser {
    /// One of the user's clients.
    info: ClientInfo,
    clients: SmallMap<ClientId, ()>,
}

impl MemberList {
    /// One client of each user.
    pub(super) fn users(&self) -> impl Iterator<Item = &ClientInfo> {
        self.users.values().map(|user| &user.info)
    }

    /// Records that a client joined or left. Returns whether subscribers must be notified, which is the case for a
    /// user's first join and last leave.
    pub(super) fn record_change(&mut self, info: &ClientInfo, is_join: bool) -> bool {
        if self.pending_query.is_some() {
            self.bytes += entry_bytes(info);
            self.changes.push(MemberChange { info: info.clone(), is_join });
        }
        if self.changes.len() > CHANGES_MAX {
            self.finish_query();
        }
        self.is_loaded && self.apply(info, is_join)
    }

    /// Stops waiting for the response. Returns the changes since the query was sent.
    pub(super) fn finish_query(&mut self) -> Vec<MemberChange> {
        let changes = std::mem::take(&mut self.changes);
        self.bytes -= changes.iter().map(|change| entry_bytes(&change.info)).sum::<usize>();
        self.pending_query = None;
        changes
    }

    /// Replaces the list with the owner's response. Returns the joins and leaves that subscribers have missed.
    pub(super) fn sync(&mut self, present: &[ClientInfo]) -> Vec<MemberChange> {
        let (before, changes) = (std::mem::take(&mut self.users), self.finish_query());
        (self.clients, self.bytes) = (0, 0);
        for info in present {
            self.add(info);
        }
        for MemberChange { info, is_join } in changes {
            self.apply(&info, is_join);
        }
        if !std::mem::replace(&mut self.is_loaded, true) {
            return Vec::new();
        }
        let left = before.values().filter(|it| !self.users.contains_key(&it.info.user));
        let joined = self.users.values().filter(|it| !before.contains_key(&it.info.user));
        let change =
            |is_join| move |it: &PresentUser| MemberChange { info: it.info.clone(), is_join };
        left.map(change(false)).chain(joined.map(change(true))).collect()
    }

    fn apply(&mut self, info: &ClientInfo, is_join: bool) -> bool {
        match is_join {
            true => self.add(info),
            false => self.remove(info),
        }
    }

    /// Adds a client. Returns whether its user is new.
    fn add(&mut self, info: &ClientInfo) -> bool {
        let new = || PresentUser { info: info.clone(), clients: SmallMap::default() };
        let user = self.users.entry(info.user.clone()).or_insert_with(new);
        let is_new = user.clients.is_empty();
        if user.clients.insert(info.client, ()).is_none() {
            self.clients += 1;
            self.bytes += CLIENT_BYTES + if is_new { entry_bytes(info) } else { 0 };
        }
        is_new
    }

    /// Removes a client. Returns whether its user has left.
    fn remove(&mut self, info: &ClientInfo) -> bool {
        let Some(user) = self.users.get_mut(&info.user) else { return false };
        if user.clients.remove(&info.client).is_none() {
            return false;
        }
        (self.clients, self.bytes) = (self.clients - 1, self.bytes - CLIENT_BYTES);
        if !user.clients.is_empty() {
            return false;
        }
        self.bytes -= entry_bytes(&user.info);
        self.users.remove(&info.user);
        true
    }
}

fn entry_bytes(info: &ClientInfo) -> usize {
    info.size_bytes() + USER_BYTES
}

#[cfg(test)]
mod tests;
