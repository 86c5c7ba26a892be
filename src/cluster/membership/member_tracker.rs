//! Builds membership snapshots from gossip and links. Pure: the gossip task passes in the inputs and the time.
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use super::Command;
use super::absent::AbsentMembers;
use super::config::{AddressLookup, MembershipConfig};
use super::confirmed_deaths::ConfirmedDeaths;
use super::fresh_gossip::{FreshGossip, Heartbeats};
use super::links::LinkReport;
use super::liveness::{Liveness, MemberObservation};
use super::metadata::MemberState;
use super::rejoin_barrier::RejoinBarrier;
use super::relay::relays;
use super::seeds::Seeds;
use super::snapshot::{LiveMember, Snapshot, member_digest, replication_factor};
use super::standby::{ImpairmentTracker, LocalHealth, choose_standby, most_stall};
use super::versions::VersionTracker;
use super::view_tracker::{Eligible, ViewTracker};
use crate::mutant::{Rule, is_disabled};
use orbweb_members::quorum::{Observation, Peer, Phase, Quorum, Verdict};
use orbweb_members::serving::DEGRADED_AFTER_MS;
use orbweb_members::stall::StallDetector;
use orbweb_members::view::{Candidate, NameHash, View};
use orbweb_protocol::headroom::Headroom;
use orbweb_protocol::identity::{ClusterId, DiskId, Identity};
use orbweb_protocol::ids::NodeId;
use orbweb_protocol::reachability::{DialTarget, ProbeResult};
use orbweb_protocol::time::Millis;

#[cfg(test)]
mod tests;

/// Maximum number of lost members (declared dead without having left) whose addresses are retried, so that a long
/// partition heals without seeds.
pub const LOST_MEMBERS_MAX: usize = 64;
/// In a cluster of up to this many nodes, each node gossips the full list of its links. That list is more reliable than
/// the list of missing links, because a newly discovered node has no links yet. In larger clusters, the full lists
/// would dominate the gossip traffic.
pub const FULL_LINK_LIST_NODES_MAX: usize = 100;
/// For this long after an input has changed, the tracker builds a snapshot at every tick. All its short timers have
/// expired by then.
const ACTIVE_PERIOD_MS: u64 = DEGRADED_AFTER_MS + 100;
/// The interval between snapshots after the active period. Each snapshot scans all members.
const IDLE_INTERVAL_MS: u64 = 500;
/// With more members than this, even changes wait for the next snapshot, so that one snapshot covers many of them.
/// Otherwise the nodes of a large cluster would be too busy with snapshots at startup to respond to each other.
const THROTTLE_THRESHOLD: usize = 20;
/// The delay added for each member above the threshold. The total is capped at half a gossip round.
const THROTTLE_MS_PER_MEMBER: u64 = 10;

/// The inputs for one snapshot.
#[derive(Clone, Copy, Debug)]
pub struct Inputs<'a> {
    /// The nodes that gossip reports as live. This node itself may be missing.
    pub observations: &'a [MemberObservation],
    /// Peers with a working link.
    pub linked: &'a [NodeId],
    /// The probe results since the last call, for members whose connection closed.
    pub probe_results: &'a [ProbeResult],
    /// The known addresses of the seeds.
    pub seeds: &'a Seeds,
    /// This node's lifecycle state.
    pub state: MemberState,
    /// Whether gossip is running.
    pub healthy: bool,
}

/// Tracks the members over time and builds snapshots.
#[derive(Debug)]
pub struct MemberTracker {
    me: Arc<LiveMember>,
    generation: u64,
    gossip_interval_ms: u64,
    stall_detector: StallDetector,
    fresh_gossip: FreshGossip,
    impairment: ImpairmentTracker,
    local_health: LocalHealth,
    liveness: Liveness,
    confirmed_deaths: ConfirmedDeaths,
    rejoin_barrier: RejoinBarrier,
    links: LinkReport,
    view_tracker: ViewTracker,
    versions: VersionTracker,
    quorum: Quorum,
    disk: Option<DiskId>,
    /// The layout that this node gossips.
    layout: Option<String>,
    absent: AbsentMembers,
    address_lookup: AddressLookup,
    /// When the last snapshot was built.
    last_snapshot_at: Millis,
    /// When an input or the snapshot last changed.
    last_change_at: Millis,
}

