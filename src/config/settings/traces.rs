//! Keys of the spans that a collector gets.
use super::{Setting, settings_of};
use crate::config::Config;

/// The keys of `[traces]`.
pub(super) const TRACES: &[Setting<Config>] = &settings_of! { Config;
    traces.url:
        "The address at which a collector takes OTLP over HTTP, such as http://127.0.0.1:4318/v1/traces. It gets [the way of some publications](monitoring.md#follow-one-message). Default: none, and nothing is followed.",
        "a URL that begins with http:// or https://", |url| {
            url.as_ref().is_none_or(|url| url.starts_with("http://") || url.starts_with("https://"))
        };
    traces.one_in:
        "One in so many publications is followed; 0 = only those whose publishers ask for it by `traceparent`.";
};
