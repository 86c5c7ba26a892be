//! The end of joining: a node becomes `up` when it has copies of what it will own.
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use crate::engine::Progress;
use crate::membership::MemberState;

/// The part of the program that events of this file name in the log. `log.level` selects them by it.
const LOG_TARGET: &str = "orbweb::node";
/// How long a joining node waits for copies of what it will own before it turns `up` without them.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until a joining node is `storage_ready` to hold what it must. Then turns it `up` when it has caught up, after a minute at
/// most.
pub async fn go_up(
    mut state: watch::Receiver<MemberState>,
    mut progress: watch::Receiver<Progress>,
    storage_ready: impl Future<Output = ()>,
    set_state: impl FnOnce(MemberState),
) {
    if state.wait_for(|state| *state != MemberState::Recovering).await.is_err() {
        return;
    }
    let catch_up = async {
        storage_ready.await;
        timeout(CATCH_UP_TIMEOUT, progress.wait_for(|progress| progress.caught_up)).await.is_ok()
    };
    tokio::select! {
        biased;
        // The node starts a cluster and has nothing to learn, or it leaves before it was `up`.
        _ = state.wait_for(|state| *state != MemberState::Joining) => return,
        caught_up = catch_up => match caught_up {
            true => tracing::info!(target: LOG_TARGET, "node.caught_up"),
            false => tracing::warn!(target: LOG_TARGET, after = ?CATCH_UP_TIMEOUT, "node.up_without_all_copies"),
        },
    }
    set_state(MemberState::Up);
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use tokio::time::{Instant, sleep};

    use super::*;

    /// How long it takes until a node in this state is turned `up`; `None` if it isn't. `caught_up`:
    /// whether the node has learned everything.
    async fn time_until_up(
        state: MemberState,
        caught_up: bool,
        storage_ready: impl Future<Output = ()>,
    ) -> Option<Duration> {
        let (_state, states) = watch::channel(state);
        let (_progress, progress) = watch::channel(Progress { caught_up, ..Progress::default() });
        let (started_at, mut transition) = (Instant::now(), None);
        go_up(states, progress, storage_ready, |state| {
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
    async fn the_first_node_of_a_cluster_does_not_wait() {
        assert_eq!(time_until_up(MemberState::Up, false, ready(())).await, None);
    }
}
