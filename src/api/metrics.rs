//! Counts the API's own calls, and measures how long publications take.
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;

use crate::latency::LatencyHistogram;

/// Label values of a call. Methods come from the list of known ones, so that callers can't make up
/// time series.
#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
struct Labels {
    method: &'static str,
    code: u32,
    /// The name of the key, if it has one. Only the operator gives names.
    #[prometheus(flatten)]
    key: Vec<(&'static str, String)>,
}

/// Calls of the server API by method, error code and key; code 0 = done.
#[derive(Clone, Default, Debug)]
pub struct ApiMetrics {
    calls: Family<Labels, Counter>,
    /// How long publications took until they were acknowledged.
    pub(super) publish_latency: LatencyHistogram,
}

impl ApiMetrics {
    /// Makes the metrics and enters them into the registry.
    pub fn register(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        let help = "Calls of the server API by method and error code, 0 = done. Many 100 or 507: the cluster can't \
                    take what your backend sends";
        registry.register("orbweb_api_calls", help, metrics.calls.clone());
        let help = "Seconds from a publication by the server API to its acknowledgement by all copies. Usually below \
                    0.005; seconds while a dead node's channels get a new owner";
        registry.register("orbweb_api_publish_seconds", help, metrics.publish_latency.clone());
        metrics
    }

    /// Counts a call. `key` is empty if the key has no name.
    pub(super) fn record_call(&self, method: &'static str, code: u32, key: &str) {
        let key = (!key.is_empty()).then(|| ("key", key.to_owned())).into_iter().collect();
        self.calls.get_or_create(&Labels { method, code, key }).inc();
    }
}
