//! API calls that this node makes for the rows of a backend's outbox table. A row may only send messages and change the
//! state of users, because write access to the table must not grant operator rights.
use std::sync::Arc;

use super::content::PublishFields;
use super::error::ApiError;
use super::params::Params;
use super::{Api, call, methods};

/// The caller's label in the metrics.
const CALLER: &str = "outbox";
/// The methods that a row may call, besides those that send messages. Nobody would see the results of other methods.
const MUTATING_METHODS: [&str; 10] = [
    "history_remove",
    "subscribe",
    "unsubscribe",
    "disconnect",
    "refresh",
    "revoke_token",
    "invalidate_user_tokens",
    "session_set",
    "session_delete",
    "session_end",
];

impl Api {
    /// Calls a method for the row identified by `key`, which is also the default idempotency key of its publications.
    pub async fn call_for_row(
        &self,
        method: &str,
        params: &[u8],
        key: &str,
    ) -> Result<(), ApiError> {
        // A drain must wait for this call. Otherwise the row could be deleted although the last node stops without its
        // message on disk.
        let Some(_call) = self.drain_state.begin_call() else { return Err(ApiError::Busy) };
        let result = match method {
            "publish" | "broadcast" | "send" => self.publish_row(method, params, key).await,
            mutating if MUTATING_METHODS.contains(&mutating) => {
                self.dispatch(mutating, params).await.map(drop)
            }
            other => Err(method_not_allowed(other)),
        };
        self.record_internal_call(CALLER, method, result.as_ref().err());
        result
    }

    /// Publishes to all channels of a row. If some fail, returns one of the errors, preferably a temporary one.
    async fn publish_row(&self, method: &str, params: &[u8], key: &str) -> Result<(), ApiError> {
        let mut fields = Params::parse(params)?;
        let mut broadcast = match method {
            "publish" => self.parse_publish(fields)?,
            "broadcast" => {
                let channels: Vec<String> = fields.required("channels")?;
                self.address(&channels, PublishFields::parse(fields)?)?
            }
            _ => self.parse_send(fields)?.1,
        };
        broadcast.content.keys.idempotency.get_or_insert_with(|| Arc::from(key));

        let errors = self.publish_one(broadcast).await.into_iter().filter_map(Result::err);
        errors.max_by_key(ApiError::is_temporary).map_or(Ok(()), Err)
    }
}

fn method_not_allowed(method: &str) -> ApiError {
    if method != "batch" && methods::method(method).is_none() {
        return call::method_not_found(method);
    }
    let allowed = MUTATING_METHODS.join(", ");
    ApiError::PermissionDenied(format!(
        "a row can't call {method}, only publish, broadcast, send, {allowed}"
    ))
}
