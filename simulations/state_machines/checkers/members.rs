//! I18 for collections: no acknowledged member is lost, and none returns after its removal, also across partitions.
//! While only one side of a partition serves (`strict`), no element is popped twice.
use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;

/// The members of one queue or set. Each is added once.
#[derive(Default)]
pub(crate) struct MemberChecker {
    /// When each addition was acknowledged.
    added: BTreeMap<u64, u64>,
    /// When each removal was acknowledged.
    removed: BTreeMap<u64, u64>,
    /// The members whose removal was requested, or that a pop has returned.
    released: BTreeSet<u64>,
    /// The number of pops without a response. Each may have removed any element.
    unanswered_pops: usize,
}

impl MemberChecker {
    pub(crate) fn acknowledge_addition(&mut self, member: u64, now: u64) {
        self.added.insert(member, now);
    }

    pub(crate) fn begin_removal(&mut self, member: u64) {
        self.released.insert(member);
    }

    pub(crate) fn acknowledge_removal(&mut self, member: u64, now: u64) {
        self.removed.entry(member).or_insert(now);
    }

    pub(crate) fn begin_pop(&mut self) {
        self.unanswered_pops += 1;
    }

    /// Records that a pop has had no effect, or has returned its element.
    pub(crate) fn end_pop(&mut self) {
        self.unanswered_pops -= 1;
    }

    /// Checks an element that a pop has returned.
    pub(crate) fn check_popped(
        &mut self,
        member: u64,
        now: u64,
        strict: bool,
    ) -> anyhow::Result<()> {
        ensure!(
            self.released.insert(member) || !strict,
            "I18: the element {member} was popped twice"
        );
        self.acknowledge_removal(member, now);
        Ok(())
    }

    /// Treats everything that was acknowledged since `at` as unknown.
    pub(crate) fn unacknowledge_since(&mut self, at: u64) {
        self.added.retain(|_, acknowledged| *acknowledged < at);
        self.removed.retain(|_, acknowledged| *acknowledged < at);
    }

    /// Checks the members that a collection had at some moment after `since`. Those that have moved to another one are
    /// `elsewhere`.
    pub(crate) fn check_members(
        &self,
        members: &BTreeSet<u64>,
        elsewhere: &BTreeSet<u64>,
        since: u64,
    ) -> anyhow::Result<()> {
        let is_back = |member: &&u64| self.removed.get(member).is_some_and(|at| *at < since);
        if let Some(member) = members.iter().find(is_back) {
            anyhow::bail!("I18: the member {member} is back after its removal");
        }
        let is_known =
            |member| [members, elsewhere, &self.released].iter().any(|it| it.contains(member));
        let missing = self.added.iter().filter(|(member, at)| **at < since && !is_known(member));
        let missing: Vec<_> = missing.map(|(member, _)| member).collect();
        ensure!(
            missing.len() <= self.unanswered_pops,
            "I18: the members {missing:?} were acknowledged and are lost"
        );
        Ok(())
    }
}
