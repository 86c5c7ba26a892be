//! The scheduler of an overloaded machine: a process runs for a moment, and then waits for a random time.
use std::time::Duration;

use futures_util::future::try_join_all;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::time::{Instant, sleep};

const TIME_SLICE: Duration = Duration::from_millis(20);

/// The starvation of several nodes, each by itself.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Overload {
    /// The longest wait between two time slices.
    pub(crate) wait_ms_max: u64,
    pub(crate) duration_ms: u64,
    /// Determines the waits.
    pub(crate) seed: u64,
}

impl Overload {
    /// Starves the nodes. `set_paused` stops or continues one of them. They all run when this returns.
    pub(crate) async fn run(
        self,
        nodes: Vec<usize>,
        set_paused: impl Fn(usize, bool) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let until = Instant::now() + Duration::from_millis(self.duration_ms);
        let starve = async |node: usize| {
            let mut rng = StdRng::seed_from_u64(self.seed ^ node as u64);
            while Instant::now() < until {
                set_paused(node, true)?;
                sleep(Duration::from_millis(rng.random_range(0..=self.wait_ms_max))).await;
                set_paused(node, false)?;
                sleep(TIME_SLICE).await;
            }
            anyhow::Ok(())
        };

        try_join_all(nodes.into_iter().map(starve)).await.map(drop)
    }
}
