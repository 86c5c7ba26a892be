//! Keeps a link with one target: finds or dials it, waits until it ends, and begins again.
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::Mesh;
use super::dial::{DialBackoff, DialKind};
use super::dial_failure::{DialAttempts, DialFailure, DialFailureCause};
use super::endpoint::{dial, dial_from_new_port};
use super::link::Link;
use super::refusal::HandshakeFailure;
use crate::protocol::ids::{Incarnation, NodeId};
use crate::protocol::reachability::DialTarget;

/// A service may lead to this node itself at first, or to a node that others are out of touch with. So an
/// address that no node advertises is dialled again although a node answered: first after this time.
const REDIAL_INTERVAL: Duration = Duration::from_secs(1);
/// Longest pause between such dials. Each is twice as long as the one before.
const REDIAL_INTERVAL_MAX: Duration = Duration::from_secs(30);
/// Of two nodes, the one with the lesser id dials, and the other only this long after their link has ended. So they
/// don't make two links at once, of which one is closed again.
const FALLBACK_DIAL_DELAY: Duration = Duration::from_secs(1);

/// Keeps a link with a target until this is dropped.
pub(super) async fn maintain_link(mesh: Arc<Mesh>, target: DialTarget) {
    let attempts = DialAttempts::new(mesh.address_cache.get(target.address).is_some());
    // While a large cluster starts, the first dial may wait long for its turn.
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
    /// From when on the node with the greater id dials, too.
    fallback_dial_at: Instant,
    /// Whether the last dial has failed, and there was no link since.
    has_failed: bool,
    /// How often it was asked who else answers at the address.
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

    /// Whether it is this node's turn to dial.
    fn may_dial(&self) -> bool {
        let has_smaller_id = |other: &NodeId| self.mesh.config.node < *other;
        self.target.id.as_ref().is_none_or(has_smaller_id)
            || Instant::now() >= self.fallback_dial_at
    }

    /// Waits for the end of a link, or until it is time to ask who else answers at the address.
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

    /// Dials though there is a link. It stays, whatever comes of this.
    async fn redial(&self) {
        let outcome = dial_from_new_port(&self.mesh, self.target.address).await;
        self.mesh.record_dial(self.target.address, &outcome);
    }

    /// Dials, and pauses if no link comes of it.
    async fn dial(&mut self) {
        let (mesh, address) = (self.mesh.clone(), self.target.address);
        // The other end may have dialled meanwhile.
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
                Some(DialFailure { address, attempts, cause: DialFailureCause::SelfDial })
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
