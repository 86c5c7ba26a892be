//! PHP's `serialize` format. No other crate knows its syntax.
//!
//! - `tokenizer` reads single tokens, and `walker` reads a whole value from them. All parsing uses these two.
//! - [`PhpValue`] is a validated value that stays serialized. It can move to a position in another value.
//! - `graph` indexes the values nested in a value, for [`merge()`] and [`to_json`].
//! - [`PhpNumber`] adds and formats numbers as PHP does, and [`PhpWriter`] encodes values.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod graph;
mod json;
mod merge;
mod number;
mod tokenizer;
mod value;
mod walker;
mod writer;

pub use graph::ParseError;
pub use json::{to_json, to_json_lossy};
pub use merge::{merge, replace};
pub use number::PhpNumber;
pub use tokenizer::{PhpKey, PhpScalar};
pub use value::{NESTING_MAX, PhpValue};
pub use writer::PhpWriter;

/// Serialized `null`.
pub const NULL: &[u8] = b"N;";
/// Serialized `true`.
pub const TRUE: &[u8] = b"b:1;";
/// Serialized `false`.
pub const FALSE: &[u8] = b"b:0;";
/// Serialized `[]`.
pub const EMPTY_ARRAY: &[u8] = b"a:0:{}";
