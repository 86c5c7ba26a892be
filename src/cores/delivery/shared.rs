//! An answer for all requests that asked for it: built once and encoded once.
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

/// See the module. A clone is the same answer.
#[derive(Debug)]
pub struct Shared<T>(Arc<AnswerWithEncodings<T>>);

#[derive(Debug)]
struct AnswerWithEncodings<T> {
    value: T,
    encoded: [OnceLock<Bytes>; 3],
}

/// For whom an answer is encoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AnswerEncoding {
    /// Clients of the gateway that speak JSON.
    Client,
    /// Clients of the gateway that speak Protobuf.
    ProtobufClient,
    /// Callers of the server API.
    Caller,
}

impl<T> Shared<T> {
    /// The value as `encode` writes it. Only the first call for a reader runs that.
    pub fn encoded(&self, reader: AnswerEncoding, encode: impl FnOnce() -> Bytes) -> Bytes {
        self.0.encoded[reader as usize].get_or_init(encode).clone()
    }
}

impl<T> From<T> for Shared<T> {
    fn from(value: T) -> Self {
        Self(Arc::new(AnswerWithEncodings { value, encoded: Default::default() }))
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
    fn it_is_encoded_once() {
        let one: Shared<u8> = 7.into();
        let other = one.clone();
        assert_eq!(one.encoded(AnswerEncoding::Client, || one.to_string().into()), "7");
        assert_eq!(other.encoded(AnswerEncoding::Client, || unreachable!("it is encoded")), "7");
        assert_eq!(other.encoded(AnswerEncoding::Caller, || "seven".into()), "seven");
    }
}
