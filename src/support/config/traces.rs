//! Settings for distributed tracing of publications.
use super::declaration::declare_settings;

declare_settings! {
    /// The `[traces]` settings.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct TracesConfig in "traces." {
        /// The OTLP/HTTP endpoint of a collector, such as http://127.0.0.1:4318/v1/traces. It receives [traces of
        /// sampled publications](tracing.md). Default: none, tracing is off.
        pub url: Option<String> =>
            allowed("a URL that begins with http:// or https://"),
            check(|url| {
                url.as_ref().is_none_or(|url| url.starts_with("http://") || url.starts_with("https://"))
            });
        /// Sampling rate: one in this many publications is traced; 0 = only those whose publishers request it with
        /// `traceparent`.
        pub one_in: u32 = 1_000;
    }
}
