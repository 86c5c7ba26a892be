//! A serde deserializer for the MessagePack that `rmp_serde` writes.
//!
//! That crate's own deserializer accepts every kind of value for every type, so the compiler copies the whole parser
//! into each type's code. Here, a type gets only the code for the encoding that it asks for, and the parser, [`Reader`],
//! isn't generic.
use rmp::Marker;
use serde::de::{
    DeserializeSeed, Deserializer, EnumAccess, MapAccess, SeqAccess, VariantAccess, Visitor,
};

use super::DecodeError;
use super::reader::{Reader, Token};

/// With `NAMED`, a struct is a map by field name. Otherwise it is an array of its fields.
pub(super) struct Decoder<'de, const NAMED: bool>(pub(super) Reader<'de>);

impl<'de, const NAMED: bool> Decoder<'de, NAMED> {
    fn visit_array<V: Visitor<'de>>(
        &mut self,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        self.0.enter()?;
        let mut items = Items { decoder: self, left: len };
        let result = visitor.visit_seq(&mut items);
        items.finish(result.is_ok())?;
        result
    }

    fn visit_map<V: Visitor<'de>>(
        &mut self,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        self.0.enter()?;
        let mut entries = Items { decoder: self, left: len };
        let result = visitor.visit_map(&mut entries);
        entries.finish(result.is_ok())?;
        result
    }
}

/// Implements methods that pass the result of one method of [`Reader`] to one method of the visitor.
macro_rules! scalars {
    ($read:ident => $visit:ident: $($method:ident)+) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
            visitor.$visit(self.0.$read()?)
        })+
    };
}

impl<'de, const NAMED: bool> Deserializer<'de> for &mut Decoder<'de, NAMED> {
    type Error = DecodeError;

    scalars!(unsigned => visit_u64: deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64);
    scalars!(wide => visit_u128: deserialize_u128);
    scalars!(text => visit_borrowed_str: deserialize_str deserialize_string deserialize_identifier);

    // Few types ask for these.
    serde::forward_to_deserialize_any!(bool i8 i16 i32 i64 f32 f64 char bytes byte_buf unit ignored_any);

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        match self.0.token()? {
            Token::Nil => visitor.visit_unit(),
            Token::Bool(flag) => visitor.visit_bool(flag),
            Token::Unsigned(number) => visitor.visit_u64(number),
            Token::Signed(number) => visitor.visit_i64(number),
            Token::Float(number) => visitor.visit_f64(number),
            Token::Text(text) => visitor.visit_borrowed_str(text),
            Token::Bytes(bytes) => visitor.visit_borrowed_bytes(bytes),
            Token::Array(len) => self.visit_array(len, visitor),
            Token::Map(len) => self.visit_map(len, visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        if self.0.skip(Marker::Null) { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _name: &str,
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        if self.0.skip(Marker::FixArray(0)) {
            visitor.visit_unit()
        } else {
            self.deserialize_unit(visitor)
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _name: &str,
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        let len = self.0.array_len()?;
        self.visit_array(len, visitor)
    }

    fn deserialize_tuple<V: Visitor<'de>>(
        self,
        _len: usize,
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _name: &str,
        _len: usize,
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        let len = self.0.map_len()?;
        self.visit_map(len, visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &str,
        _fields: &[&str],
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        if NAMED { self.deserialize_map(visitor) } else { self.deserialize_seq(visitor) }
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _name: &str,
        _variants: &[&str],
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        let has_content = self.0.skip(Marker::FixMap(1));
        visitor.visit_enum(Variant { decoder: self, has_content })
    }
}

/// The remaining items of an array, or entries of a map.
struct Items<'a, 'de, const NAMED: bool> {
    decoder: &'a mut Decoder<'de, NAMED>,
    left: usize,
}

impl<const NAMED: bool> Items<'_, '_, NAMED> {
    /// Fails if the visitor has succeeded without reading all items: they are fields that this version doesn't know.
    fn finish(self, has_succeeded: bool) -> Result<(), DecodeError> {
        self.decoder.0.leave();
        if has_succeeded && self.left > 0 {
            return Err(DecodeError::new(&"an array or a map has more elements than expected"));
        }
        Ok(())
    }
}

impl<'de, const NAMED: bool> SeqAccess<'de> for Items<'_, 'de, NAMED> {
    type Error = DecodeError;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, DecodeError> {
        if self.left == 0 {
            return Ok(None);
        }
        self.left -= 1;
        seed.deserialize(&mut *self.decoder).map(Some)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.left)
    }
}

impl<'de, const NAMED: bool> MapAccess<'de> for Items<'_, 'de, NAMED> {
    type Error = DecodeError;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, DecodeError> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<S::Value, DecodeError> {
        seed.deserialize(&mut *self.decoder)
    }
}

/// A variant of an enum: only its name, or a map from its name to its content.
struct Variant<'a, 'de, const NAMED: bool> {
    decoder: &'a mut Decoder<'de, NAMED>,
    has_content: bool,
}

impl<'a, 'de, const NAMED: bool> Variant<'a, 'de, NAMED> {
    fn content(self) -> Result<&'a mut Decoder<'de, NAMED>, DecodeError> {
        if self.has_content {
            Ok(self.decoder)
        } else {
            Err(DecodeError::new(&"the content of a variant is missing"))
        }
    }
}

impl<'de, const NAMED: bool> EnumAccess<'de> for Variant<'_, 'de, NAMED> {
    type Error = DecodeError;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(
        self,
        seed: S,
    ) -> Result<(S::Value, Self), DecodeError> {
        Ok((seed.deserialize(&mut *self.decoder)?, self))
    }
}

impl<'de, const NAMED: bool> VariantAccess<'de> for Variant<'_, 'de, NAMED> {
    type Error = DecodeError;

    fn unit_variant(self) -> Result<(), DecodeError> {
        if self.has_content { self.newtype_variant() } else { Ok(()) }
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(
        self,
        seed: S,
    ) -> Result<S::Value, DecodeError> {
        seed.deserialize(self.content()?)
    }

    fn tuple_variant<V: Visitor<'de>>(
        self,
        _len: usize,
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        self.content()?.deserialize_seq(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&str],
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        self.content()?.deserialize_struct("", fields, visitor)
    }
}
