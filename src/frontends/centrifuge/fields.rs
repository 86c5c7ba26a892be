//! Deserializes the fields of commands. An empty optional field counts as absent, whatever its type: PHP writes an
//! empty object as `[]`, and other languages send `null`, `""` or `false` for "not given".
use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;

use serde::de::value::MapAccessDeserializer;
use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

use orbweb_protocol::payload::Payload;

use super::filter::FilterNode;

/// The type of an optional field. An implementation overrides the functions for the JSON types that it accepts in
/// addition to an empty value.
pub(super) trait FieldType<'de>: Default {
    /// The description of the type in error messages.
    const EXPECTED: &'static str;

    fn from_null() -> Option<Self> {
        Some(Self::default())
    }

    fn from_true() -> Option<Self> {
        None
    }

    fn from_string(_text: Cow<'de, str>) -> Option<Self> {
        None
    }

    fn from_integer(_number: i128) -> Option<Self> {
        None
    }

    fn from_object<A: MapAccess<'de>>(mut object: A) -> Result<Self, A::Error> {
        match object.next_key::<Cow<'de, str>>()? {
            Some(_) => Err(type_error::<Self, _>("an object")),
            None => Ok(Self::default()),
        }
    }
}

impl<'de> FieldType<'de> for Cow<'de, str> {
    const EXPECTED: &'static str = "a string";

    fn from_string(text: Cow<'de, str>) -> Option<Self> {
        Some(text)
    }
}

impl FieldType<'_> for bool {
    const EXPECTED: &'static str = "true or false";

    fn from_true() -> Option<Self> {
        Some(true)
    }
}

impl FieldType<'_> for u32 {
    const EXPECTED: &'static str = "an unsigned 32-bit integer";

    fn from_integer(number: i128) -> Option<Self> {
        number.try_into().ok()
    }
}

impl FieldType<'_> for u64 {
    const EXPECTED: &'static str = "an unsigned 64-bit integer";

    fn from_integer(number: i128) -> Option<Self> {
        number.try_into().ok()
    }
}

impl<'de> FieldType<'de> for Option<FilterNode> {
    const EXPECTED: &'static str = "an object with a tag filter";

    fn from_object<A: MapAccess<'de>>(object: A) -> Result<Self, A::Error> {
        let node = FilterNode::deserialize(MapAccessDeserializer::new(object))?;
        Ok(Some(node).filter(|node| *node != FilterNode::default()))
    }
}

/// Deserializes an optional field.
pub(super) fn optional<'de, T: FieldType<'de>, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<T, D::Error> {
    deserializer.deserialize_any(OptionalVisitor(PhantomData))
}

/// Deserializes a payload. `null` is a valid payload.
pub fn payload<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<&'de RawValue>, D::Error> {
    <&RawValue>::deserialize(deserializer).map(Some)
}

/// Deserializes the payload of a publication.
pub(super) fn publication_payload<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Payload<'de>>, D::Error> {
    Ok(payload(deserializer)?.map(Payload::Json))
}

fn type_error<'de, T: FieldType<'de>, E: Error>(found: impl fmt::Display) -> E {
    E::custom(format_args!("expected {}, found {found}", T::EXPECTED))
}

struct OptionalVisitor<T>(PhantomData<T>);

impl<'de, T: FieldType<'de>> Visitor<'de> for OptionalVisitor<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(T::EXPECTED)
    }

    fn visit_unit<E: Error>(self) -> Result<T, E> {
        T::from_null().ok_or_else(|| type_error::<T, _>("null"))
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<T, E> {
        if !value {
            return Ok(T::default());
        }
        T::from_true().ok_or_else(|| type_error::<T, _>("true"))
    }

    fn visit_borrowed_str<E: Error>(self, text: &'de str) -> Result<T, E> {
        if text.is_empty() {
            return Ok(T::default());
        }
        T::from_string(Cow::Borrowed(text)).ok_or_else(|| type_error::<T, _>("a string"))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<T, E> {
        T::from_string(Cow::Owned(text.to_owned())).ok_or_else(|| type_error::<T, _>("a string"))
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<T, E> {
        T::from_integer(number.into()).ok_or_else(|| type_error::<T, _>(number))
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<T, E> {
        T::from_integer(number.into()).ok_or_else(|| type_error::<T, _>(number))
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<T, E> {
        Err(type_error::<T, _>(number))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<T, A::Error> {
        match list.next_element::<&RawValue>()? {
            Some(_) => Err(type_error::<T, _>("an array")),
            None => Ok(T::default()),
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, object: A) -> Result<T, A::Error> {
        T::from_object(object)
    }
}
