//! Calls a method by its name with a JSON body, and returns a JSON result. A batch calls many methods.
use axum::response::Response;
use futures_util::stream::{StreamExt as _, iter};
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};
use std::collections::BTreeMap;
use std::future::Future;
use tokio::time::Instant;

use super::asker::{DEADLINE, REPLY_TIMEOUT};
use super::error::ApiError;
use super::fields::Params;
use super::methods::{self, FieldSpec, Flag, Json, List, Map, may, need};
use super::results::ResultReply;
use super::values::as_one_request;
use super::{Api, json_in_parts};
use crate::config::ApiKey;
use crate::protocol::codes::ErrorCode;

/// Maximum number of commands in a batch.
pub const BATCH_COMMANDS_MAX: usize = 1000;
/// How many parts of one call the cores get at the same time. Requests of others wait behind these
/// parts, and not behind a thousand. Fewer parts aren't better: less is sent together to other
/// nodes and clients, so all of it takes longer. Beside a channel that got 60 publications in each
/// call, others waited longer with 8, and longest with 2.
const AT_ONCE: usize = 32;
/// With more parts, more go at the same time: all must be answered before the call's time is over.
const ROUNDS_MAX: usize = 128;

/// The parameters of `batch`.
pub(super) const BATCH: &[FieldSpec] = &[
    need("commands", List(&Map(&Json), BATCH_COMMANDS_MAX), "Each with one field, `METHOD: BODY`."),
    may("parallel", Flag, "Whether they needn't be carried out one after the other."),
];

/// Replies of a batch, one for each command: an object with one field, named like the method or `error`.
#[derive(Serialize)]
struct BatchReply {
    replies: Vec<BTreeMap<String, Box<RawValue>>>,
}

/// Runs the futures, some of them together. They start in the input order, and the results keep it.
pub(super) async fn some_at_once<F: Future>(all: impl Iterator<Item = F>) -> Vec<F::Output> {
    let at_once = AT_ONCE.max(all.size_hint().0.div_ceil(ROUNDS_MAX));
    iter(all).buffered(at_once).collect().await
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
            return as_one_request(self.batch(key, Params::read(body)?)).await;
        }
        Ok(raw(&ResultReply { result: self.call(key, method, body).await? }))
    }

    /// Calls `history` or `presence`. Most of a long answer is shared by equal calls, so nothing is copied.
    pub(super) async fn long_reply(
        &self,
        key: &ApiKey,
        method: &str,
        body: &[u8],
    ) -> Result<Response, ApiError> {
        let parts = async {
            permit(key, method)?;
            Ok(match method {
                "history" => self.history(Params::read(body)?).await?.in_parts(),
                _ => self.presence(Params::read(body)?).await?.in_parts(),
            })
        };
        Ok(json_in_parts(self.count(key, method, parts.await)?))
    }

    /// Calls a method and counts the call.
    pub(super) async fn call(
        &self,
        key: &ApiKey,
        method: &str,
        body: &[u8],
    ) -> Result<Box<RawValue>, ApiError> {
        let result = match permit(key, method) {
            Ok(()) => {
                let deadline = Instant::now() + REPLY_TIMEOUT;
                DEADLINE.scope(deadline, self.dispatch(method, body)).await
            }
            Err(error) => Err(error),
        };
        self.count(key, method, result)
    }

    fn count<T>(
        &self,
        key: &ApiKey,
        method: &str,
        result: Result<T, ApiError>,
    ) -> Result<T, ApiError> {
        let method = methods::method(method).map_or("unknown", |known| known.name);
        let code = result.as_ref().err().map_or(0, |error| error.code().code());
        tracing::debug!(key = key.name, method, code, "api.called");
        self.metrics.count(method, code, &key.name);
        if let Err(error @ ApiError::PermissionDenied(_)) = &result {
            self.strangers.note(error);
        }
        result
    }

    pub(super) async fn dispatch(
        &self,
        method: &str,
        body: &[u8],
    ) -> Result<Box<RawValue>, ApiError> {
        let method = methods::method(method).ok_or_else(|| unknown(method))?;
        (method.run)(self, Params::read(body)?).await
    }

    async fn batch(&self, key: &ApiKey, mut fields: Params<'_>) -> Result<Box<RawValue>, ApiError> {
        let commands: Vec<Box<RawValue>> = fields.required("commands")?;
        let parallel = fields.optional("parallel")?.unwrap_or_default();
        let given = commands.len();
        if given > BATCH_COMMANDS_MAX {
            return Err(ApiError::LimitExceeded(format!(
                "{given} commands; at most {BATCH_COMMANDS_MAX} are allowed"
            )));
        }
        let mut replies = Vec::with_capacity(given);
        if parallel {
            let all = commands.into_iter().map(|command| self.command(key, command));
            replies = some_at_once(all).await;
        } else {
            for command in commands {
                replies.push(self.command(key, command).await);
            }
        }
        Ok(raw(&BatchReply { replies }))
    }

    async fn command(
        &self,
        key: &ApiKey,
        command: Box<RawValue>,
    ) -> BTreeMap<String, Box<RawValue>> {
        let result = match only_field(&command) {
            Ok((method, body)) => {
                let result = self.call(key, &method, body.get().as_bytes()).await;
                result.map(|result| (method, result))
            }
            Err(error) => Err(error),
        };
        let error = |error: ApiError| ("error".to_owned(), raw(&error.body()));
        BTreeMap::from([result.unwrap_or_else(error)])
    }
}

/// Refuses a method that doesn't exist, or for which the key isn't good.
fn permit(key: &ApiKey, method: &str) -> Result<(), ApiError> {
    let known = methods::method(method).ok_or_else(|| unknown(method))?;
    super::key::permit(key, known.name, known.right)
}

pub(super) fn unknown(method: &str) -> ApiError {
    ApiError::MethodNotFound(method.chars().take(64).collect())
}

fn only_field(command: &RawValue) -> Result<(String, &RawValue), ApiError> {
    let mut fields = Params::read(command.get().as_bytes())?.given();
    match (fields.next(), fields.next()) {
        (Some(field), None) => Ok(field),
        _ => Err(ApiError::BadRequest("a command is an object of one field".to_owned())),
    }
}

pub(super) fn raw<T: Serialize>(value: &T) -> Box<RawValue> {
    to_raw_value(value).unwrap_or_else(|error| {
        // This never happens: our own types have text keys and no fields that fail.
        tracing::error!(code = ErrorCode::Internal.code(), %error, "api.result.unserialisable");
        RawValue::NULL.to_owned()
    })
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test]
    async fn some_are_begun_at_one_time_and_what_they_come_to_keeps_its_order() {
        let (now, most) = (Cell::new(0), Cell::new(0));
        let part = async |n: usize| {
            now.update(|now| now + 1);
            most.set(most.get().max(now.get()));
            // Of the parts that run together, the later ones end first.
            for _ in 0..AT_ONCE - n % AT_ONCE {
                tokio::task::yield_now().await;
            }
            now.update(|now| now - 1);
            n
        };
        let found = some_at_once((0..100).map(part)).await;
        assert_eq!(found, Vec::from_iter(0..100));
        assert_eq!(most.get(), AT_ONCE);
    }
}
