//! Normalizes JSON from backends so that it parses as in Centrifugo, which is written in Go: field names are
//! case-insensitive, and `null` means that a field is absent.
use std::collections::BTreeMap;

use serde_json::value::RawValue;

/// Lowercases an object's field names and removes its `null` fields. Other values are unchanged.
pub(super) fn normalize(value: &str) -> serde_json::Result<String> {
    if !value.trim_start().starts_with('{') {
        return Ok(value.to_owned());
    }
    let fields: BTreeMap<String, &RawValue> = serde_json::from_str(value)?;
    let present = fields.into_iter().filter(|(_, value)| value.get() != "null");
    let lowercased = present.map(|(name, value)| (name.to_ascii_lowercase(), value));
    serde_json::to_string(&lowercased.collect::<BTreeMap<_, _>>())
}

/// Normalizes a result, including its nested subscription options.
pub(super) fn normalize_result(value: &str) -> serde_json::Result<String> {
    map_fields(value, |name, value| match name {
        "override" => map_fields(value, |_, flag| normalize(flag)),
        // The keys are channel names, so they keep their case.
        "subs" if value.starts_with('{') => {
            let subs: BTreeMap<String, &RawValue> = serde_json::from_str(value)?;
            let subs = subs.into_iter().map(|(channel, options)| {
                Ok((channel, RawValue::from_string(normalize_result(options.get())?)?))
            });
            serde_json::to_string(&subs.collect::<serde_json::Result<BTreeMap<_, _>>>()?)
        }
        _ => Ok(value.to_owned()),
    })
}

/// Normalizes an object, then applies `transform` to each field's value.
fn map_fields(
    value: &str,
    transform: impl Fn(&str, &str) -> serde_json::Result<String>,
) -> serde_json::Result<String> {
    let value = normalize(value)?;
    if !value.starts_with('{') {
        return Ok(value);
    }
    let fields: BTreeMap<String, &RawValue> = serde_json::from_str(&value)?;
    let transformed = fields.into_iter().map(|(name, value)| {
        let value = RawValue::from_string(transform(&name, value.get())?)?;
        Ok((name, value))
    });
    serde_json::to_string(&transformed.collect::<serde_json::Result<BTreeMap<_, _>>>()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_normalized_and_values_are_unchanged() {
        let input = r#" {"Code": 4, "reason": null, "Data": {"A": null, "b": [1.10]}}"#;
        assert_eq!(
            normalize(input).expect("JSON"),
            r#"{"code":4,"data":{"A": null, "b": [1.10]}}"#
        );
        assert_eq!(normalize("[]").expect("JSON"), "[]");
        assert!(normalize("{").is_err());
    }

    #[test]
    fn subscription_options_are_normalized_too() {
        let input = r#"{"Subs":{"News":{"Info":{"A":1},"Override":{"Presence":{"Value":false},"x":null}}}}"#;
        let expected =
            r#"{"subs":{"News":{"info":{"A":1},"override":{"presence":{"value":false}}}}}"#;
        assert_eq!(normalize_result(input).expect("JSON"), expected);
        assert_eq!(normalize_result(r#"{"subs":[]}"#).expect("JSON"), r#"{"subs":[]}"#);
    }
}
