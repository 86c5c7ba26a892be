//! Warns when the engine or its thread is near its limit, and says whether more threads help, or only more nodes.
use std::sync::Arc;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use tokio::time::{Instant, sleep};

use orbweb_engine::BusyTime;
use orbweb_gateway::Threads;
use orbweb_runtime::faults::{Fault, Faults};

/// The load is averaged over this time, so that a burst logs nothing.
const INTERVAL: Duration = Duration::from_secs(30);
/// The engine's share of the time above which it can't take over the work of a failed node. The alert
/// `OrbwebEngineBusy` has the same limit.
const ENGINE_PERCENT_MAX: u32 = 60;
/// The CPU usage of a shared thread above which the engine often waits for the thread's other tasks.
const THREAD_PERCENT_MAX: u32 = 80;
/// The load must fall this far below both limits to end a warning. So a load near a limit is logged only once.
const RECOVERY_MARGIN_PERCENT: u32 = 10;

/// The task that watches the engine's load.
pub(crate) struct EngineLoadMonitor {
    pub(crate) busy_time: Arc<BusyTime>,
    pub(crate) threads: Threads,
    pub(crate) cores: usize,
    pub(crate) faults: Faults,
}

/// Shares of one interval.
#[derive(Clone, Copy, Debug)]
struct Load {
    engine_percent: u32,
    /// `None` unless the engine shares the first of several client threads.
    thread_percent: Option<u32>,
}

impl EngineLoadMonitor {
    /// Runs until it is aborted. It must run on the engine's runtime, whose thread it measures.
    pub(crate) async fn run(self) {
        let mut has_warned = false;
        loop {
            let load = self.measure().await;
            let was_busy = has_warned;
            has_warned = load.is_busy(was_busy);
            let Load { engine_percent, thread_percent } = load;
            let cause = || format!("it works {engine_percent} % of the time");
            self.faults.update(Fault::EngineBusy, has_warned.then(cause));

            if has_warned && !was_busy {
                let remedy = load.remedy(self.cores);
                tracing::warn!(engine_percent, thread_percent, remedy, "engine.busy");
            } else if was_busy && !has_warned {
                tracing::info!(engine_percent, thread_percent, "engine.not_busy");
            }
        }
    }

    async fn measure(&self) -> Load {
        let thread_before = (self.threads == Threads::FirstShared).then(thread_cpu_time);
        let (started_at, engine_before) = (Instant::now(), self.busy_time.total());
        sleep(INTERVAL).await;
        let percent = |time: Duration| (100.0 * time.div_duration_f64(started_at.elapsed())) as u32;
        Load {
            engine_percent: percent(self.busy_time.total() - engine_before),
            thread_percent: thread_before.map(|before| percent(thread_cpu_time() - before)),
        }
    }
}

impl Load {
    fn is_busy(self, was_busy: bool) -> bool {
        let margin = if was_busy { RECOVERY_MARGIN_PERCENT } else { 0 };
        self.engine_percent + margin > ENGINE_PERCENT_MAX
            || self.thread_percent.is_some_and(|percent| percent + margin > THREAD_PERCENT_MAX)
    }

    /// More worker threads need four cores, and only relieve the engine of its thread's other tasks.
    fn remedy(self, cores: usize) -> String {
        let is_crowded = self.thread_percent.is_some_and(|percent| percent > THREAD_PERCENT_MAX);
        if is_crowded && cores >= 4 && self.engine_percent <= THREAD_PERCENT_MAX {
            format!("set `worker_threads = {}` and restart this node, or add nodes", cores / 2)
        } else {
            "add nodes; if only this node is busy, look for a hot channel or key".to_owned()
        }
    }
}

fn thread_cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(engine_percent: u32, thread_percent: Option<u32>) -> Load {
        Load { engine_percent, thread_percent }
    }

    #[test]
    fn a_warning_ends_only_well_below_the_limits() {
        let states = |load: Load| [false, true].map(|was_busy| load.is_busy(was_busy));
        assert_eq!(states(load(61, None)), [true, true]);
        assert_eq!(states(load(15, Some(81))), [true, true]);
        assert_eq!(states(load(55, None)), [false, true]);
        assert_eq!(states(load(15, Some(75))), [false, true]);
        assert_eq!(states(load(50, Some(70))), [false, false]);
    }

    #[test]
    fn more_threads_are_recommended_only_if_they_help() {
        assert!(load(20, Some(95)).remedy(8).starts_with("set `worker_threads = 4`"));
        for (load, cores) in [
            (load(20, Some(95)), 3),
            (load(90, Some(99)), 8),
            (load(65, Some(70)), 8),
            (load(65, None), 16),
        ] {
            assert!(load.remedy(cores).starts_with("add nodes"), "{load:?}, {cores} cores");
        }
    }
}
