//! Parses the parameters of a call as leniently as Centrifugo does, because its libraries rely on that: PHP sends an
//! empty array for an empty object, .NET writes `Channel` for `channel`, and most send empty values for unset fields.
use std::fmt;

use serde::Deserialize;
use serde::de::{Deserializer, Error as _, MapAccess, SeqAccess, Unexpected, Visitor};
use serde_json::value::RawValue;

use super::error::ApiError;

/// Maximum number of fields in one object: several times as many as the largest call has.
const FIELDS_MAX: usize = 64;

#[cfg(test)]
thread_local! {
    /// The names of all fields that handlers have read, so that a test can compare them with the method table.
    pub(super) static REQUESTED_FIELDS: std::cell::RefCell<std::collections::BTreeSet<String>> = Default::default();
}

/// The fields of a JSON object that haven't been taken yet.
#[derive(Debug, Default)]
pub(super) struct Params<'a>(Vec<(String, &'a RawValue)>);

impl<'a> Params<'a> {
    /// Parses an object. An empty body, `null` and an empty array count as an empty object.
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

    /// Takes a required field.
    pub(super) fn required<T: Deserialize<'a>>(&mut self, name: &str) -> Result<T, ApiError> {
        let value = self.take(name).filter(|value| value.get() != "null");
        parse_field(name, value.ok_or_else(|| missing_field(name))?)
    }

    /// Takes an optional field. An empty value of any type counts as absent.
    pub(super) fn optional<T: Deserialize<'a>>(
        &mut self,
        name: &str,
    ) -> Result<Option<T>, ApiError> {
        let value = self.take(name).filter(|value| !is_empty(value));
        value.map(|value| parse_field(name, value)).transpose()
    }

    /// Takes a field that may be absent or `null`. Other empty values are valid.
    pub(super) fn nullable<T: Deserialize<'a>>(
        &mut self,
        name: &str,
    ) -> Result<Option<T>, ApiError> {
        self.take(name).map_or(Ok(None), |value| parse_field(name, value))
    }

    /// Takes a raw field, for which `null` and other empty values are valid.
    pub(super) fn payload(&mut self, name: &str) -> Option<&'a RawValue> {
        self.take(name)
    }

    /// Takes fields that Centrifugo supports and this server doesn't. They must be empty, because ignoring them would
    /// change the meaning of the call.
    pub(super) fn reject_unsupported(&mut self, names: &[&str]) -> Result<(), ApiError> {
        for name in names {
            let value = self.remove(name);
            if value.is_some_and(|value| !is_empty(value) && !is_empty_between(value, '{', '}')) {
                return Err(unsupported_field(name));
            }
        }
        Ok(())
    }

    /// Rejects any remaining field, to catch typos. Use it only for methods that Centrifugo doesn't have: for
    /// Centrifugo's methods, libraries send unknown fields, which must be ignored.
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

    /// Removes a field by its case-insensitive name. For duplicates, the last value wins.
    fn remove(&mut self, name: &str) -> Option<&'a RawValue> {
        let removed = self.0.extract_if(.., |(key, _)| key.eq_ignore_ascii_case(name));
        removed.last().map(|(_, value)| value)
    }
}

/// The error for a missing required field.
pub(super) fn missing_field(name: &str) -> ApiError {
    ApiError::BadRequest(format!("missing field `{name}`"))
}

/// The error for an unsupported field that has a value.
pub(super) fn unsupported_field(name: &str) -> ApiError {
    ApiError::BadRequest(format!("`{name}` is not supported by this server: leave it out"))
}

fn parse_field<'a, T: Deserialize<'a>>(name: &str, value: &'a RawValue) -> Result<T, ApiError> {
    serde_json::from_str(value.get()).map_err(|error| {
        let text = error.to_string();
        // The position in the message is relative to this value, not to the body, so it is stripped.
        let reason = text.rsplit_once(" at line ").map_or(text.as_str(), |(reason, _)| reason);
        ApiError::BadRequest(format!("`{name}`: {reason}"))
    })
}

/// Whether a value counts as absent. An empty object doesn't: as a position, it means the start of a stream.
fn is_empty(value: &RawValue) -> bool {
    matches!(value.get(), "null" | "false" | "0" | r#""""#) || is_empty_between(value, '[', ']')
}

/// Whether the value is only this pair of brackets, with at most whitespace inside.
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
