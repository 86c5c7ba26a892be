//! Validates the events of a backend, and publishes them through the server API.
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::http::StatusCode;
use tokio::time::{Instant, sleep};

use super::{AuthenticatedRequest, CALLER, HttpError, bad_request};
use crate::event_data::{TaggedData, parse_socket_id, socket_id};
use crate::schema::EventBody;
use orbweb_api::{ApiError, InternalEvent};
use orbweb_protocol::codes::ErrorCode;

/// How long an event is repeated after its channel's owner has died. This is less than the 4.5 s after which a request
/// times out, so an event that an owner is merely slow to confirm is never repeated.
const RETRY_WINDOW: Duration = Duration::from_secs(4);
const RETRY_DELAY: Duration = Duration::from_millis(50);

impl AuthenticatedRequest {
    /// Checks an event against every limit. Nothing is published yet, so after an error the backend can correct its
    /// request and resend all of it.
    pub(super) fn prepare_event(&self, event: &EventBody<'_>) -> Result<InternalEvent, HttpError> {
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
            channels.push(channel);
        }
        Ok(InternalEvent { channels, message: self.api.prepare_message(&data, tags)? })
    }

    /// Publishes events. If the owner of a channel without history dies, the outcome is unknown. Pusher's libraries
    /// don't retry, so this repeats the events for such channels.
    pub(super) async fn publish(&self, mut events: Vec<InternalEvent>) -> Result<(), HttpError> {
        let retry_until = Instant::now() + RETRY_WINDOW;
        loop {
            let errors = self.api.publish_internal(CALLER, &events).await?;
            keep_unknown(&mut events, errors, Instant::now() < retry_until)?;
            if events.is_empty() {
                return Ok(());
            }
            sleep(RETRY_DELAY).await;
        }
    }
}

/// Removes the channels that have got their events. Fails unless the others can be repeated in order.
fn keep_unknown(
    events: &mut Vec<InternalEvent>,
    errors: Vec<Vec<Option<ApiError>>>,
    may_retry: bool,
) -> Result<(), HttpError> {
    let mut unknown = BTreeMap::new();
    for (event, errors) in events.iter_mut().zip(errors) {
        for (channel, error) in std::mem::take(&mut event.channels).into_iter().zip(errors) {
            match error {
                Some(error) if may_retry && error.code() == ErrorCode::Internal => {
                    event.channels.push(channel.clone());
                    unknown.insert(channel, error);
                }
                Some(error) => return Err(error.into()),
                None => {
                    if let Some(overtaken) = unknown.remove(&channel) {
                        return Err(overtaken.into());
                    }
                }
            }
        }
    }

    events.retain(|event| !event.channels.is_empty());
    Ok(())
}
