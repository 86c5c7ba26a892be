//! The record of the members that have failed or left: where and when they were last seen, and what this node still
//! expects of them. Dialing, the disk, the status and the metrics read it. Pure.
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use super::metadata::MemberState;
use super::snapshot::LiveMember;
use orbweb_members::quorum::STABLE_AFTER_MS;
use orbweb_protocol::ids::{Incarnation, NodeName};
use orbweb_protocol::membership::MemberAddress;
use orbweb_protocol::time::Millis;

/// How many absent members are remembered in addition to those that a quorum counts.
const UNCOUNTED_MAX: usize = 64;
/// How many vacated addresses are remembered in addition to those of seeds.
const VACATED_MAX: usize = 64;
/// How long the address of a member is dialed, unless a quorum counts it.
pub const DIAL_TTL_MS: u64 = 3_600_000;

/// The effect of a member's absence on the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Absence {
    /// It was `up`, and disappeared without a drain. The status reports it.
    Missing,
    /// It may return, but the cluster is complete without it: a new node has replaced it, or this node never saw it
    /// `up`.
    Lost,
    /// It has left, or an operator has removed it.
    Gone,
}

/// A member that has failed or left, and isn't `up` again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AbsentMember {
    /// Its last run. `None` if only this node's disk knows it.
    pub incarnation: Option<Incarnation>,
    /// Where it was last seen.
    pub address: SocketAddr,
    /// When it was last seen, counted from the start of this node. 0 if that was in an earlier run.
    pub since: Millis,
    /// It stays the same while the member restarts, because that may fail again.
    pub kind: Absence,
    /// Whether its address is dialed, so that a long partition heals without seeds.
    pub is_dialed: bool,
    /// Whether it was seen within seconds. The last nodes to lose power see the others fail first, and must wait for
    /// them at their next start.
    pub is_recent: bool,
}

/// The absent members, by name.
#[derive(Debug)]
pub(super) struct AbsentMembers {
    pub(super) by_name: BTreeMap<NodeName, AbsentMember>,
    /// The addresses that members have left, oldest first. They stay here when the member returns elsewhere.
    pub(super) vacated: Vec<MemberAddress>,
    /// The live members at the last observation.
    live: Vec<Arc<LiveMember>>,
}

impl AbsentMembers {
    /// Starts with the members on this node's disk.
    pub(super) fn new(stored: &[MemberAddress], me: &NodeName) -> Self {
        let absent = |address| AbsentMember {
            incarnation: None,
            address,
            since: Millis(0),
            kind: Absence::Lost,
            is_dialed: true,
            is_recent: false,
        };
        let others = stored.iter().filter(|member| member.name != *me);
        let by_name = others.map(|member| (member.name.clone(), absent(member.address))).collect();
        Self { by_name, vacated: stored.to_vec(), live: Vec::new() }
    }

    /// Compares the `live` members, which are sorted by name, with the last ones.
    pub(super) fn observe(
        &mut self,
        now: Millis,
        live: &[Arc<LiveMember>],
        is_counted: impl Fn(&NodeName) -> bool,
    ) {
        let before = std::mem::replace(&mut self.live, live.to_vec());
        for member in &before {
            if find(live, &member.id.name).is_none_or(|current| current.id != member.id) {
                self.record_departure(member, now);
            }
        }
        for member in live.iter().filter(|member| member.has_joined()) {
            if find(&before, &member.id.name)
                .is_none_or(|last| last.id != member.id || !last.has_joined())
            {
                self.record_arrival(&member.id.name);
            }
        }

        for (name, absent) in &mut self.by_name {
            let is_taken = live
                .iter()
                .any(|member| member.id.name == *name || member.address == absent.address);
            absent.is_dialed &=
                !is_taken && (now.since(absent.since) < DIAL_TTL_MS || is_counted(name));
            absent.is_recent &= now.since(absent.since) < STABLE_AFTER_MS;
        }
        self.drop_oldest(is_counted);
    }

    /// Forgets the oldest vacated addresses, except those of seeds: they are dialed for ever.
    pub(super) fn limit_vacated(&mut self, seeds: &[SocketAddr]) {
        let is_no_seed = |member: &MemberAddress| !seeds.contains(&member.address);
        let others = self.vacated.iter().filter(|member| is_no_seed(member)).count();
        let mut excess = others.saturating_sub(VACATED_MAX);
        self.vacated.retain(|member| {
            let is_forgotten = excess > 0 && is_no_seed(member);
            excess -= usize::from(is_forgotten);
            !is_forgotten
        });
    }

