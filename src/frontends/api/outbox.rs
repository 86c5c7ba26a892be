//! API calls that this node makes for the rows of a backend's outbox table. A row may only send messages and change the
//! state of users, because write access to the table must not grant operator rights.
use std::sync::Arc;

use super::concurrency::run_buffered;
use super::content::{MessageWithKeys, PublicationKeys, PublishFields};
use super::error::ApiError;
use super::methods::users::parse_send_params;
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

    async fn publish_row(&self, method: &str, params: &[u8], key: &str) -> Result<(), ApiError> {
        let mut fields = Params::parse(params)?;
        let channels = match method {
            "publish" => vec![fields.required("channel")?],
            "broadcast" => fields.required("channels")?,
            _ => return self.publish_row_to_users(fields, key).await,
        };
        self.publish_row_to_channels(channels, PublishFields::parse(fields)?, key).await
    }

    /// Publishes to the inboxes of all users that the row lists.
    async fn publish_row_to_users(&self, fields: Params<'_>, key: &str) -> Result<(), ApiError> {
        let (users, content) = parse_send_params(fields)?;
        let inbox = |user: &String| self.owners.inbox(user).map(|(inbox, _)| inbox.to_string());
        let (inboxes, invalid): (Vec<_>, Vec<_>) = users.iter().map(inbox).partition(Result::is_ok);
        let inboxes = inboxes.into_iter().filter_map(Result::ok).collect();
        let sent = self.publish_row_to_channels(inboxes, content, key).await;
        let errors = sent.err().into_iter().chain(invalid.into_iter().filter_map(Result::err));
        errors.max_by_key(ApiError::is_temporary).map_or(Ok(()), Err)
    }

    /// Publishes to all channels. If some fail, returns one of the errors, preferably a temporary one.
    async fn publish_row_to_channels(
        &self,
        channels: Vec<String>,
        content: PublishFields<'_>,
        key: &str,
    ) -> Result<(), ApiError> {
        let skip_history = content.skip_history;
        let MessageWithKeys { message, keys } =
            content.into_message(self.message_bytes_max, self.wall_clock)?;
        let futures = channels.into_iter().map(|name| {
            let (message, row_keys) = (message.clone(), keys.clone());
            async move {
                let idempotency = Some(row_keys.idempotency.unwrap_or_else(|| Arc::from(key)));
                let keys = PublicationKeys { idempotency, ..row_keys };
                self.publish_to(&name, skip_history, MessageWithKeys { message, keys })
                    .await
                    .map(drop)
            }
        });
        let errors = run_buffered(futures).await.into_iter().filter_map(Result::err);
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
