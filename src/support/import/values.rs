//! Parses single values of old configurations: numbers and booleans may be written as strings, and durations use Go's
//! units.
use std::collections::BTreeMap;
use std::time::Duration;

use humantime::{format_duration, parse_duration};
use serde_json::Value;

/// The environment of a process.
pub(super) type EnvVars = BTreeMap<String, String>;

/// The type of a setting's value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ValueKind {
    /// True or false.
    Bool,
    /// A whole number, which may be given as a string.
    Integer,
    /// A duration in Go's syntax, such as `1h30m`.
    Duration,
    /// A duration, given as a number of seconds.
    Seconds,
    /// A size in bytes, given as a number of KiB.
    Kibibytes,
    /// Text, which may be given as a number.
    String,
    /// A list of strings, which may be given as one string with spaces.
    StringList,
}

/// Converts a value to Orbweb's format. The error says what was expected.
pub(super) fn convert(value: &Value, kind: ValueKind) -> Result<toml::Value, &'static str> {
    match kind {
        ValueKind::Bool => parse_bool(value).map(Into::into).ok_or("true or false"),
        ValueKind::Integer => parse_integer(value).map(Into::into).ok_or("a whole number"),
        ValueKind::Duration => parse_go_duration(value)
            .map(duration_to_toml)
            .ok_or("a duration with a unit, such as 30s"),
        ValueKind::Seconds => parse_integer(value)
            .and_then(|seconds| u32::try_from(seconds).ok())
            .map(|seconds| format!("{seconds}s").into())
            .ok_or("a whole number of seconds"),
        ValueKind::Kibibytes => parse_string(value)
            .and_then(|text| text.trim().parse::<f64>().ok())
            .filter(|kibibytes| kibibytes.abs() < 1e12)
            .map(|kibibytes| ((kibibytes * 1024.0) as i64).into())
            .ok_or("a number"),
        ValueKind::String => parse_string(value).map(Into::into).ok_or("a string"),
        ValueKind::StringList => {
            parse_string_list(value).map(Into::into).ok_or("a list of strings")
        }
    }
}

/// Formats a duration for an Orbweb configuration file.
pub(super) fn duration_to_toml(time: Duration) -> toml::Value {
    format_duration(time).to_string().into()
}

/// Parses a duration in Orbweb's format.
pub(super) fn duration_from_toml(value: &toml::Value) -> Option<Duration> {
    parse_duration(value.as_str()?).ok()
}

/// Whether a value enables nothing: false, zero, empty or null.
pub(super) fn is_disabled(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Array(list) => list.is_empty(),
        Value::Object(tree) => tree.values().all(is_disabled),
        _ => parse_bool(value) == Some(false) || parse_go_duration(value) == Some(Duration::ZERO),
    }
}

pub(super) fn parse_bool(value: &Value) -> Option<bool> {
    match value {
        Value::Null => Some(false),
        Value::Bool(on) => Some(*on),
        Value::Number(number) => number.as_f64().map(|number| number != 0.0),
        Value::String(text) => match text.trim() {
            "1" | "t" | "T" | "true" | "True" | "TRUE" => Some(true),
            "" | "0" | "f" | "F" | "false" | "False" | "FALSE" => Some(false),
            _ => None,
        },
        _ => None,
    }
}

pub(super) fn parse_integer(value: &Value) -> Option<i64> {
    match value {
        Value::String(text) => text.trim().parse().ok(),
        // Some tools write integers with a zero fraction.
        _ => value.as_i64().or_else(|| {
            let number = value.as_f64().filter(|number| number.fract() == 0.0)?;
            (number.abs() < 1e15).then_some(number as i64)
        }),
    }
}

pub(super) fn parse_string(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        _ => None,
    }
}

fn parse_string_list(value: &Value) -> Option<Vec<String>> {
    match value {
        Value::Array(list) => list.iter().map(parse_string).collect(),
        Value::String(text) => Some(text.split_whitespace().map(str::to_owned).collect()),
        _ => None,
    }
}

/// Parses a duration such as `1h30m` or `1.5h`. Only zero needs no unit.
pub(super) fn parse_go_duration(value: &Value) -> Option<Duration> {
    let Value::String(text) = value else {
        return (value.as_f64() == Some(0.0)).then_some(Duration::ZERO);
    };
    let mut rest = text.trim();
    if rest == "0" {
        return Some(Duration::ZERO);
    }
    let mut seconds = None;
    while !rest.is_empty() {
        let digits = rest.find(|c: char| !c.is_ascii_digit() && c != '.')?;
        let number: f64 = rest[..digits].parse().ok()?;
        let unit_len = rest[digits..].find(|c: char| c.is_ascii_digit() || c == '.');
        let end = unit_len.map_or(rest.len(), |unit_len| digits + unit_len);
        let unit = match &rest[digits..end] {
            "ns" => 1e-9,
            "us" | "µs" | "μs" => 1e-6,
            "ms" => 1e-3,
            "s" => 1.0,
            "m" => 60.0,
            "h" => 3600.0,
            _ => return None,
        };
        seconds = Some(seconds.unwrap_or(0.0) + number * unit);
        rest = &rest[end..];
    }
    // Neither program uses a finer resolution than milliseconds. Rounding also removes floating-point error.
    let ms = (seconds? * 1000.0).round();
    (ms < 1e15).then(|| Duration::from_millis(ms as u64))
}