impl MemberTracker {
    /// Creates a tracker that knows only this node.
    pub fn new(config: &MembershipConfig) -> Self {
        let millis = |duration: std::time::Duration| duration.as_millis() as u64;
        let gossip_interval_ms = millis(config.detector.gossip_interval);
        let me = LiveMember {
            id: config.id.clone(),
            address: config.link_address,
            metadata: config.initial_metadata(MemberState::Joining),
        };
        Self {
            me: Arc::new(me),
            generation: config.generation,
            gossip_interval_ms,
            stall_detector: StallDetector::new(gossip_interval_ms),
            fresh_gossip: FreshGossip::default(),
            impairment: ImpairmentTracker::default(),
            local_health: LocalHealth::default(),
            liveness: Liveness::new(millis(config.detector.suspicion_timeout)),
            confirmed_deaths: ConfirmedDeaths::new(&config.detector),
            rejoin_barrier: RejoinBarrier::new(gossip_interval_ms),
            links: LinkReport::default(),
            view_tracker: ViewTracker::new(config.id.incarnation),
            versions: VersionTracker::new(config.protocol_min),
            layout: config.stored_layout(),
            quorum: config.quorum(),
            disk: config.stored_identity().disk,
            absent: AbsentMembers::new(config.stored_addresses(), &config.id.name),
            address_lookup: config.address_lookup.clone(),
            last_snapshot_at: Millis(0),
            last_change_at: Millis(0),
        }
    }

    /// This node, with the metadata that it gossips.
    pub fn me(&self) -> &LiveMember {
        &self.me
    }

    /// Records the state of this node's disk and replicas.
    pub fn set_local_health(&mut self, health: LocalHealth) {
        self.local_health = health;
    }

    /// Records all nodes that gossip knows, live or dead.
    pub fn record_gossiped(&mut self, mut nodes: Vec<MemberObservation>, now: Millis) {
        nodes.retain(|node| self.is_same_cluster(&node.member));
        self.versions.record_gossiped(&nodes, now);
    }

    /// Whether this node waits for gossip after a stall. It then needs [`Self::record_heartbeats`] at each tick.
    pub fn is_resuming(&self, now: Millis) -> bool {
        self.stall_detector.is_resuming(now)
    }

    /// Records the heartbeats of the live nodes. The next [`Inputs::observations`] must be at least as new.
    pub fn record_heartbeats(&mut self, now: Millis, heartbeats: Heartbeats) {
        self.observe_stalls(now);
        self.fresh_gossip.record(now, self.gossip_interval_ms, heartbeats);
    }

    /// Returns whether a tick was late recently.
    fn observe_stalls(&mut self, now: Millis) -> bool {
        let had_late_tick = self.stall_detector.observe(now);
        self.fresh_gossip.set_resumed_at(self.stall_detector.resumed_at());
        had_late_tick
    }

    /// Executes a command. `live` are the members of the last snapshot.
    pub fn execute(&mut self, command: Command, live: &[Arc<LiveMember>]) {
        match command {
            Command::AnnounceLayout(layout) => self.layout = Some(layout),
            Command::SetBootstrapExpect(nodes) => self.quorum.set_bootstrap_expect(nodes),
            Command::Saved(membership) => self.quorum.record_saved(membership),
            Command::Forget(name) => {
                self.absent.forget(|absent| *absent == name);
                self.quorum.forget(&name);
            }
            Command::Recover => {
                self.absent.forget(|_| true);
                self.quorum.recover(&peers(live));
            }
        }
    }

    /// Records that an input or the snapshot has changed.
    pub fn mark_changed(&mut self, now: Millis) {
        self.last_change_at = now;
    }

