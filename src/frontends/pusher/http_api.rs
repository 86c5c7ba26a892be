//! Pusher's HTTP API for backends: trigger events, query channels and their members, and terminate connections. Each
//! request becomes calls to the server API.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, Request, State};
use axum::http::{StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use futures_util::future::join_all;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::app::{App, Apps, ChannelKind, NAME_BYTES_MAX, USER_CHANNEL_PREFIX};
use super::auth::{AuthError, SignedRequest};
use super::decode::EVENT_NAME_BYTES_MAX;
use super::event_data::{TaggedData, parse_socket_id};
use super::schema::{
    BatchBody, BroadcastError, BroadcastParams, BroadcastResult, ChannelsResult, ClientCount,
    EventBody, HistoryResult, PresenceResult, PresenceStatsResult,
};
use orbweb_api::{Api, ApiError};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::pattern::escape;
use orbweb_protocol::time;

/// The label of these callers in metrics.
const CALLER: &str = "pusher";
/// Maximum number of channels per event, and of events per batch.
const CHANNELS_MAX: usize = 100;
const BATCH_MAX: usize = 10;
/// How many channels are queried concurrently, and the timeout for all queries of a request.
const QUERY_CONCURRENCY: usize = 32;
const QUERY_TIMEOUT: Duration = Duration::from_secs(4);

/// The shared state of the handlers.
#[derive(Clone)]
struct ApiState {
    apps: Arc<Apps>,
    api: Arc<Api>,
}

/// The routes of Pusher's HTTP API.
pub fn routes(apps: Arc<Apps>, api: Arc<Api>) -> Router {
    Router::new()
        .route("/apps/{id}/events", post(events))
        .route("/apps/{id}/batch_events", post(batch))
        .route("/apps/{id}/channels", get(channels))
        .route("/apps/{id}/channels/{name}", get(channel))
        .route("/apps/{id}/channels/{name}/users", get(users))
        .route("/apps/{id}/users/{user}/terminate_connections", post(terminate))
        // The Python library omits the app.
        .route("/users/{user}/terminate_connections", post(terminate))
        .with_state(ApiState { apps, api })
}

/// An error response: its status and message.
struct HttpError(StatusCode, String);

impl IntoResponse for HttpError {
    fn into_response(self) -> Response {
        (self.0, self.1).into_response()
    }
}

impl From<ApiError> for HttpError {
    fn from(error: ApiError) -> Self {
        let status = match (&error, error.code()) {
            (ApiError::BodyRead(_), _) => error.status(),
            (_, ErrorCode::LimitExceeded) => StatusCode::PAYLOAD_TOO_LARGE,
            _ if error.is_temporary() => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::BAD_REQUEST,
        };
        Self(status, error.to_string())
    }
}

fn bad_request(reason: impl Into<String>) -> HttpError {
    HttpError(StatusCode::BAD_REQUEST, reason.into())
}

type HttpResult = Result<Response, HttpError>;

fn json_response(body: &Value) -> HttpResult {
    Ok(([(header::CONTENT_TYPE, "application/json")], body.to_string()).into_response())
}

/// A request with a valid signature.
struct AuthenticatedRequest {
    app: Arc<App>,
    api: Arc<Api>,
    body: Vec<u8>,
    parameters: BTreeMap<String, String>,
}

/// The channel attributes that a request asks for in `info`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct InfoFields {
    user_count: bool,
    subscription_count: bool,
    cache: bool,
}

/// A query for the attributes of one channel.
struct ChannelQuery<'a> {
    name: &'a str,
    fields: InfoFields,
}

impl ChannelQuery<'_> {
    /// The same query without the attributes that this kind of channel doesn't have.
    fn applicable(&self) -> Self {
        let users = self.fields.user_count && ChannelKind::from_name(self.name).is_presence;
        Self { fields: InfoFields { user_count: users, ..self.fields }, ..*self }
    }
}

impl InfoFields {
    fn parse(info: Option<&str>) -> Result<Self, HttpError> {
        let mut fields = Self::default();
        for name in info.unwrap_or_default().split(',').map(str::trim) {
            match name {
                "" => {}
                "user_count" => fields.user_count = true,
                "subscription_count" => fields.subscription_count = true,
                "cache" => fields.cache = true,
                _ => {
                    return Err(bad_request(
                        "info may only contain user_count, subscription_count and cache",
                    ));
                }
            }
        }
        Ok(fields)
    }
}

