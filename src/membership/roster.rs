//! The roster: makes a snapshot from gossip and links. Pure: the gossip task calls it with its
//! inputs and the time.
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use super::config::MembershipConfig;
use super::facts::MemberState;
use super::links::LinkReport;
use super::liveness::{Liveness, Sighting};
use super::relay::relays;
use super::reunion::Reunion;
use super::seeds::{AnsweredAt, Seeds};
use super::snapshot::{LiveMember, Snapshot, census};
use super::stall::StallGuard;
use super::verdicts::Verdicts;
use super::view_tracker::ViewTracker;
use crate::config::Partition;
use crate::ownership::quorum::{Quorum, QuorumSight};
use crate::ownership::view::{Candidate, NameHash, View};
use crate::protocol::contact::{Finding, Target};
use crate::protocol::ids::{Incarnation, NodeId};
use crate::protocol::time::Millis;

#[cfg(test)]
mod tests;

/// Maximum number of lost members whose addresses are tried again, so that a long partition heals
/// without seeds.
pub const LOST_MAX: usize = 64;
/// In a cluster of up to so many nodes, all gossip the list of their links. It is the surer one, because a node that has
/// just been found is linked with nobody yet. In larger clusters, these lists would be most of what is gossiped.
pub const LISTED_MAX: usize = 100;
/// How long they are tried again.
pub const LOST_FOR_MS: u64 = 3_600_000;
/// For this long after its inputs have changed, the roster wants to make a snapshot at each tick. All its short waits are
/// over by then.
const ALERT_MS: u64 = 2_500;
/// After that, this is the pause between two snapshots. Each one looks at all members.
const REST_MS: u64 = 500;
/// With more members than this, even news waits for the next snapshot, so that one serves for much of it. Otherwise the
/// nodes of a large cluster that starts would be too busy with snapshots to answer each other.
const PACED_FROM: usize = 20;
/// How long it waits for each further member, but half a round of gossip at most.
const PACE_MS_EACH: u64 = 10;

/// The inputs that the gossip task has at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Inputs<'a> {
    /// The nodes that gossip calls live; this node itself may be missing.
    pub sightings: &'a [Sighting],
    /// Peers with a working link.
    pub linked: &'a [NodeId],
    /// The findings since the last call, about members whose connection ended.
    pub findings: &'a [Finding],
    /// The known addresses of the seeds.
    pub seeds: &'a Seeds,
    /// The stage of this node's life.
    pub state: MemberState,
    /// Whether gossip runs.
    pub healthy: bool,
}

/// The process that was lost at an address, and when.
#[derive(Clone, Copy, Debug)]
struct LostMember {
    node: Incarnation,
    at: Millis,
}

/// Remembers what the next snapshot needs of the past.
#[derive(Debug)]
pub struct Roster {
    me: Arc<LiveMember>,
    generation: u64,
    round_ms: u64,
    stall: StallGuard,
    liveness: Liveness,
    verdicts: Verdicts,
    reunion: Reunion,
    links: LinkReport,
    tracker: ViewTracker,
    /// Only if `partition` is `majority`.
    quorum: Option<Quorum>,
    answered_at: AnsweredAt,
    lost: BTreeMap<SocketAddr, LostMember>,
    /// When the last snapshot was made.
    observed: Millis,
    /// When an input or the snapshot has changed last.
    stirred: Millis,
}

impl Roster {
    /// A roster that holds this node alone.
    pub fn new(config: &MembershipConfig) -> Self {
        let millis = |duration: std::time::Duration| duration.as_millis() as u64;
        let round_ms = millis(config.detector.gossip_interval);
        let me = LiveMember {
            id: config.id.clone(),
            address: config.link_address,
            facts: config.facts(MemberState::Joining),
        };
        Self {
            me: Arc::new(me),
            generation: config.generation,
            round_ms,
            stall: StallGuard::new(round_ms),
            liveness: Liveness::new(millis(config.detector.hold)),
            verdicts: Verdicts::new(&config.detector),
            reunion: Reunion::new(round_ms),
            links: LinkReport::default(),
            tracker: ViewTracker::new(config.id.incarnation),
            quorum: (config.partition == Partition::Majority).then(Quorum::default),
            answered_at: config.answered_at.clone(),
            lost: BTreeMap::new(),
            observed: Millis(0),
            stirred: Millis(0),
        }
    }

    /// This node, with the facts that it gossips.
    pub fn me(&self) -> &LiveMember {
        &self.me
    }

