//! A response that several requests share: it is built once, and encoded once per format.
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

/// A reference-counted response with a cache of its encodings.
#[derive(Debug)]
pub struct Shared<T>(Arc<Inner<T>>);

#[derive(Debug)]
struct Inner<T> {
    value: T,
    encoded: [OnceLock<Bytes>; 3],
}

/// The format in which a response is encoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResponseEncoding {
    /// For gateway clients that use JSON.
    JsonClient,
    /// For gateway clients that use Protobuf.
    ProtobufClient,
    /// For callers of the server API.
    ServerApi,
}

impl<T> Shared<T> {
    /// Returns the encoded value. Only the first call for each encoding runs `encode`.
    pub fn encoded(&self, encoding: ResponseEncoding, encode: impl FnOnce() -> Bytes) -> Bytes {
        self.0.encoded[encoding as usize].get_or_init(encode).clone()
    }
}

impl<T> From<T> for Shared<T> {
    fn from(value: T) -> Self {
        Self(Arc::new(Inner { value, encoded: Default::default() }))
    }
}

impl<T> Clone for Shared<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> Deref for Shared<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0.value
    }
}

impl<T: PartialEq> PartialEq for Shared<T> {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0) || self.0.value == other.0.value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_encoding_is_computed_once() {
        let one: Shared<u8> = 7.into();
        let other = one.clone();
        assert_eq!(one.encoded(ResponseEncoding::JsonClient, || one.to_string().into()), "7");
        assert_eq!(
            other.encoded(ResponseEncoding::JsonClient, || unreachable!("the encoding is cached")),
            "7"
        );
        assert_eq!(other.encoded(ResponseEncoding::ServerApi, || "seven".into()), "seven");
    }
}
