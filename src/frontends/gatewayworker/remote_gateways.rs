//! The PHP gateways that are registered at other nodes. Such a gateway keeps its clients when its node restarts or
//! fails, so its registration outlives the node: it lasts while the gateway's port accepts connections. This module
//! does no I/O and reads no clock.
use std::collections::BTreeMap;
use std::net::SocketAddrV4;
use std::time::Duration;

use tokio::time::Instant;

use crate::roster::{FAILURE_TIMEOUT, Roster, Standing};
use orbweb_protocol::ids::Incarnation;

/// Interval between the probes of a gateway whose node is missing.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of concurrent probes.
const PROBES_MAX: usize = 64;

/// The result of connecting to a gateway's port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProbeResult {
    Accepted,
    Refused,
    /// A timeout, or an error that says nothing about the gateway.
    Unclear,
}

/// The registrations, by the gateway's address.
#[derive(Debug, Default)]
pub(crate) struct RemoteGateways {
    by_address: BTreeMap<SocketAddrV4, Registration>,
    running_probes: usize,
}

#[derive(Debug)]
struct Registration {
    node: Incarnation,
    /// Whether a probe has ever succeeded. Otherwise a refusal may come from a firewall that lets workers through.
    was_reached: bool,
    next_probe: Option<Instant>,
    /// Set while the node is missing.
    expires_at: Option<Instant>,
}

impl RemoteGateways {
    /// Applies a change of membership.
    pub(crate) fn update(&mut self, roster: &Roster, now: Instant) {
        let listed = &roster.cluster().gateways;
        self.by_address.retain(|address, registration| {
            listed.contains_key(address) || roster.standing(registration.node) != Standing::Live
        });
        for (address, registration) in &mut self.by_address {
            if !listed.contains_key(address) && registration.expires_at.is_none() {
                registration.expires_at = Some(now + FAILURE_TIMEOUT);
                registration.next_probe = Some(now);
            }
        }
        for (&address, &node) in listed {
            let new =
                Registration { node, was_reached: false, next_probe: Some(now), expires_at: None };
            let registration = self.by_address.entry(address).or_insert(new);
            (registration.node, registration.expires_at) = (node, None);
        }
    }

    pub(crate) fn addresses(&self) -> impl Iterator<Item = SocketAddrV4> {
        self.by_address.keys().copied()
    }

    /// Removes the expired registrations, and returns whether there were any.
    pub(crate) fn expire(&mut self, now: Instant) -> bool {
        let count = self.by_address.len();
        self.by_address.retain(|_, it| it.expires_at.is_none_or(|expires_at| now < expires_at));
        self.by_address.len() < count
    }

    /// The gateways to probe now. The caller must pass each result to [`Self::handle_probe`].
    pub(crate) fn due_probes(&mut self, now: Instant) -> Vec<SocketAddrV4> {
        let due = self.by_address.iter_mut().filter_map(|(address, registration)| {
            registration.next_probe.take_if(|at| now >= *at).map(|_| *address)
        });
        let due: Vec<SocketAddrV4> = due.take(PROBES_MAX - self.running_probes).collect();
        self.running_probes += due.len();
        due
    }

    pub(crate) fn handle_probe(
        &mut self,
        address: SocketAddrV4,
        result: ProbeResult,
        roster: &Roster,
        now: Instant,
    ) {
        self.running_probes -= 1;
        let Some(registration) = self.by_address.get_mut(&address) else { return };
        registration.was_reached |= result == ProbeResult::Accepted;
        let Some(expires_at) = &mut registration.expires_at else { return };
        registration.next_probe = Some(now + PROBE_INTERVAL);
        // Once the node has restarted, the gateway must register again.
        let is_node_down = roster.successor(registration.node).is_none();
        match result {
            ProbeResult::Accepted if is_node_down => *expires_at = now + FAILURE_TIMEOUT,
            ProbeResult::Refused if registration.was_reached => *expires_at = now,
            ProbeResult::Accepted | ProbeResult::Refused | ProbeResult::Unclear => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::ProbeResult::{Accepted, Refused, Unclear};
    use super::*;
    use crate::backup::Cluster;
    use crate::roster::tests::cluster;

    const GATEWAY: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(10, 0, 0, 2), 2900);
    const MINUTE: Duration = Duration::from_secs(60);

    /// For how long, up to a minute, a gateway of node 2 stays listed once the cluster is `next`. `probes` are the
    /// results before and after that change.
    fn listed_for(next: Cluster, probes: [ProbeResult; 2]) -> Duration {
        let (mut roster, mut gateways) = (Roster::default(), RemoteGateways::default());
        let first = Cluster { gateways: [(GATEWAY, Incarnation(2))].into(), ..cluster(&[1, 2]) };
        let (mut now, mut listed) = (Instant::now(), Duration::ZERO);
        for (cluster, result) in [first, next].into_iter().zip(probes) {
            roster.set_cluster(cluster, now);
            gateways.update(&roster, now);
            listed = Duration::ZERO;
            while listed < MINUTE {
                for address in gateways.due_probes(now) {
                    gateways.handle_probe(address, result, &roster, now);
                }
                gateways.expire(now);
                if gateways.addresses().next().is_none() {
                    break;
                }
                (now, listed) = (now + PROBE_INTERVAL, listed + PROBE_INTERVAL);
            }
        }
        listed
    }

    #[test]
    fn a_registration_outlives_its_node_while_the_gateway_runs() {
        let again = Cluster { gateways: [(GATEWAY, Incarnation(12))].into(), ..cluster(&[1, 12]) };
        for (next, probes, expected, case) in [
            (cluster(&[1]), [Accepted, Accepted], MINUTE, "its node is down"),
            (again, [Accepted, Unclear], MINUTE, "it has registered again"),
            (cluster(&[1, 2]), [Accepted, Accepted], Duration::ZERO, "it has disconnected"),
            (cluster(&[1]), [Accepted, Refused], Duration::ZERO, "it has exited, too"),
            (cluster(&[1]), [Accepted, Unclear], FAILURE_TIMEOUT, "its machine is down"),
            (cluster(&[1]), [Refused, Refused], FAILURE_TIMEOUT, "it is behind a firewall"),
            (cluster(&[1, 12]), [Accepted, Accepted], FAILURE_TIMEOUT, "it doesn't register again"),
        ] {
            assert_eq!(listed_for(next, probes), expected, "{case}");
        }
    }
}
