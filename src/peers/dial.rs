//! Dials other nodes: targets, with which links are kept, and addresses that gossip wants to reach once.
//! Backs off with jitter; never dials the address that this node itself advertises.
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
use super::endpoint::dial;
use super::keep::keep;
use super::link::Link;
use super::refusal::NoLink;
use super::unreached::Unreached;
use crate::protocol::contact::Target;
use crate::protocol::link::LinkFrame;
use crate::tasks::lock;

/// First pause between two attempts.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
/// Longest pause.
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// After a link that lived this long, the next pause is the shortest again.
const LIVED: Duration = Duration::from_secs(1);
/// Dials to members at one time. If a large cluster starts at once, each node has a handshake with each other one. With
/// more of them in progress, all would be late, and their repeats would keep the nodes too busy for any to succeed.
const OF_MEMBERS_MAX: usize = 4;
/// Dials to other addresses that begin at one time.
const BEGINNING_MAX: usize = 16;
/// Such a dial without an answer lets another one begin after this time. Many of the addresses belong to dead nodes.
const BEGINNING: Duration = Duration::from_millis(200);
/// Addresses remembered for gossip; the one that may be dialled again soonest is forgotten first.
const WANTED_MAX: usize = 256;
/// Dials for gossip at one time.
const WANTED_DIALS_MAX: usize = 64;
/// Pause after which gossip may dial an address again that led to this node itself.
const OWN_PAUSE: Duration = Duration::from_secs(30);

/// Pauses that double up to a limit. Each pause is a random part of its length, at least half.
#[derive(Default, Clone, Copy)]
pub(super) struct DialBackoff {
    failures: u32,
}

impl DialBackoff {
    pub(super) fn pause(self) -> Duration {
        let longest = BACKOFF_MIN.saturating_mul(1 << self.failures.min(16)).min(BACKOFF_MAX);
        longest.mul_f64(rand::rng().random_range(0.5..=1.0))
    }

    pub(super) fn failed(&mut self) {
        self.failures = self.failures.saturating_add(1);
    }

    /// Notes that something has ended that was up for this long.
    pub(super) fn ended(&mut self, lived: Duration) {
        if lived >= LIVED { self.failures = 0 } else { self.failed() }
    }
}

/// Dials of the same kind wait for each other.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum DialKind {
    /// Gossip says that the node lives.
    Member { has_failed: bool },
    /// A seed, or a member that was lost.
    Address,
}

/// The addresses that are being dialled.
pub(super) struct Dials {
    state: Mutex<DialState>,
    /// First dials and repeated ones. So members that stay silent don't hold up the others.
    of_members: [Semaphore; 2],
    beginning: Semaphore,
}

impl Default for Dials {
    fn default() -> Self {
        let of_members = [OF_MEMBERS_MAX; 2].map(Semaphore::new);
        Self { state: Mutex::default(), of_members, beginning: Semaphore::new(BEGINNING_MAX) }
    }
}

#[derive(Default)]
struct DialState {
    targets: BTreeMap<Target, KeptTarget>,
    wanted: BTreeMap<SocketAddr, GossipTarget>,
}

/// A target with which a link is kept.
struct KeptTarget {
    stop: CancellationToken,
    /// Set while it is dialled in vain.
    unreached: Option<Unreached>,
}

/// An address to which gossip has sent a message.
struct GossipTarget {
    backoff: DialBackoff,
    not_before: Instant,
    /// While a dial is in progress: the latest message, to be sent if it succeeds.
    dialling: Option<Bytes>,
}

impl Dials {
    #[cfg(test)]
    pub(super) fn targets(&self) -> Vec<Target> {
        lock(&self.state).targets.keys().cloned().collect()
    }

    /// The targets that are dialled in vain.
    pub(super) fn unreached(&self) -> Vec<Unreached> {
        lock(&self.state).targets.values().filter_map(|kept| kept.unreached.clone()).collect()
    }

    /// Dials when it is this one's turn, if that is still `wanted` then.
    pub(super) async fn in_turn(
        &self,
        kind: DialKind,
        wanted: impl FnOnce() -> bool,
        dial: impl Future<Output = Result<Arc<Link>, NoLink>>,
    ) -> Option<Result<Arc<Link>, NoLink>> {
        if let DialKind::Member { has_failed } = kind {
            let _turn = self.of_members[usize::from(has_failed)].acquire().await;
            return if wanted() { Some(dial.await) } else { None };
        }
        let turn = self.beginning.acquire().await;
        if !wanted() {
            return None;
        }
        let mut dial = std::pin::pin!(dial);
        if let Ok(outcome) = timeout(BEGINNING, &mut dial).await {
            return Some(outcome);
        }
        drop(turn);
        Some(dial.await)
    }

    pub(super) fn set_unreached(&self, target: &Target, unreached: Option<Unreached>) {
        if let Some(kept) = lock(&self.state).targets.get_mut(target) {
            kept.unreached = unreached;
        }
    }
}

