//! Arrays in the JSON that PHP sends. PHP encodes an array as a list or as an object, depending on its keys. User and
//! group names may be strings, numbers, or whatever else the application passes.
use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;

use serde::Deserialize;
use serde::de::{DeserializeOwned, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};

/// The values of a PHP array. `null` counts as an empty array.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ArrayValues<T>(pub(super) Vec<T>);

impl<T> Default for ArrayValues<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for ArrayValues<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ArrayVisitor(PhantomData))
    }
}

struct ArrayVisitor<T>(PhantomData<T>);

impl<'de, T: DeserializeOwned> Visitor<'de> for ArrayVisitor<T> {
    type Value = ArrayValues<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a PHP array or null")
    }

    fn visit_unit<E>(self) -> Result<ArrayValues<T>, E> {
        Ok(ArrayValues::default())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<ArrayValues<T>, A::Error> {
        let mut values = Vec::new();
        while let Some(value) = list.next_element()? {
            values.push(value);
        }
        Ok(ArrayValues(values))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<ArrayValues<T>, A::Error> {
        let mut values = Vec::new();
        while let Some((IgnoredAny, value)) = map.next_entry()? {
            values.push(value);
        }
        Ok(ArrayValues(values))
    }
}

/// The name of a user or group. Values other than strings are coerced as PHP coerces array keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct JsonName(pub(super) String);

impl<'de> Deserialize<'de> for JsonName {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged)]
        enum RawName<'a> {
            String(#[serde(borrow)] Cow<'a, str>),
            Number(serde_json::Number),
            Bool(bool),
            Null(()),
        }
        Ok(Self(match RawName::deserialize(deserializer)? {
            RawName::String(text) => text.into_owned(),
            RawName::Number(number) => match number.as_f64() {
                Some(float) if number.is_f64() => format!("{:.0}", float.trunc()),
                _ => number.to_string(),
            },
            RawName::Bool(flag) => u8::from(flag).to_string(),
            RawName::Null(()) => String::new(),
        }))
    }
}

impl AsRef<[u8]> for JsonName {
    fn as_ref(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arrays_may_be_lists_objects_or_null() {
        let numbers = |json| serde_json::from_str::<ArrayValues<u32>>(json).map(|values| values.0);
        assert_eq!(numbers(r#"{"7":7,"9":9}"#).expect("an object"), [7, 9]);
        assert_eq!(numbers("[7,9]").expect("a list"), [7, 9]);
        assert!(numbers("[]").expect("a list").is_empty());
        assert!(numbers("null").expect("null").is_empty());
        assert!(numbers(r#""7""#).is_err() && numbers("[-1]").is_err());
    }

    #[test]
    fn names_are_coerced_like_php_array_keys() {
        let json = r#"["a\u00e4",12,"012",12.0,-1.5,null,true,false]"#;
        let names = serde_json::from_str::<ArrayValues<JsonName>>(json);
        let names = names.expect("names").0.into_iter().map(|name| name.0);
        assert_eq!(names.collect::<Vec<_>>(), ["aä", "12", "012", "12", "-1", "", "1", "0"]);
    }
}
