//! Settings for exporting trace spans to a collector.
use super::{Setting, settings_of};
use crate::Config;

/// The settings in `[traces]`.
pub(super) const TRACES: &[Setting<Config>] = &settings_of! { Config;
    traces.url:
        "The OTLP/HTTP endpoint of a collector, such as http://127.0.0.1:4318/v1/traces. It receives [traces of sampled publications](monitoring.md#tracing-with-opentelemetry). Default: none, tracing is off.",
        "a URL that begins with http:// or https://", |url| {
            url.as_ref().is_none_or(|url| url.starts_with("http://") || url.starts_with("https://"))
        };
    traces.one_in:
        "Sampling rate: one in this many publications is traced; 0 = only those whose publishers request it with `traceparent`.";
};
