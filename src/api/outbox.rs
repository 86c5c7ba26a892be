//! Calls that this node makes itself, for a row of a backend's table. They may send messages and change what users
//! have, and do nothing else: whoever writes rows is no operator of the nodes.
use std::sync::Arc;

use super::call::run_buffered;
use super::channels::PublicationKeys;
use super::content::PublishFields;
use super::error::ApiError;
use super::params::Params;
use super::users::parse_send_params;
use super::{Api, call, methods};

/// The name of the caller in metrics.
const CALLER: &str = "outbox";
/// The methods that a row may call, except those that send messages. Nobody would see the results of others.
const MUTATING_METHODS: [&str; 9] = [
    "history_remove",
    "subscribe",
    "unsubscribe",
    "disconnect",
    "refresh",
    "revoke_token",
    "invalidate_user_tokens",
    "session_set",
    "session_delete",
];

impl Api {
    /// Calls a method for the row that `key` names. The key is that of its publications, unless they have one.
    pub async fn call_for_row(
        &self,
        method: &str,
        params: &[u8],
        key: &str,
    ) -> Result<(), ApiError> {
        // Otherwise the row could be deleted though its message isn't on the disk of a node that stops alone.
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

    /// Publishes to the inboxes of all users.
    async fn publish_row_to_users(&self, fields: Params<'_>, key: &str) -> Result<(), ApiError> {
        let (users, content) = parse_send_params(fields)?;
        let inbox = |user: &String| self.owners.inbox(user).map(|(inbox, _)| inbox.to_string());
        let (inboxes, invalid): (Vec<_>, Vec<_>) = users.iter().map(inbox).partition(Result::is_ok);
        let inboxes = inboxes.into_iter().filter_map(Result::ok).collect();
        let sent = self.publish_row_to_channels(inboxes, content, key).await;
        let errors = sent.err().into_iter().chain(invalid.into_iter().filter_map(Result::err));
        errors.max_by_key(ApiError::is_temporary).map_or(Ok(()), Err)
    }

    /// Publishes to all channels. If it fails for some, one of the errors is returned, and best one that passes.
    async fn publish_row_to_channels(
        &self,
        channels: Vec<String>,
        content: PublishFields<'_>,
        key: &str,
    ) -> Result<(), ApiError> {
        let skip_history = content.skip_history;
        let (message, keys) = content.into_message(self.message_bytes_max, self.wall_clock)?;
        let futures = channels.into_iter().map(|name| {
            let (message, own_keys) = (message.clone(), keys.clone());
            async move {
                let idempotency = Some(own_keys.idempotency.unwrap_or_else(|| Arc::from(key)));
                let keyed = (message.clone(), PublicationKeys { idempotency, ..own_keys });
                self.publish_to(&name, skip_history, keyed).await.map(drop)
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
