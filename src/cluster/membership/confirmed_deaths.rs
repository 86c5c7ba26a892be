//! Confirms that a member's process is dead. It does no I/O; the member tracker calls it. When a connection to a member
//! closes, this node probes the member's port. The member is dead if no process or a different one listens there *and*
//! its link is silent. Gossip reports a dead node as live for a while; the confirmation overrides that. A new link to
//! the member, or a probe in which it authenticates, revokes the confirmation.
use std::collections::BTreeMap;

use super::config::FailureDetector;
use super::snapshot::MEMBERS_MAX;
use orbweb_protocol::ids::{Incarnation, NodeId};
use orbweb_protocol::reachability::{PortStatus, ProbeResult};
use orbweb_protocol::time::Millis;

/// The minimum TTL of a confirmation.
pub const TTL_MS_MIN: u64 = 5_000;

/// The nodes that are currently confirmed dead.
#[derive(Clone, Debug)]
pub struct ConfirmedDeaths {
    ttl_ms: u64,
    dead: BTreeMap<Incarnation, ConfirmedDeath>,
}

#[derive(Clone, Debug)]
struct ConfirmedDeath {
    node: NodeId,
    confirmed_at: Millis,
    /// Whether its link has been seen down since the confirmation. A link that works after that is a new one.
    link_was_down: bool,
}

impl ConfirmedDeaths {
    /// Creates an empty set. The TTL of a confirmation is twice the time that the slowest node needs to detect a death
    /// through gossip.
    pub fn new(detector: &FailureDetector) -> Self {
        let detection_time = detector.gossip_interval.mul_f64(detector.phi_threshold.max(1.0))
            + detector.suspicion_timeout;
        let ttl_ms = (2 * detection_time).as_millis() as u64;
        Self { ttl_ms: ttl_ms.max(TTL_MS_MIN), dead: BTreeMap::new() }
    }

    /// Handles a probe result. A `stalled` process confirms no death, because it may have missed the response.
    pub fn handle_probe_result(&mut self, now: Millis, stalled: bool, result: &ProbeResult) {
        let node = &result.node;
        if result.port == PortStatus::Opened(node.incarnation) {
            self.dead.remove(&node.incarnation);
        } else if confirms_death(result) && !stalled {
            let confirmation =
                ConfirmedDeath { node: node.clone(), confirmed_at: now, link_was_down: false };
            self.dead.entry(node.incarnation).or_insert(confirmation);
            self.evict_oldest();
        }
    }

    /// Takes the peers that currently have a working link. Revokes the confirmations of those with a new link, and
    /// drops expired ones.
    pub fn observe(&mut self, now: Millis, linked: &[NodeId]) {
        let ttl_ms = self.ttl_ms;
        self.dead.retain(|_, confirmation| {
            let is_linked = linked.contains(&confirmation.node);
            let has_new_link = is_linked && confirmation.link_was_down;
            confirmation.link_was_down |= !is_linked;
            !has_new_link && now.since(confirmation.confirmed_at) < ttl_ms
        });
    }

    /// Whether this incarnation is confirmed dead.
    pub fn is_dead(&self, node: Incarnation) -> bool {
        self.dead.contains_key(&node)
    }

    /// The nodes that are confirmed dead.
    pub fn dead(&self) -> Vec<NodeId> {
        self.dead.values().map(|confirmation| confirmation.node.clone()).collect()
    }

    fn evict_oldest(&mut self) {
        while self.dead.len() > MEMBERS_MAX {
            let oldest = self.dead.iter().min_by_key(|(_, confirmation)| confirmation.confirmed_at);
            let Some((&oldest, _)) = oldest else { return };
            self.dead.remove(&oldest);
        }
    }
}

