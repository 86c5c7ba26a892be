//! Keeps a link with one target: finds or dials it, waits until it ends, and begins again.
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::Mesh;
use super::dial::{DialBackoff, DialKind};
use super::endpoint::{dial, dial_afresh};
use super::link::Link;
use super::refusal::NoLink;
use super::unreached::{DialAttempts, Unreached, UnreachedCause};
use crate::protocol::contact::Target;
use crate::protocol::ids::{Incarnation, NodeId};

/// A service may lead to this node itself at first, or to a node that others are out of touch with. So an
/// address that no node advertises is dialled again although a node answered: first after this time.
const ASK_AGAIN: Duration = Duration::from_secs(1);
/// Longest pause between such dials. Each is twice as long as the one before.
const ASK_AGAIN_MAX: Duration = Duration::from_secs(30);
/// Of two nodes, the one with the lesser id dials, and the other only this long after their link has ended. So they
/// don't make two links at once, of which one is closed again.
const TURN: Duration = Duration::from_secs(1);

/// Keeps a link with a target until this is dropped.
pub(super) async fn keep(mesh: Arc<Mesh>, target: Target) {
    let attempts = DialAttempts::new(mesh.answered.at(target.address).is_some());
    // While a large cluster starts, the first dial may wait long for its turn.
    let (backoff, both_dial) = (DialBackoff::default(), Instant::now() + mesh.config.idle_timeout);
    let mut keeper =
        LinkKeeper { mesh, target, attempts, backoff, both_dial, has_failed: false, asks: 0 };
    loop {
        match keeper.find() {
            Some(link) => keeper.hold(&link).await,
            None if keeper.is_first() => keeper.dial().await,
            None => sleep_until(keeper.both_dial).await,
        }
    }
}

struct LinkKeeper {
    mesh: Arc<Mesh>,
    target: Target,
    attempts: DialAttempts,
    backoff: DialBackoff,
    /// From when on the node with the greater id dials, too.
    both_dial: Instant,
    /// Whether the last dial has failed, and there was no link since.
    has_failed: bool,
    /// How often it was asked who else answers at the address.
    asks: u32,
}

impl LinkKeeper {
    fn find(&self) -> Option<Arc<Link>> {
        let by_id = self.target.id.as_ref().and_then(|id| {
            let routes = self.mesh.registry.routes();
            routes.link(id.incarnation).cloned()
        });
        by_id.or_else(|| self.mesh.link_at(self.target.address))
    }

    /// Whether it is this node's turn to dial.
    fn is_first(&self) -> bool {
        let dials = |other: &NodeId| self.mesh.config.node < *other;
        self.target.id.as_ref().is_none_or(dials) || Instant::now() >= self.both_dial
    }

    /// Waits for the end of a link, or until it is time to ask who else answers at the address.
    async fn hold(&mut self, link: &Link) {
        self.attempts.succeed(&self.target);
        self.mesh.dials.set_unreached(&self.target, None);
        if self.target.id.is_none() && link.address != self.target.address {
            let pause = self.pause_to_ask();
            if timeout(pause, link.ended.cancelled()).await.is_err() {
                return self.ask().await;
            }
        }
        link.ended.cancelled().await;
        (self.both_dial, self.has_failed) = (Instant::now() + TURN, false);
        self.asks = 0;
        self.backoff.ended(link.age());
        sleep(self.backoff.pause()).await;
    }

    /// Dials though there is a link. It stays, whatever comes of this.
    async fn ask(&self) {
        let outcome = dial_afresh(&self.mesh, self.target.address).await;
        self.mesh.note_met(self.target.address, &outcome);
    }

    /// Dials, and pauses if no link comes of it.
    async fn dial(&mut self) {
        let (mesh, address) = (self.mesh.clone(), self.target.address);
        // The other end may have dialled meanwhile.
        let wanted = || self.find().is_none();
        let kind = match self.target.id {
            Some(_) => DialKind::Member { has_failed: self.has_failed },
            None => DialKind::Address,
        };
        let outcome = match self.asks {
            0 => mesh.dials.in_turn(kind, wanted, dial(&mesh, address)).await,
            _ => mesh.dials.in_turn(kind, wanted, dial_afresh(&mesh, address)).await,
        };
        let Some(outcome) = outcome else { return };
        let met = mesh.note_met(address, &outcome);
        self.has_failed = outcome.is_err();
        let Err(failure) = outcome else { return };
        let unreached = self.judge(met, &failure).await;
        mesh.dials.set_unreached(&self.target, unreached);
        if met == Some(mesh.me()) {
            return sleep(self.pause_to_ask()).await;
        }
        sleep(self.backoff.pause()).await;
        self.backoff.failed();
    }

    async fn judge(&mut self, met: Option<Incarnation>, failure: &NoLink) -> Option<Unreached> {
        match met {
            Some(node) if node == self.mesh.me() => {
                let (address, attempts) = (self.target.address, self.asks + 1);
                Some(Unreached { address, attempts, cause: UnreachedCause::Itself })
            }
            Some(_) => None,
            None => Some(self.attempts.fail(&self.mesh, &self.target, failure).await),
        }
    }

    fn pause_to_ask(&mut self) -> Duration {
        let pause = ASK_AGAIN.saturating_mul(1 << self.asks.min(16)).min(ASK_AGAIN_MAX);
        self.asks = self.asks.saturating_add(1);
        pause
    }
}
