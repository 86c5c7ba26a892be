//! Changes the membership. This is joint consensus, as in Raft, over gossip.
//!
//! Each node gossips the member sets that it remembers: the last committed one, and those proposed since. The nodes
//! that are *present*, in the view or leaving it, need a majority of each. A member of such a view proposes that view
//! as the next set. The set is committed when all present nodes have it, and a majority of each set has it on disk.
//! Earlier sets then no longer count, however many nodes still remember them.
//!
//! A node without a vote remembers the committed set that it has *witnessed*, and starts no cluster without a majority of
//! its names. Otherwise new nodes that are cut off while they join would form a second majority.
//!
//! The founders of a cluster get their votes by name. Once all have them on their disks, the membership is *established*:
//! from then on, a vote belongs to its disk, and a node is proposed only when it has one.
use std::collections::{BTreeMap, BTreeSet};

use super::{
    Count, Durability, MemberSet, Membership, NAMES_MAX, Names, Observation, Peer, Quorum,
    REMOVED_MAX, SETS_MAX, member_sets, with_state,
};
use crate::mutant::{Rule, is_disabled};
use crate::names::{contains, is_majority, sorted};
use crate::serving::{Decision, MemberSets, Side, WaitReason, check_quorum, decide};
use orbweb_primitives::ids::Incarnation;
use orbweb_primitives::time::Millis;

#[cfg(test)]
mod tests;

impl Quorum {
    /// Counts the `side` of the present nodes, and changes the membership if that has a quorum.
    pub(super) fn count(
        &mut self,
        now: Millis,
        observation: Observation<'_>,
        side: &Side,
    ) -> Count {
        // A leaving node that abstains can't consent to its removal.
        let is_removed = |peer: &Peer<'_>| peer.is_leaving() && peer.state.abstains;
        let (removed, live): (Vec<_>, Vec<_>) =
            observation.live.iter().copied().partition(is_removed);
        let removed = sorted(removed.iter().map(Peer::name));
        self.membership.sets = without(&self.membership.sets, &removed).collect();
        self.witness(observation.live);

        let present: Vec<_> =
            live.iter().copied().filter(|peer| observation.is_present(peer)).collect();
        let merged = merge(&present, &self.membership, &removed);
        let members = self.counted_sets(&merged);
        let (decision, has_quorum) = match fits(&merged.sets) {
            true => (
                decide(&members, side, self.policy, observation.copies),
                check_quorum(&members, side, self.policy).is_ok(),
            ),
            false => (Decision::Wait(WaitReason::NoMajority), false),
        };

        // A node gets a vote only on the side of the majority. In a minority, it would complete a second one.
        let me = observation.me;
        if !has_quorum {
            self.unchanged = None;
        } else if !observation.stalled && present.iter().any(|peer| peer.id.incarnation == me) {
            self.membership = merged;
            if observation.view.contains(me) {
                self.change(now, me, &with_state(&present, me, &self.state()));
            }
        }
        if self.membership.is_agreed() {
            self.witnessed.clear();
        }

        Count {
            members: self.counted_sets(&merge(&present, &self.membership, &removed)),
            decision,
            has_quorum,
            live_members: self.counted_sets(&merge(&live, &self.membership, &removed)),
        }
    }

