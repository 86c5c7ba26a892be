//! Matches the clients that were lost with their node with the next logins of their users. Either may be known first: a
//! page can return before its node counts as failed.
use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::ClientBackup;
use crate::roster::FAILURE_TIMEOUT;
use orbweb_protocol::ids::Incarnation;

/// How long a silent node may have been gone when it counts as failed.
const LOGIN_TTL: Duration = FAILURE_TIMEOUT.saturating_mul(2);
/// The same for a node whose process has exited.
const EXIT_NOTICE_TIME: Duration = Duration::from_secs(1);

/// A client of any node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ClientRef {
    pub(crate) node: Incarnation,
    pub(crate) id: u32,
}

/// The latest login or loss of each user.
#[derive(Debug, Default)]
pub(crate) struct LostClients {
    /// Each entry with its expiry.
    by_user: HashMap<Bytes, (Entry, Instant)>,
    by_expiry: BTreeSet<(Instant, Bytes)>,
    bytes: usize,
}

#[derive(Debug)]
enum Entry {
    Login(ClientRef, Instant),
    Lost(Box<ClientBackup>),
}

impl LostClients {
    /// Records a login, and returns the lost client that it replaces.
    pub(crate) fn handle_login(
        &mut self,
        user: Bytes,
        client: ClientRef,
        now: Instant,
    ) -> Option<ClientBackup> {
        let previous = self.remove(&user);
        self.insert(user, Entry::Login(client, now), now + LOGIN_TTL);
        match previous? {
            Entry::Lost(lost) => Some(*lost),
            Entry::Login(..) => None,
        }
    }

    /// The client with which a user has already returned from a failed node.
    pub(crate) fn successor(
        &self,
        user: &[u8],
        failed: Incarnation,
        has_exited: bool,
        now: Instant,
    ) -> Option<ClientRef> {
        let (Entry::Login(client, at), _) = self.by_user.get(user)? else { return None };
        // An earlier login is another device.
        let is_return = client.node != failed && (!has_exited || now - *at <= EXIT_NOTICE_TIME);
        is_return.then_some(*client)
    }

    /// Keeps a client for its user's next login.
    pub(crate) fn keep(&mut self, user: Bytes, client: ClientBackup, until: Instant) {
        self.remove(&user);
        self.insert(user, Entry::Lost(Box::new(client)), until);
    }

    pub(crate) fn expire(&mut self, now: Instant) {
        while let Some((_, user)) = self.by_expiry.first().filter(|(at, _)| *at <= now).cloned() {
            self.remove(&user);
        }
    }

    pub(crate) fn into_clients(self) -> impl Iterator<Item = ClientBackup> {
        self.by_user.into_values().filter_map(|(entry, _)| match entry {
            Entry::Lost(client) => Some(*client),
            Entry::Login(..) => None,
        })
    }

    /// The memory that all entries use.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    fn insert(&mut self, user: Bytes, entry: Entry, expires_at: Instant) {
        self.bytes += entry.bytes(&user);
        self.by_expiry.insert((expires_at, user.clone()));
        self.by_user.insert(user, (entry, expires_at));
    }

    fn remove(&mut self, user: &Bytes) -> Option<Entry> {
        let (entry, expires_at) = self.by_user.remove(user)?;
        self.by_expiry.remove(&(expires_at, user.clone()));
        self.bytes -= entry.bytes(user);
        Some(entry)
    }
}

impl Entry {
    fn bytes(&self, user: &[u8]) -> usize {
        let client = if let Self::Lost(client) = self { client.bytes() } else { 0 };
        2 * size_of::<(Bytes, Self, Instant)>() + user.len() + client
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAILED: Incarnation = Incarnation(1);
    const NEW: ClientRef = ClientRef { node: Incarnation(2), id: 7 };

    #[test]
    fn only_the_next_login_within_the_ttl_gets_a_lost_client() {
        let (mut lost, now) = (LostClients::default(), Instant::now());
        let client = super::super::tests::backup_of(1, 5);
        for user in ["ann", "bob"] {
            lost.keep(user.into(), client.clone(), now + LOGIN_TTL);
        }
        assert_eq!(lost.handle_login("ann".into(), NEW, now), Some(client));
        assert_eq!(lost.handle_login("ann".into(), NEW, now), None);

        lost.expire(now + LOGIN_TTL);
        assert_eq!((lost.bytes(), lost.handle_login("bob".into(), NEW, now)), (0, None));
    }

    #[test]
    fn a_login_may_precede_the_detection_of_the_failure() {
        let (mut lost, now) = (LostClients::default(), Instant::now());
        lost.handle_login("ann".into(), NEW, now);
        assert_eq!(lost.successor(b"ann", FAILED, true, now), Some(NEW));
        assert_eq!(lost.successor(b"ann", FAILED, false, now + FAILURE_TIMEOUT), Some(NEW));

        assert_eq!(lost.successor(b"ann", FAILED, true, now + FAILURE_TIMEOUT), None);
        assert_eq!(lost.successor(b"ann", NEW.node, true, now), None);
    }
}
