//! The method table of the server API. To add a method, put an [`ApiMethod`] into `METHODS` of the file that has its
//! handler. Dispatch, authorization, metrics and the OpenAPI document are derived from it, and tests compare it with
//! what the server reads and returns. Also add a row to the first table of `docs/server-api.md`.
use futures_util::future::BoxFuture;
use serde_json::value::RawValue;

use super::error::ApiError;
use super::params::Params;
use super::{
    Api, channels, closed_ports, cluster, connections, drain, find, missing_values, monitoring,
    overview, rpc, subscriptions, tokens, users, values,
};
pub(super) use orbweb_config::ApiRight::{self, Manage, Publish, Read};
use orbweb_protocol::channel::CHANNEL_BYTES_MAX;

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

/// The definition of a method.
pub(super) struct ApiMethod {
    pub(super) name: &'static str,
    /// The right that the caller's key must have.
    pub(super) right: ApiRight,
    /// One sentence for the OpenAPI document.
    pub(super) summary: &'static str,
    /// The parameters, in groups that methods share.
    pub(super) params: &'static [&'static [FieldSpec]],
    /// The fields of the result.
    pub(super) result: &'static [FieldSpec],
    /// The handler: a method of [`Api`] or of one of its fields, which parses the parameters and returns the result.
    /// See [`run`].
    pub(super) run: Handler,
}

type Handler = for<'a> fn(&'a Api, Params<'a>) -> BoxFuture<'a, Result<Box<RawValue>, ApiError>>;

/// Wraps a method of [`Api`], or of one of its fields, as a [`Handler`].
macro_rules! run {
    ($($work:ident).+) => {
        |api, fields| Box::pin(async { Ok($crate::call::to_raw(&api.$($work).+(fields).await?)) })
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