/// Whether the peer's process is gone.
fn confirms_death(result: &ProbeResult) -> bool {
    let gone = match result.port {
        PortStatus::Refused => true,
        PortStatus::Opened(incarnation) => incarnation != result.node.incarnation,
        PortStatus::Unclear => false,
    };
    gone && !result.link_responds
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::live_member;

    fn no_deaths() -> ConfirmedDeaths {
        ConfirmedDeaths::new(&FailureDetector::default())
    }

    fn bob() -> NodeId {
        live_member("bob", 7).id
    }

    fn probe_of_bob(port: PortStatus) -> ProbeResult {
        ProbeResult { node: bob(), port, link_responds: false }
    }

    /// Bob is confirmed dead, and his broken link is still listed.
    fn with_bob_dead() -> ConfirmedDeaths {
        let mut deaths = no_deaths();
        deaths.handle_probe_result(Millis(0), false, &probe_of_bob(PortStatus::Refused));
        deaths.observe(Millis(0), &[bob()]);
        assert_eq!(deaths.dead(), [bob()]);
        deaths
    }

    #[test]
    fn a_refused_connection_and_a_silent_link_confirm_a_death() {
        assert!(with_bob_dead().is_dead(bob().incarnation));
    }

    #[test]
    fn another_process_at_the_address_confirms_the_death_of_the_first() {
        let mut deaths = no_deaths();
        deaths.handle_probe_result(
            Millis(0),
            false,
            &probe_of_bob(PortStatus::Opened(Incarnation(8))),
        );
        assert!(deaths.is_dead(Incarnation(7)) && !deaths.is_dead(Incarnation(8)));
    }

    #[test]
    fn a_responsive_link_overrides_a_refused_connection() {
        for port in [PortStatus::Refused, PortStatus::Opened(Incarnation(8))] {
            let mut deaths = no_deaths();
            deaths.handle_probe_result(
                Millis(0),
                false,
                &ProbeResult { link_responds: true, ..probe_of_bob(port) },
            );
            assert_eq!(deaths.dead(), []);
        }
    }

    #[test]
    fn the_same_process_or_an_unknown_status_confirms_no_death() {
        for port in [PortStatus::Opened(Incarnation(7)), PortStatus::Unclear] {
            let mut deaths = no_deaths();
            deaths.handle_probe_result(Millis(0), false, &probe_of_bob(port));
            assert_eq!(deaths.dead(), []);
        }
    }

    #[test]
    fn a_stalled_process_confirms_no_death_but_accepts_a_successful_probe() {
        let mut deaths = no_deaths();
        deaths.handle_probe_result(Millis(0), true, &probe_of_bob(PortStatus::Refused));
        assert_eq!(deaths.dead(), []);
        let mut deaths = with_bob_dead();
        deaths.handle_probe_result(
            Millis(0),
            true,
            &probe_of_bob(PortStatus::Opened(Incarnation(7))),
        );
        assert_eq!(deaths.dead(), []);
    }

    #[test]
    fn a_confirmation_outlasts_the_gossip_detection_time_and_then_expires() {
        let mut deaths = with_bob_dead();
        deaths.observe(Millis(TTL_MS_MIN - 1), &[]);
        assert_eq!(deaths.dead(), [bob()]);
        deaths.observe(Millis(TTL_MS_MIN), &[]);
        assert_eq!(deaths.dead(), []);

        let seconds = std::time::Duration::from_secs;
        let slow = FailureDetector {
            gossip_interval: seconds(5),
            suspicion_timeout: seconds(1),
            ..Default::default()
        };
        assert_eq!(ConfirmedDeaths::new(&slow).ttl_ms, 2 * (8 * 5_000 + 1_000));
    }

    #[test]
    fn a_repeated_probe_result_does_not_extend_the_ttl() {
        let mut deaths = with_bob_dead();
        deaths.handle_probe_result(Millis(4_000), false, &probe_of_bob(PortStatus::Refused));
        deaths.observe(Millis(TTL_MS_MIN), &[]);
        assert_eq!(deaths.dead(), []);
    }

    #[test]
    fn only_a_new_link_revokes_a_confirmation() {
        let mut deaths = with_bob_dead();
        deaths.observe(Millis(50), &[bob()]);
        assert_eq!(deaths.dead(), [bob()], "it is the old link, which isn't known to be broken");
        deaths.observe(Millis(100), &[live_member("bob", 8).id]);
        assert_eq!(deaths.dead(), [bob()], "the link belongs to another incarnation");
        deaths.observe(Millis(150), &[bob()]);
        assert_eq!(deaths.dead(), []);
    }

    #[test]
    fn confirmations_are_bounded_and_the_oldest_is_evicted() {
        let mut deaths = no_deaths();
        for number in 0..=MEMBERS_MAX as u64 {
            let node = live_member("n", u128::from(number)).id;
            let result = ProbeResult { node, ..probe_of_bob(PortStatus::Refused) };
            deaths.handle_probe_result(Millis(number), false, &result);
        }
        assert_eq!(deaths.dead().len(), MEMBERS_MAX);
        assert!(!deaths.is_dead(Incarnation(0)) && deaths.is_dead(Incarnation(1)));
    }
}
