//! Measures how long the engine works. It is one task, so this time limits the throughput of a node.
use std::time::Duration;

use orbweb_runtime::metrics::{Counter, Encoder, Metrics, seconds_counter};

/// The total time in which the engine had events to handle.
#[derive(Debug, Default)]
pub struct BusyTime {
    nanos: Counter,
}

impl BusyTime {
    pub(crate) fn add(&self, time: Duration) {
        self.nanos.add(time.as_nanos() as u64);
    }

    /// The time since the node started.
    pub fn total(&self) -> Duration {
        Duration::from_nanos(self.nanos.get())
    }
}

impl Metrics for BusyTime {
    fn encode(&self, encoder: &mut Encoder<'_>) {
        orbweb_runtime::metrics! { encoder,
            /// Time in which the engine, the one task for all publications and writes, was working. A rate above 0.6:
            /// add nodes
            "orbweb_engine_busy_seconds" => seconds_counter(self.total()),
        }
    }
}
