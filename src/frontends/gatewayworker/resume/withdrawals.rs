//! The calls of PHP that would have concerned a lost client. A node can't know which clients are lost at this moment,
//! so it reports all such calls to the other nodes, in batches.
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::Device;
use crate::directory::PhpResponse;
use crate::request::{ClientChange, PhpQuery, PhpRequest, SelectFilter};

/// A withdrawal also applies to the clients that are lost within this time, because their node may be dead already.
pub(super) const RETENTION: Duration = Duration::from_secs(2);
/// With more different withdrawals in that time, no lost client is continued.
pub(super) const RECENT_MAX: usize = 131_072;

/// An event that ends a part of an inheritance. Names are hashes: a collision only withdraws too much.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Withdrawal {
    /// PHP has closed or unbound the client.
    Closed(u32),
    /// The next login of this uid and device may not be meant: another login has inherited nothing, or has ended.
    Unmatched(u64),
    /// A node has dropped withdrawals.
    Overflow,
    /// PHP was told that this uid has no client.
    Offline(u64),
    /// PHP was told that this client is offline.
    ClientOffline(u32),
    /// PHP has written the session of a client that was gone.
    Changed(u32),
    /// PHP has listed the clients of this uid, and may have changed all that it got.
    Listed(u64),
    /// The same for all clients.
    AllListed,
    /// PHP has dissolved this group, or listed its members.
    Group(u64),
    /// PHP has removed the client from this group.
    Left(u32, u64),
}

impl Withdrawal {
    pub(crate) fn unmatched(user: &[u8], device: Device) -> Self {
        Self::Unmatched(xxh3_64_with_seed(user, device.0))
    }

    pub(super) fn offline(user: &[u8]) -> Self {
        Self::Offline(xxh3_64(user))
    }

    pub(super) fn listed(user: &[u8]) -> Self {
        Self::Listed(xxh3_64(user))
    }

    fn group(group: &[u8]) -> Self {
        Self::Group(xxh3_64(group))
    }

    /// The withdrawals that end a client's membership in a group.
    pub(crate) fn of_member(client: u32, group: &[u8]) -> [Self; 2] {
        [Self::group(group), Self::Left(client, xxh3_64(group))]
    }

    /// Whether it matters only if groups and sessions are restored.
    pub(crate) fn is_about_state(self) -> bool {
        matches!(
            self,
            Self::Changed(_) | Self::Listed(_) | Self::AllListed | Self::Group(_) | Self::Left(..)
        )
    }

    /// Each login binds a uid and writes a session, so these commands count only for a client that `is_gone`.
    pub(crate) fn of_command(
        command: &PhpRequest<'_>,
        is_gone: impl Fn(u32) -> bool,
    ) -> Option<Self> {
        match *command {
            PhpRequest::Kick(id, _) | PhpRequest::Destroy(id) => Some(Self::Closed(id)),
            PhpRequest::Ungroup(group) => Some(Self::group(group)),
            PhpRequest::Change(id, change) => match change {
                ClientChange::UnbindUser => Some(Self::Closed(id)),
                ClientChange::BindUser(_) => is_gone(id).then_some(Self::Closed(id)),
                ClientChange::Leave(group) => Some(Self::Left(id, xxh3_64(group))),
                ClientChange::SetSession(_) | ClientChange::UpdateSession(_) => {
                    is_gone(id).then_some(Self::Changed(id))
                }
                ClientChange::Join(_) => None,
            },
            PhpRequest::Send(..)
            | PhpRequest::Query(_)
            | PhpRequest::WorkerHello(_)
            | PhpRequest::GatewayClientHello(_) => None,
        }
    }

    pub(crate) fn of_query(query: &PhpQuery<'_>, response: &PhpResponse) -> Vec<Self> {
        match (query, response) {
            (PhpQuery::ClientsOfUser(user), PhpResponse::Clients(ids)) if ids.is_empty() => {
                vec![Self::listed(user), Self::offline(user)]
            }
            (PhpQuery::ClientsOfUser(user), _) => vec![Self::listed(user)],
            (PhpQuery::ClientsOfUsers(users), PhpResponse::Each(responses)) => {
                let queries = users.iter().map(|user| PhpQuery::ClientsOfUser(user.as_ref()));
                queries.zip(responses).flat_map(|(query, it)| Self::of_query(&query, it)).collect()
            }
            (PhpQuery::IsOnline(id), PhpResponse::Count(0)) => {
                vec![Self::ClientOffline(*id), Self::Changed(*id)]
            }
            (PhpQuery::Sessions, _) => vec![Self::AllListed],
            (PhpQuery::SessionsOfGroup(group), _) => vec![Self::group(group)],
            (PhpQuery::Select(select), _) => match &select.filter {
                None => vec![Self::AllListed],
                Some(SelectFilter { groups, uid, .. }) => {
                    let groups = groups.0.iter().map(|group| Self::group(group.as_ref()));
                    groups.chain(uid.0.iter().map(|user| Self::listed(user.as_ref()))).collect()
                }
            },
            _ => Vec::new(),
        }
    }
}

/// The latest withdrawals of all nodes.
#[derive(Debug, Default)]
pub(crate) struct RecentWithdrawals {
    occurred_at: BTreeMap<Withdrawal, Instant>,
    /// Those of this node that the others haven't been sent.
    unsent: BTreeSet<Withdrawal>,
}

impl RecentWithdrawals {
    /// Returns what was recorded in its place.
    pub(crate) fn add(&mut self, withdrawal: Withdrawal, now: Instant) -> Withdrawal {
        let recorded =
            if self.occurred_at.len() < RECENT_MAX { withdrawal } else { Withdrawal::Overflow };
        self.occurred_at.insert(recorded, now);
        recorded
    }

    pub(crate) fn add_local(&mut self, withdrawal: Withdrawal, now: Instant) {
        let recorded = self.add(withdrawal, now);
        self.unsent.insert(recorded);
    }

    pub(crate) fn take_unsent(&mut self) -> Vec<Withdrawal> {
        std::mem::take(&mut self.unsent).into_iter().collect()
    }

    pub(crate) fn contains(&self, withdrawal: &Withdrawal) -> bool {
        self.occurred_at.contains_key(withdrawal)
    }

    pub(super) fn len(&self) -> usize {
        self.occurred_at.len()
    }

    pub(super) fn expire(&mut self, now: Instant) {
        self.occurred_at.retain(|_, at| now - *at < RETENTION);
    }
}
