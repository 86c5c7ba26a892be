//! Schedules dials: to targets, whose links are maintained, and to addresses for which gossip has a message. It backs
//! off with jitter, and never dials this node's own advertised address.
mod reconnect;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use rand::Rng as _;
use rand::seq::SliceRandom as _;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::Mesh;
use super::dial_failure::DialFailure;
use super::endpoint::dial;
use super::link::Link;
use super::refusal::HandshakeFailure;
use orbweb_protocol::link::LinkFrame;
use orbweb_protocol::reachability::DialTarget;
use orbweb_runtime::tasks::lock;
use reconnect::maintain_link;

/// Initial backoff between two attempts.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
/// Maximum backoff.
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// The backoff is reset after a connection that stayed up this long.
const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(1);
/// Maximum concurrent dials to members. If a large cluster starts at once, every node has a handshake with every other.
/// With more in progress, all would time out, and the retries would keep the nodes too busy for any to succeed.
const MEMBER_DIALS_MAX: usize = 4;
/// Maximum concurrent dials to other addresses that hold a permit.
const ADDRESS_DIALS_MAX: usize = 16;
/// Such a dial releases its permit after this long without a response. Many of these addresses belong to dead nodes.
const ADDRESS_PERMIT_TIMEOUT: Duration = Duration::from_millis(200);
/// Maximum number of addresses tracked for gossip. The one whose backoff expires first is evicted first.
const GOSSIP_TARGETS_MAX: usize = 256;
/// Maximum concurrent dials for gossip.
const GOSSIP_DIALS_MAX: usize = 64;
/// Delay before gossip may redial an address that routed to this node itself.
const SELF_DIAL_BACKOFF: Duration = Duration::from_secs(30);

/// Capped exponential backoff with jitter: each delay is between half and all of its nominal length.
#[derive(Default, Clone, Copy)]
pub(super) struct DialBackoff {
    failures: u32,
}

impl DialBackoff {
    pub(super) fn delay(self) -> Duration {
        let nominal = BACKOFF_MIN.saturating_mul(1 << self.failures.min(16)).min(BACKOFF_MAX);
        nominal.mul_f64(rand::rng().random_range(0.5..=1.0))
    }

    pub(super) fn record_failure(&mut self) {
        self.failures = self.failures.saturating_add(1);
    }

    /// Records that a connection closed after the given uptime.
    pub(super) fn record_close(&mut self, uptime: Duration) {
        if uptime >= BACKOFF_RESET_AFTER { self.failures = 0 } else { self.record_failure() }
    }
}

/// Dials of the same kind share a concurrency limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum DialKind {
    /// A node that gossip reports as alive.
    Member { has_failed: bool },
    /// A seed, or a member that was lost.
    Address,
}

/// The state and concurrency limits of all dials.
pub(super) struct Dials {
    state: Mutex<DialState>,
    /// Separate permits for first dials and for retries, so that unresponsive members don't delay the others.
    member_permits: [Semaphore; 2],
    address_permits: Semaphore,
}

impl Default for Dials {
    fn default() -> Self {
        let member_permits = [MEMBER_DIALS_MAX; 2].map(Semaphore::new);
        Self {
            state: Mutex::default(),
            member_permits,
            address_permits: Semaphore::new(ADDRESS_DIALS_MAX),
        }
    }
}

#[derive(Default)]
struct DialState {
    targets: BTreeMap<DialTarget, TargetState>,
    gossip_targets: BTreeMap<SocketAddr, GossipTarget>,
}

/// A target whose link is maintained.
struct TargetState {
    stop: CancellationToken,
    /// Set while its dials fail.
    failure: Option<DialFailure>,
}

/// An address to which gossip has sent a message.
struct GossipTarget {
    backoff: DialBackoff,
    not_before: Instant,
    /// While a dial is in progress: the latest message, to be sent if it succeeds.
    pending_message: Option<Bytes>,
}

impl Dials {
    #[cfg(test)]
    pub(super) fn targets(&self) -> Vec<DialTarget> {
        lock(&self.state).targets.keys().cloned().collect()
    }

    /// The targets whose dials fail.
    pub(super) fn failures(&self) -> Vec<DialFailure> {
        lock(&self.state).targets.values().filter_map(|entry| entry.failure.clone()).collect()
    }

    /// Waits for a permit, and then dials if `still_needed` returns true.
    async fn with_permit(
        &self,
        kind: DialKind,
        still_needed: impl FnOnce() -> bool,
        dial: impl Future<Output = Result<Arc<Link>, HandshakeFailure>>,
    ) -> Option<Result<Arc<Link>, HandshakeFailure>> {
        if let DialKind::Member { has_failed } = kind {
            let _permit = self.member_permits[usize::from(has_failed)].acquire().await;
            return if still_needed() { Some(dial.await) } else { None };
        }
        let permit = self.address_permits.acquire().await;
        if !still_needed() {
            return None;
        }
        let mut dial = std::pin::pin!(dial);
        if let Ok(outcome) = timeout(ADDRESS_PERMIT_TIMEOUT, &mut dial).await {
            return Some(outcome);
        }
        drop(permit);
        Some(dial.await)
    }

    fn set_failure(&self, target: &DialTarget, failure: Option<DialFailure>) {
        if let Some(entry) = lock(&self.state).targets.get_mut(target) {
            entry.failure = failure;
        }
    }
}

