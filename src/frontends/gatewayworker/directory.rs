//! The directory of this node's clients, each with its user, groups and session. A session in this crate is PHP's
//! serialized `$_SESSION`. It resolves the recipients of a message and answers queries. It does no I/O.
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use smallvec::SmallVec;
use thiserror::Error;

use super::request::{ClientChange, Recipients};
use orbweb_php::{ParseError, merge};

mod index;
mod responses;
#[cfg(test)]
mod tests;

use index::Index;
pub(super) use index::{MemberChange, NameChange};
pub(super) use responses::PhpResponse;

/// Maximum length of a user or group name.
pub const NAME_BYTES_MAX: usize = 1024;
/// Maximum number of groups per client.
pub const GROUPS_MAX: usize = 4096;
/// Maximum size of a session. It is sent to a worker with each event of its client.
pub const SESSION_BYTES_MAX: usize = 1024 * 1024;

/// The name of a user or group. PHP strings may contain any bytes.
pub(super) type Name = Rc<[u8]>;

/// A list of client IDs. Most messages have a single recipient.
pub(super) type ClientList = SmallVec<[u32; 4]>;

/// Why a change was rejected. It is logged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub(super) enum ChangeError {
    #[error("a user or group has an empty name, or the name 0")]
    EmptyName,
    #[error("a user or group has a name of {0} bytes: at most {NAME_BYTES_MAX} are allowed")]
    NameTooLong(usize),
    #[error("a client would be in more than {GROUPS_MAX} groups")]
    TooManyGroups,
    #[error("a session has {0} bytes: at most {SESSION_BYTES_MAX} are allowed")]
    SessionTooLarge(usize),
    #[error("a session can't be updated: {0}")]
    InvalidSession(#[from] ParseError),
}

#[derive(Debug, Default)]
struct ClientEntry {
    user: Option<Name>,
    groups: BTreeSet<Name>,
    /// A serialized array; empty = none yet.
    session: Box<[u8]>,
}

/// The local clients, indexed by ID, user and group.
#[derive(Debug, Default)]
pub(super) struct Directory {
    clients: BTreeMap<u32, ClientEntry>,
    /// The clients of each user.
    users: Index,
    /// The members of each group.
    groups: Index,
}

impl Directory {
    /// Adds a client. Its ID must be unique.
    pub(super) fn add(&mut self, client: u32) {
        self.clients.insert(client, ClientEntry::default());
    }

    /// Removes a client, and returns its last session.
    pub(super) fn remove(&mut self, client: u32) -> Option<Box<[u8]>> {
        let ClientEntry { user, groups, session } = self.clients.remove(&client)?;
        if let Some(user) = user {
            self.users.remove(&user, client);
        }
        for group in &groups {
            self.groups.remove(group, client);
        }
        Some(session)
    }

    /// Starts recording which clients gain or lose a user or group, for [`Directory::take_member_changes`].
    pub(super) fn track_members(&mut self) {
        self.users.track_members();
        self.groups.track_members();
    }

    /// The clients that were bound to or unbound from a user, or joined or left a group, since the last call.
    pub(super) fn take_member_changes(&mut self) -> [Vec<MemberChange>; 2] {
        [self.users.take_member_changes(), self.groups.take_member_changes()]
    }

    /// Starts or stops recording which users and groups have clients, for [`Directory::take_name_changes`].
    pub(super) fn track_names(&mut self, enabled: bool) {
        self.users.track_names(enabled);
        self.groups.track_names(enabled);
    }

    /// The users and groups that got their first client or lost their last one since the last call.
    pub(super) fn take_name_changes(&mut self) -> [Vec<NameChange>; 2] {
        [self.users.take_name_changes(), self.groups.take_name_changes()]
    }

    /// The client's user.
    pub(super) fn user(&self, client: u32) -> Option<&Name> {
        self.clients.get(&client)?.user.as_ref()
    }

    pub(super) fn has_user(&self, user: &[u8]) -> bool {
        self.users.count(user) > 0
    }

