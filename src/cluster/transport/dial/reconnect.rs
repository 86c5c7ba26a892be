//! The reconnect loop for one target: finds or dials a link, waits until it closes, and starts over.
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{DialBackoff, DialKind};
use crate::Mesh;
use crate::dial_failure::{DialAttempts, DialFailure, DialFailureCause};
use crate::endpoint::{dial, dial_from_new_port};
use crate::link::Link;
use crate::refusal::HandshakeFailure;
use orbweb_protocol::ids::{Incarnation, NodeId};
use orbweb_protocol::reachability::DialTarget;

/// Initial interval for redialling an address that no node advertises, although a node responded there. A load balancer
/// may at first route to this node itself, or to a node that is cut off from the others.
const REDIAL_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum redial interval. The interval doubles after each dial.
const REDIAL_INTERVAL_MAX: Duration = Duration::from_secs(30);
/// Of two nodes, the one with the smaller id dials. The other dials only this long after their link has closed. This
/// avoids two simultaneous links, of which one would be closed again.
const FALLBACK_DIAL_DELAY: Duration = Duration::from_secs(1);

/// Maintains a link to a target until the future is dropped.
pub(super) async fn maintain_link(mesh: Arc<Mesh>, target: DialTarget) {
    let attempts = DialAttempts::new(mesh.address_cache.get(target.address).is_some());
    // While a large cluster starts, the first dial may wait a long time for a permit.
    let (backoff, fallback_dial_at) =
        (DialBackoff::default(), Instant::now() + mesh.config.idle_timeout);
    let mut reconnector = Reconnector {
        mesh,
        target,
        attempts,
        backoff,
        fallback_dial_at,
        has_failed: false,
        redials: 0,
    };
    loop {
        match reconnector.find_link() {
            Some(link) => reconnector.watch_link(&link).await,
            None if reconnector.may_dial() => reconnector.dial().await,
            None => sleep_until(reconnector.fallback_dial_at).await,
        }
    }
}

struct Reconnector {
    mesh: Arc<Mesh>,
    target: DialTarget,
    attempts: DialAttempts,
    backoff: DialBackoff,
    /// The time from which the node with the larger id dials, too.
    fallback_dial_at: Instant,
    /// Whether the last dial failed, with no link since.
    has_failed: bool,
    /// How often the address was redialled to discover other nodes behind it.
    redials: u32,
}

impl Reconnector {
    fn find_link(&self) -> Option<Arc<Link>> {
        let by_id = self.target.id.as_ref().and_then(|id| {
            let routes = self.mesh.registry.routes();
            routes.link(id.incarnation).cloned()
        });
        by_id.or_else(|| self.mesh.link_at(self.target.address))
    }

    /// Whether this node may dial now.
    fn may_dial(&self) -> bool {
        let has_smaller_id = |other: &NodeId| self.mesh.config.node < *other;
        self.target.id.as_ref().is_none_or(has_smaller_id)
            || Instant::now() >= self.fallback_dial_at
    }

    /// Waits until the link closes, or until it is time to redial the address to discover other nodes.
    async fn watch_link(&mut self, link: &Link) {
        self.attempts.record_success(&self.target);
        self.mesh.dials.set_failure(&self.target, None);
        if self.target.id.is_none() && link.address != self.target.address {
            let delay = self.next_redial_delay();
            if timeout(delay, link.finished.cancelled()).await.is_err() {
                return self.redial().await;
            }
        }
        link.finished.cancelled().await;
        (self.fallback_dial_at, self.has_failed) = (Instant::now() + FALLBACK_DIAL_DELAY, false);
        self.redials = 0;
        self.backoff.record_close(link.age());
        sleep(self.backoff.delay()).await;
    }

    /// Dials although there is a link. That link stays open, whatever the outcome.
    async fn redial(&self) {
        let outcome = dial_from_new_port(&self.mesh, self.target.address).await;
        self.mesh.record_dial(self.target.address, &outcome);
    }

    /// Dials, and backs off on failure.
    async fn dial(&mut self) {
        let (mesh, address) = (self.mesh.clone(), self.target.address);
        // The peer may have dialled in the meantime.
        let still_needed = || self.find_link().is_none();
        let kind = match self.target.id {
            Some(_) => DialKind::Member { has_failed: self.has_failed },
            None => DialKind::Address,
        };
        let outcome = match self.redials {
            0 => mesh.dials.with_permit(kind, still_needed, dial(&mesh, address)).await,
            _ => {
                mesh.dials.with_permit(kind, still_needed, dial_from_new_port(&mesh, address)).await
            }
        };
        let Some(outcome) = outcome else { return };
        let reached = mesh.record_dial(address, &outcome);
        self.has_failed = outcome.is_err();
        let Err(failure) = outcome else { return };
        let dial_failure = self.diagnose(reached, &failure).await;
        mesh.dials.set_failure(&self.target, dial_failure);
        if reached == Some(mesh.incarnation()) {
            return sleep(self.next_redial_delay()).await;
        }
        sleep(self.backoff.delay()).await;
        self.backoff.record_failure();
    }

    async fn diagnose(
        &mut self,
        reached: Option<Incarnation>,
        failure: &HandshakeFailure,
    ) -> Option<DialFailure> {
        match reached {
            Some(node) if node == self.mesh.incarnation() => {
                let (address, attempts) = (self.target.address, self.redials + 1);
                Some(DialFailure {
                    address,
                    is_advertised: self.target.id.is_some(),
                    attempts,
                    cause: DialFailureCause::SelfDial,
                })
            }
            Some(_) => None,
            None => Some(self.attempts.record_failure(&self.mesh, &self.target, failure).await),
        }
    }

    fn next_redial_delay(&mut self) -> Duration {
        let delay =
            REDIAL_INTERVAL.saturating_mul(1 << self.redials.min(16)).min(REDIAL_INTERVAL_MAX);
        self.redials = self.redials.saturating_add(1);
        delay
    }
}
