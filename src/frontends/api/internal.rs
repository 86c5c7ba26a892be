//! In-process calls from other parts of this node, on behalf of backends that use another protocol. These parts
//! authenticate the backend themselves.
use std::collections::BTreeMap;

use axum::body::Body;
use bytes::Bytes;
use serde_json::value::RawValue;

use super::content::{MessageWithKeys, check_length, on_one_line};
use super::error::ApiError;
use super::owners::unexpected_reply;
use super::publications::Broadcast;
use super::requester::with_deadline;
use super::{Api, BODY_BYTES_MAX, methods};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::message::ClientInfo;
use orbweb_protocol::peer::Response;
use orbweb_runtime::request_body;

/// A message for [`Api::publish_internal`].
#[derive(Debug)]
pub struct InternalEvent {
    /// The channels that get it.
    pub channels: Vec<Channel>,
    /// From [`Api::prepare_message`].
    pub message: MessageWithKeys,
}

impl Api {
    /// Calls a method with JSON parameters. `caller` is the label in the metrics.
    pub async fn call_internal(
        &self,
        caller: &'static str,
        method: &str,
        params: &[u8],
    ) -> Result<Box<RawValue>, ApiError> {
        self.run_internal(caller, method, self.dispatch(method, params)).await
    }

    /// Checks the size of a message. The caller has verified that `json` is valid, and passes
    /// [`orbweb_protocol::payload::check`].
    pub fn prepare_message(
        &self,
        json: &str,
        tags: BTreeMap<String, String>,
    ) -> Result<MessageWithKeys, ApiError> {
        check_length(json.len(), self.message_bytes_max)?;
        MessageWithKeys::new(on_one_line(json), tags, self.wall_clock)
    }

    /// Publishes events as one `broadcast`. Returns the error, if any, for each channel of each event.
    pub async fn publish_internal(
        &self,
        caller: &'static str,
        events: &[InternalEvent],
    ) -> Result<Vec<Vec<Option<ApiError>>>, ApiError> {
        let broadcasts = Vec::from_iter(events.iter().map(|event| Broadcast {
            channels: event.channels.iter().cloned().map(Ok).collect(),
            content: event.message.clone(),
        }));
        let call = async { Ok(self.publish_all(broadcasts).await) };
        let all = self.run_internal(caller, "broadcast", call).await?;
        Ok(all.into_iter().map(|it| it.into_iter().map(Result::err).collect()).collect())
    }

    /// Passes the clients that are present in a channel to `read`.
    pub async fn read_presence<T>(
        &self,
        caller: &'static str,
        channel: &Channel,
        read: impl FnOnce(&[ClientInfo]) -> T,
    ) -> Result<T, ApiError> {
        let call = self.owners.read_presence(channel.as_str());
        match &*self.run_internal(caller, "presence", call).await? {
            Response::Presence(clients) => Ok(read(clients)),
            response => Err(unexpected_reply(response)),
        }
    }

    async fn run_internal<T>(
        &self,
        caller: &'static str,
        method: &str,
        call: impl Future<Output = Result<T, ApiError>>,
    ) -> Result<T, ApiError> {
        let Some(_call) = self.drain_state.begin_call() else { return Err(ApiError::Busy) };
        let result = with_deadline(call).await;
        self.record_internal_call(caller, method, result.as_ref().err());
        result
    }

    /// Records a call that was made without an API key.
    pub(super) fn record_internal_call(
        &self,
        caller: &str,
        method: &str,
        error: Option<&ApiError>,
    ) {
        let method = methods::method(method).map_or("unknown", |spec| spec.name);
        self.metrics.record_call(method, error.map_or(0, |error| error.code().code()), caller);
    }

    /// Counts and logs a backend that failed to authenticate. `reason` is the same for all failures of one kind.
    pub fn record_auth_failure(&self, reason: &'static str) {
        self.record_unauthorized(&ApiError::Unauthorized(reason));
    }

    /// Whether clients should be sent to this node, as `/readyz` reports it.
    pub async fn is_ready(&self) -> bool {
        self.context.ready().await.is_ok()
    }

    /// Reads the body of an unauthenticated request.
    pub async fn read_body(&self, body: Body) -> Result<Bytes, ApiError> {
        Ok(request_body::read(body, BODY_BYTES_MAX, self.memory.incoming_tracker()).await?)
    }
}