impl ApiState {
    /// Reads the body and verifies the signature. `id` is the app ID in the path.
    async fn authenticate(
        self,
        id: Option<&str>,
        request: Request,
    ) -> Result<AuthenticatedRequest, HttpError> {
        let (head, body) = request.into_parts();
        let body = self.api.read_body(body).await?;
        let signed = SignedRequest { method: &head.method, uri: &head.uri, body: &body };
        let app = signed.verify(&self.apps, id, time::wall_time().as_secs());
        let app = app.map_err(|AuthError { status, reason }| {
            self.api.record_auth_failure(reason);
            HttpError(status, reason.to_owned())
        })?;
        let parameters = SignedRequest::parameters(&head.uri);
        Ok(AuthenticatedRequest { app, api: self.api, body: body.to_vec(), parameters })
    }
}

impl AuthenticatedRequest {
    fn parse_body<T: DeserializeOwned>(&self) -> Result<T, HttpError> {
        serde_json::from_slice(&self.body)
            .map_err(|error| bad_request(format!("invalid body: {error}")))
    }

    async fn call<T: DeserializeOwned>(
        &self,
        method: &str,
        params: &impl Serialize,
    ) -> Result<T, HttpError> {
        let internal_error = |error: serde_json::Error| {
            HttpError(StatusCode::INTERNAL_SERVER_ERROR, error.to_string())
        };
        let params = serde_json::to_vec(params).map_err(internal_error)?;
        let result = self.api.call_internal(CALLER, method, &params).await?;
        serde_json::from_str(result.get()).map_err(internal_error)
    }

    /// Maps a Pusher channel name, which may be a user channel, to the cluster's channel.
    fn channel(&self, name: &str) -> Result<String, HttpError> {
        let channel = match name.strip_prefix(USER_CHANNEL_PREFIX) {
            Some("") => return Err(bad_request("the user ID is missing")),
            Some(user) => {
                Channel::inbox(&self.app.cluster_user(user)).map_err(|error| error.to_string())
            }
            None => self.app.channel(name),
        };
        channel.map(|channel| channel.to_string()).map_err(bad_request)
    }

    /// Validates an event and builds the call that publishes it. Nothing is published yet, so after an error the
    /// backend can correct its request and resend all of it.
    fn prepare_broadcast(&self, event: &EventBody) -> Result<BroadcastParams, HttpError> {
        let names: Vec<&String> = event.channels.iter().chain(&event.channel).collect();
        if names.is_empty() || names.len() > CHANNELS_MAX {
            return Err(bad_request(format!("an event needs 1 to {CHANNELS_MAX} channels")));
        }
        let (name, length) = (&*event.name, event.name.len());
        let is_reserved = name.starts_with("pusher:") || name.starts_with("pusher_internal:");
        if !(1..=EVENT_NAME_BYTES_MAX).contains(&length) || is_reserved {
            return Err(bad_request(format!(
                "an event name must have 1 to {EVENT_NAME_BYTES_MAX} bytes and must not start with pusher:"
            )));
        }
        let socket_id = event.socket_id.as_deref().filter(|id| !id.is_empty());
        if socket_id.is_some_and(|id| parse_socket_id(id).is_none()) {
            return Err(bad_request("socket_id must be two numbers with a dot between them"));
        }
        let channels = names.into_iter().map(|name| self.channel(name));
        let channels = channels.collect::<Result<Vec<_>, _>>()?;
        let text = match &event.data {
            Value::String(text) => text.clone(),
            json => json.to_string(),
        };
        let TaggedData { data, tags } = TaggedData::new(name, &text).excluding(socket_id);
        let data = RawValue::from_string(data).map_err(|error| bad_request(error.to_string()))?;
        Ok(BroadcastParams { channels, data, tags })
    }

    async fn publish(&self, params: &BroadcastParams) -> Result<(), HttpError> {
        let BroadcastResult { responses } = self.call("broadcast", params).await?;
        match responses.into_iter().find_map(|response| response.error) {
            None => Ok(()),
            Some(BroadcastError { code, message }) if code < 110 && code != 100 => {
                Err(HttpError(StatusCode::BAD_REQUEST, message))
            }
            Some(BroadcastError { message, .. }) => {
                Err(HttpError(StatusCode::SERVICE_UNAVAILABLE, message))
            }
        }
    }

