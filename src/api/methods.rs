//! The methods of the server API. To add one, write an [`ApiMethod`] beside its work, in `METHODS` of that file. Calls,
//! the rights of keys, metrics and the OpenAPI document follow from it, and tests compare it with what the server reads
//! and answers. The manual needs a row for it, in the first table of `docs/server-api.md`.
use futures_util::future::BoxFuture;
use serde_json::value::RawValue;

use super::error::ApiError;
use super::params::Params;
use super::{
    Api, channels, closed_ports, cluster, connections, drain, find, missing_values, monitoring,
    overview, rpc, subscriptions, tokens, users, values,
};
pub(super) use crate::config::ApiRight::{self, Manage, Publish, Read};
use crate::protocol::channel::CHANNEL_BYTES_MAX;

/// All methods except `batch`, which calls the others.
const METHODS: [&[ApiMethod]; 14] = [
    channels::METHODS,
    users::METHODS,
    values::METHODS,
    subscriptions::METHODS,
    connections::METHODS,
    tokens::METHODS,
    cluster::METHODS,
    monitoring::METHODS,
    overview::METHODS,
    closed_ports::METHODS,
    find::METHODS,
    rpc::METHODS,
    drain::METHODS,
    missing_values::METHODS,
];

/// A method.
pub(super) struct ApiMethod {
    pub(super) name: &'static str,
    /// The right that a caller's key must give.
    pub(super) right: ApiRight,
    /// Its purpose, in a sentence.
    pub(super) summary: &'static str,
    /// Its parameters, in groups that methods share.
    pub(super) params: &'static [&'static [FieldSpec]],
    /// The fields of its result.
    pub(super) result: &'static [FieldSpec],
    /// Its work: a function of [`Api`] or of a part of it. It reads the parameters and returns the result; see [`run`].
    pub(super) run: Handler,
}

type Handler = for<'a> fn(&'a Api, Params<'a>) -> BoxFuture<'a, Result<Box<RawValue>, ApiError>>;

/// Makes a [`Handler`] of a function of [`Api`], or of a part of it.
macro_rules! run {
    ($($work:ident).+) => {
        |api, fields| Box::pin(async { Ok($crate::api::call::to_raw(&api.$($work).+(fields).await?)) })
    };
}
pub(super) use run;

/// All methods except `batch`.
pub(super) fn all() -> impl Iterator<Item = &'static ApiMethod> {
    METHODS.into_iter().flatten()
}

/// Finds a method by its name.
pub(super) fn method(name: &str) -> Option<&'static ApiMethod> {
    all().find(|method| method.name == name)
}

/// A field of an object.
pub(super) struct FieldSpec {
    pub(super) name: &'static str,
    pub(super) kind: FieldKind,
    /// Whether it is always there.
    pub(super) required: bool,
    /// Its meaning.
    pub(super) description: &'static str,
}

/// The values that a field has.
#[derive(Clone, Copy)]
pub(super) enum FieldKind {
    /// A text of at most so many bytes.
    BoundedText(usize),
    Text,
    Base64,
    /// A whole number, not below zero.
    Unsigned,
    Integer,
    Bool,
    /// Any JSON.
    Json,
    /// At most so many values.
    List(&'static FieldKind, usize),
    /// Values by names that callers or users choose.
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

/// Defines an object in results: its type, and the list of its fields.
macro_rules! object {
    (
        $(#[$about:meta])* $vis:vis $name:ident, $fields:ident:
        $($(#[$how:meta])* $field:ident: $type:ty = $spec:ident($kind:expr, $says:literal);)+
    ) => {
        $(#[$about])*
        #[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
        $vis struct $name {
            $(#[doc = $says] $(#[$how])* $vis $field: $type),+
        }

        pub(super) const $fields: &[FieldSpec] = &[$($spec(stringify!($field), $kind, $says)),+];
    };
}
pub(super) use object;

/// No limit of its own: a body or an answer ends somewhere.
pub(super) const UNBOUNDED: usize = usize::MAX;
/// Longest id of a user in bytes: their inbox has one more.
pub(super) const USER: FieldKind = BoundedText(CHANNEL_BYTES_MAX - 1);
pub(super) const CHANNEL: FieldKind = BoundedText(CHANNEL_BYTES_MAX);

pub(super) const CHANNEL_PARAM: &[FieldSpec] =
    &[required("channel", CHANNEL, "The name of the channel.")];
pub(super) const USER_PARAM: &[FieldSpec] = &[required("user", USER, "The id of the user.")];
/// Anonymous clients have an empty id.
pub(super) const USER_OR_ANONYMOUS_PARAM: &[FieldSpec] =
    &[required("user", USER, "The id of the user; empty = anonymous clients.")];
