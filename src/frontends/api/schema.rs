//! The schemas of the parameters and results of the server API. The OpenAPI document is derived from them.
use orbweb_protocol::channel::CHANNEL_BYTES_MAX;

/// The schema of one field of an object.
pub(super) struct FieldSpec {
    pub(super) name: &'static str,
    pub(super) kind: FieldKind,
    /// Whether the field is always present.
    pub(super) required: bool,
    /// The description in the OpenAPI document.
    pub(super) description: &'static str,
}

/// The type of a field.
#[derive(Clone, Copy)]
pub(super) enum FieldKind {
    /// A string of at most this many bytes.
    BoundedText(usize),
    Text,
    Base64,
    /// A non-negative integer.
    Unsigned,
    Integer,
    Bool,
    /// Any JSON.
    Json,
    /// An array of at most this many items.
    List(&'static FieldKind, usize),
    /// An object whose keys are chosen by callers or users.
    Map(&'static FieldKind),
    Object(&'static [FieldSpec]),
    /// An object with a result or with an error.
    Outcome(&'static [FieldSpec]),
    /// An object with these fields or with an error.
    OrError(&'static [FieldSpec]),
}

pub(super) use FieldKind::{
    Base64, Bool, BoundedText, Integer, Json, List, Map, Object, OrError, Text, Unsigned,
};

pub(super) const fn required(
    name: &'static str,
    kind: FieldKind,
    description: &'static str,
) -> FieldSpec {
    FieldSpec { name, kind, required: true, description }
}

pub(super) const fn optional(
    name: &'static str,
    kind: FieldKind,
    description: &'static str,
) -> FieldSpec {
    FieldSpec { name, kind, required: false, description }
}

/// Defines a result object: its struct, and the schema of its fields.
macro_rules! object {
    (
        $(#[$struct_attribute:meta])* $vis:vis $name:ident, $fields:ident:
        $($(#[$field_attribute:meta])* $field:ident: $type:ty =
            $spec:ident($kind:expr, $description:literal);)+
    ) => {
        $(#[$struct_attribute])*
        #[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
        $vis struct $name {
            $(#[doc = $description] $(#[$field_attribute])* $vis $field: $type),+
        }

        pub(super) const $fields: &[FieldSpec] = &[$($spec(stringify!($field), $kind, $description)),+];
    };
}
pub(super) use object;

/// The list has no limit of its own, only that of the request or response size.
pub(super) const UNBOUNDED: usize = usize::MAX;
/// A user id. It is one byte shorter than a channel name, because the inbox name adds a prefix.
pub(super) const USER: FieldKind = BoundedText(CHANNEL_BYTES_MAX - 1);
pub(super) const CHANNEL: FieldKind = BoundedText(CHANNEL_BYTES_MAX);

pub(super) const CHANNEL_PARAM: &[FieldSpec] =
    &[required("channel", CHANNEL, "The name of the channel.")];
pub(super) const USER_PARAM: &[FieldSpec] = &[required("user", USER, "The id of the user.")];
/// An empty user id selects anonymous clients.
pub(super) const USER_OR_ANONYMOUS_PARAM: &[FieldSpec] =
    &[required("user", USER, "The id of the user; empty = anonymous clients.")];