    /// The channels that have subscribers and match a pattern, with their numbers of subscribers.
    async fn occupied_channels(&self, pattern: String) -> Result<BTreeMap<String, u64>, HttpError> {
        let ChannelsResult { channels } =
            self.call("channels", &json!({ "pattern": pattern })).await?;
        let named = channels.into_iter().filter_map(|(channel, ClientCount { num_clients })| {
            Some((self.app.pusher_name(&channel)?.into_owned(), num_clients))
        });
        Ok(named.collect())
    }

    async fn user_count(&self, name: &str) -> Result<u64, HttpError> {
        if !ChannelKind::from_name(name).is_presence {
            return Err(bad_request("user_count is only available for presence channels"));
        }
        let params = json!({ "channel": self.channel(name)? });
        let PresenceStatsResult { num_users } = self.call("presence_stats", &params).await?;
        Ok(num_users)
    }

    /// Queries the requested attributes of a channel.
    async fn channel_info(&self, name: &str, fields: InfoFields) -> Result<Value, HttpError> {
        let mut info = json!({});
        if fields.user_count {
            info["user_count"] = self.user_count(name).await?.into();
        }
        if fields.subscription_count {
            let all = self.occupied_channels(escape(&self.channel(name)?)).await?;
            info["subscription_count"] = all.get(name).copied().unwrap_or(0).into();
        }
        if fields.cache && ChannelKind::from_name(name).is_cache {
            let params = json!({ "channel": self.channel(name)?, "limit": 1, "reverse": true });
            let HistoryResult { publications } = self.call("history", &params).await?;
            let last = publications.first().map(|last| json!({ "data": last.data.get() }));
            info["cache"] = last.unwrap_or_default();
        }
        Ok(info)
    }