    /// Notes that an input or the snapshot has changed.
    pub fn stir(&mut self, now: Millis) {
        self.stirred = now;
    }

    /// Whether the next snapshot isn't due yet.
    pub fn rests(&mut self, now: Millis) -> bool {
        self.stall.observe(now);
        let quiet_ms = now.since(self.stirred.max(self.stall.deaf_until()));
        let further = self.liveness.live().count().saturating_sub(PACED_FROM) as u64;
        let pace_ms = (further * PACE_MS_EACH).min(self.round_ms / 2);
        now.since(self.observed) < if quiet_ms >= ALERT_MS { REST_MS.max(pace_ms) } else { pace_ms }
    }

    /// Makes the snapshot of this moment. This or [`Roster::rests`] must be called at least every
    /// [`super::stall::TICK_MS`].
    pub fn observe(&mut self, now: Millis, inputs: Inputs<'_>) -> Snapshot {
        self.observed = now;
        let was_late = self.stall.observe(now);
        let stalled = was_late && now < self.stall.deaf_until();
        inputs.findings.iter().for_each(|finding| self.verdicts.hear(now, was_late, finding));
        self.verdicts.observe(now, inputs.linked);
        let members = self.members(now, stalled, inputs);
        let up = members.iter().filter(|member| member.facts.state == MemberState::Up);
        let candidate = |m: &Arc<LiveMember>| Candidate {
            member: m.member(),
            links: m.facts.links(),
            awaits: m.facts.awaits.clone(),
        };
        let candidates = up.map(candidate).collect();
        let view = self.tracker.observe(now, candidates);
        let awaits = self.tracker.awaits();
        if self.me.facts.awaits != awaits {
            Arc::make_mut(&mut self.me).facts.awaits = awaits;
        }
        let missing_seeds = self.missing_seeds(&view, &members, inputs.seeds);
        let majority = self.has_majority(now, stalled, &view, &members, missing_seeds.len());
        Snapshot {
            me: self.me.id.clone(),
            view,
            majority,
            memberships: self.quorum.as_ref().map(|quorum| quorum.stable().clone()),
            missing_seeds,
            targets: self.targets(&members, inputs.seeds),
            relays: relays(&self.me.id, &members, inputs.linked),
            seeds: inputs.seeds.addresses.clone(),
            unanswered: inputs.seeds.unanswered.clone(),
            seeded: inputs.seeds.foreign,
            linked: !inputs.linked.is_empty(),
            dead: self.verdicts.dead(),
            stalled,
            round_ms: self.round_ms,
            healthy: inputs.healthy,
            replaced_by: self.replaced_by(inputs.sightings),
            members,
        }
    }

    /// Notes that gossip starts again after `deaf_ms` without it: at first it knows no live node,
    /// but none has died.
    pub fn doubt(&mut self, now: Millis, deaf_ms: u64) {
        self.stall.doubt(now, deaf_ms);
    }

    /// Brings up to date what this node gossips of itself.
    fn describe_me(&mut self, now: Millis, inputs: Inputs<'_>, others: &[Arc<LiveMember>]) {
        let linked = self.links.observe(now, inputs.linked);
        // Those that this node takes for dead are among them, if gossip still calls them live: others may reach them.
        let seen = inputs.sightings.iter().map(|sighting| &sighting.member).chain(others);
        let up = seen.filter(|member| {
            member.facts.state == MemberState::Up
                && member.id.name != self.me.id.name
                && self.is_kin(member)
        });
        let names: BTreeSet<NameHash> = up.map(|member| NameHash::of(&member.id.name)).collect();
        let unlinked: Vec<NameHash> =
            names.into_iter().filter(|name| linked.binary_search(name).is_err()).collect();
        // As long as an earlier version is there, all go by the lists that it knows. Otherwise it would have another view.
        let all_read = others.iter().all(|member| member.facts.unlinked.is_some());
        let links = if all_read && others.len() >= LISTED_MAX { vec![] } else { linked };
        let mut facts = self.me.facts.clone();
        (facts.links, facts.unlinked, facts.state) = (links, Some(unlinked), inputs.state);
        if facts != self.me.facts {
            Arc::make_mut(&mut self.me).facts = facts;
        }
    }

