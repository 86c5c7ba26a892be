//! I18: values. No counter counts an operation twice, and nothing that was acknowledged is lost. Where only one part of
//! the cluster serves (`strict`), counters and locks also behave as if there were one copy of them.
use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;

/// A counter that clients add 1 to.
#[derive(Default)]
pub(crate) struct Counter {
    /// How many additions were asked for.
    started: i64,
    /// The highest number that a client was told.
    highest: i64,
    /// The numbers that additions got.
    returned: BTreeSet<i64>,
}

impl Counter {
    /// The least that a request can find which begins now.
    pub(crate) fn lower_bound(&self) -> i64 {
        self.highest
    }

    pub(crate) fn begin_increment(&mut self) {
        self.started += 1;
    }

    /// Checks a number that a request has found. It began when [`Counter::lower_bound`] was `least`.
    pub(crate) fn check_read(&mut self, number: i64, min: i64, strict: bool) -> anyhow::Result<()> {
        let started = self.started;
        ensure!(number <= started, "I18: a counter is at {number} after {started} additions");
        ensure!(number >= min || !strict, "I18: a counter is at {number}, and was at {min}");
        self.highest = self.highest.max(number);
        Ok(())
    }

    /// Checks the number that an addition has got.
    pub(crate) fn check_increment(
        &mut self,
        number: i64,
        min: i64,
        strict: bool,
    ) -> anyhow::Result<()> {
        self.check_read(number, min + 1, strict)?;
        ensure!(self.returned.insert(number) || !strict, "I18: two additions got {number}");
        Ok(())
    }
}

/// A client that has a lock, and hasn't begun to release it.
#[derive(Clone, Copy, Debug)]
struct LockHolder {
    token: u64,
    /// The lock doesn't end before this time.
    expires_at: u64,
}

/// A lock: a key that clients set to a token of their own if it has no value.
#[derive(Default)]
pub(crate) struct LockChecker {
    holder: Option<LockHolder>,
    /// The tokens of clients that were told that the lock is taken.
    refused: BTreeSet<u64>,
}

impl LockChecker {
    /// Checks that a client may get the lock now. It doesn't end before `expires_at`.
    pub(crate) fn check_acquired(
        &mut self,
        token: u64,
        expires_at: u64,
        now: u64,
    ) -> anyhow::Result<()> {
        // An answer that took longer than the lock lasts says nothing about the present.
        if expires_at > now {
            let other = self.holder.replace(LockHolder { token, expires_at });
            let other = other.filter(|other| other.expires_at > now);
            ensure!(other.is_none(), "I18: {token} has got a lock that {other:?} holds");
        }
        Ok(())
    }

    /// Checks that a client was refused because of the token `found` of another one.
    pub(crate) fn check_refused(&mut self, token: u64, found: u64) -> anyhow::Result<()> {
        self.refused.insert(token);
        let is_phantom = self.refused.contains(&found);
        ensure!(!is_phantom, "I18: {found} has a lock, and was told that it hasn't");
        Ok(())
    }

    pub(crate) fn begin_release(&mut self, token: u64) {
        self.holder.take_if(|holder| holder.token == token);
    }
}

/// Keys that are set once and never end.
#[derive(Default)]
pub(crate) struct PersistentValues {
    /// When each was acknowledged.
    pub(crate) acknowledged: BTreeMap<u64, u64>,
}

impl PersistentValues {
    /// Checks what a read of a key has found. The key was acknowledged before the read began.
    pub(crate) fn check(number: u64, exists: bool) -> anyhow::Result<()> {
        ensure!(exists, "I18: the value {number} was acknowledged and is gone");
        Ok(())
    }
}