    /// Queries the attributes of several channels, in order.
    async fn channel_infos(&self, queries: &[ChannelQuery<'_>]) -> Result<Vec<Value>, HttpError> {
        let all = async {
            let mut infos = Vec::with_capacity(queries.len());
            for chunk in queries.chunks(QUERY_CONCURRENCY) {
                let lookups = chunk.iter().map(|it| self.channel_info(it.name, it.fields));
                for info in join_all(lookups).await {
                    infos.push(info?);
                }
            }
            Ok(infos)
        };
        timeout(QUERY_TIMEOUT, all).await.unwrap_or_else(|_| {
            let reason = "the query timed out: request fewer channels";
            Err(HttpError(StatusCode::SERVICE_UNAVAILABLE, reason.to_owned()))
        })
    }

    /// The same after events were published. On failure the attributes are empty, because an error would make the
    /// backend send its events again.
    async fn channel_infos_after_publish(&self, queries: &[ChannelQuery<'_>]) -> Vec<Value> {
        let queries: Vec<_> = queries.iter().map(ChannelQuery::applicable).collect();
        self.channel_infos(&queries).await.unwrap_or_else(|_| vec![json!({}); queries.len()])
    }
}

async fn events(
    State(state): State<ApiState>,
    Path(id): Path<String>,
    request: Request,
) -> HttpResult {
    let caller = state.authenticate(Some(&id), request).await?;
    let event: EventBody = caller.parse_body()?;
    let fields = InfoFields::parse(event.info.as_deref())?;
    caller.publish(&caller.prepare_broadcast(&event)?).await?;
    if fields == InfoFields::default() {
        return json_response(&json!({}));
    }
    let names: Vec<&str> =
        event.channels.iter().chain(&event.channel).map(String::as_str).collect();
    let queries: Vec<_> = names.iter().map(|name| ChannelQuery { name, fields }).collect();
    let infos = caller.channel_infos_after_publish(&queries).await;
    let channels = names.into_iter().map(str::to_owned).zip(infos);
    json_response(&json!({ "channels": channels.collect::<BTreeMap<_, _>>() }))
}

async fn batch(
    State(state): State<ApiState>,
    Path(id): Path<String>,
    request: Request,
) -> HttpResult {
    let caller = state.authenticate(Some(&id), request).await?;
    let BatchBody { batch } = caller.parse_body()?;
    if batch.len() > BATCH_MAX {
        return Err(bad_request(format!("a batch may have at most {BATCH_MAX} events")));
    }
    let prepare = |event: &EventBody| {
        Ok((caller.prepare_broadcast(event)?, InfoFields::parse(event.info.as_deref())?))
    };
    let prepared = batch.iter().map(prepare).collect::<Result<Vec<_>, HttpError>>()?;
    let mut queries = Vec::new();
    for (event, (params, fields)) in batch.iter().zip(prepared) {
        caller.publish(&params).await?;
        queries.push(ChannelQuery { name: event.info_channel(), fields });
    }
    if queries.iter().all(|it| it.fields == InfoFields::default()) {
        return json_response(&json!({}));
    }
    json_response(&json!({ "batch": caller.channel_infos_after_publish(&queries).await }))
}

async fn channels(
    State(state): State<ApiState>,
    Path(id): Path<String>,
    request: Request,
) -> HttpResult {
    let caller = state.authenticate(Some(&id), request).await?;
    let parameter = |name: &str| caller.parameters.get(name).map(String::as_str);
    let prefix = parameter("filter_by_prefix").unwrap_or_default();
    let fields = InfoFields::parse(parameter("info"))?;
    if fields.user_count && !prefix.starts_with("presence-") {
        return Err(bad_request("user_count needs filter_by_prefix=presence-"));
    }
    if prefix.len() > NAME_BYTES_MAX {
        return Err(bad_request(format!(
            "filter_by_prefix may have at most {NAME_BYTES_MAX} bytes"
        )));
    }
    let pattern = format!("{}*", escape(&caller.app.prefixed(prefix)));
    let occupied = caller.occupied_channels(pattern).await?;
    let user_fields = InfoFields { user_count: fields.user_count, ..InfoFields::default() };
    let queries = occupied.keys().map(|name| ChannelQuery { name, fields: user_fields });
    let queries: Vec<_> = queries.collect();
    let mut infos = caller.channel_infos(&queries).await?;
    if fields.subscription_count {
        for (info, clients) in infos.iter_mut().zip(occupied.values()) {
            info["subscription_count"] = (*clients).into();
        }
    }
    let channels: BTreeMap<_, _> = occupied.into_keys().zip(infos).collect();
    json_response(&json!({ "channels": channels }))
}

async fn channel(
    State(state): State<ApiState>,
    Path((id, name)): Path<(String, String)>,
    request: Request,
) -> HttpResult {
    let caller = state.authenticate(Some(&id), request).await?;
    let fields = InfoFields::parse(caller.parameters.get("info").map(String::as_str))?;
    let fields = InfoFields { subscription_count: true, ..fields };
    let mut info = caller.channel_info(&name, fields).await?;
    info["occupied"] = (info["subscription_count"] != 0).into();
    json_response(&info)
}

async fn users(
    State(state): State<ApiState>,
    Path((id, name)): Path<(String, String)>,
    request: Request,
) -> HttpResult {
    let caller = state.authenticate(Some(&id), request).await?;
    if !ChannelKind::from_name(&name).is_presence {
        return Err(bad_request("only presence channels have users"));
    }
    let params = json!({ "channel": caller.channel(&name)? });
    let PresenceResult { presence } = caller.call("presence", &params).await?;
    let users: BTreeSet<&str> =
        presence.values().filter_map(|client| caller.app.user_id(&client.user)).collect();
    let users: Vec<_> = users.into_iter().map(|id| json!({ "id": id })).collect();
    json_response(&json!({ "users": users }))
}

async fn terminate(State(state): State<ApiState>, uri: Uri, request: Request) -> HttpResult {
    // The path may or may not begin with the app.
    let parts: Vec<_> = uri.path().trim_matches('/').split('/').collect();
    let id = if parts.len() == 5 { Some(parts[1]) } else { None };
    let user = parts.iter().rev().nth(1).copied().unwrap_or_default();
    let user = percent_encoding::percent_decode_str(user).decode_utf8_lossy().into_owned();
    let caller = state.authenticate(id, request).await?;
    let params = json!({ "user": caller.app.cluster_user(&user) });
    let _result: Value = caller.call("disconnect", &params).await?;
    json_response(&json!({}))
}
