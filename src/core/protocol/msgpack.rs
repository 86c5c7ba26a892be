//! Decodes MessagePack from other nodes, with a limit on nesting.
use rmp_serde::Deserializer;
use rmp_serde::decode::Error;
use serde::Deserialize;

/// Maximum nesting depth. Frames need far less. In an unoptimised build, a thousand levels overflow a thread's stack.
const DEPTH_MAX: usize = 100;

/// Decodes untrusted bytes. Fails if they nest too deeply.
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
        // Nested one-element arrays; the innermost is empty.
        let nested = |levels: usize| [vec![0x91; levels], vec![0x90]].concat();
        assert!(decode::<IgnoredAny>(&nested(DEPTH_MAX / 2)).is_ok());
        let error = decode::<IgnoredAny>(&nested(100_000)).expect_err("too deep");
        assert!(matches!(error, Error::DepthLimitExceeded), "{error}");
    }
}
