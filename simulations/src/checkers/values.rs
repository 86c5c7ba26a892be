//! I18: values. No counter counts an operation twice, and nothing that was acknowledged is lost. Where only one part of
//! the cluster serves (`strict`), counters and locks also behave as if there were one copy of them.
use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;

/// A counter that clients add 1 to.
#[derive(Default)]
pub(crate) struct Counter {
    /// How many additions were asked for.
    begun: i64,
    /// The highest number that a client was told.
    highest: i64,
    /// The numbers that additions got.
    given: BTreeSet<i64>,
}

impl Counter {
    /// The least that a request can find which begins now.
    pub(crate) fn least(&self) -> i64 {
        self.highest
    }

    pub(crate) fn begin_addition(&mut self) {
        self.begun += 1;
    }

    /// Checks a number that a request has found. It began when [`Counter::least`] was `least`.
    pub(crate) fn found(&mut self, number: i64, least: i64, strict: bool) -> anyhow::Result<()> {
        let begun = self.begun;
        ensure!(number <= begun, "I18: a counter is at {number} after {begun} additions");
        ensure!(number >= least || !strict, "I18: a counter is at {number}, and was at {least}");
        self.highest = self.highest.max(number);
        Ok(())
    }

    /// Checks the number that an addition has got.
    pub(crate) fn added(&mut self, number: i64, least: i64, strict: bool) -> anyhow::Result<()> {
        self.found(number, least + 1, strict)?;
        ensure!(self.given.insert(number) || !strict, "I18: two additions got {number}");
        Ok(())
    }
}

/// A client that has a lock, and hasn't begun to release it.
#[derive(Clone, Copy, Debug)]
struct LockHolder {
    token: u64,
    /// The lock doesn't end before this time.
    until: u64,
}

/// A lock: a key that clients set to a token of their own if it has no value.
#[derive(Default)]
pub(crate) struct SharedLock {
    holder: Option<LockHolder>,
    /// The tokens of clients that were told that the lock is taken.
    refused: BTreeSet<u64>,
}

impl SharedLock {
    /// Checks that a client may get the lock now. It doesn't end before `until`.
    pub(crate) fn acquired(&mut self, token: u64, until: u64, now: u64) -> anyhow::Result<()> {
        // An answer that took longer than the lock lasts says nothing about the present.
        if until > now {
            let other = self.holder.replace(LockHolder { token, until });
            let other = other.filter(|other| other.until > now);
            ensure!(other.is_none(), "I18: {token} has got a lock that {other:?} holds");
        }
        Ok(())
    }

    /// Checks that a client was refused because of the token `found` of another one.
    pub(crate) fn refused(&mut self, token: u64, found: u64) -> anyhow::Result<()> {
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
pub(crate) struct LastingValues {
    /// When each was acknowledged.
    pub(crate) acknowledged: BTreeMap<u64, u64>,
}

impl LastingValues {
    /// Checks what a read of a key has found. The key was acknowledged before the read began.
    pub(crate) fn check(number: u64, is_there: bool) -> anyhow::Result<()> {
        ensure!(is_there, "I18: the value {number} was acknowledged and is gone");
        Ok(())
    }
}
