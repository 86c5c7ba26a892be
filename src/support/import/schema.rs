//! The interface through which the importer looks up Orbweb's settings.

/// The importer's view of Orbweb's settings.
pub trait Schema {
    /// Whether a setting has this key or alias.
    fn has_setting(&self, name: &str) -> bool;
    /// The default of a numeric setting: a count, a size in bytes, or a duration in seconds.
    fn default_of(&self, key: &str) -> Option<i64>;
    /// The rule that a value violates, worded to follow "must be …"; `None` if the value is valid. For a list or a
    /// table, the value may also be one of its entries or names.
    fn violated_rule(&self, key: &str, value: &toml::Value) -> Option<String>;
}
