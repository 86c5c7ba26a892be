//! What an operator probably meant by a name or a value that isn't allowed.
use orbweb_import::is_option;

use super::error::SettingOrigin;
use super::knobs::{CHANNEL_KNOBS, knobs};
use super::likeness::most_like;
use super::synonyms::is_of_channels;

/// The known key that looks most like an unknown one.
pub(super) fn nearest(key: &str) -> Option<String> {
    let key = key.replace('-', "_");
    if let Some(known) = without_table(&key) {
        return Some(known);
    }
    let group = key.rsplit_once('.').map_or("channels", |(group, _)| group);
    let channel_keys = CHANNEL_KNOBS.iter().map(|knob| format!("{group}.{}", knob.key));
    let known = knobs().map(|knob| knob.key.to_owned()).chain(channel_keys);
    most_like(&key, known)
}

/// The key that has this name in the singular or plural, or in a table that was left out.
pub(super) fn without_table(name: &str) -> Option<String> {
    let single = |name: &str| name.trim_end_matches('s').replace('.', "_");
    let is_meant = |known: &str| single(known) == single(name);
    let keys = || knobs().map(|knob| knob.key);
    let own = |key: &'static str| key.split_once('.').map_or("", |(_, own)| own);
    let key = keys().find(|key| is_meant(key));
    let key = key.or_else(|| keys().find(|key| own(key) == name));
    let key = key.or_else(|| keys().find(|key| is_meant(own(key))));
    let end = format!("_{}", single(name));
    let mut ending = keys().filter(|key| single(key).ends_with(&end));
    // Only one key may end so: `timeout` could be any of several.
    let key = key.or_else(|| ending.next().filter(|_| ending.next().is_none()));
    let mut options = CHANNEL_KNOBS.iter().filter(|knob| is_meant(knob.key));
    key.map(str::to_owned).or_else(|| Some(format!("channels.{}", options.next()?.key)))
}

/// Whether a key is an option of channels that only Centrifugo has. The name that looks most like it could give
/// other rights than the operator wants.
pub(super) fn is_option_elsewhere(key: &str) -> bool {
    let option = key.rsplit_once('.').filter(|(group, _)| is_of_channels(group));
    option.is_some_and(|(_, option)| is_option(option))
}

/// The setting outside all tables that a file has in a table, because it was added at the end. In some tables the
/// name means another setting: `secret` in `token` is rather `hmac_secret`.
pub(super) fn outside_tables<'a>(key: &'a str, origin: &SettingOrigin) -> Option<&'a str> {
    let (_, name) = key.rsplit_once('.').filter(|_| matches!(origin, SettingOrigin::File(_)))?;
    let meant_here = nearest(key).is_some_and(|near| near.ends_with(name));
    (!meant_here && knobs().any(|knob| knob.key == name)).then_some(name)
}

/// The duration that somebody may have meant by a text without quotes, in which a number has no unit or a capital one.
pub(super) fn duration(shown: &str) -> Option<String> {
    let text = shown.trim_matches('"').trim();
    let number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    if number(text) {
        return Some(format!("a unit is missing: \"{text}s\" are {text} seconds"));
    }
    let small = text.to_ascii_lowercase();
    if small != text && humantime_serde::re::humantime::parse_duration(&small).is_ok() {
        return Some(format!("units have small letters: \"{small}\""));
    }
    let last = text.rfind(|letter: char| !letter.is_ascii_digit())? + 1;
    let (before, behind) = text.split_at_checked(last)?;
    let unit = match before.trim_end_matches(char::is_alphabetic) {
        rest if before[rest.len()..].starts_with('h') => "m",
        rest if before[rest.len()..] == *"m" => "s",
        _ => return None,
    };
    number(behind).then(|| format!("the last number has no unit: \"{text}{unit}\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_found_in_singular_and_plural_and_without_their_tables() {
        for key in knobs().map(|knob| knob.key) {
            let other = match key.strip_suffix('s') {
                Some(single) => single.to_owned(),
                None => format!("{key}s"),
            };
            let is_known = |key: &str| knobs().any(|knob| knob.key == key);
            if !is_known(&other) {
                assert_eq!(nearest(&other).as_deref(), Some(key), "{other}");
            }
            let Some((_, own)) = key.split_once('.').filter(|(_, own)| !is_known(own)) else {
                continue;
            };
            let found = nearest(own).expect(own);
            let single = |name: &str| name.trim_end_matches('s').replace('.', "_");
            assert!(single(&found).ends_with(&single(own)), "{own}: {found}");
        }
    }

    #[test]
    fn durations_are_told_with_their_units() {
        for (shown, said) in [
            ("300", "\"300s\""),
            ("\"300\"", "\"300s\""),
            ("\"1h30\"", "\"1h30m\""),
            ("\"5m30\"", "\"5m30s\""),
            ("\"5S\"", "\"5s\""),
        ] {
            let advice = duration(shown).expect(shown);
            assert!(advice.contains(said), "{advice}");
        }
        assert_eq!(["\"soon\"", "\"\"", "true", "\"5x3\""].map(duration), [const { None }; 4]);
    }
}
