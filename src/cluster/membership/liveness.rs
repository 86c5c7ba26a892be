//! Decides which nodes are live, with one incarnation per name. A node that gossip drops stays live for the suspicion
//! timeout, unless it is confirmed dead.
use std::collections::BTreeMap;
use std::sync::Arc;

use super::confirmed_deaths::ConfirmedDeaths;
use super::snapshot::{LiveMember, MEMBERS_MAX};
use orbweb_protocol::ids::NodeName;
use orbweb_protocol::time::Millis;

/// A process that gossip reports as live.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberObservation {
    /// Larger for a later start under the same name.
    pub generation: u64,
    /// The process as a member.
    pub member: Arc<LiveMember>,
}

#[derive(Clone, Debug)]
struct TrackedMember {
    observation: MemberObservation,
    missing_since: Option<Millis>,
}

/// Tracks which nodes are live.
#[derive(Clone, Debug)]
pub struct Liveness {
    suspicion_timeout_ms: u64,
    members: BTreeMap<NodeName, TrackedMember>,
}

impl Liveness {
    /// Starts without live nodes. A node that gossip drops stays live for `suspicion_timeout_ms`.
    pub fn new(suspicion_timeout_ms: u64) -> Self {
        Self { suspicion_timeout_ms, members: BTreeMap::new() }
    }

    /// Takes the nodes that gossip reports as live. `extra_suspicion_ms` extends the suspicion timeout, because this
    /// process is slow itself. A confirmed death overrides gossip.
    pub fn observe(
        &mut self,
        now: Millis,
        extra_suspicion_ms: u64,
        observations: &[MemberObservation],
        deaths: &ConfirmedDeaths,
    ) {
        let is_dead =
            |observation: &MemberObservation| deaths.is_dead(observation.member.id.incarnation);
        let mut newest: BTreeMap<&NodeName, &MemberObservation> = BTreeMap::new();
        for observation in observations.iter().filter(|seen| !is_dead(seen)).take(MEMBERS_MAX) {
            let seen = newest.entry(&observation.member.id.name).or_insert(observation);
            if observation.generation > seen.generation {
                *seen = observation;
            }
        }
        for (&name, &observation) in &newest {
            self.record(name, observation);
        }
        self.members.retain(|name, tracked| {
            let seen = newest.get(name);
            if seen.is_some_and(|seen| seen.generation >= tracked.observation.generation) {
                tracked.missing_since = None;
                return true;
            }
            let since = *tracked.missing_since.get_or_insert(now);
            let silent =
                now.since(since) >= self.suspicion_timeout_ms.saturating_add(extra_suspicion_ms);
            !silent && !is_dead(&tracked.observation)
        });
    }

    /// Records an observation. An older incarnation never replaces a newer one that is still tracked.
    fn record(&mut self, name: &NodeName, observation: &MemberObservation) {
        match self.members.get_mut(name) {
            Some(tracked) if tracked.observation.generation <= observation.generation => {
                tracked.observation = observation.clone();
            }
            Some(_) => {}
            None => {
                let tracked =
                    TrackedMember { observation: observation.clone(), missing_since: None };
                self.members.insert(name.clone(), tracked);
            }
        }
    }