    /// Whether the next snapshot isn't due yet.
    pub fn is_throttled(&mut self, now: Millis) -> bool {
        self.observe_stalls(now);
        let idle_ms = now.since(self.last_change_at.max(self.stall_detector.outage_grace_until()));
        let extra_members = self.liveness.live().count().saturating_sub(THROTTLE_THRESHOLD) as u64;
        let throttle_ms = (extra_members * THROTTLE_MS_PER_MEMBER).min(self.gossip_interval_ms / 2);
        now.since(self.last_snapshot_at)
            < if idle_ms >= ACTIVE_PERIOD_MS {
                IDLE_INTERVAL_MS.max(throttle_ms)
            } else {
                throttle_ms
            }
    }

    /// Builds the current snapshot. This or [`MemberTracker::is_throttled`] must be called at least every [`orbweb_members::stall::TICK_MS`].
    pub fn observe(&mut self, now: Millis, inputs: Inputs<'_>) -> Snapshot {
        self.last_snapshot_at = now;
        let had_late_tick = self.observe_stalls(now);
        let stalled = had_late_tick && now < self.stall_detector.outage_grace_until();
        for result in inputs.probe_results {
            self.confirmed_deaths.handle_probe_result(now, had_late_tick, result)
        }
        self.confirmed_deaths.observe(now, inputs.linked);

        let members = self.members(now, inputs);
        if self.fresh_gossip.has_majority(&self.me.id.name, &members)
            && !is_disabled(Rule::ResumeOnGossip)
        {
            self.stall_detector.finish_resuming();
        }
        let is_stale = self.is_resuming(now) || !inputs.healthy;

        let lowest_version = self.versions.observe(&members, now);
        let eligible = self.eligible(now, &members);
        let damped = eligible.damped();

        let view =
            if is_disabled(Rule::ServeWhileDamped) { eligible.trusted } else { eligible.all };
        let standby = choose_standby(&view, &members, &damped);
        let view = view.with_standby(standby);

        let missing_seeds = self.missing_seeds(&view, &members, inputs.seeds);
        let observation = Observation {
            me: self.me.id.incarnation,
            stalled: is_stale,
            copies: replication_factor(&members),
            view: &view,
            live: &peers(&members),
            has_seeds: inputs.seeds.has_remote,
            missing_seeds: missing_seeds.len(),
        };
        let quorum = self.count_members(now, observation);
        self.absent.observe(now, &members, |name| quorum.counts(name));
        self.absent.limit_vacated(&inputs.seeds.addresses);
        let lost = self.lost_addresses();
        self.update_cluster_id(&members, &quorum);

        // A relay would bypass the handshake, which refuses a member that is too old.
        let mut relays = relays(&self.me.id, &members, inputs.linked);
        for member in members.iter().filter(|member| !self.versions.supports(member)) {
            relays.remove(&member.id.incarnation);
        }
        Snapshot {
            me: self.me.id.clone(),
            view,
            damped,
            lowest_version,
            quorum,
            identity: Identity { cluster: self.me.metadata.cluster, disk: self.disk },
            membership_to_save: self.quorum.to_save(),
            absent: self.absent.by_name.clone(),
            vacated: self.absent.vacated.clone(),
            missing_seeds,
            dial_targets: self.dial_targets(&members, inputs.seeds, &lost),
            relays,
            seeds: inputs.seeds.addresses.clone(),
            unresolved_seeds: inputs.seeds.unresolved.clone(),
            has_seeds: inputs.seeds.has_remote,
            has_link: !inputs.linked.is_empty(),
            dead: self.confirmed_deaths.dead(),
            stalled,
            is_stale,
            gossip_interval_ms: self.gossip_interval_ms,
            healthy: inputs.healthy,
            replaced_by: self.replaced_by(inputs.observations),
            members,
        }
    }

    /// Returns the members that may be in the view, and updates the list of distrusted nodes that this node gossips.
    fn eligible(&mut self, now: Millis, members: &[Arc<LiveMember>]) -> Eligible {
        let up = members.iter().filter(|member| member.metadata.state == MemberState::Up);
        let candidate = |m: &Arc<LiveMember>| Candidate {
            member: m.to_view_member(),
            links: m.metadata.links(),
            distrusted: m.metadata.distrusted.clone(),
        };
        let eligible = self.view_tracker.observe(now, up.map(candidate).collect());

        let distrusted = self.view_tracker.distrusted();
        if self.me.metadata.distrusted != distrusted {
            Arc::make_mut(&mut self.me).metadata.distrusted = distrusted;
        }
        eligible
    }

