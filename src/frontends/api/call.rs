//! Dispatches a method by name: takes a JSON body and returns a JSON result. A batch calls many methods.
use axum::response::Response;
use serde::Serialize;
use serde_json::value::RawValue;
use std::collections::BTreeMap;

use super::Api;
use super::concurrency::run_buffered;
use super::error::ApiError;
use super::methods::{self, values::authorize_reading, values::with_read_budget};
use super::params::Params;
use super::requester::with_deadline;
use super::response::chunked_json;
use super::results::{ResultReply, to_raw};
use super::schema::{Bool, FieldSpec, Json, List, Map, optional, required};
use super::sequence::{Call, is_publication};
use orbweb_config::ApiKey;

/// Maximum number of commands in a batch.
pub const BATCH_COMMANDS_MAX: usize = 1000;

/// The parameters of `batch`.
pub(super) const BATCH: &[FieldSpec] = &[
    required(
        "commands",
        List(&Map(&Json), BATCH_COMMANDS_MAX),
        "Each with one field, `METHOD: BODY`.",
    ),
    optional("parallel", Bool, "Whether the commands may run concurrently."),
];

/// The replies of a batch, one per command. Each is an object with one field: the method name or `error`.
#[derive(Serialize)]
struct BatchReply {
    replies: Vec<BTreeMap<String, Box<RawValue>>>,
}

impl Api {
    /// Calls a method and wraps its result as a reply.
    pub(super) async fn reply(
        &self,
        key: &ApiKey,
        method: &str,
        body: &[u8],
    ) -> Result<Box<RawValue>, ApiError> {
        if method == "batch" {
            return with_read_budget(self.batch(key, Params::parse(body)?)).await;
        }
        Ok(to_raw(&ResultReply { result: self.call(key, method, body).await? }))
    }

    /// Calls `history` or `presence`. Identical calls share most of a large response, so it isn't copied.
    pub(super) async fn zero_copy_reply(
        &self,
        key: &ApiKey,
        method: &str,
        body: &[u8],
    ) -> Result<Response, ApiError> {
        let parts = async {
            authorize(key, method)?;
            Ok(match method {
                "history" => self.history(Params::parse(body)?).await?.into_parts(),
                _ => self.presence(Params::parse(body)?).await?.into_parts(),
            })
        };
        Ok(chunked_json(self.record_call(key, method, parts.await)?))
    }

    /// Calls a method and records the call in the metrics.
    pub(super) async fn call(
        &self,
        key: &ApiKey,
        method: &str,
        body: &[u8],
    ) -> Result<Box<RawValue>, ApiError> {
        let authorized = authorize(key, method).and_then(|()| authorize_reading(key, method, body));
        let result = match authorized {
            Ok(()) => with_deadline(self.dispatch(method, body)).await,
            Err(error) => Err(error),
        };
        self.record_call(key, method, result)
    }

    pub(super) fn record_call<T>(
        &self,
        key: &ApiKey,
        method: &str,
        result: Result<T, ApiError>,
    ) -> Result<T, ApiError> {
        if result.is_ok() && is_publication(method) {
            self.refused_callers.record_publisher();
        }

        let method = methods::method(method).map_or("unknown", |spec| spec.name);
        let code = result.as_ref().err().map_or(0, |error| error.code().code());
        tracing::debug!(key = key.name, method, code, "api.called");
        self.metrics.record_call(method, code, &key.name);
        if let Err(error @ ApiError::PermissionDenied(_)) = &result {
            self.refused_callers.log(error);
        }
        result
    }

    pub(super) async fn dispatch(
        &self,
        method: &str,
        body: &[u8],
    ) -> Result<Box<RawValue>, ApiError> {
        let method = methods::method(method).ok_or_else(|| method_not_found(method))?;
        (method.run)(self, Params::parse(body)?).await
    }

    async fn batch(&self, key: &ApiKey, mut fields: Params<'_>) -> Result<Box<RawValue>, ApiError> {
        let commands: Vec<&RawValue> = fields.required("commands")?;
        let parallel = fields.optional("parallel")?.unwrap_or_default();
        let count = commands.len();
        if count > BATCH_COMMANDS_MAX {
            return Err(ApiError::LimitExceeded(format!(
                "{count} commands; at most {BATCH_COMMANDS_MAX} are allowed"
            )));
        }

        let commands: Vec<_> = commands.into_iter().map(only_field).collect();
        let mut calls = Vec::with_capacity(count);
        for (method, body) in commands.iter().flatten() {
            calls.push(Call { method, body: body.get().as_bytes() });
        }

        let results = if parallel && !calls.iter().all(|call| is_publication(call.method)) {
            let futures: Vec<_> =
                calls.iter().map(|call| self.call(key, call.method, call.body)).collect();
            run_buffered(futures.into_iter()).await
        } else {
            self.call_in_order(key, &calls).await
        };

        let mut results = results.into_iter();
        let replies = commands.into_iter().map(|command| {
            let result = command.and_then(|(method, _)| {
                Ok((method, results.next().expect("each call has a result")?))
            });
            let error = |error: ApiError| ("error".to_owned(), to_raw(&error.body()));
            BTreeMap::from([result.unwrap_or_else(error)])
        });
        Ok(to_raw(&BatchReply { replies: replies.collect() }))
    }
}

/// Fails if the method doesn't exist or the key lacks the required right.
pub(super) fn authorize(key: &ApiKey, method: &str) -> Result<(), ApiError> {
    let spec = methods::method(method).ok_or_else(|| method_not_found(method))?;
    super::auth::authorize(key, spec.name, spec.right)
}

pub(super) fn method_not_found(method: &str) -> ApiError {
    ApiError::MethodNotFound(method.chars().take(64).collect())
}

/// The name and the value of the single field of a batch command: its method and its body.
fn only_field(command: &RawValue) -> Result<(String, &RawValue), ApiError> {
    let mut fields = Params::parse(command.get().as_bytes())?.non_null();
    match (fields.next(), fields.next()) {
        (Some(field), None) => Ok(field),
        _ => Err(ApiError::BadRequest("a command is an object of one field".to_owned())),
    }
}
