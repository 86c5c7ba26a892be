//! Deserializers for the message path. Serde's own build an `Arc` from a `Box` or a `String`, and so allocate twice.
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use smallvec::SmallVec;

/// Deserializes a value into an `Arc`.
pub fn arc<'de, D: Deserializer<'de>, T: Deserialize<'de>>(input: D) -> Result<Arc<T>, D::Error> {
    T::deserialize(input).map(Arc::new)
}

/// Deserializes a sequence that usually has one item, each into an `Arc`.
pub fn arcs<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    input: D,
) -> Result<SmallVec<[Arc<T>; 1]>, D::Error> {
    struct Items<T>(PhantomData<T>);

    impl<'de, T: Deserialize<'de>> Visitor<'de> for Items<T> {
        type Value = SmallVec<[Arc<T>; 1]>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a sequence")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut input: A) -> Result<Self::Value, A::Error> {
            let mut items = SmallVec::new();
            while let Some(item) = input.next_element()? {
                items.push(Arc::new(item));
            }
            Ok(items)
        }
    }
    input.deserialize_seq(Items(PhantomData))
}

/// Deserializes a string into an `Arc`.
pub fn arc_str<'de, D: Deserializer<'de>>(input: D) -> Result<Arc<str>, D::Error> {
    parse_str(input, |text| Ok::<_, std::convert::Infallible>(text.into()))
}

/// Deserializes a string, and converts it without an intermediate copy.
pub fn parse_str<'de, D: Deserializer<'de>, T, E: fmt::Display>(
    input: D,
    parse: fn(&str) -> Result<T, E>,
) -> Result<T, D::Error> {
    struct Text<T, E>(fn(&str) -> Result<T, E>);

    impl<T, E: fmt::Display> Visitor<'_> for Text<T, E> {
        type Value = T;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a string")
        }

        fn visit_str<F: Error>(self, text: &str) -> Result<T, F> {
            self.0(text).map_err(F::custom)
        }
    }
    input.deserialize_str(Text(parse))
}