    fn count_members(&mut self, now: Millis, observation: Observation<'_>) -> Verdict {
        let verdict = self.quorum.observe(now, observation);
        let state = self.quorum.state();
        if self.me.metadata.quorum != state {
            Arc::make_mut(&mut self.me).metadata.quorum = state;
        }

        // The view tracker counts no members that are down, so it can't tell that the trusted ones are a minority.
        if !verdict.satisfies_partition() && verdict.members.are_agreed && !verdict.is_blocked {
            self.view_tracker.end_delays(now);
        }
        verdict
    }

    /// Adopts the oldest identity that a member has. If there is none, a node that serves creates one.
    fn update_cluster_id(&mut self, members: &[Arc<LiveMember>], verdict: &Verdict) {
        let new = || ClusterId::new(self.generation, self.me.id.incarnation.0 as u64);
        let oldest = members.iter().filter_map(|member| member.metadata.cluster).min();
        let cluster = oldest.or_else(|| verdict.serving.is_allowed().then(new));
        if self.me.metadata.cluster != cluster {
            Arc::make_mut(&mut self.me).metadata.cluster = cluster;
        }
    }

    /// Records that gossip restarts after being down for `outage_ms`. At first it reports no live nodes, although none
    /// has died.
    pub fn record_outage(&mut self, now: Millis, outage_ms: u64) {
        self.stall_detector.record_outage(now, outage_ms);
    }

    /// Updates the metadata that this node gossips about itself.
    fn update_own_metadata(&mut self, now: Millis, inputs: Inputs<'_>, others: &[Arc<LiveMember>]) {
        let linked = self.links.observe(now, inputs.linked);
        // This includes nodes that this node considers dead but gossip still reports as live: other nodes may reach
        // them.
        let seen = inputs.observations.iter().map(|observation| &observation.member).chain(others);
        let up = seen.filter(|member| {
            member.metadata.state == MemberState::Up
                && member.id.name != self.me.id.name
                && self.is_same_cluster(member)
        });
        let names: BTreeSet<NameHash> = up.map(|member| NameHash::of(&member.id.name)).collect();
        let unlinked: Vec<NameHash> =
            names.into_iter().filter(|name| linked.binary_search(name).is_err()).collect();
        let links = if others.len() >= FULL_LINK_LIST_NODES_MAX { vec![] } else { linked };
        let mut metadata = self.me.metadata.clone();
        (metadata.links, metadata.unlinked, metadata.state) = (links, Some(unlinked), inputs.state);
        metadata.layout.clone_from(&self.layout);
        metadata.disk_latency = self.local_health.disk_latency;
        metadata.has_stalled = self.stall_detector.has_stalled_lately(now);
        // A node that is joining or leaving gets no slots anyway.
        metadata.impairment = match inputs.state {
            MemberState::Up => {
                let stalls = self.stall_detector.stalls_repeatedly(now) && !most_stall(others);
                let mut health = self.local_health;

                // The latency of a write includes the stalls of the process.
                let disk_latency = health.disk_latency.filter(|_| !metadata.has_stalled);
                health.is_disk_blocked |= disk_latency.is_some_and(|it| it.is_slow(others));
                self.impairment.observe(now, stalls, health)
            }
            MemberState::Recovering | MemberState::Joining | MemberState::Leaving => None,
        };
        if metadata != self.me.metadata {
            Arc::make_mut(&mut self.me).metadata = metadata;
        }
    }

