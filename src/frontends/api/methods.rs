//! The method table of the server API. To add a method, put an [`ApiMethod`] into `METHODS` of the file that has its
//! handler. Dispatch, authorization, metrics and the OpenAPI document are derived from it, and tests compare it with
//! what the server reads and returns. Also add a row to the first table of `docs/reference/server-api.md`.
mod backup_result;
pub(super) mod channels;
pub(super) mod closed_ports;
pub(super) mod cluster;
mod connections;
mod drain;
mod find;
pub(super) mod forget;
pub(super) mod layout;
pub(super) mod missing_values;
pub(super) mod monitoring;
mod overview;
pub(super) mod recover;
mod rpc;
mod sessions;
mod subscriptions;
pub mod timeline;
mod tokens;
pub(super) mod users;
pub(super) mod values;

use futures_util::future::BoxFuture;
use serde_json::value::RawValue;

use super::Api;
use super::error::ApiError;
use super::params::Params;
use super::schema::FieldSpec;
use orbweb_config::ApiRight;

/// All methods except `batch`, which calls the others.
const METHODS: [&[ApiMethod]; 20] = [
    channels::METHODS,
    users::METHODS,
    sessions::METHODS,
    values::METHODS,
    layout::METHODS,
    subscriptions::METHODS,
    connections::METHODS,
    tokens::METHODS,
    cluster::METHODS,
    monitoring::METHODS,
    overview::METHODS,
    timeline::METHODS,
    closed_ports::METHODS,
    find::METHODS,
    rpc::METHODS,
    drain::METHODS,
    missing_values::METHODS,
    forget::METHODS,
    recover::METHODS,
    backup_result::METHODS,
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
    ($($path:ident).+) => {
        |api, fields| Box::pin(async { Ok($crate::results::to_raw(&api.$($path).+(fields).await?)) })
    };
}
use run;

/// All methods except `batch`.
pub(super) fn all() -> impl Iterator<Item = &'static ApiMethod> {
    METHODS.into_iter().flatten()
}

/// Finds a method by its name.
pub(super) fn method(name: &str) -> Option<&'static ApiMethod> {
    all().find(|method| method.name == name)
}