    /// The seeds that aren't in the view, if `partition` counts them.
    fn missing_seeds(
        &self,
        view: &View,
        members: &[Arc<LiveMember>],
        seeds: &Seeds,
    ) -> Vec<String> {
        if self.quorum.is_none() {
            return Vec::new();
        }
        let in_view = members.iter().filter(|member| view.contains(member.id.incarnation));
        let advertised: BTreeSet<SocketAddr> = in_view.map(|member| member.address).collect();
        let is_present = |node| node == self.me.id.incarnation || view.contains(node);
        seeds.missing(self.me.address, |address| {
            advertised.contains(&address) || (self.answered_at.0)(address).is_some_and(is_present)
        })
    }

    /// Whether `partition` lets this node serve with this view.
    fn has_majority(
        &mut self,
        now: Millis,
        stalled: bool,
        view: &View,
        members: &[Arc<LiveMember>],
        missing_seeds: usize,
    ) -> bool {
        let Some(quorum) = &mut self.quorum else { return true };
        let leaving = members.iter().filter(|member| member.facts.state == MemberState::Leaving);
        let leaving: Vec<_> = leaving.map(|member| member.id.name.clone()).collect();
        let gossiped: Vec<_> =
            members.iter().map(|member| (member.id.incarnation, &member.facts.stable)).collect();
        let me = self.me.id.incarnation;
        let sight = QuorumSight {
            me,
            stalled,
            view,
            leaving: &leaving,
            missing_seeds,
            gossiped: &gossiped,
        };
        let majority = quorum.observe(now, sight);
        if self.me.facts.stable != *quorum.stable() {
            Arc::make_mut(&mut self.me).facts.stable = quorum.stable().clone();
        }
        majority
    }

    /// The live members of this cluster, by name. The entry of this node doesn't come from gossip.
    fn members(&mut self, now: Millis, stalled: bool, inputs: Inputs<'_>) -> Vec<Arc<LiveMember>> {
        for dead in self.liveness.observe(now, stalled, inputs.sightings, &self.verdicts) {
            if dead.facts.state != MemberState::Leaving {
                self.lost.insert(dead.address, LostMember { node: dead.id.incarnation, at: now });
            }
        }
        let others =
            self.liveness.live().filter(|m| m.id.name != self.me.id.name && self.is_kin(m));
        let mut members: Vec<Arc<LiveMember>> = others.cloned().collect();
        self.describe_me(now, inputs, &members);
        members.push(self.me.clone());
        self.reunion.hold_back(now, &mut members, |member| {
            self.lost.get(&member.address).is_some_and(|lost| lost.node == member.id.incarnation)
        });
        members.sort_by(|one, other| one.id.cmp(&other.id));
        let census = Some(census(&members));
        if self.me.facts.census != census {
            Arc::make_mut(&mut self.me).facts.census = census;
        }
        self.forget_lost(now, &members);
        members
    }

    fn replaced_by(&self, sightings: &[Sighting]) -> Option<Arc<LiveMember>> {
        let (id, generation) = (&self.me.id, self.generation);
        let later = sightings.iter().find(|s| {
            let its = &s.member.id;
            its.name == id.name && its.incarnation != id.incarnation && s.generation > generation
        });
        later.map(|sighting| sighting.member.clone())
    }

    /// Whether a member belongs to this cluster. If it has another number of slots, it doesn't, even if it
    /// names the same cluster.
    pub fn is_kin(&self, member: &LiveMember) -> bool {
        self.me.facts.slots == member.facts.slots
    }

    fn forget_lost(&mut self, now: Millis, members: &[Arc<LiveMember>]) {
        if !self.lost.is_empty() {
            let there: BTreeSet<SocketAddr> = members.iter().map(|member| member.address).collect();
            self.lost.retain(|address, lost| {
                now.since(lost.at) < LOST_FOR_MS && !there.contains(address)
            });
        }
        while self.lost.len() > LOST_MAX {
            let oldest =
                self.lost.iter().min_by_key(|(_, lost)| lost.at).map(|(address, _)| *address);
            self.lost.remove(&oldest.unwrap_or(self.me.address));
        }
    }

    fn targets(&self, members: &[Arc<LiveMember>], seeds: &Seeds) -> Vec<Target> {
        let others = members.iter().filter(|member| member.id != self.me.id);
        let mut targets: Vec<Target> =
            others.map(|m| Target { address: m.address, id: Some(m.id.clone()) }).collect();
        for &address in seeds.addresses.iter().chain(self.lost.keys()) {
            if targets.iter().all(|target| target.address != address) {
                targets.push(Target { address, id: None });
            }
        }
        targets
    }
}