    /// Stops dialing and reporting the members that an operator has removed.
    pub(super) fn forget(&mut self, is_removed: impl Fn(&NodeName) -> bool) {
        for (_, absent) in self.by_name.iter_mut().filter(|(name, _)| is_removed(name)) {
            *absent =
                AbsentMember { kind: Absence::Gone, is_dialed: false, is_recent: false, ..*absent };
        }
    }

    fn record_departure(&mut self, member: &LiveMember, now: Millis) {
        let state = member.metadata.state;
        let kind = match state {
            MemberState::Up => Absence::Missing,
            MemberState::Leaving => Absence::Gone,
            MemberState::Recovering | MemberState::Joining => {
                self.by_name.get(&member.id.name).map_or(Absence::Lost, |earlier| earlier.kind)
            }
        };
        let absent = AbsentMember {
            incarnation: Some(member.id.incarnation),
            address: member.address,
            since: now,
            kind,
            is_dialed: state != MemberState::Leaving,
            is_recent: true,
        };
        self.by_name.insert(member.id.name.clone(), absent);

        self.vacated.retain(|earlier| earlier.address != member.address);
        self.vacated.push(MemberAddress { name: member.id.name.clone(), address: member.address });
    }

    /// A new node replaces the member that has been missing for longest.
    fn record_arrival(&mut self, name: &NodeName) {
        let is_new = self.by_name.remove(name).is_none_or(|absent| absent.kind == Absence::Lost);
        let missing = self.by_name.values_mut().filter(|absent| absent.kind == Absence::Missing);
        if is_new && let Some(replaced) = missing.min_by_key(|absent| absent.since) {
            replaced.kind = Absence::Lost;
        }
    }

    fn drop_oldest(&mut self, is_counted: impl Fn(&NodeName) -> bool) {
        if self.by_name.len() <= UNCOUNTED_MAX {
            return;
        }

        let uncounted = self.by_name.iter().filter(|(name, _)| !is_counted(name));
        let mut uncounted: Vec<_> = uncounted
            .map(|(name, absent)| (absent.kind != Absence::Gone, absent.since, name.clone()))
            .collect();
        uncounted.sort_unstable();
        for (.., name) in uncounted.iter().rev().skip(UNCOUNTED_MAX) {
            self.by_name.remove(name);
        }
    }
}

fn find<'a>(members: &'a [Arc<LiveMember>], name: &NodeName) -> Option<&'a LiveMember> {
    let index = members.binary_search_by(|member| member.id.name.cmp(name)).ok()?;
    Some(&members[index])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::live_member;

    /// Returns the missing nodes after a timeline. In each step, a letter is a node that is `up`. The suffix `+` marks
    /// a joining node, and `-` a leaving one.
    fn missing(timeline: &[&str]) -> String {
        let mut absent = AbsentMembers::new(&[], &live_member("me", 0).id.name);
        for step in timeline {
            let mut live = Vec::new();
            for (index, letter) in step.char_indices().filter(|(_, letter)| letter.is_alphabetic())
            {
                let state = match step.as_bytes().get(index + 1) {
                    Some(b'+') => MemberState::Joining,
                    Some(b'-') => MemberState::Leaving,
                    _ => MemberState::Up,
                };
                let mut member =
                    live_member(&letter.to_string(), u128::from(state == MemberState::Joining));
                member.metadata.state = state;
                live.push(Arc::new(member));
            }
            absent.observe(Millis(0), &live, |_| false);
        }
        let missing = absent.by_name.iter().filter(|(_, it)| it.kind == Absence::Missing);
        missing.map(|(name, _)| name.as_str()).collect()
    }

    #[test]
    fn a_failed_node_is_missing_until_it_is_up_again() {
        assert_eq!(missing(&["abc", "ab"]), "c");
        assert_eq!(missing(&["abc", "ab", "abc+", "ab"]), "c", "it fails at each start");
        assert_eq!(missing(&["abc", "ab", "abc+", "abc"]), "");
        assert_eq!(missing(&["abc", "abc+"]), "c", "the restart was too quick to be noticed");
    }

    #[test]
    fn a_node_that_left_is_not_missing() {
        assert_eq!(missing(&["abc", "abc-", "ab", "ab-", "a"]), "");
    }

    #[test]
    fn only_a_new_node_replaces_a_missing_one() {
        assert_eq!(missing(&["abcd", "a", "abe"]), "d", "b is back, and e is new");
        assert_eq!(missing(&["abc", "ab", "ab-", "a", "ab+", "ab"]), "c", "b was only restarted");
        assert_eq!(missing(&["abc", "ab", "abd+", "abd"]), "");
    }
}
