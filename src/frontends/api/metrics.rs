//! Metrics of the server API: call counts and publish latency.
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;

use orbweb_runtime::latency::LatencyHistogram;
use orbweb_runtime::metrics::{Counter, register};

/// The labels of a call. Only known method names are used, so that callers can't create arbitrary time series.
#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
struct Labels {
    method: &'static str,
    code: u32,
    /// The name of the API key, if it has one. Only the operator assigns names.
    #[prometheus(flatten)]
    key: Vec<(&'static str, String)>,
}

orbweb_runtime::metrics! {
    /// The metrics of the server API. Clones share the same values.
    #[derive(Clone, Default, Debug)]
    pub struct ApiMetrics {
        /// Server API calls by method and error code, 0 = success. Many 100 or 507: the cluster can't keep up with your
        /// backend.
        "orbweb_api_calls" => calls: Family<Labels, Counter>,
        /// Seconds from a publication by the server API to its acknowledgement by all replicas. Usually below 0.005;
        /// seconds while a failed node's channels get a new owner.
        "orbweb_api_publish_seconds" => pub(super) publish_latency: LatencyHistogram,
    }
}

impl ApiMetrics {
    /// Creates the metrics and registers them.
    pub fn register(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        register(registry, metrics.clone());
        metrics
    }

    /// Counts a call. `key` is empty if the key has no name.
    pub(super) fn record_call(&self, method: &'static str, code: u32, key: &str) {
        let key = (!key.is_empty()).then(|| ("key", key.to_owned())).into_iter().collect();
        self.calls.get_or_create(&Labels { method, code, key }).add(1);
    }
}
