//! The users in one channel, each with its clients.
use std::collections::BTreeMap;
use std::sync::Arc;

use crate::ownership::subscribers::PRESENCE_CLIENTS_MAX;
use crate::protocol::ids::ClientId;
use crate::protocol::message::ClientInfo;
use crate::small_map::SmallMap;

/// Changes that may come before an answer of the owner. With more, the shard asks again.
const CHANGES_MAX: usize = 2 * PRESENCE_CLIENTS_MAX;
/// Bytes that a user or a change takes, beside what its client tells of itself. Trees and vectors are at least half full.
const USER_BYTES: usize = 2 * size_of::<(Arc<str>, PresentUser)>();
/// Bytes that each client of a user takes.
const CLIENT_BYTES: usize = 2 * size_of::<ClientId>();

/// A client or a user that came or has left.
#[derive(Debug, Clone)]
pub(in crate::gateway::shard) struct MemberChange {
    pub(in crate::gateway::shard) info: ClientInfo,
    pub(in crate::gateway::shard) is_join: bool,
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct MemberList {
    users: BTreeMap<Arc<str>, PresentUser>,
    /// The clients of all users.
    pub(super) clients: usize,
    /// The bytes that users, clients and `changes` take.
    pub(super) bytes: usize,
    /// Whether the first answer of the owner is there.
    pub(super) is_loaded: bool,
    /// The number of the question for the whole list, while it waits for its answer.
    pub(super) pending_query: Option<u64>,
    /// The clients that came or left since that question.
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

    /// Notes that a client came or left. Returns whether subscribers are to be told: a user came with this client, or has
    /// left with it.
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

    /// Waits for no answer any more. Returns the changes since the question.
    pub(super) fn finish_query(&mut self) -> Vec<MemberChange> {
        let changes = std::mem::take(&mut self.changes);
        self.bytes -= changes.iter().map(|change| entry_bytes(&change.info)).sum::<usize>();
        self.pending_query = None;
        changes
    }

    /// Takes the owner's answer. Returns the users who came or left without a word, as far as subscribers don't know it.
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
