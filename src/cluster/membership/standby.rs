//! Standby for members that are alive but can't do their part. Each node judges only itself, and gossips its
//! [`Impairment`]; only that it flaps is decided by its peers ([`crate::view_tracker`]). Every node computes from that
//! gossip which members are on standby, so all have the same view. A member on standby owns no slots, but serves its
//! clients and counts towards quorums. Pure.
use std::sync::Arc;
use std::time::Duration;

use super::snapshot::LiveMember;
use crate::mutant::{Rule, is_disabled};
use orbweb_members::view::View;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::time::Millis;

#[cfg(test)]
mod tests;

/// How long a node must have been well before owners send it replicas again.
const QUIET_MS: u64 = 5_000;
/// How long a node must have been well before it gets its slots back.
const PROBATION_MS: u64 = 15_000;
/// The probation doubles with each relapse, up to this value.
const PROBATION_MS_MAX: u64 = 480_000;
/// Trouble within this time after a return is a relapse.
const RELAPSE_WINDOW_MS: u64 = 600_000;

/// A disk is slow if its writes take at least this long, and this many times as long as those of most peers.
const SLOW_DISK_MS: u32 = 256;
const SLOW_DISK_FACTOR: u32 = 8;
/// Faster disks all report this latency, so that their gossip doesn't change.
const DISK_LATENCY_MS_MIN: u32 = 32;

/// Why a node should own no slots. The most urgent reason comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Impairment {
    /// It acknowledges only what is on its disk, and writes hang, fail or are far slower than on its peers.
    Disk,
    /// Its process stalls so often that it hardly serves.
    Stalls,
    /// It has dropped out of the view, and the delay of flap damping hasn't passed. No node gossips this about itself.
    Flaps,
    /// It is well again, and catches up while it waits for the end of its probation.
    Probation,
}

impl Impairment {
    const GOSSIPED: [Self; 3] = [Self::Disk, Self::Stalls, Self::Probation];

    /// The name in gossip, the status and the diagnostic log.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Disk => "disk",
            Self::Stalls => "stalls",
            Self::Flaps => "flaps",
            Self::Probation => "probation",
        }
    }

    /// The most urgent impairment of a member, if it has one.
    pub(super) fn of(member: &LiveMember, damped: &[Incarnation]) -> Option<Self> {
        let flaps = damped.contains(&member.id.incarnation).then_some(Self::Flaps);
        member.metadata.impairment.into_iter().chain(flaps).min()
    }

    /// Parses a gossiped value, which is empty for a healthy node. An unknown cause comes from a newer version, and
    /// still means that the node should own no slots.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let known = Self::GOSSIPED.into_iter().find(|it| it.as_str() == text);
        (!text.is_empty()).then(|| known.unwrap_or(Self::Stalls))
    }
}

/// How long a write to a node's disk takes, in milliseconds. It is rounded up to a power of two.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct DiskLatency(pub(super) u32);

impl DiskLatency {
    /// Rounds a measured time.
    pub fn of(duration: Duration) -> Self {
        let ms = u16::try_from(duration.as_millis()).unwrap_or(u16::MAX);
        Self(u32::from(ms).next_power_of_two().max(DISK_LATENCY_MS_MIN))
    }

    /// Whether this disk is slow beside those of the `peers`. If they are all slow, no slot would gain from a move.
    pub(super) fn is_slow(self, peers: &[Arc<LiveMember>]) -> bool {
        let storing = peers.iter().filter(|peer| peer.metadata.weight > 0);
        let mut others = Vec::from_iter(storing.filter_map(|peer| peer.metadata.disk_latency));
        others.sort_unstable();

        let median = others.get(others.len() / 2);
        self.0 >= SLOW_DISK_MS && median.is_some_and(|it| self.0 / SLOW_DISK_FACTOR >= it.0)
    }
}

/// Whether most `peers` have stalled lately. This node's own stalls then mean that the whole cluster is short of CPU, and
/// moving its slots would only add work.
pub(super) fn most_stall(peers: &[Arc<LiveMember>]) -> bool {
    let storing = || peers.iter().filter(|peer| peer.metadata.weight > 0);
    2 * storing().filter(|peer| peer.metadata.has_stalled).count() > storing().count()
}

/// The health of this node, which membership can't observe itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LocalHealth {
    /// Whether acknowledgements wait for a disk whose writes hang or fail.
    pub is_disk_blocked: bool,
    /// The latency of that disk, if acknowledgements wait for one.
    pub disk_latency: Option<DiskLatency>,
    /// Whether the node still lacks replicas of the slots that it will get back.
    pub is_catching_up: bool,
}

/// Decides when this node is impaired, and when it has recovered.
#[derive(Clone, Debug, Default)]
pub(super) struct ImpairmentTracker {
    /// The last trouble and its time, until the node has recovered.
    trouble: Option<(Impairment, Millis)>,
    probation_ms: u64,
    recovered_at: Option<Millis>,
}

impl ImpairmentTracker {
    /// Returns the impairment to gossip.
    pub(super) fn observe(
        &mut self,
        now: Millis,
        stalls_repeatedly: bool,
        health: LocalHealth,
    ) -> Option<Impairment> {
        let disk = health.is_disk_blocked.then_some(Impairment::Disk);
        if let Some(cause) = disk.or(stalls_repeatedly.then_some(Impairment::Stalls))
            && self.trouble.replace((cause, now)).is_none()
        {
            let is_relapse = self.recovered_at.is_some_and(|at| now.since(at) < RELAPSE_WINDOW_MS);
            let doubled = (2 * self.probation_ms).min(PROBATION_MS_MAX);
            self.probation_ms = if is_relapse { doubled } else { PROBATION_MS };
        }
        let (cause, at) = self.trouble?;
        let well_ms = now.since(at);
        if well_ms >= self.probation_ms && !health.is_catching_up
            || well_ms > 0 && is_disabled(Rule::StandbyProbation)
        {
            (self.trouble, self.recovered_at) = (None, Some(now));
            return None;
        }
        Some(if well_ms < QUIET_MS { cause } else { Impairment::Probation })
    }
}

/// The members of a view that go on standby: the impaired ones, but never more than there are healthy ones to take
/// their slots. So if all are overloaded, no slot moves.
pub(super) fn choose_standby(
    view: &View,
    members: &[Arc<LiveMember>],
    damped: &[Incarnation],
) -> Vec<Incarnation> {
    if is_disabled(Rule::Standby) {
        return Vec::new();
    }
    let in_view =
        members.iter().filter(|it| view.contains(it.id.incarnation) && it.metadata.weight > 0);
    let mut impaired: Vec<_> =
        in_view.filter_map(|member| Some((Impairment::of(member, damped)?, &member.id))).collect();
    impaired.sort_unstable();
    if !is_disabled(Rule::StandbyLimit) {
        impaired.truncate(view.storing_len() - impaired.len());
    }
    impaired.into_iter().map(|(_, id)| id.incarnation).collect()
}
