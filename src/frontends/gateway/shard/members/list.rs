//! The users in one channel, each with its clients.
use std::collections::BTreeMap;
use std::sync::Arc;

use orbweb_protocol::ids::ClientId;
use orbweb_protocol::message::ClientInfo;
use orbweb_protocol::small_map::SmallMap;

/// The memory of a user, without the client's info. Trees and vectors are at least half full.
const USER_BYTES: usize = 2 * size_of::<(Arc<str>, PresentUser)>();
/// The memory of each client of a user.
const CLIENT_BYTES: usize = 2 * size_of::<ClientId>();

/// The members of one channel.
#[derive(Debug, Default)]
pub(super) struct MemberList {
    users: BTreeMap<Arc<str>, PresentUser>,
    /// The memory of the users and clients, in bytes.
    pub(super) bytes: usize,
    /// Whether the owner's response has arrived. It includes all earlier joins and leaves.
    pub(super) is_loaded: bool,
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

    /// Fills the list from the owner's response.
    pub(super) fn load(&mut self, present: &[ClientInfo]) {
        self.is_loaded = true;
        for info in present {
            self.add(info);
        }
    }

    /// Whether the list has a client.
    pub(super) fn contains(&self, info: &ClientInfo) -> bool {
        self.users.get(&info.user).is_some_and(|user| user.clients.contains_key(&info.client))
    }

    /// Records that a client joined or left. Returns whether subscribers must be notified, which is the case for a
    /// user's first join and last leave.
    pub(super) fn apply(&mut self, info: &ClientInfo, is_join: bool) -> bool {
        match is_join {
            _ if !self.is_loaded => false,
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
        self.bytes -= CLIENT_BYTES;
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
