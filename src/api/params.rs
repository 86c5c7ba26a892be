//! Reads the fields of one call as forgivingly as Centrifugo does, because its libraries rely on that:
//! PHP sends an empty array for an empty object, .NET writes `Channel` for `channel`, and most send
//! fields that they have no value for.
use std::fmt;

use serde::Deserialize;
use serde::de::{Deserializer, Error as _, MapAccess, SeqAccess, Unexpected, Visitor};
use serde_json::value::RawValue;

use super::error::ApiError;

/// Maximum number of fields in one object: several times as many as the longest call has.
const FIELDS_MAX: usize = 64;

#[cfg(test)]
thread_local! {
    /// The names of all fields that were asked for, so that a test can compare them with the table of methods.
    pub(super) static REQUESTED_FIELDS: std::cell::RefCell<std::collections::BTreeSet<String>> = Default::default();
}

/// The fields of an object that haven't been taken yet.
#[derive(Debug, Default)]
pub(super) struct Params<'a>(Vec<(String, &'a RawValue)>);

impl<'a> Params<'a> {
    /// Reads an object. An empty body, `null` and an empty array are objects without fields.
    pub(super) fn parse(json: &'a [u8]) -> Result<Self, ApiError> {
        if json.is_empty() {
            return Ok(Self::default());
        }
        serde_json::from_slice(json).map_err(|error| {
            if error.is_data() {
                ApiError::BadRequest(error.to_string())
            } else {
                ApiError::Malformed(format!("the body is not JSON: {error}"))
            }
        })
    }

    /// Takes a field that must be there.
    pub(super) fn required<T: Deserialize<'a>>(&mut self, name: &str) -> Result<T, ApiError> {
        let value = self.take(name).filter(|value| value.get() != "null");
        parse_field(name, value.ok_or_else(|| missing_field(name))?)
    }

    /// Takes a field that may be left out. An empty value counts as left out, whatever its type.
    pub(super) fn optional<T: Deserialize<'a>>(
        &mut self,
        name: &str,
    ) -> Result<Option<T>, ApiError> {
        let value = self.take(name).filter(|value| !is_empty(value));
        value.map(|value| parse_field(name, value)).transpose()
    }

    /// Takes a field that may be left out or `null`. Other empty values are valid contents.
    pub(super) fn nullable<T: Deserialize<'a>>(
        &mut self,
        name: &str,
    ) -> Result<Option<T>, ApiError> {
        self.take(name).map_or(Ok(None), |value| parse_field(name, value))
    }

    /// Takes a field in which `null` and other empty values are valid contents.
    pub(super) fn payload(&mut self, name: &str) -> Option<&'a RawValue> {
        self.take(name)
    }

    /// Takes fields that Centrifugo supports and this server doesn't. They must be empty, because
    /// without their effect the call wouldn't do what the caller wants.
    pub(super) fn reject_unsupported(&mut self, names: &[&str]) -> Result<(), ApiError> {
        for name in names {
            let value = self.remove(name);
            if value.is_some_and(|value| !is_empty(value) && !is_empty_between(value, '{', '}')) {
                return Err(unsupported_field(name));
            }
        }
        Ok(())
    }

    /// Refuses fields that are left, so that a misspelt name is noticed. Only for methods that Centrifugo
    /// doesn't have: in its own methods, libraries send unknown fields, so those are ignored.
    pub(super) fn reject_unknown(self) -> Result<(), ApiError> {
        let Some((name, _)) = self.0.into_iter().next() else { return Ok(()) };
        let name: String = name.chars().take(64).collect();
        Err(ApiError::BadRequest(format!("unknown field `{name}`")))
    }

    /// All fields except those that are `null`.
    pub(super) fn non_null(self) -> impl Iterator<Item = (String, &'a RawValue)> {
        self.0.into_iter().filter(|(_, value)| value.get() != "null")
    }

    fn take(&mut self, name: &str) -> Option<&'a RawValue> {
        #[cfg(test)]
        REQUESTED_FIELDS.with_borrow_mut(|requested| requested.insert(name.to_owned()));
        self.remove(name)
    }

    /// Removes a field, whatever the letter case of its name. If it is there twice, the last value counts.
    fn remove(&mut self, name: &str) -> Option<&'a RawValue> {
        let removed = self.0.extract_if(.., |(key, _)| key.eq_ignore_ascii_case(name));
        removed.last().map(|(_, value)| value)
    }
}

/// The error for a field that must be there.
pub(super) fn missing_field(name: &str) -> ApiError {
    ApiError::BadRequest(format!("missing field `{name}`"))
}

/// The error for a field that has a value but isn't supported here.
pub(super) fn unsupported_field(name: &str) -> ApiError {
    ApiError::BadRequest(format!("`{name}` is not supported by this server: leave it out"))
}

fn parse_field<'a, T: Deserialize<'a>>(name: &str, value: &'a RawValue) -> Result<T, ApiError> {
    serde_json::from_str(value.get()).map_err(|error| {
        let text = error.to_string();
        // The place in the message is counted within this value, not within the body, so it is cut off.
        let reason = text.rsplit_once(" at line ").map_or(text.as_str(), |(reason, _)| reason);
        ApiError::BadRequest(format!("`{name}`: {reason}"))
    })
}

/// Whether a value counts as left out. An empty object doesn't: as a position, it is the beginning
/// of a stream.
fn is_empty(value: &RawValue) -> bool {
    matches!(value.get(), "null" | "false" | "0" | r#""""#) || is_empty_between(value, '[', ']')
}

/// Whether there is nothing between these brackets.
fn is_empty_between(value: &RawValue, open: char, close: char) -> bool {
    let inside = value.get().strip_prefix(open).and_then(|rest| rest.strip_suffix(close));
    inside.is_some_and(|inside| inside.trim().is_empty())
}

impl<'de: 'a, 'a> Deserialize<'de> for Params<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ParamsVisitor)
    }
}

struct ParamsVisitor;

impl<'de> Visitor<'de> for ParamsVisitor {
    type Value = Params<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "an object of at most {FIELDS_MAX} fields")
    }

    fn visit_unit<E>(self) -> Result<Self::Value, E> {
        Ok(Params::default())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut array: A) -> Result<Self::Value, A::Error> {
        match array.next_element::<&RawValue>()? {
            None => Ok(Params::default()),
            Some(_) => Err(A::Error::invalid_type(Unexpected::Seq, &self)),
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Self::Value, A::Error> {
        let mut fields = Vec::new();
        while let Some(field) = object.next_entry::<String, &RawValue>()? {
            if fields.len() == FIELDS_MAX {
                return Err(A::Error::invalid_length(FIELDS_MAX + 1, &self));
            }
            fields.push(field);
        }
        Ok(Params(fields))
    }
}