    /// The seeds that aren't in the view, if they count.
    fn missing_seeds(
        &self,
        view: &View,
        members: &[Arc<LiveMember>],
        seeds: &Seeds,
    ) -> Vec<String> {
        if !self.quorum.counts_seeds() {
            return Vec::new();
        }
        let in_view = members.iter().filter(|member| view.contains(member.id.incarnation));
        let advertised: BTreeSet<SocketAddr> = in_view.map(|member| member.address).collect();
        let is_present = |node| node == self.me.id.incarnation || view.contains(node);
        seeds.missing(self.me.address, |address| {
            advertised.contains(&address)
                || (self.address_lookup.0)(address).is_some_and(is_present)
        })
    }

    /// The live members of this cluster, sorted by name. This node's own entry doesn't come from gossip.
    fn members(&mut self, now: Millis, inputs: Inputs<'_>) -> Vec<Arc<LiveMember>> {
        let extra_suspicion_ms = self.stall_detector.extra_suspicion_ms(now);
        let time = match is_disabled(Rule::SuspectWhileRunning) {
            true => now,
            false => self.stall_detector.running_time(now),
        };
        self.liveness.observe(
            time,
            extra_suspicion_ms,
            inputs.observations,
            &self.confirmed_deaths,
        );

        let others = self
            .liveness
            .live()
            .filter(|m| m.id.name != self.me.id.name && self.is_same_cluster(m));
        let mut members: Vec<Arc<LiveMember>> = others.cloned().collect();
        self.update_own_metadata(now, inputs, &members);
        members.push(self.me.clone());
        self.rejoin_barrier.filter(now, &mut members, |member| {
            let absent = self.absent.by_name.get(&member.id.name);
            absent.is_some_and(|absent| {
                absent.is_dialed && absent.incarnation == Some(member.id.incarnation)
            })
        });
        members.sort_by(|left, right| left.id.cmp(&right.id));
        let digest = Some(member_digest(&members));
        if self.me.metadata.member_digest != digest {
            Arc::make_mut(&mut self.me).metadata.member_digest = digest;
        }

        members
    }

    /// Returns the live process that has this node's name and started later, if any.
    fn replaced_by(&self, observations: &[MemberObservation]) -> Option<Arc<LiveMember>> {
        let (id, generation) = (&self.me.id, self.generation);
        let replacement = observations.iter().find(|s| {
            let other_id = &s.member.id;
            other_id.name == id.name
                && other_id.incarnation != id.incarnation
                && s.generation > generation
        });
        replacement.map(|observation| observation.member.clone())
    }

    /// Whether a member belongs to this cluster. A member with a different number of slots doesn't, even if it has the
    /// same cluster name.
    pub fn is_same_cluster(&self, member: &LiveMember) -> bool {
        self.me.metadata.slots == member.metadata.slots
    }

    /// The addresses of the members that were lost last.
    fn lost_addresses(&self) -> Vec<SocketAddr> {
        let mut lost: Vec<_> =
            self.absent.by_name.values().filter(|absent| absent.is_dialed).collect();
        lost.sort_by_key(|absent| absent.since);
        lost.iter().rev().take(LOST_MEMBERS_MAX).map(|absent| absent.address).collect()
    }

    fn dial_targets(
        &self,
        members: &[Arc<LiveMember>],
        seeds: &Seeds,
        lost: &[SocketAddr],
    ) -> Vec<DialTarget> {
        let others = members.iter().filter(|member| member.id != self.me.id);
        let mut targets: Vec<DialTarget> =
            others.map(|m| DialTarget { address: m.address, id: Some(m.id.clone()) }).collect();
        for &address in seeds.addresses.iter().chain(lost) {
            if targets.iter().all(|target| target.address != address) {
                targets.push(DialTarget { address, id: None });
            }
        }
        targets
    }
}

fn peers(members: &[Arc<LiveMember>]) -> Vec<Peer<'_>> {
    let peers = members.iter().map(|member| Peer {
        id: &member.id,
        phase: match member.metadata.state {
            MemberState::Recovering => Phase::Recovering,
            MemberState::Joining if member.metadata.headroom == Headroom::DiskFailed => {
                Phase::Recovering
            }
            MemberState::Joining => Phase::Joining,
            MemberState::Up => Phase::Up,
            MemberState::Leaving => Phase::Leaving,
        },
        state: &member.metadata.quorum,
    });
    peers.collect()
}
