//! Metrics of hook calls: their number, results and latency.
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

use orbweb_runtime::faults::Faults;
use orbweb_runtime::metrics::register;

/// Upper bounds of the latency histogram's buckets, in seconds.
const LATENCY_BUCKETS: [f64; 10] = [0.002, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0];

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
struct HookLabel {
    hook: String,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
struct CallLabels {
    hook: String,
    result: &'static str,
}

/// Where all hooks report their calls.
#[derive(Clone, Debug, Default)]
pub struct HookStats {
    families: Families,
    pub(super) faults: Faults,
}

orbweb_runtime::metrics! {
    /// The metrics of all hooks. The values have the types of `prometheus_client`, because each hook keeps clones.
    #[derive(Clone, Debug)]
    struct Families {
        /// Hook calls by result. Any failed or unsent calls: your backend is down or slow, see hook.failed in the log.
        "orbweb_hook_calls" => calls: Family<CallLabels, Counter>,
        /// Hook calls waiting for a response. Growing: your backend can't keep up with the clients.
        "orbweb_hook_waiting" => pending: Family<HookLabel, Gauge>,
        /// Response time of hook calls in seconds. Clients wait that long, too. Growing: it is overloaded.
        "orbweb_hook_seconds" => latency: Family<HookLabel, Histogram>,
    }
}

/// The metrics of one hook.
#[derive(Clone, Debug)]
pub(super) struct HookMetrics {
    /// Calls that got a response, that failed, and that were never sent.
    pub(super) answered: Counter,
    pub(super) failed: Counter,
    pub(super) unsent: Counter,
    /// Calls that are waiting for a response.
    pub(super) pending: Gauge,
    /// Response latency in seconds.
    pub(super) latency: Histogram,
}

impl Default for Families {
    fn default() -> Self {
        let latency =
            Family::new_with_constructor((|| Histogram::new(LATENCY_BUCKETS)) as fn() -> _);
        Self { calls: Family::default(), pending: Family::default(), latency }
    }
}

impl HookStats {
    /// Creates the metrics and registers them.
    pub fn register(registry: &mut Registry) -> Self {
        let stats = Self::default();
        register(registry, stats.families.clone());
        stats
    }

    /// Lets a hook that fails set a fault of the node.
    #[must_use]
    pub fn with_faults(self, faults: Faults) -> Self {
        Self { faults, ..self }
    }

    pub(super) fn for_hook(&self, hook: &str) -> HookMetrics {
        let counter = |result| {
            let labels = CallLabels { hook: hook.to_owned(), result };
            self.families.calls.get_or_create(&labels).clone()
        };
        let hook = HookLabel { hook: hook.to_owned() };
        HookMetrics {
            answered: counter("answered"),
            failed: counter("failed"),
            unsent: counter("unsent"),
            pending: self.families.pending.get_or_create(&hook).clone(),
            latency: self.families.latency.get_or_create(&hook).clone(),
        }
    }
}