impl Mesh {
    /// Keeps links with these and stops dialling all others.
    pub(super) fn set_targets(self: &Arc<Self>, targets: Vec<Target>) {
        let mut state = lock(&self.dials.state);
        let wanted: BTreeSet<Target> = targets
            .into_iter()
            .filter(|target| target.address != self.config.advertise)
            .filter(|target| target.id.as_ref() != Some(&self.config.node))
            .collect();
        state.targets.retain(|target, kept| {
            let stays = wanted.contains(target);
            if !stays {
                kept.stop.cancel();
            }
            stays
        });
        // In an order of this node's own. Otherwise all nodes of a cluster that starts would dial the same one first.
        let mut wanted: Vec<Target> = wanted.into_iter().collect();
        wanted.shuffle(&mut rand::rng());
        for target in wanted {
            state.targets.entry(target).or_insert_with_key(|target| {
                let stop = self.stop.child_token();
                let keep = keep(self.clone(), target.clone());
                self.errand("dials", stop.clone(), keep);
                KeptTarget { stop, unreached: None }
            });
        }
    }

    /// Dials a node without a link, for which gossip has a message. Doesn't dial if the last attempt was too
    /// recent, or if there are too many dials. True if the message waits for the outcome.
    pub(super) fn want(self: &Arc<Self>, address: SocketAddr, message: Bytes) -> bool {
        let mut state = lock(&self.dials.state);
        if address == self.config.advertise {
            return false;
        }
        if state.targets.keys().any(|target| target.address == address) {
            return false; // its own task dials it
        }
        let busy = state.wanted.values().filter(|wanted| wanted.dialling.is_some()).count();
        make_room(&mut state.wanted, address);
        let wanted = state.wanted.entry(address).or_insert_with(|| GossipTarget {
            backoff: DialBackoff::default(),
            not_before: Instant::now(),
            dialling: None,
        });
        if wanted.dialling.is_none()
            && (wanted.not_before > Instant::now() || busy >= WANTED_DIALS_MAX)
        {
            return false;
        }
        let dials = wanted.dialling.replace(message).is_some();
        drop(state);
        if !dials {
            let dial = dial_wanted(self.clone(), address);
            self.errand("dial for gossip", self.stop.clone(), dial);
        }
        true
    }
}

/// Forgets idle addresses until one more fits.
fn make_room(wanted: &mut BTreeMap<SocketAddr, GossipTarget>, address: SocketAddr) {
    while wanted.len() >= WANTED_MAX && !wanted.contains_key(&address) {
        let idle = wanted.iter().filter(|(_, wanted)| wanted.dialling.is_none());
        let Some((&soonest, _)) = idle.min_by_key(|(_, wanted)| wanted.not_before) else { return };
        wanted.remove(&soonest);
    }
}

async fn dial_wanted(mesh: Arc<Mesh>, address: SocketAddr) {
    let outcome = dial(&mesh, address).await;
    let own = mesh.note_met(address, &outcome) == Some(mesh.me());
    let mut state = lock(&mesh.dials.state);
    let Some(wanted) = state.wanted.get_mut(&address) else { return };
    let message = wanted.dialling.take();
    match outcome {
        Ok(link) => {
            let sent = message.map(|message| link.push_control(&LinkFrame::Gossip(message)));
            if matches!(sent, Some(Err(_))) {
                mesh.counters.gossip_dropped.add(1);
            }
            state.wanted.remove(&address);
        }
        Err(_) => {
            let pause = if own { OWN_PAUSE } else { wanted.backoff.pause() };
            wanted.not_before = Instant::now() + pause;
            wanted.backoff.failed();
            mesh.counters.gossip_dropped.add(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_between_their_bounds() {
        for failures in 0..40 {
            let pause = DialBackoff { failures }.pause();
            let longest = BACKOFF_MIN.saturating_mul(1 << failures.min(16)).min(BACKOFF_MAX);
            assert!(pause >= longest / 2 && pause <= longest, "{failures}: {pause:?}");
        }
        assert!(DialBackoff { failures: 40 }.pause() >= BACKOFF_MAX / 2);
    }

    #[tokio::test(start_paused = true)]
    async fn a_few_slow_dials_to_members_hold_up_those_of_their_kind_and_no_others() {
        let (dials, begun) = (Dials::default(), &Mutex::new(Vec::new()));
        let [first, again] = [false, true].map(|has_failed| DialKind::Member { has_failed });
        let kinds = [again, first, DialKind::Address];
        let dial = |kind| async move {
            lock(begun).push(kind);
            std::future::pending().await
        };
        let turns =
            kinds.repeat(50).into_iter().map(|kind| dials.in_turn(kind, || true, dial(kind)));
        let all = futures_util::future::join_all(turns);
        assert!(timeout(Duration::from_secs(1), all).await.is_err());
        let counts = kinds.map(|kind| lock(begun).iter().filter(|it| **it == kind).count());
        assert_eq!(counts, [OF_MEMBERS_MAX, OF_MEMBERS_MAX, 50]);
    }

    #[test]
    fn addresses_in_use_are_not_forgotten() {
        let now = Instant::now();
        let address = |i: usize| SocketAddr::from(([10, 0, (i / 256) as u8, i as u8], 1));
        let wanted = |i: usize| GossipTarget {
            backoff: DialBackoff::default(),
            not_before: now + Duration::from_secs(i as u64),
            dialling: (i == 0).then(Bytes::new),
        };
        let mut all: BTreeMap<_, _> = (0..WANTED_MAX).map(|i| (address(i), wanted(i))).collect();
        make_room(&mut all, address(WANTED_MAX));
        assert_eq!(all.len(), WANTED_MAX - 1);
        assert!(all.contains_key(&address(0)) && !all.contains_key(&address(1)));
    }
}
