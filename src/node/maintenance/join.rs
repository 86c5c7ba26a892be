//! The last step of a join: a node goes `up` once it has replicas of the slots that it will own.
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use orbweb_delivery::event::StateMachineStatus;
use orbweb_engine::Progress;
use orbweb_membership::MemberState;

/// The log target of this file's events. `log.level` filters by it.
const LOG_TARGET: &str = "orbweb::node";
/// A joining node goes `up` without the replicas of its future slots if nothing of them arrives for this long.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);
/// How often a joining node checks and logs its progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Waits for `storage_ready`, which resolves when a joining node can store its data. Then sets the node to `up` once it has
/// caught up, or has made no progress for a minute.
pub async fn go_up(
    mut state: watch::Receiver<MemberState>,
    progress: watch::Receiver<Progress>,
    status: Arc<ArcSwap<StateMachineStatus>>,
    storage_ready: impl Future<Output = ()>,
    set_state: impl FnOnce(MemberState),
) {
    if state.wait_for(|state| *state != MemberState::Recovering).await.is_err() {
        return;
    }
    let catch_up = async {
        storage_ready.await;
        wait_until_caught_up(progress, &status).await
    };
    tokio::select! {
        biased;
        // The node bootstraps a cluster and has nothing to catch up on, or it leaves before it is `up`.
        _ = state.wait_for(|state| *state != MemberState::Joining) => return,
        caught_up = catch_up => match caught_up {
            true => tracing::info!(target: LOG_TARGET, "node.caught_up"),
            false => tracing::warn!(target: LOG_TARGET, after = ?CATCH_UP_TIMEOUT, "node.up_without_all_copies"),
        },
    }
    set_state(MemberState::Up);
}

/// Waits for as long as parts of snapshots arrive. Returns whether the node has caught up.
async fn wait_until_caught_up(
    mut progress: watch::Receiver<Progress>,
    status: &ArcSwap<StateMachineStatus>,
) -> bool {
    let (mut parts, mut last_progress_at) = (0, Instant::now());
    while last_progress_at.elapsed() < CATCH_UP_TIMEOUT {
        if timeout(PROGRESS_INTERVAL, progress.wait_for(|progress| progress.caught_up))
            .await
            .is_ok()
        {
            return true;
        }
        let status = status.load();
        if status.counters.replication.snapshot_parts_pulled > parts {
            (parts, last_progress_at) =
                (status.counters.replication.snapshot_parts_pulled, Instant::now());
            let (slots_copied, slots_left) = (
                status.counters.replication.snapshots_pulled,
                status.replication.pending_snapshots,
            );
            tracing::info!(target: LOG_TARGET, slots_copied, slots_left, "node.catching_up");
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use tokio::time::sleep;

    use super::*;

    /// Returns how long a node in this state takes to go `up`, or `None` if it doesn't. `caught_up` says whether the
    /// node has replicas of all its future slots.
    async fn time_until_up(
        state: MemberState,
        caught_up: bool,
        storage_ready: impl Future<Output = ()>,
    ) -> Option<Duration> {
        let (_state, states) = watch::channel(state);
        let (_progress, progress) = watch::channel(Progress { caught_up, ..Progress::default() });
        let (started_at, mut transition) = (Instant::now(), None);
        go_up(states, progress, Arc::default(), storage_ready, |state| {
            transition = Some((state, started_at.elapsed()))
        })
        .await;
        transition.map(|(state, after)| {
            assert_eq!(state, MemberState::Up);
            after
        })
    }

    #[tokio::test(start_paused = true)]
    async fn a_joining_node_goes_up_when_it_has_caught_up_or_after_a_minute() {
        assert_eq!(
            time_until_up(MemberState::Joining, true, ready(())).await,
            Some(Duration::ZERO)
        );
        assert_eq!(
            time_until_up(MemberState::Joining, false, ready(())).await,
            Some(CATCH_UP_TIMEOUT)
        );
        let storage_ready = sleep(2 * CATCH_UP_TIMEOUT);
        assert_eq!(
            time_until_up(MemberState::Joining, true, storage_ready).await,
            Some(2 * CATCH_UP_TIMEOUT)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn the_timeout_counts_from_the_last_part_of_a_snapshot() {
        let (_progress, progress) = watch::channel(Progress::default());
        let (status, started_at) = (ArcSwap::<StateMachineStatus>::default(), Instant::now());
        let pull = async {
            for parts in 1..=3 {
                sleep(Duration::from_secs(49)).await;
                let mut next = StateMachineStatus::default();
                next.counters.replication.snapshot_parts_pulled = parts;
                status.store(Arc::new(next));
            }
        };
        let (caught_up, ()) = tokio::join!(wait_until_caught_up(progress, &status), pull);
        assert_eq!(
            (caught_up, started_at.elapsed()),
            (false, Duration::from_secs(150) + CATCH_UP_TIMEOUT)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_node_of_a_cluster_does_not_wait() {
        assert_eq!(time_until_up(MemberState::Up, false, ready(())).await, None);
    }
}
