//! Decodes MessagePack from other nodes and from files, with limits on nesting and on the number of elements.
use std::cell::Cell;
use std::fmt;

use rmp_serde::Deserializer;
use rmp_serde::decode::Error;
use serde::Deserialize;
use serde::de::{self, DeserializeSeed, MapAccess, SeqAccess, Visitor};

/// Maximum nesting depth. Frames need far less. In an unoptimised build, a thousand levels overflow a thread's stack.
const DEPTH_MAX: usize = 100;

/// Decodes untrusted bytes. Fails if they nest too deeply.
pub fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, Error> {
    let mut reader = Deserializer::from_read_ref(bytes);
    reader.set_max_depth(DEPTH_MAX);
    T::deserialize(&mut reader)
}

/// Like [`decode`], and also fails if there are more than `elements_max` values, arrays and maps. That bounds the
/// memory: an element of one byte can take dozens when it is decoded.
pub fn decode_bounded<'a, T: Deserialize<'a>>(
    bytes: &'a [u8],
    elements_max: usize,
) -> Result<T, Error> {
    if bytes.len() > elements_max {
        let mut reader = Deserializer::from_read_ref(bytes);
        reader.set_max_depth(DEPTH_MAX);
        ElementCounter { left: &Cell::new(elements_max) }.deserialize(&mut reader)?;
    }
    decode(bytes)
}

/// Reads any value without keeping it.
#[derive(Clone, Copy)]
struct ElementCounter<'a> {
    left: &'a Cell<usize>,
}

impl<'de> DeserializeSeed<'de> for ElementCounter<'_> {
    type Value = ();

    fn deserialize<D: de::Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        let left = self.left.get().checked_sub(1);
        self.left.set(left.ok_or_else(|| de::Error::custom("too many elements"))?);
        deserializer.deserialize_any(self)
    }
}

macro_rules! skip_scalars {
    ($($method:ident($($kind:ty)?)),*) => {
        $(fn $method<E: de::Error>(self $(, _: $kind)?) -> Result<(), E> {
            Ok(())
        })*
    };
}

impl<'de> Visitor<'de> for ElementCounter<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value, an array or a map")
    }

    skip_scalars! {
        visit_unit(), visit_bool(bool), visit_i64(i64), visit_u64(u64), visit_f64(f64), visit_str(&str),
        visit_bytes(&[u8])
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        while items.next_element_seed(self)?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<(), A::Error> {
        while entries.next_entry_seed(self, self)?.is_some() {}
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde::de::IgnoredAny;

    use super::*;

    #[test]
    fn excessive_nesting_is_refused() {
        // Nested one-element arrays; the innermost is empty.
        let nested = |levels: usize| [vec![0x91; levels], vec![0x90]].concat();
        assert!(decode::<IgnoredAny>(&nested(DEPTH_MAX / 2)).is_ok());
        let error = decode::<IgnoredAny>(&nested(100_000)).expect_err("too deep");
        assert!(matches!(error, Error::DepthLimitExceeded), "{error}");
    }

    #[test]
    fn each_value_array_and_map_counts_as_an_element() {
        let map = std::collections::BTreeMap::from([("key", Some(1.5)), ("other", None)]);
        let value = (true, -1, u128::MAX, bytes::Bytes::from_static(b"\xff"), map);
        let bytes = rmp_serde::to_vec(&value).expect("these types can be encoded");
        assert!(decode_bounded::<IgnoredAny>(&bytes, 10).is_ok());
        let error = decode_bounded::<IgnoredAny>(&bytes, 9).expect_err("one too many");
        assert_eq!(error.to_string(), "too many elements");
    }
}
