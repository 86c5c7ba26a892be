//! The lost clients that this node keeps for their successors.
use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::{ClientRef, Login, LostClient, RecentWithdrawals, Withdrawal};
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::ids::Incarnation;

/// The lost clients, and the withdrawals that may concern them.
#[derive(Debug, Default)]
pub(crate) struct LostClients {
    /// The clients of one user and device are adjacent.
    entries: BTreeMap<Login, Entry>,
    entry_bytes: usize,
    pub(crate) withdrawals: RecentWithdrawals,
}

#[derive(Debug)]
struct Entry {
    client: LostClient,
    added_at: Instant,
    /// A claimed entry stays, so that a late copy of it is ignored.
    successor: Option<ClientRef>,
}

impl Entry {
    fn age(&self, now: Instant) -> Duration {
        Duration::from_millis(self.client.age_ms).saturating_add(now - self.added_at)
    }

    fn apply(&mut self, recent: &RecentWithdrawals) {
        if recent.len() > 0 {
            let new: Vec<_> =
                self.client.possible_withdrawals().filter(|it| recent.contains(it)).collect();
            self.client.withdrawals.extend(new);
        }
    }

    /// An up-to-date copy, unless the client has a successor.
    fn unclaimed(&mut self, recent: &RecentWithdrawals, now: Instant) -> Option<LostClient> {
        self.successor.is_none().then(|| {
            self.apply(recent);
            LostClient { age_ms: self.age(now).as_millis() as u64, ..self.client.clone() }
        })
    }

    fn bytes(&self) -> usize {
        size_of::<(Login, Self)>() + self.client.bytes()
    }
}

impl LostClients {
    pub(crate) fn add(&mut self, client: LostClient, now: Instant) {
        self.entries.entry(client.login.clone()).or_insert_with(|| {
            let entry = Entry { client, added_at: now, successor: None };
            self.entry_bytes += entry.bytes();
            entry
        });
    }

    /// Up to two clients that a login could continue. A withdrawn one counts, because its tab may be the one that returns.
    pub(crate) fn candidates(&mut self, login: &Login, now: Instant) -> Vec<LostClient> {
        let first = Login { client: ClientRef { node: Incarnation(0), id: 0 }, ..login.clone() };
        self.entries
            .range_mut(first..)
            .take_while(|(lost, _)| lost.user == login.user && lost.device == login.device)
            .filter(|(lost, _)| lost.client != login.client)
            .filter_map(|(_, entry)| entry.unclaimed(&self.withdrawals, now))
            .take(2)
            .collect()
    }

    /// Returns those of `withdrawals` that have occurred; `None` if the client has another successor.
    pub(crate) fn claim(
        &mut self,
        lost: &Login,
        successor: ClientRef,
        mut withdrawals: Vec<Withdrawal>,
    ) -> Option<Vec<Withdrawal>> {
        withdrawals.retain(|it| self.withdrawals.contains(it));
        if let Some(entry) = self.entries.get_mut(lost) {
            if !is_disabled(Rule::OneSuccessor)
                && *entry.successor.get_or_insert(successor) != successor
            {
                return None;
            }
            withdrawals.extend(&entry.client.withdrawals);
        }
        Some(withdrawals)
    }

    /// All clients that have no successor.
    pub(crate) fn unclaimed(&mut self, now: Instant) -> Vec<LostClient> {
        self.entries.values_mut().filter_map(|it| it.unclaimed(&self.withdrawals, now)).collect()
    }

    /// Forgets the clients of a node that is back with them.
    pub(crate) fn remove_node(&mut self, node: Incarnation) {
        self.remove_if(|entry| entry.client.login.client.node == node);
    }

    /// Drops the clients that are older than `ttl`, and old withdrawals once they are applied.
    pub(crate) fn expire(&mut self, ttl: Duration, now: Instant) {
        self.remove_if(|entry| entry.age(now) >= ttl);
        for entry in self.entries.values_mut() {
            entry.apply(&self.withdrawals);
        }
        self.withdrawals.expire(now);
    }

    fn remove_if(&mut self, condition: impl Fn(&Entry) -> bool) {
        for (_, entry) in self.entries.extract_if(.., |_, entry| condition(entry)) {
            self.entry_bytes -= entry.bytes();
        }
    }

    /// The memory that it uses.
    pub(crate) fn bytes(&self) -> usize {
        self.entry_bytes + 2 * self.withdrawals.len() * size_of::<(Withdrawal, Instant)>()
    }
}