/// Expands references to environment variables in all strings, such as `${TOKEN_SECRET}` or `${PORT:-8000}`. A
/// reference to an unset variable without a default stays unchanged.
pub(super) fn expand_variables(value: &mut Value, environment: &EnvVars) {
    match value {
        Value::String(text) if text.contains("${") => *text = expand_string(text, environment),
        Value::Array(list) => {
            for each in list {
                expand_variables(each, environment);
            }
        }
        Value::Object(tree) => {
            for each in tree.values_mut() {
                expand_variables(each, environment);
            }
        }
        _ => {}
    }
}

fn expand_string(text: &str, environment: &EnvVars) -> String {
    let mut parts = text.split("${");
    let mut expanded = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let known = part.split_once('}').and_then(|(inner, rest)| {
            let (name, modifier) =
                inner.split_at(inner.find([':', '-', '?']).unwrap_or(inner.len()));
            let value = environment.get(name).map(String::as_str).filter(|value| !value.is_empty());
            match modifier.trim_start_matches(':').split_at_checked(1) {
                Some(("-", default)) => Some((value.unwrap_or(default), rest)),
                Some(("+", _)) => None,
                _ => Some((value?, rest)),
            }
        });
        match known {
            Some((value, rest)) => expanded.extend([value, rest]),
            None => expanded.extend(["${", part]),
        }
    }
    expanded
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn durations_use_go_units() {
        let ms = |value: Value| parse_go_duration(&value).map(|time| time.as_millis());
        for (text, expected) in [
            ("25s", 25_000),
            ("1h30m", 5_400_000),
            ("1.5h", 5_400_000),
            ("720h0m0s", 2_592_000_000),
            ("1500ms", 1500),
            ("0.1s", 100),
            (" 0 ", 0),
        ] {
            assert_eq!(ms(json!(text)), Some(expected), "{text}");
        }
        assert_eq!(ms(json!(0)), Some(0));
        for value in
            [json!(60), json!("60"), json!("1d"), json!("-1s"), json!("s"), json!(""), json!(true)]
        {
            assert_eq!(ms(value.clone()), None, "{value}");
        }
        assert_eq!(convert(&json!("90s"), ValueKind::Duration), Ok("1m 30s".into()));
    }

    #[test]
    fn values_may_be_written_as_strings() {
        assert_eq!(convert(&json!("true"), ValueKind::Bool), Ok(true.into()));
        assert_eq!(convert(&json!("9000"), ValueKind::Integer), Ok(9000.into()));
        assert_eq!(convert(&json!(300.0), ValueKind::Integer), Ok(300.into()));
        assert_eq!(convert(&json!(17), ValueKind::String), Ok("17".into()));
        let both: toml::Value = vec!["a".to_owned(), "b".to_owned()].into();
        assert_eq!(convert(&json!("a b"), ValueKind::StringList), Ok(both.clone()));
        assert_eq!(convert(&json!(["a", "b"]), ValueKind::StringList), Ok(both));
        assert!(convert(&json!("yes"), ValueKind::Bool).is_err());
        assert!(convert(&json!(1.5), ValueKind::Integer).is_err());
    }

    #[test]
    fn placeholders_expand_to_variables_and_defaults() {
        let environment = EnvVars::from([("KEY".to_owned(), "abc".to_owned())]);
        for (text, expected) in [
            ("${KEY}", "abc"),
            ("a ${KEY} b ${KEY}", "a abc b abc"),
            ("${KEY:-x}", "abc"),
            ("${PORT:-8000}", "8000"),
            ("${PORT-8000}", "8000"),
            ("${PORT:-}", ""),
            ("${PORT}", "${PORT}"),
            ("${PORT:?must be set}", "${PORT:?must be set}"),
            ("${PORT:?must be non-empty}", "${PORT:?must be non-empty}"),
            ("${KEY:+x}", "${KEY:+x}"),
            ("${KEY", "${KEY"),
        ] {
            let mut value = json!([text]);
            expand_variables(&mut value, &environment);
            assert_eq!(value, json!([expected]), "{text}");
        }
    }

    #[test]
    fn false_zero_and_empty_values_are_disabled() {
        for off in [json!(null), json!(0), json!(""), json!("0s"), json!([]), json!({"a": false})] {
            assert!(is_disabled(&off), "{off}");
        }
        for on in [json!(true), json!(1), json!("x"), json!("5s"), json!(["a"]), json!({"a": 1})] {
            assert!(!is_disabled(&on), "{on}");
        }
    }
}
