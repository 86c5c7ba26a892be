//! The tables in which each importer says what becomes of the old server's keys. A key without a row is unknown.
use crate::draft::Draft;
use crate::keys::OldSetting;
use crate::values::{ValueKind, is_disabled, parse_integer, parse_string};

/// Settings and sections. A name that ends with a dot matches all keys with that prefix. The longest match wins.
pub(crate) type Equivalents = &'static [(&'static str, Equivalent)];

/// The Orbweb equivalent of an old server's setting.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Equivalent {
    /// An Orbweb setting with the same meaning.
    Same(&'static str, ValueKind),
    /// Nothing is needed, or the setting only supports another listed setting.
    NotNeeded,
    /// Nothing is needed for these space-separated keys of a section whose feature Orbweb has, too. The old server
    /// has no other keys in the section.
    KnownKeys(&'static str),
    /// There is no equivalent, which affects clients or backends if the setting was used. Contains what to do instead.
    Unsupported(&'static str),
    /// There is no equivalent, but nothing breaks.
    Differs(&'static str),
    /// Only this value is supported.
    OnlyValue(&'static str, &'static str),
    /// A numeric Orbweb setting with the same meaning and this maximum, which is also its default.
    SameUpTo(&'static str, i64, &'static str),
    /// A numeric Orbweb setting whose value must be higher by this amount.
    SamePlus(&'static str, i64),
    /// Only numbers up to this one are supported.
    OnlyUpTo(i64, &'static str),
    /// This function translates the setting, or adds a note.
    Custom(fn(&OldSetting, &mut Draft)),
}
use Equivalent::{
    Custom, Differs, KnownKeys, NotNeeded, OnlyUpTo, OnlyValue, Same, SamePlus, SameUpTo,
    Unsupported,
};

/// The equivalent of a setting; `None` if the importer doesn't know it.
pub(crate) fn find(equivalents: Equivalents, key: &str) -> Option<Equivalent> {
    let is_match = |known: &str| key == known || (known.ends_with('.') && key.starts_with(known));
    let matching = equivalents.iter().filter(|(known, _)| is_match(known));
    let (section, equivalent) = matching.max_by_key(|(known, _)| known.len())?;
    let has = |parts: &str| parts.split(' ').any(|part| key.strip_prefix(section) == Some(part));
    match *equivalent {
        KnownKeys(parts) if !has(parts) => None,
        equivalent => Some(equivalent),
    }
}

/// Translates a setting or adds a note. Returns false if neither is needed.
pub(crate) fn import(equivalents: Equivalents, setting: &OldSetting, draft: &mut Draft) -> bool {
    let OldSetting { name, key, value } = setting;
    let Some(equivalent) = find(equivalents, key) else {
        draft.note_unknown(name, value);
        return true;
    };
    match equivalent {
        Same(new_key, kind) => draft.import_value(new_key, name, value, kind),
        NotNeeded | KnownKeys(_) => return false,
        Unsupported(reason) => draft.note_if_enabled(name, value, reason, true),
        Differs(reason) => draft.note_if_enabled(name, value, reason, false),
        OnlyValue(supported, reason) => {
            let is_supported = |text: String| text.trim_end_matches('/') == supported;
            if is_disabled(value) || parse_string(value).is_some_and(is_supported) {
                return false;
            }
            draft.note_breaking(name, reason);
        }
        SameUpTo(new_key, max, reason) => match parse_integer(value) {
            Some(number) if number > max => draft.note_breaking(name, reason),
            _ => draft.import_value(new_key, name, value, ValueKind::Integer),
        },
        SamePlus(new_key, extra) => match parse_integer(value) {
            Some(number) if number > 0 => {
                draft.set(new_key, number.saturating_add(extra).into(), name);
            }
            _ => draft.import_value(new_key, name, value, ValueKind::Integer),
        },
        OnlyUpTo(max, reason) => {
            if parse_integer(value).is_some_and(|number| number <= max) {
                return false;
            }
            draft.note_breaking(name, reason);
        }
        Custom(import) => import(setting, draft),
    }
    true
}