    /// The live members, in order of their names.
    pub fn live(&self) -> impl Iterator<Item = &Arc<LiveMember>> {
        self.members.values().map(|tracked| &tracked.observation.member)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::FailureDetector;
    use crate::fixtures::live_member;
    use orbweb_protocol::reachability::{PortStatus, ProbeResult};

    fn observation(name: &str, generation: u64) -> MemberObservation {
        let member = live_member(name, u128::from(generation));
        MemberObservation { generation, member: Arc::new(member) }
    }

    fn live(liveness: &Liveness) -> Vec<(String, u128)> {
        let id = |m: &Arc<LiveMember>| (m.id.name.to_string(), m.id.incarnation.0);
        liveness.live().map(id).collect()
    }

    /// Observes with no confirmed deaths.
    fn observe(
        liveness: &mut Liveness,
        now: Millis,
        stalled: bool,
        observations: &[MemberObservation],
    ) {
        liveness.observe(
            now,
            if stalled { 4_000 } else { 0 },
            observations,
            &ConfirmedDeaths::new(&FailureDetector::default()),
        )
    }

    fn only_a() -> Vec<(String, u128)> {
        vec![("a".to_owned(), 1)]
    }

    #[test]
    fn a_missing_node_is_dead_after_the_suspicion_timeout() {
        let mut liveness = Liveness::new(200);
        observe(&mut liveness, Millis(0), false, &[observation("a", 1), observation("b", 1)]);
        for now in [1_000, 1_199] {
            observe(&mut liveness, Millis(now), false, &[observation("a", 1)]);
            assert_eq!(live(&liveness).len(), 2);
        }
        observe(&mut liveness, Millis(1_200), false, &[observation("a", 1)]);
        assert_eq!(live(&liveness), only_a());
    }

    #[test]
    fn a_node_that_returns_within_the_suspicion_timeout_stays_live() {
        let mut liveness = Liveness::new(200);
        observe(&mut liveness, Millis(0), false, &[observation("a", 1)]);
        observe(&mut liveness, Millis(100), false, &[]);
        observe(&mut liveness, Millis(290), false, &[observation("a", 1)]);
        observe(&mut liveness, Millis(400), false, &[]);
        assert_eq!(live(&liveness), only_a(), "the suspicion timeout restarts");
    }

    #[test]
    fn a_node_that_keeps_stalling_declares_a_death_later() {
        let mut liveness = Liveness::new(200);
        observe(&mut liveness, Millis(0), true, &[observation("a", 1)]);
        observe(&mut liveness, Millis(1_000), true, &[]);
        observe(&mut liveness, Millis(5_199), true, &[]);
        assert_eq!(live(&liveness), only_a());
        observe(&mut liveness, Millis(5_200), true, &[]);
        assert_eq!(live(&liveness), []);
    }

    #[test]
    fn the_longer_suspicion_ends_with_the_stalls() {
        let mut liveness = Liveness::new(200);
        observe(&mut liveness, Millis(0), false, &[observation("a", 1)]);
        observe(&mut liveness, Millis(9_000), true, &[]);
        observe(&mut liveness, Millis(9_900), true, &[]);
        assert_eq!(live(&liveness), only_a());
        observe(&mut liveness, Millis(10_000), false, &[]);
        assert_eq!(live(&liveness), []);
    }

    #[test]
    fn the_newest_incarnation_of_a_name_counts() {
        let mut liveness = Liveness::new(200);
        observe(&mut liveness, Millis(0), false, &[observation("a", 1)]);
        observe(&mut liveness, Millis(10), false, &[observation("a", 2), observation("a", 1)]);
        assert_eq!(live(&liveness), [("a".to_owned(), 2)]);
        observe(&mut liveness, Millis(300), false, &[observation("a", 2)]);
        assert_eq!(live(&liveness), [("a".to_owned(), 2)]);
    }

    #[test]
    fn an_older_incarnation_counts_again_only_when_the_newer_is_dead() {
        let mut liveness = Liveness::new(200);
        observe(&mut liveness, Millis(0), false, &[observation("a", 2)]);
        observe(&mut liveness, Millis(10), false, &[observation("a", 1)]);
        assert_eq!(live(&liveness), [("a".to_owned(), 2)]);
        observe(&mut liveness, Millis(210), false, &[observation("a", 1)]);
        observe(&mut liveness, Millis(220), false, &[observation("a", 1)]);
        assert_eq!(live(&liveness), only_a());
    }

    #[test]
    fn a_confirmed_death_overrides_gossip_immediately() {
        let mut liveness = Liveness::new(200);
        let both = [observation("a", 1), observation("b", 2)];
        observe(&mut liveness, Millis(0), false, &both);
        let mut deaths = ConfirmedDeaths::new(&FailureDetector::default());
        let bob = live_member("b", 2).id;
        let result = ProbeResult { node: bob, port: PortStatus::Refused, link_responds: false };
        deaths.handle_probe_result(Millis(10), false, &result);
        liveness.observe(Millis(10), 0, &both, &deaths);
        assert_eq!(live(&liveness), only_a());

        let restarted = [observation("a", 1), observation("b", 2), observation("b", 3)];
        liveness.observe(Millis(110), 0, &restarted, &deaths);
        assert_eq!(live(&liveness).last(), Some(&("b".to_owned(), 3)));
    }
}
