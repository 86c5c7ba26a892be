//! Parses `log.level`, the log filter.
use toml::Value;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;

use super::similarity::most_similar;
use super::value::{Raw, SettingValue};

/// Level names, including those of other programs, each with the level that it corresponds to.
const LEVEL_NAMES: [(&str, &str); 14] = [
    ("error", "error"),
    ("critical", "error"),
    ("fatal", "error"),
    ("warn", "warn"),
    ("warning", "warn"),
    ("info", "info"),
    ("information", "info"),
    ("notice", "info"),
    ("debug", "debug"),
    ("verbose", "debug"),
    ("trace", "trace"),
    ("all", "trace"),
    ("off", "off"),
    ("none", "off"),
];

/// Log levels, optionally per module, in the syntax of `tracing`'s filter. `as_ref` returns that filter.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogLevel {
    /// As the operator wrote it.
    original: String,
    /// The filter, with `warning` replaced by `warn`.
    filter: String,
}

impl LogLevel {
    /// Parses a filter; `None` if a directive has no level after its `=`, or if a bare name looks like a mistyped
    /// level.
    pub fn parse(text: &str) -> Option<Self> {
        let parts = text.split(',').map(|part| match part.rsplit_once('=') {
            Some((module, level)) if is_warning(level) => format!("{module}=warn"),
            None if is_warning(part) => "warn".to_owned(),
            _ => part.to_owned(),
        });
        let filter = parts.collect::<Vec<_>>().join(",");
        EnvFilter::try_new(&filter).ok()?;
        // The filter treats an unknown name as a module. If there were only such names, nothing else would be logged.
        let only_unknown = filter.split(',').all(|part| unknown_name(part).is_some());
        if only_unknown
            || filter.split(',').filter_map(unknown_name).any(|it| closest_level(it).is_some())
        {
            return None;
        }
        Some(Self { original: text.to_owned(), filter })
    }

    /// Warnings about names that the filter may interpret differently than the operator intended.
    pub(super) fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.original != self.filter {
            let (original, filter) = (&self.original, &self.filter);
            warnings.push(format!("`log.level` is {original:?}, which means {filter:?}"));
        }
        for name in self.filter.split(',').filter_map(unknown_name) {
            warnings.push(format!(
                "`log.level` has {name:?}, which is treated as a module: levels are error, warn, info, debug, trace and off"
            ));
        }
        warnings
    }
}

/// Returns a directive that is a bare name, and neither a level nor an Orbweb module.
fn unknown_name(part: &str) -> Option<&str> {
    let name = part.trim();
    let is_module = name.contains(['=', '[', ':']) || name.starts_with("orbweb");
    (!is_module && name.parse::<LevelFilter>().is_err()).then_some(name)
}

/// The level that a name was probably meant to be.
fn closest_level(name: &str) -> Option<&'static str> {
    let known = LEVEL_NAMES.iter().map(|(name, _)| (*name).to_owned());
    let closest = most_similar(&name.to_ascii_lowercase(), known)?;
    LEVEL_NAMES.iter().find(|(name, _)| *name == closest).map(|(_, level)| *level)
}

/// A hint for a rejected filter: the level that a name in it was probably meant to be.
pub(super) fn hint(text: &str) -> Option<String> {
    let names = || text.split(',').filter_map(unknown_name);
    let name = names().find(|name| closest_level(name).is_some()).or_else(|| names().next())?;
    let levels = "levels are error, warn, info, debug, trace and off";
    Some(match closest_level(name) {
        Some(level) => format!("{name:?} is not a level, did you mean {level:?}? The {levels}"),
        None => format!("{name:?} is not a level; the {levels}"),
    })
}

fn is_warning(level: &str) -> bool {
    level.trim().eq_ignore_ascii_case("warning")
}

impl Default for LogLevel {
    fn default() -> Self {
        Self { original: "info".to_owned(), filter: "info".to_owned() }
    }
}

impl AsRef<str> for LogLevel {
    fn as_ref(&self) -> &str {
        &self.filter
    }
}

impl SettingValue for LogLevel {
    const ALLOWED: &'static str = "a level or a list of MODULE=LEVEL";

    fn read(raw: Raw<'_>) -> Option<Self> {
        Self::parse(raw.text()?)
    }

    fn show(&self) -> Option<Value> {
        Some(Value::String(self.original.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warning_means_warn() {
        for (text, filter) in [
            ("warning", "warn"),
            ("Warning", "warn"),
            ("info,orbweb::peers=warning", "info,orbweb::peers=warn"),
        ] {
            let level = LogLevel::parse(text).expect("levels");
            assert_eq!(level.as_ref(), filter);
            assert_eq!(
                level.warnings(),
                [format!("`log.level` is {text:?}, which means {filter:?}")]
            );
        }
    }

    #[test]
    fn a_misspelled_level_is_rejected_with_the_closest_one() {
        for (text, name, level) in [
            ("verbose", "verbose", "debug"),
            ("err", "err", "error"),
            ("notice", "notice", "info"),
            ("Warnning", "Warnning", "warn"),
            ("info,orbweb::peers=debug,tracee", "tracee", "trace"),
        ] {
            assert_eq!(LogLevel::parse(text), None, "{text}");
            let hint_text = hint(text).expect("advice");
            let prefix = format!("{name:?} is not a level, did you mean {level:?}?");
            assert!(hint_text.starts_with(&prefix), "{hint_text}");
        }
        assert_eq!(LogLevel::parse("quinn"), None, "nothing else would be logged");
        assert!(hint("quinn").expect("advice").contains("levels are error, warn, info"));
    }

    #[test]
    fn modules_may_appear_without_a_level() {
        let warnings = |text| LogLevel::parse(text).expect("a filter").warnings();
        assert!(warnings("info,quinn")[0].contains("\"quinn\", which is treated as a module"));
        for valid in ["info", "WARN", "off", "info,orbweb::peers=debug", "orbweb", "info,quinn=off"]
        {
            assert_eq!(warnings(valid), [""; 0], "{valid}");
        }
        assert_eq!(LogLevel::parse("a=b=c"), None);
    }
}
