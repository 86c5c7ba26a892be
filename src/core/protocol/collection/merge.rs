//! Merges two collections that were changed on both sides of a partition, member by member. Like an observed-remove
//! set, it needs no tombstones: if a side has seen a member's last change and lacks the member, it has removed it.
use std::cmp::Ordering;

use super::{Collection, Member, MemberStamp};
use crate::mutant::{Rule, is_disabled};

impl Collection {
    /// The members of both collections that neither side has removed. Of two changes of a member, the later one wins.
    /// The predicates say whether the other side has seen one of our changes, and whether we have seen one of theirs.
    #[must_use]
    pub fn merged(
        &self,
        other: &Self,
        is_known_there: impl Fn(MemberStamp) -> bool,
        is_known_here: impl Fn(MemberStamp) -> bool,
    ) -> Self {
        let mut merged = self.copied_at(self.floor.max(other.floor));
        let (mut ours, mut theirs) = (self.by_name(0).peekable(), other.by_name(0).peekable());
        let our_stamp = |member: &Member<'_>| member.stamp.max(self.floor);
        let their_stamp = |member: &Member<'_>| member.stamp.max(other.floor);
        let implies_removal = !is_disabled(Rule::HistoryImpliesRemovals);
        loop {
            let order = match (ours.peek(), theirs.peek()) {
                (None, None) => return merged,
                (Some(one), Some(other)) => one.entry.key.cmp(other.entry.key),
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
            };
            match (ours.next_if(|_| order.is_le()), theirs.next_if(|_| order.is_ge())) {
                (Some(member), None) => {
                    let stamp = our_stamp(&member);
                    if implies_removal && is_known_there(stamp) || stamp < other.floor {
                        merged.remove(member.name);
                    }
                }
                (rival, Some(member)) => {
                    let stamp = their_stamp(&member);
                    let wins = match rival {
                        Some(rival) => stamp > our_stamp(&rival),
                        None => stamp >= self.floor && !(implies_removal && is_known_here(stamp)),
                    };
                    if wins {
                        merged.put(member.name, member.value, stamp);
                    }
                }
                (None, None) => {}
            }
        }
    }
}
