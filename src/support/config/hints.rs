//! "Did you mean" hints for unknown keys and invalid values.
use orbweb_import::is_channel_option;

use super::aliases::is_channel_table;
use super::error::SettingOrigin;
use super::settings::{CHANNEL_SETTINGS, settings};
use super::similarity::most_similar;

/// The known key that is most similar to an unknown one.
pub(super) fn closest_key(key: &str) -> Option<String> {
    let key = key.replace('-', "_");
    if let Some(known) = match_inexact_key(&key) {
        return Some(known);
    }
    let table = key.rsplit_once('.').map_or("channels", |(table, _)| table);
    let channel_keys = CHANNEL_SETTINGS.iter().map(|setting| format!("{table}.{}", setting.key));
    let known = settings().map(|setting| setting.key.to_owned()).chain(channel_keys);
    most_similar(&key, known)
}

/// The key that matches `name` in the singular or plural, or without its table prefix.
pub(super) fn match_inexact_key(name: &str) -> Option<String> {
    let singular = |name: &str| name.trim_end_matches('s').replace('.', "_");
    let is_match = |known: &str| singular(known) == singular(name);
    let keys = || settings().map(|setting| setting.key);
    let unqualified =
        |key: &'static str| key.split_once('.').map_or("", |(_, unqualified)| unqualified);
    let key = keys().find(|key| is_match(key));
    let key = key.or_else(|| keys().find(|key| unqualified(key) == name));
    let key = key.or_else(|| keys().find(|key| is_match(unqualified(key))));
    let suffix = format!("_{}", singular(name));
    let mut with_suffix = keys().filter(|key| singular(key).ends_with(&suffix));
    // The suffix must be unique: `timeout` could mean several keys.
    let key = key.or_else(|| with_suffix.next().filter(|_| with_suffix.next().is_none()));
    let mut options = CHANNEL_SETTINGS.iter().filter(|setting| is_match(setting.key));
    key.map(str::to_owned).or_else(|| Some(format!("channels.{}", options.next()?.key)))
}

/// Whether a key is a channel option that only Centrifugo has. No similar name is suggested for it, because that could
/// grant unintended permissions.
pub(super) fn is_centrifugo_only_option(key: &str) -> bool {
    let option = key.rsplit_once('.').filter(|(table, _)| is_channel_table(table));
    option.is_some_and(|(_, option)| is_channel_option(option))
}

/// The top-level setting that ended up inside a table because it was appended to the file. In some tables the name more
/// likely means another setting: `secret` in `token` means `hmac_secret`.
pub(super) fn misplaced_top_level_key<'a>(key: &'a str, origin: &SettingOrigin) -> Option<&'a str> {
    let (_, name) = key.rsplit_once('.').filter(|_| matches!(origin, SettingOrigin::File(_)))?;
    let matches_in_table = closest_key(key).is_some_and(|near| near.ends_with(name));
    (!matches_in_table && settings().any(|setting| setting.key == name)).then_some(name)
}

/// Suggests a valid duration for a value in which a unit is missing or in uppercase.
pub(super) fn duration_hint(displayed: &str) -> Option<String> {
    let text = displayed.trim_matches('"').trim();
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    if is_number(text) {
        return Some(format!("a unit is missing: \"{text}s\" means {text} seconds"));
    }
    let lowercase = text.to_ascii_lowercase();
    if lowercase != text && humantime_serde::re::humantime::parse_duration(&lowercase).is_ok() {
        return Some(format!("units are lowercase: \"{lowercase}\""));
    }
    let last = text.rfind(|ch: char| !ch.is_ascii_digit())? + 1;
    let (before, after) = text.split_at_checked(last)?;
    let unit = match before.trim_end_matches(char::is_alphabetic) {
        rest if before[rest.len()..].starts_with('h') => "m",
        rest if before[rest.len()..] == *"m" => "s",
        _ => return None,
    };
    is_number(after).then(|| format!("the last number has no unit: \"{text}{unit}\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_found_in_singular_and_plural_and_without_their_tables() {
        for key in settings().map(|setting| setting.key) {
            let other = match key.strip_suffix('s') {
                Some(singular) => singular.to_owned(),
                None => format!("{key}s"),
            };
            let is_known = |key: &str| settings().any(|setting| setting.key == key);
            if !is_known(&other) {
                assert_eq!(closest_key(&other).as_deref(), Some(key), "{other}");
            }
            let Some((_, unqualified)) =
                key.split_once('.').filter(|(_, unqualified)| !is_known(unqualified))
            else {
                continue;
            };
            let found = closest_key(unqualified).expect(unqualified);
            let singular = |name: &str| name.trim_end_matches('s').replace('.', "_");
            assert!(singular(&found).ends_with(&singular(unqualified)), "{unqualified}: {found}");
        }
    }

    #[test]
    fn duration_hints_add_the_unit() {
        for (displayed, expected) in [
            ("300", "\"300s\""),
            ("\"300\"", "\"300s\""),
            ("\"1h30\"", "\"1h30m\""),
            ("\"5m30\"", "\"5m30s\""),
            ("\"5S\"", "\"5s\""),
        ] {
            let hint = duration_hint(displayed).expect(displayed);
            assert!(hint.contains(expected), "{hint}");
        }
        assert_eq!(["\"soon\"", "\"\"", "true", "\"5x3\""].map(duration_hint), [const { None }; 4]);
    }
}