    /// Records the committed set of the live voters. If there are none, adopts what another node has witnessed.
    fn witness(&mut self, live: &[Peer<'_>]) {
        let staying =
            live.iter().filter(|peer| !peer.is_leaving()).map(|peer| &peer.state.membership);
        let latest = staying.clone().filter(|it| it.is_agreed()).max_by_key(|it| it.committed);
        if let Some(set) = latest.and_then(|membership| membership.sets.first()) {
            self.witnessed.clone_from(&set.names);
        } else if self.witnessed.is_empty() && !is_disabled(Rule::AdoptWitnessed) {
            self.witnessed = sorted(staying.flat_map(|it| &it.witnessed).copied());
        }

        // A leaving member stops serving. If all do, only an operator could end a wait for them.
        let leaving = sorted(live.iter().filter(|peer| peer.is_leaving()).map(Peer::name));
        self.witnessed.retain(|name| !contains(&leaving, name));
    }

    /// The sets of which a side needs a majority.
    fn counted_sets(&self, membership: &Membership) -> MemberSets {
        let mut counted = member_sets(membership);
        if !counted.are_agreed && !self.witnessed.is_empty() && !is_disabled(Rule::CountWitnessed) {
            counted.sets.insert(self.witnessed.clone());
        }
        counted
    }

    /// Takes the next step towards a membership that equals the view: commits the latest set, or proposes another.
    fn change(&mut self, now: Millis, me: Incarnation, present: &[Peer<'_>]) {
        let staying = || present.iter().filter(|peer| !peer.is_leaving());
        let latest = match self.membership.sets.last() {
            Some(latest) if self.membership.is_agreed() => latest.clone(),
            _ => {
                let names = sorted(staying().map(Peer::name));
                self.membership = Membership::of(MemberSet { version: 1, names });
                return;
            }
        };
        let establishes = !latest.is_established() && staying().all(has_stored_vote);
        let staying = sorted(staying().filter(|it| may_be_member(it, &latest)).map(Peer::name));
        let is_stable = self.is_stable(now, &staying, &latest);
        let seen = all_names(present);
        self.forgotten.retain(|name| contains(&latest.names, name) && !contains(&seen, name));

        // Of two proposals with one version, neither is committed: two sides could each count by its own.
        let sets = &self.membership.sets;
        let is_only_latest = sets.iter().filter(|set| set.version == latest.version).count() == 1;
        let is_pending = is_only_latest && self.membership.committed < latest.version;
        if is_pending && is_accepted(&latest, sets, present) {
            return self.commit(latest);
        }

        let have_disks = present.iter().all(|it| it.state.durability != Durability::Memory);
        if have_disks && self.leavers.may_be_full_stop(now) {
            return;
        }

        let names = match have_disks {
            true => self.with_retained(&latest.names, staying, present),
            false => staying,
        };
        if names == latest.names && is_only_latest && !establishes {
            self.former_name.take_if(|_| sets.len() == 1);
            return;
        }

        // While many nodes join, each member sees them in another order. If all proposed each of their views, the sets
        // wouldn't fit. So one member does, and waits for each commit.
        let voters = present.iter().filter(|peer| !peer.is_leaving() && peer.state.remembers());
        let is_proposer =
            voters.map(|peer| peer.id).min().is_some_and(|first| first.incarnation == me);
        let keeps_missing =
            latest.names.iter().all(|name| contains(&seen, name) || contains(&names, name));
        let replaces_missing =
            names.len() >= latest.names.len() && !is_disabled(Rule::ReplaceMissingVoters);
        let has_leaver =
            present.iter().any(|peer| peer.is_leaving() && contains(&latest.names, &peer.name()));
        let is_due = is_proposer && !is_pending && (keeps_missing || replaces_missing)
            || has_leaver
            || !self.forgotten.is_empty()
            || is_stable;

        let mut sets = sets.clone();
        sets.insert(latest.next(names, establishes));
        if is_due && fits(&sets) && sets.last().is_some_and(|it| !it.names.is_empty()) {
            self.membership.sets = sets;
        }
    }

    fn commit(&mut self, latest: MemberSet) {
        let earlier = self.membership.sets.iter().flat_map(|set| &set.names).copied();
        let mut removed = sorted(earlier.filter(|name| !contains(&latest.names, name)));
        removed.truncate(REMOVED_MAX);
        self.membership = Membership { removed, ..Membership::of(latest) };
    }

    /// The set that should follow `latest`. In a set of an even size, the loss of one half may be the loss of the casting
    /// vote. So such a set also gets a node that is leaving or has gone: it counts at once if it returns with its disk.
    fn with_retained(&self, latest: &Names, mut staying: Names, present: &[Peer<'_>]) -> Names {
        if !staying.len().is_multiple_of(2) || is_disabled(Rule::RetainMembers) {
            return staying;
        }

        // A leaving node is the most likely to return.
        let leaving = present.iter().filter(|it| it.is_leaving() && it.state.remembers());
        let leaving = leaving.map(Peer::name).min();
        let seen = all_names(present);
        let removed = &self.membership.removed;
        let candidates = if staying.len() < latest.len() {
            latest
        } else if removed.iter().any(|it| contains(&staying, it)) {
            // One commit removed these members, and one of them has returned. So the others may return, too.
            removed
        } else {
            &Names::new()
        };

        let gone =
            candidates.iter().find(|it| !contains(&seen, it) && !self.forgotten.contains(it));
        staying.extend(leaving.or(gone.copied()));
        sorted(staying.into_iter())
    }
}

/// A membership of the live nodes that replaces all others.
pub(super) fn recovered(own: &Membership, live: &[Peer<'_>]) -> Membership {
    let known = live.iter().map(|peer| &peer.state.membership).chain([own]);
    let latest = known.flat_map(|membership| &membership.sets).map(|set| set.version).max();
    Membership::of(MemberSet::recovered(latest.unwrap_or(0), sorted(live.iter().map(Peer::name))))
}

fn has_stored_vote(peer: &Peer<'_>) -> bool {
    peer.state.remembers() && peer.state.durability == Durability::Saved
}

/// A new member without a vote could leave the others without a majority, and only a majority could give it one.
fn may_be_member(peer: &Peer<'_>, latest: &MemberSet) -> bool {
    !latest.is_established()
        || !peer.state.keeps_votes()
        || has_stored_vote(peer)
        || contains(&latest.names, &peer.name())
        || is_disabled(Rule::VoteBeforeMember)
}

/// Merges the memberships of these nodes with this node's own.
fn merge(peers: &[Peer<'_>], own: &Membership, excluded: &Names) -> Membership {
    let gossiped = || peers.iter().map(|peer| &peer.state.membership);
    let remembered = || gossiped().chain([own]).filter(|it| !it.sets.is_empty());
    let Some((committed, removed)) = remembered().map(|it| (it.committed, &it.removed)).max()
    else {
        return Membership::default();
    };

    // Every proposal since the last commit counts: another side may have committed any of them.
    let current: BTreeSet<&MemberSet> =
        remembered().flat_map(|it| &it.sets).filter(|set| set.version >= committed).collect();

    // Nodes with different views answer each other's proposals for as long as that lasts. Only the last version of
    // equal sets is kept: it counts for longer than the others, which would soon exceed `SETS_MAX`.
    let versions: BTreeMap<Names, u64> =
        without(current, excluded).map(|set| (set.names, set.version)).collect();
    let sets = versions.into_iter().map(|(names, version)| MemberSet { version, names }).collect();
    Membership { committed, sets, removed: removed.clone(), ..Membership::default() }
}

/// Whether `latest` may replace all other sets.
fn is_accepted(latest: &MemberSet, sets: &BTreeSet<MemberSet>, present: &[Peer<'_>]) -> bool {
    // A voter that doesn't know the set could give the removed members a majority of an earlier one.
    let voters = || present.iter().filter(|peer| peer.state.remembers());
    let is_known = voters().all(|peer| peer.state.membership.sets.contains(latest));

    // So could one that forgets it in a restart. A majority is enough, so that a failed disk doesn't block the change.
    let has_stored = |peer: &&Peer<'_>| {
        peer.state.durability != Durability::Unsaved || is_disabled(Rule::StoreMembership)
    };
    let stored = sorted(voters().filter(has_stored).map(Peer::name));
    let is_stored = voters().all(|peer| has_stored(&peer))
        || sets.iter().all(|set| is_majority(&stored, &set.names));

    is_known && is_stored || is_disabled(Rule::JointMajority)
}

fn fits(sets: &BTreeSet<MemberSet>) -> bool {
    sets.len() <= SETS_MAX && sets.iter().map(|set| set.names.len()).sum::<usize>() <= NAMES_MAX
}

/// These sets without the `removed` names, except those that become empty.
fn without<'a>(
    sets: impl IntoIterator<Item = &'a MemberSet>,
    removed: &Names,
) -> impl Iterator<Item = MemberSet> {
    let shrink = |set: &MemberSet| MemberSet {
        version: set.version,
        names: set.names.iter().copied().filter(|it| !contains(removed, it)).collect(),
    };
    sets.into_iter().map(shrink).filter(|set| !set.names.is_empty())
}

/// The current and former names of these nodes.
fn all_names(peers: &[Peer<'_>]) -> Names {
    sorted(peers.iter().flat_map(|peer| [Some(peer.name()), peer.state.former_name]).flatten())
}
