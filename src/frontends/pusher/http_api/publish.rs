//! Validates the events of a backend, and publishes them through the server API.
use std::collections::BTreeSet;
use std::time::Duration;

use axum::http::StatusCode;
use serde_json::value::RawValue;
use tokio::time::{Instant, sleep};

use super::{AuthenticatedRequest, HttpError, bad_request};
use crate::event_data::{TaggedData, parse_socket_id, socket_id};
use crate::schema::{BroadcastError, BroadcastParams, BroadcastResult, EventBody};
use orbweb_protocol::codes::ErrorCode;

/// How long an event is repeated after its channel's owner has died. This is less than the 4.5 s after which a request
/// times out, so an event that an owner is merely slow to confirm is never repeated.
const RETRY_WINDOW: Duration = Duration::from_secs(4);
const RETRY_DELAY: Duration = Duration::from_millis(50);

impl AuthenticatedRequest {
    /// Checks an event against every limit, and builds the call that publishes it. Nothing is published yet, so after
    /// an error the backend can correct its request and resend all of it.
    pub(super) fn prepare_broadcast(
        &self,
        event: &EventBody,
    ) -> Result<BroadcastParams, HttpError> {
        let names: BTreeSet<&str> = event.channels().collect();
        let max = self.app.limits.event_channels_max;
        if !event.has_channels() || names.len() > max {
            return Err(bad_request(format!(
                "an event needs a list of at most {max} channels (event_channels_max)"
            )));
        }
        let (name, max) = (&*event.name, self.app.limits.event_name_max);
        let is_reserved = name.starts_with("pusher:") || name.starts_with("pusher_internal:");
        if !(1..=max).contains(&name.len()) || is_reserved {
            return Err(bad_request(format!(
                "an event name must have 1 to {max} bytes (event_name_max) and must not start with pusher:"
            )));
        }
        let excluded = event.socket_id.as_str().and_then(parse_socket_id).map(socket_id);
        let text = serde_json::from_str::<String>(event.data.get());
        let text = text.as_deref().unwrap_or(event.data.get());
        let TaggedData { data, tags } = TaggedData::new(name, text).excluding(excluded.as_deref());
        let mut channels = Vec::new();
        for name in names {
            let channel = self.channel(name)?;
            let max = self.api.channel_rules(&channel).map_or(usize::MAX, |(_, max)| max);
            if data.len() > max {
                let reason = format!(
                    "the data has {} bytes; at most {max} are allowed (message_max)",
                    data.len()
                );
                return Err(HttpError(StatusCode::PAYLOAD_TOO_LARGE, reason));
            }
            channels.push(channel.to_string());
        }
        let data = RawValue::from_string(data).map_err(|error| bad_request(error.to_string()))?;
        Ok(BroadcastParams { channels, data, tags })
    }

    /// Publishes an event. If the owner of a channel without history dies, the outcome is unknown. Pusher's libraries
    /// don't retry, so this repeats the event for such channels.
    pub(super) async fn publish(&self, mut params: BroadcastParams) -> Result<(), HttpError> {
        let retry_until = Instant::now() + RETRY_WINDOW;
        while !params.channels.is_empty() {
            let BroadcastResult { responses } = self.call("broadcast", &params).await?;
            for (channel, response) in
                std::mem::take(&mut params.channels).into_iter().zip(responses)
            {
                let Some(BroadcastError { code, message }) = response.error else { continue };
                let is_unknown = code == ErrorCode::Internal.code();
                if is_unknown && Instant::now() < retry_until {
                    params.channels.push(channel);
                    continue;
                }
                let is_temporary = is_unknown || code >= 110;
                let status = if is_temporary {
                    StatusCode::SERVICE_UNAVAILABLE
                } else {
                    StatusCode::BAD_REQUEST
                };
                return Err(HttpError(status, message));
            }
            if !params.channels.is_empty() {
                sleep(RETRY_DELAY).await;
            }
        }
        Ok(())
    }
}
