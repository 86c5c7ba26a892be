//! I18 for values: no counter applies an operation twice, and no acknowledged write is lost. Unless a fault has destroyed
//! all replicas (not `strict`), counters and locks also behave like a single replica.
use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;

/// A counter that clients increment.
#[derive(Default)]
pub(crate) struct Counter {
    /// The number of increments requested.
    started: i64,
    /// The highest value that a client has seen.
    highest: i64,
    /// The values that increments returned.
    returned: BTreeSet<i64>,
}

impl Counter {
    /// The minimum value that a request starting now may see.
    pub(crate) fn lower_bound(&self) -> i64 {
        self.highest
    }

    pub(crate) fn begin_increment(&mut self) {
        self.started += 1;
    }

    /// Checks a value that a request has seen. `min` is what [`Counter::lower_bound`] returned when the request started.
    pub(crate) fn check_read(&mut self, number: i64, min: i64, strict: bool) -> anyhow::Result<()> {
        let started = self.started;
        ensure!(number <= started, "I18: a counter is at {number} after only {started} increments");
        ensure!(
            number >= min || !strict,
            "I18: a counter is at {number}, but was already at {min}"
        );
        self.highest = self.highest.max(number);
        Ok(())
    }

    /// Checks the value that an increment returned.
    pub(crate) fn check_increment(
        &mut self,
        number: i64,
        min: i64,
        strict: bool,
    ) -> anyhow::Result<()> {
        self.check_read(number, min + 1, strict)?;
        ensure!(self.returned.insert(number) || !strict, "I18: two increments returned {number}");
        Ok(())
    }
}

/// A client that holds a lock and has not started to release it.
#[derive(Clone, Copy, Debug)]
struct LockHolder {
    token: u64,
    /// The lock does not expire before this time.
    expires_at: u64,
}

/// A lock: a key that clients set to a unique token if it is absent.
#[derive(Default)]
pub(crate) struct LockChecker {
    holder: Option<LockHolder>,
    /// The tokens of clients that failed to acquire the lock.
    refused: BTreeSet<u64>,
}

impl LockChecker {
    /// Checks that a client may acquire the lock now. The lock does not expire before `expires_at`.
    pub(crate) fn check_acquired(
        &mut self,
        token: u64,
        expires_at: u64,
        now: u64,
    ) -> anyhow::Result<()> {
        // A response that arrives after the lock may have expired proves nothing about the present.
        if expires_at > now {
            let other = self.holder.replace(LockHolder { token, expires_at });
            let other = other.filter(|other| other.expires_at > now);
            ensure!(other.is_none(), "I18: {token} acquired a lock that {other:?} holds");
        }
        Ok(())
    }

    /// Checks a client that was refused because the lock had another client's token.
    pub(crate) fn check_refused(&mut self, token: u64, found: u64) -> anyhow::Result<()> {
        self.refused.insert(token);
        let is_phantom = self.refused.contains(&found);
        ensure!(!is_phantom, "I18: {found} holds a lock, though its request was refused");
        Ok(())
    }

    pub(crate) fn begin_release(&mut self, token: u64) {
        self.holder.take_if(|holder| holder.token == token);
    }
}

/// Keys that are set once and never expire.
#[derive(Default)]
pub(crate) struct PersistentValues {
    /// When each key was acknowledged.
    pub(crate) acknowledged: BTreeMap<u64, u64>,
}

impl PersistentValues {
    /// Checks a read of a key that was acknowledged before the read started.
    pub(crate) fn check(number: u64, exists: bool) -> anyhow::Result<()> {
        ensure!(exists, "I18: the value {number} was acknowledged and is lost");
        Ok(())
    }
}
