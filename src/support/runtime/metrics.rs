//! Prometheus metrics. Each component declares its own with [`metrics!`](crate::metrics!), and the node's startup code
//! [registers](register) it. Values are encoded only when `/metrics` is requested.
mod process;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet, EncodeMetric, MetricEncoder};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::metrics::{MetricType, TypedMetric};
use prometheus_client::registry::Registry;

pub use process::ProcessMetrics;

/// Declares metrics. Each row has the help text as its doc comment, then the name without `_total`, then the value.
/// The type of the value is the type of the metric.
///
/// The rows of a struct are its fields, and the macro implements [`Metrics`] for it. Other fields follow in
/// `and { … }`.
///
/// ```ignore
/// metrics! {
///     pub struct GatewayStats {
///         /// Bytes sent to clients
///         "orbweb_gateway_bytes_out" => pub bytes_out: Counter,
///     }
/// }
/// ```
///
/// The rows in [`Metrics::encode`] read values that the component has anyway.
///
/// ```ignore
/// metrics! { encoder,
///     /// Open links
///     "orbweb_link_up" => gauge(self.links().len()),
/// }
/// ```
#[macro_export]
macro_rules! metrics {
    ($encoder:ident, $($(#[doc = $help:literal])+ $name:literal => $value:expr,)+) => {
        $($encoder.add($name, concat!($($help),+).trim_start(), &$value);)+
    };
    (
        $(#[$attribute:meta])*
        $vis:vis struct $set:ident {
            $($(#[doc = $help:literal])+ $name:literal => $field_vis:vis $field:ident: $kind:ty,)+
        } $(and { $($other_fields:tt)+ })?
    ) => {
        $(#[$attribute])*
        $vis struct $set {
            $($(#[doc = $help])+ $field_vis $field: $kind,)+
            $($($other_fields)+)?
        }

        impl $crate::metrics::Metrics for $set {
            fn encode(&self, encoder: &mut $crate::metrics::Encoder<'_>) {
                $crate::metrics! { encoder, $($(#[doc = $help])+ $name => self.$field,)+ }
            }
        }
    };
}

/// A component that has metrics.
pub trait Metrics: Send + Sync + 'static {
    /// Encodes the current values.
    fn encode(&self, encoder: &mut Encoder<'_>);
}

impl<M: Metrics> Metrics for Arc<M> {
    fn encode(&self, encoder: &mut Encoder<'_>) {
        M::encode(self, encoder);
    }
}

/// An absent component has no metrics.
impl<M: Metrics> Metrics for Option<M> {
    fn encode(&self, encoder: &mut Encoder<'_>) {
        if let Some(metrics) = self {
            metrics.encode(encoder);
        }
    }
}

/// Adds the metrics of a component to `/metrics`.
pub fn register(registry: &mut Registry, metrics: impl Metrics) {
    registry.register_collector(Box::new(Registered(Box::new(metrics))));
}

struct Registered(Box<dyn Metrics>);

impl Collector for Registered {
    fn encode(&self, output: DescriptorEncoder<'_>) -> fmt::Result {
        let mut encoder = Encoder { output, result: Ok(()) };
        self.0.encode(&mut encoder);
        encoder.result
    }
}

impl fmt::Debug for Registered {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Registered")
    }
}

/// Writes metrics to a response. The first error fails the response.
#[derive(Debug)]
pub struct Encoder<'a> {
    output: DescriptorEncoder<'a>,
    result: fmt::Result,
}

impl Encoder<'_> {
    /// Writes a metric, unless it is a `Family` without any series. Only a computed name needs a direct call.
    pub fn add(&mut self, name: &str, help: &str, value: &impl EncodeMetric) {
        if self.result.is_ok() && !value.is_empty() {
            let metric = self.output.encode_descriptor(name, help, None, value.metric_type());
            self.result = metric.and_then(|metric| value.encode(metric));
        }
    }
}

/// A count that only grows.
pub type Counter = Atomic<false>;
/// A count that grows and shrinks.
pub type Gauge = Atomic<true>;

/// A [`Counter`] or a [`Gauge`]. An update is one relaxed atomic operation.
#[derive(Debug, Default)]
pub struct Atomic<const IS_GAUGE: bool>(AtomicU64);

impl<const IS_GAUGE: bool> Atomic<IS_GAUGE> {
    /// Returns the current value.
    #[inline]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Increases the value.
    #[inline]
    pub fn add(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }

    /// Replaces the value with a total that is counted elsewhere.
    pub fn set(&self, total: u64) {
        self.0.store(total, Ordering::Relaxed);
    }
}

impl Gauge {
    /// Decreases the value.
    #[inline]
    pub fn sub(&self, count: u64) {
        self.0.fetch_sub(count, Ordering::Relaxed);
    }
}

impl<const IS_GAUGE: bool> TypedMetric for Atomic<IS_GAUGE> {
    const TYPE: MetricType = if IS_GAUGE { MetricType::Gauge } else { MetricType::Counter };
}

impl<const IS_GAUGE: bool> EncodeMetric for Atomic<IS_GAUGE> {
    fn encode(&self, encoder: MetricEncoder<'_>) -> fmt::Result {
        match IS_GAUGE {
            true => gauge(self.get()).encode(encoder),
            false => counter(self.get()).encode(encoder),
        }
    }

    fn metric_type(&self) -> MetricType {
        Self::TYPE
    }
}

/// Exports a number as a counter.
pub fn counter(value: u64) -> ConstCounter {
    ConstCounter::new(value)
}

/// Exports a total time as a counter of seconds.
pub fn seconds_counter(total: Duration) -> ConstCounter<f64> {
    ConstCounter::new(total.as_secs_f64())
}

/// Exports a number or a `bool` as a gauge. The value saturates at `i64::MAX`.
pub fn gauge(value: impl TryInto<i64>) -> ConstGauge {
    ConstGauge::new(value.try_into().unwrap_or(i64::MAX))
}

/// Exports one value for each set of labels, such as `([("protocol", "redis")], gauge(3))`.
pub fn labelled<L: EncodeLabelSet, M: EncodeMetric + TypedMetric>(
    series: impl IntoIterator<Item = (L, M)>,
) -> impl EncodeMetric {
    Labelled(series.into_iter().collect())
}

struct Labelled<L, M>(Vec<(L, M)>);

impl<L: EncodeLabelSet, M: EncodeMetric + TypedMetric> EncodeMetric for Labelled<L, M> {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(labels, value)| value.encode(encoder.encode_family(labels)?))
    }

    fn metric_type(&self) -> MetricType {
        M::TYPE
    }
}
