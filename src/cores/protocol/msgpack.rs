//! Reads MessagePack that comes from other nodes.
use rmp_serde::Deserializer;
use rmp_serde::decode::Error;
use serde::Deserialize;

/// Levels to which values may be nested. Frames need far fewer. In an unoptimised build, a thread doesn't
/// have enough stack for a thousand levels.
const DEPTH_MAX: usize = 100;

/// Reads a value.
pub fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, Error> {
    let mut reader = Deserializer::from_read_ref(bytes);
    reader.set_max_depth(DEPTH_MAX);
    T::deserialize(&mut reader)
}

#[cfg(test)]
mod tests {
    use serde::de::IgnoredAny;

    use super::*;

    #[test]
    fn excessive_nesting_is_refused() {
        // Lists of one list each; the innermost is empty.
        let nested = |levels: usize| [vec![0x91; levels], vec![0x90]].concat();
        assert!(decode::<IgnoredAny>(&nested(DEPTH_MAX / 2)).is_ok());
        let error = decode::<IgnoredAny>(&nested(100_000)).expect_err("too deep");
        assert!(matches!(error, Error::DepthLimitExceeded), "{error}");
    }
}
