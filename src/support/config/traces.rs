//! Settings for distributed tracing of publications.

/// The `[traces]` settings.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TracesConfig {
    /// The collector's URL; `None` = tracing is off.
    pub url: Option<String>,
    /// One in this many publications is traced; 0 = only those whose publishers request it.
    pub one_in: u32,
}

impl Default for TracesConfig {
    fn default() -> Self {
        Self { url: None, one_in: 1_000 }
    }
}
