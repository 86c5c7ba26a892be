//! Decides what a new client inherits from one that was lost with its node. This module does no I/O and reads no clock.
//!
//! A login *continues* a lost client if that is the only one with its uid and its [`Device`]. To find out, its node asks
//! all live nodes, and then claims the client from all of them. So the order of events decides, and no timing does.
//!
//! PHP never sees a lost client, as with GatewayWorker. So a call that would have concerned that client takes the
//! affected part out of the inheritance; see [`Withdrawal`].
use std::collections::BTreeSet;
use std::net::IpAddr;

use axum::http::HeaderMap;
use axum::http::header::{ORIGIN, USER_AGENT};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::ids::{Incarnation, Position};

mod lost_clients;
#[cfg(test)]
mod tests;
mod withdrawals;

pub(crate) use lost_clients::LostClients;
pub(crate) use withdrawals::{RecentWithdrawals, Withdrawal};

/// A hash of what stays the same when a client reconnects. It authorizes nothing: only `bindUid` does.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Device(u64);

impl Device {
    /// The query string is left out, because it often has a new token each time.
    pub(crate) fn new(address: IpAddr, target: &str, headers: &HeaderMap) -> Self {
        let address = address.to_canonical().to_string();
        let path = target.split_once('?').map_or(target, |(path, _)| path);
        let header = |name| headers.get(name).map_or(&b""[..], |value| value.as_bytes());
        let parts = [address.as_bytes(), path.as_bytes(), header(USER_AGENT), header(ORIGIN)];
        Self(parts.into_iter().fold(0, |seed, part| xxh3_64_with_seed(part, seed)))
    }
}

/// A client of any node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ClientRef {
    pub(crate) node: Incarnation,
    pub(crate) id: u32,
}

/// The part of a client's backup that changes with each message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Checkpoint {
    pub(crate) device: Device,
    /// Up to here, the client has confirmed its inbox. `None` if its node hasn't read that yet.
    pub(crate) position: Option<Position>,
}

/// A client that a worker has bound to a uid.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Login {
    pub(crate) user: Bytes,
    pub(crate) device: Device,
    pub(crate) client: ClientRef,
}

/// A client whose node has gone missing, or has closed it in a drain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LostClient {
    pub(crate) login: Login,
    /// See [`Checkpoint::position`].
    pub(crate) position: Option<Position>,
    /// The hashes of the messages after that position which it has confirmed, too.
    pub(crate) seen: Vec<u64>,
    pub(crate) groups: Vec<Bytes>,
    pub(crate) session: Bytes,
    pub(crate) withdrawals: BTreeSet<Withdrawal>,
    /// How long ago it was lost, when this copy was made.
    pub(crate) age_ms: u64,
}

impl LostClient {
    /// Its approximate size, without the withdrawals.
    pub(crate) fn bytes(&self) -> usize {
        let Self { login, seen, groups, session, .. } = self;
        let groups: usize = groups.iter().map(|group| size_of::<Bytes>() + group.len()).sum();
        size_of::<Self>() + login.user.len() + size_of_val(&**seen) + groups + session.len()
    }

    /// All withdrawals that would concern it.
    pub(crate) fn possible_withdrawals(&self) -> impl Iterator<Item = Withdrawal> {
        let of_groups =
            self.groups.iter().flat_map(|it| Withdrawal::of_member(self.login.client.id, it));
        let of_client = [self.ending_all(), self.ending_gap(), self.ending_state()];
        of_client.into_iter().flatten().chain(of_groups)
    }

    fn ending_all(&self) -> Vec<Withdrawal> {
        let closed = Withdrawal::Closed(self.login.client.id);
        vec![
            closed,
            Withdrawal::unmatched(&self.login.user, self.login.device),
            Withdrawal::Overflow,
        ]
    }

    fn ending_gap(&self) -> Vec<Withdrawal> {
        vec![Withdrawal::offline(&self.login.user), Withdrawal::ClientOffline(self.login.client.id)]
    }

    fn ending_state(&self) -> Vec<Withdrawal> {
        let changed = Withdrawal::Changed(self.login.client.id);
        vec![changed, Withdrawal::listed(&self.login.user), Withdrawal::AllListed]
    }

    fn has_any(&self, withdrawals: &[Withdrawal]) -> bool {
        withdrawals.iter().any(|it| self.withdrawals.contains(it))
            && !is_disabled(Rule::KeepWithdrawn)
    }

    /// Whether nothing of it may be inherited.
    pub(crate) fn is_withdrawn(&self) -> bool {
        self.has_any(&self.ending_all())
    }

    /// Whether PHP was told that it is offline, and so may have stored its messages. `online_ms` is the age of the
    /// user's oldest connection: with per-node addresses, no node knows the whole response to `isUidOnline`.
    pub(crate) fn was_reported_offline(&self, online_ms: u64) -> bool {
        self.has_any(&[Withdrawal::ClientOffline(self.login.client.id)])
            || online_ms <= self.age_ms && self.has_any(&self.ending_gap())
    }

    /// The groups that its successor gets along with the session; `None` if it gets neither.
    pub(crate) fn remaining_groups(&self) -> Option<Vec<&Bytes>> {
        if self.is_withdrawn() || self.has_any(&self.ending_state()) {
            return None;
        }
        let remains = |it: &&Bytes| !self.has_any(&Withdrawal::of_member(self.login.client.id, it));
        Some(self.groups.iter().filter(remains).collect())
    }
}

/// The lost clients that a login could continue.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Candidates {
    None,
    One(Box<LostClient>),
    Several,
}

impl Candidates {
    /// Adds one. Two nodes may have copies of the same client.
    pub(crate) fn add(&mut self, lost: LostClient) {
        match self {
            Self::None => *self = Self::One(Box::new(lost)),
            Self::One(known) if known.login == lost.login => {
                known.withdrawals.extend(lost.withdrawals);
                if lost.position.map(|it| it.offset) > known.position.map(|it| it.offset) {
                    known.position = lost.position;
                    known.seen = lost.seen;
                }
            }
            Self::One(_) if is_disabled(Rule::OneCandidate) => {}
            Self::One(_) | Self::Several => *self = Self::Several,
        }
    }
}

/// A request to another node. Each is idempotent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ResumeRequest {
    /// Asks for the candidates of a login. The sender asks all of `nodes`.
    Find {
        login: Login,
        nodes: BTreeSet<Incarnation>,
    },
    /// Reserves a lost client for its successor, and asks which of these withdrawals have just occurred.
    Claim {
        lost: Login,
        successor: ClientRef,
        withdrawals: Vec<Withdrawal>,
    },
    /// To the backup node of a node that stops.
    Keep(Vec<LostClient>),
    Withdraw(Vec<Withdrawal>),
}

/// The response to a [`ResumeRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ResumeResponse {
    /// The answer is about to change, so the sender must ask all nodes again.
    Retry,
    /// `online_ms` is the age of the user's oldest other connection at this node; 0 if there is none.
    Found {
        candidates: Vec<LostClient>,
        online_ms: u64,
    },
    Claimed(Vec<Withdrawal>),
    /// Another login has claimed the client.
    Taken,
    Done,
}