impl Mesh {
    /// Maintains links to these targets and stops dialling all others.
    pub(super) fn set_targets(self: &Arc<Self>, targets: Vec<DialTarget>) {
        let mut state = lock(&self.dials.state);
        let new_targets: BTreeSet<DialTarget> = targets
            .into_iter()
            .filter(|target| target.address != self.config.advertise)
            .filter(|target| target.id.as_ref() != Some(&self.config.node))
            .collect();
        state.targets.retain(|target, entry| {
            let retained = new_targets.contains(target);
            if !retained {
                entry.stop.cancel();
            }
            retained
        });
        // Shuffled, or all nodes of a starting cluster would dial the same node first.
        let mut new_targets: Vec<DialTarget> = new_targets.into_iter().collect();
        new_targets.shuffle(&mut rand::rng());
        for target in new_targets {
            state.targets.entry(target).or_insert_with_key(|target| {
                let stop = self.stop.child_token();
                let task = maintain_link(self.clone(), target.clone());
                self.spawn_background("dials", stop.clone(), task);
                TargetState { stop, failure: None }
            });
        }
    }

    /// Dials an address without a link, for which gossip has a message. Doesn't dial during the backoff, or if too many
    /// dials are in progress. Returns true if the message is held until the dial finishes.
    pub(super) fn dial_for_gossip(self: &Arc<Self>, address: SocketAddr, message: Bytes) -> bool {
        let mut state = lock(&self.dials.state);
        if address == self.config.advertise {
            return false;
        }
        if state.targets.keys().any(|target| target.address == address) {
            return false; // its own task dials it
        }
        let in_progress =
            state.gossip_targets.values().filter(|target| target.pending_message.is_some()).count();
        evict_idle(&mut state.gossip_targets, address);
        let target = state.gossip_targets.entry(address).or_insert_with(|| GossipTarget {
            backoff: DialBackoff::default(),
            not_before: Instant::now(),
            pending_message: None,
        });
        if target.pending_message.is_none()
            && (target.not_before > Instant::now() || in_progress >= GOSSIP_DIALS_MAX)
        {
            return false;
        }
        let already_dialling = target.pending_message.replace(message).is_some();
        drop(state);
        if !already_dialling {
            let dial = run_gossip_dial(self.clone(), address);
            self.spawn_background("dial for gossip", self.stop.clone(), dial);
        }
        true
    }
}

/// Evicts idle addresses until there is capacity for `address`.
fn evict_idle(targets: &mut BTreeMap<SocketAddr, GossipTarget>, address: SocketAddr) {
    while targets.len() >= GOSSIP_TARGETS_MAX && !targets.contains_key(&address) {
        let idle = targets.iter().filter(|(_, targets)| targets.pending_message.is_none());
        let Some((&soonest, _)) = idle.min_by_key(|(_, targets)| targets.not_before) else {
            return;
        };
        targets.remove(&soonest);
    }
}

async fn run_gossip_dial(mesh: Arc<Mesh>, address: SocketAddr) {
    let outcome = dial(&mesh, address).await;
    let is_self_dial = mesh.record_dial(address, &outcome) == Some(mesh.incarnation());
    let mut state = lock(&mesh.dials.state);
    let Some(target) = state.gossip_targets.get_mut(&address) else { return };
    let message = target.pending_message.take();
    match outcome {
        Ok(link) => {
            let sent = message.map(|message| link.push_link_frame(&LinkFrame::Gossip(message)));
            if matches!(sent, Some(Err(_))) {
                mesh.counters.gossip_dropped.add(1);
            }
            state.gossip_targets.remove(&address);
        }
        Err(_) => {
            let delay = if is_self_dial { SELF_DIAL_BACKOFF } else { target.backoff.delay() };
            target.not_before = Instant::now() + delay;
            target.backoff.record_failure();
            mesh.counters.gossip_dropped.add(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_backoff_doubles_within_its_bounds() {
        for failures in 0..40 {
            let delay = DialBackoff { failures }.delay();
            let nominal = BACKOFF_MIN.saturating_mul(1 << failures.min(16)).min(BACKOFF_MAX);
            assert!(delay >= nominal / 2 && delay <= nominal, "{failures}: {delay:?}");
        }
        assert!(DialBackoff { failures: 40 }.delay() >= BACKOFF_MAX / 2);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_member_dials_delay_only_dials_of_the_same_kind() {
        let (dials, started) = (Dials::default(), &Mutex::new(Vec::new()));
        let [first, retry] = [false, true].map(|has_failed| DialKind::Member { has_failed });
        let kinds = [retry, first, DialKind::Address];
        let dial = |kind| async move {
            lock(started).push(kind);
            std::future::pending().await
        };
        let attempts =
            kinds.repeat(50).into_iter().map(|kind| dials.with_permit(kind, || true, dial(kind)));
        let all = futures_util::future::join_all(attempts);
        assert!(timeout(Duration::from_secs(1), all).await.is_err());
        let counts = kinds.map(|kind| lock(started).iter().filter(|it| **it == kind).count());
        assert_eq!(counts, [MEMBER_DIALS_MAX, MEMBER_DIALS_MAX, 50]);
    }

    #[test]
    fn addresses_with_a_dial_in_progress_are_not_evicted() {
        let now = Instant::now();
        let address = |i: usize| SocketAddr::from(([10, 0, (i / 256) as u8, i as u8], 1));
        let target = |i: usize| GossipTarget {
            backoff: DialBackoff::default(),
            not_before: now + Duration::from_secs(i as u64),
            pending_message: (i == 0).then(Bytes::new),
        };
        let mut all: BTreeMap<_, _> =
            (0..GOSSIP_TARGETS_MAX).map(|i| (address(i), target(i))).collect();
        evict_idle(&mut all, address(GOSSIP_TARGETS_MAX));
        assert_eq!(all.len(), GOSSIP_TARGETS_MAX - 1);
        assert!(all.contains_key(&address(0)) && !all.contains_key(&address(1)));
    }
}