    pub(super) fn clients_with_user(&self, user: &[u8]) -> impl Iterator<Item = u32> {
        self.users.clients(user)
    }

    /// The client's groups.
    pub(super) fn groups(&self, client: u32) -> impl Iterator<Item = &Name> {
        self.clients.get(&client).into_iter().flat_map(|client| &client.groups)
    }

    pub(super) fn contains(&self, client: u32) -> bool {
        self.clients.contains_key(&client)
    }

    /// The client's latest session; empty if it has none.
    pub(super) fn session(&self, client: u32) -> &[u8] {
        self.clients.get(&client).map_or(&[], |client| &client.session)
    }

    /// Applies a change to a client. An unknown client is ignored, because it may have disconnected in the meantime.
    pub(super) fn change(&mut self, id: u32, change: ClientChange<'_>) -> Result<(), ChangeError> {
        let Some(client) = self.clients.get_mut(&id) else { return Ok(()) };
        match change {
            ClientChange::BindUser(user) => {
                let user = validate_name(user)?;
                if client.user.as_ref() == Some(&user) {
                    return Ok(());
                }
                if let Some(previous) = client.user.replace(user.clone()) {
                    self.users.remove(&previous, id);
                }
                self.users.add(user, id);
            }
            ClientChange::UnbindUser => {
                if let Some(previous) = client.user.take() {
                    self.users.remove(&previous, id);
                }
            }
            ClientChange::Join(group) => {
                let group = validate_name(group)?;
                if client.groups.len() >= GROUPS_MAX && !client.groups.contains(&group) {
                    return Err(ChangeError::TooManyGroups);
                }
                let group = self.groups.intern(group);
                client.groups.insert(group.clone());
                self.groups.add(group, id);
            }
            ClientChange::Leave(group) => {
                if let Some(group) = client.groups.take(group) {
                    self.groups.remove(&group, id);
                }
            }
            ClientChange::SetSession(session) => client.session = validate_session(session)?.into(),
            ClientChange::UpdateSession(new) => {
                client.session = match client.session.is_empty() {
                    true => validate_session(new)?.into(),
                    false => validate_session(&merge(&client.session, new)?)?.into(),
                }
            }
        }
        Ok(())
    }

    /// Removes all members from the group, and returns them.
    pub(super) fn ungroup(&mut self, group: &[u8]) -> BTreeSet<u32> {
        let members = self.groups.remove_name(group);
        for member in &members {
            if let Some(client) = self.clients.get_mut(member) {
                client.groups.remove(group);
            }
        }
        members
    }

    /// The clients that get a message. A client that is in two of the groups is listed twice.
    pub(super) fn recipients(&self, recipients: &Recipients) -> ClientList {
        let excluding = |except: &[u32]| {
            let except: BTreeSet<u32> = except.iter().copied().collect();
            move |client: &u32| !except.contains(client)
        };
        match recipients {
            Recipients::One(client) => {
                self.contains(*client).then_some(*client).into_iter().collect()
            }
            Recipients::All { except } => {
                self.clients.keys().copied().filter(excluding(except)).collect()
            }
            Recipients::Listed(listed) => {
                listed.iter().copied().filter(|client| self.contains(*client)).collect()
            }
            Recipients::Users(users) => {
                users.iter().flat_map(|user| self.users.clients(user.as_ref())).collect()
            }
            Recipients::Groups { groups, except } => {
                let members = groups.iter().flat_map(|group| self.groups.clients(group.as_ref()));
                members.filter(excluding(except)).collect()
            }
        }
    }
}

/// PHP treats "0" as empty, too.
fn validate_name(name: &[u8]) -> Result<Name, ChangeError> {
    match name {
        b"" | b"0" => Err(ChangeError::EmptyName),
        long if long.len() > NAME_BYTES_MAX => Err(ChangeError::NameTooLong(long.len())),
        name => Ok(name.into()),
    }
}

fn validate_session(session: &[u8]) -> Result<&[u8], ChangeError> {
    match session.len() {
        0..=SESSION_BYTES_MAX => Ok(session),
        long => Err(ChangeError::SessionTooLarge(long)),
    }
}
