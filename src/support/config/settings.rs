//! The registry of all declared settings. It drives parsing, display and validation of single values, and generates the
//! reference tables of the manual. Checks that involve several settings are in `check`.
use std::sync::LazyLock;

use super::channels::Namespace;
pub use super::declaration::Setting;
use super::limits::ClientLimits;
use super::node::Config;

/// Prefix of environment variables.
pub const ENV_PREFIX: &str = "ORBWEB_";

/// The channel options in `[channels]`, `[inbox]` and each `[namespaces.NAME]`. All are reloadable and cluster-wide.
pub static CHANNEL_SETTINGS: LazyLock<Vec<Setting<Namespace>>> = LazyLock::new(Namespace::settings);

static SETTINGS: LazyLock<Vec<Setting<Config>>> = LazyLock::new(|| {
    let mut all = Config::settings();
    // `client_limits` has no table of its own: its keys are in `[client]` and at the top level.
    let (client, top_level): (Vec<_>, Vec<_>) = ClientLimits::settings()
        .into_iter()
        .map(|setting| setting.within::<Config>(|it| &it.client_limits, |it| &mut it.client_limits))
        .partition(|setting| setting.key.starts_with("client."));
    for (previous, limits) in [("client.connects_per_second", client), ("memory_max", top_level)] {
        let index = all.iter().position(|it| it.key == previous).expect("a declared key") + 1;
        all.splice(index..index, limits);
    }
    all
});

/// All settings except channel options, in the order of `config show`.
pub fn settings() -> impl Iterator<Item = &'static Setting<Config>> {
    SETTINGS.iter()
}

/// The setting with this key; `None` for channel options, aliases and unknown keys.
pub fn find_setting(key: &str) -> Option<&'static Setting<Config>> {
    settings().find(|setting| setting.key == key)
}

impl Setting<Config> {
    /// The name of the environment variable for this setting.
    pub fn env_name(&self) -> String {
        format!("{ENV_PREFIX}{}", self.key.to_ascii_uppercase().replace('.', "_"))
    }

    /// Whether a reload applies a new value.
    pub fn is_reloadable(&self) -> bool {
        self.flags.reloadable
    }

    /// Whether `orbweb doctor` compares the value between nodes.
    pub fn is_cluster_wide(&self) -> bool {
        self.flags.cluster_wide
    }

    /// Whether the whole value must be masked.
    pub fn is_secret(&self) -> bool {
        self.flags.secret
    }

    /// Whether any part of the value must be masked.
    pub(super) fn has_secrets(&self) -> bool {
        self.flags.secret || self.flags.contains_secrets
    }

    /// Whether quotes around the value of the environment variable are part of the value.
    pub(super) fn keeps_quotes(&self) -> bool {
        self.flags.keeps_quotes
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::value::Raw;

    #[test]
    fn every_setting_has_a_unique_env_var() {
        let names: BTreeSet<String> = settings().map(Setting::env_name).collect();
        assert_eq!(names.len(), settings().count());
        assert!(names.contains("ORBWEB_TOKEN_HMAC_SECRET") && names.contains("ORBWEB_SECRET"));
    }

    #[test]
    fn every_default_passes_its_own_check() {
        let defaults = Config::default();
        for setting in settings().filter(|setting| !setting.is_secret()) {
            let Some(value) = setting.get(&defaults) else { continue };
            let mut copy = defaults.clone();
            assert!(setting.set(&mut copy, Raw::Toml(&value)), "{}", setting.key);
            assert_eq!(copy, defaults, "{}", setting.key);
        }
    }

    #[test]
    fn secrets_are_masked_by_their_type() {
        let mut config = Config::default();
        for setting in settings().filter(|setting| setting.is_secret()) {
            let long = "0123456789abcdef0123456789abcdef";
            assert!(setting.set(&mut config, Raw::Text(long)), "{}", setting.key);
            let displayed = setting.get(&config).expect("was set").to_string();
            assert!(!displayed.contains("abc"), "{} shows {displayed}", setting.key);
        }
        assert!(!format!("{config:?}").contains("0123456789"), "Debug shows a secret");
    }
}
