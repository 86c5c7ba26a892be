//! Pusher's HTTP API for backends: trigger events, query channels and their members, and terminate connections. Each
//! request becomes calls to the server API.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, Request, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use bytes::Bytes;
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::app::{App, Apps, ChannelKind, USER_CHANNEL_PREFIX};
use super::auth::{AuthError, SignedRequest};
use super::schema::{
    BatchBody, ChannelsResult, ClientCount, DisconnectResult, EventBody, HistoryResult, ListedUser,
    PresenceStatsResult,
};
use super::user_id::UserId;
use super::{encode, health, resume};
use orbweb_api::{Api, ApiError};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::message::ClientInfo;
use orbweb_protocol::pattern::escape;

mod publish;

/// The label of these callers in metrics.
const CALLER: &str = "pusher";
/// How many channels are queried concurrently, and the timeout for all queries of a request.
const QUERY_CONCURRENCY: usize = 32;
const QUERY_TIMEOUT: Duration = Duration::from_secs(4);
/// How long `terminate_connections` waits for pages to sign in. They ask for that and for their channels at the same time.
const SIGN_IN_WAIT: Duration = Duration::from_secs(2);

/// The shared state of the handlers.
#[derive(Clone)]
struct ApiState {
    apps: Arc<Apps>,
    api: Arc<Api>,
}

/// The routes of Pusher's HTTP API.
pub fn routes(apps: Arc<Apps>, api: Arc<Api>) -> Router {
    let prefix = apps.path_prefix.clone();
    let routes = [
        ("/apps/{id}/events", post(events)),
        ("/apps/{id}/batch_events", post(batch)),
        ("/apps/{id}/channels", get(channels)),
        ("/apps/{id}/channels/{name}", get(channel)),
        ("/apps/{id}/channels/{name}/users", get(users)),
        ("/apps/{id}/users/{user}/terminate_connections", post(terminate)),
        // The Python library omits the app.
        ("/users/{user}/terminate_connections", post(terminate)),
    ];
    let add =
        |router: Router<ApiState>, (path, route)| router.route(&format!("{prefix}{path}"), route);
    let router = routes.into_iter().fold(Router::new(), add);
    let router = router.with_state(ApiState { apps, api: api.clone() });
    router.merge(health::routes(&prefix, api)).merge(resume::routes(&prefix))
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

fn json_response(body: &impl Serialize) -> HttpResult {
    let body = serde_json::to_string(body).unwrap_or_default();
    Ok(([(header::CONTENT_TYPE, "application/json")], body).into_response())
}

/// A request with a valid signature.
struct AuthenticatedRequest {
    app: Arc<App>,
    api: Arc<Api>,
    body: Bytes,
    parameters: BTreeMap<String, String>,
}

/// The channel attributes that a request asks for in `info`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct InfoFields {
    occupied: bool,
    user_count: bool,
    subscription_count: bool,
    cache: bool,
}

/// A query for the attributes of one channel.
struct ChannelQuery<'a> {
    name: &'a str,
    fields: InfoFields,
}

impl InfoFields {
    /// Parses a list of attributes. Unknown ones are ignored, as by other servers.
    fn parse(info: Option<&str>) -> Self {
        let has = |name| info.unwrap_or_default().split(',').any(|it| it.trim() == name);
        Self {
            occupied: has("occupied"),
            user_count: has("user_count"),
            subscription_count: has("subscription_count"),
            cache: has("cache"),
        }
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
        let app = signed.verify(&self.apps, id, self.api.unix_seconds());
        let app = app.map_err(|AuthError { status, reason }| {
            self.api.record_auth_failure(reason);
            HttpError(status, reason.to_owned())
        })?;
        let parameters = SignedRequest::parameters(&head.uri);
        Ok(AuthenticatedRequest { app, api: self.api, body, parameters })
    }
}

impl AuthenticatedRequest {
    fn parse_body<'a, T: Deserialize<'a>>(&'a self) -> Result<T, HttpError> {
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
    fn channel(&self, name: &str) -> Result<Channel, HttpError> {
        let channel = match name.strip_prefix(USER_CHANNEL_PREFIX) {
            Some("") => return Err(bad_request("the user ID is missing")),
            Some(user) => {
                Channel::inbox(&self.app.cluster_user(user)).map_err(|error| error.to_string())
            }
            None => self.app.channel(name),
        };
        channel.map_err(bad_request)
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
        let params = json!({ "channel": self.channel(name)? });
        let PresenceStatsResult { num_users } = self.call("presence_stats", &params).await?;
        Ok(num_users)
    }

    /// Queries the requested attributes of a channel, except those that its kind doesn't have.
    async fn channel_info(&self, name: &str, fields: InfoFields) -> Result<Value, HttpError> {
        let mut info = json!({});
        if fields.user_count && ChannelKind::from_name(name).is_presence {
            info["user_count"] = self.user_count(name).await?.into();
        }
        if fields.subscription_count || fields.occupied {
            let all = self.occupied_channels(escape(self.channel(name)?.as_str())).await?;
            let clients = all.get(name).copied().unwrap_or(0);
            if fields.subscription_count {
                info["subscription_count"] = clients.into();
            }
            if fields.occupied {
                info["occupied"] = (clients > 0).into();
            }
        }
        if fields.cache && self.app.has_history && ChannelKind::from_name(name).is_cache {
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
        self.channel_infos(queries).await.unwrap_or_else(|_| vec![json!({}); queries.len()])
    }
}

async fn events(
    State(state): State<ApiState>,
    Path(id): Path<String>,
    request: Request,
) -> HttpResult {
    let caller = state.authenticate(Some(&id), request).await?;
    let event: EventBody<'_> = caller.parse_body()?;
    let fields = InfoFields::parse(event.info.as_deref());
    caller.publish(vec![caller.prepare_event(&event)?]).await?;
    if fields == InfoFields::default() {
        return json_response(&json!({}));
    }
    let names: Vec<&str> = event.channels().collect();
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
    let max = caller.app.limits.batch_max;
    if batch.len() > max {
        return Err(bad_request(format!("a batch may have at most {max} events (batch_max)")));
    }
    let prepared: Result<_, _> = batch.iter().map(|event| caller.prepare_event(event)).collect();
    caller.publish(prepared?).await?;

    let mut queries = Vec::new();
    for event in &batch {
        let fields = InfoFields::parse(event.info.as_deref());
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
    let fields = InfoFields::parse(parameter("info"));
    let pattern = format!("{}*", escape(&caller.app.prefixed(prefix)));
    let occupied = caller.occupied_channels(pattern).await?;
    let user_fields = InfoFields { user_count: fields.user_count, ..InfoFields::default() };
    let queries = occupied.keys().map(|name| ChannelQuery { name, fields: user_fields });
    let queries: Vec<_> = queries.collect();
    let mut infos = caller.channel_infos(&queries).await?;
    for (info, clients) in infos.iter_mut().zip(occupied.values()) {
        if fields.subscription_count {
            info["subscription_count"] = (*clients).into();
        }
        if fields.occupied {
            info["occupied"] = true.into();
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
    let fields = InfoFields::parse(caller.parameters.get("info").map(String::as_str));
    // soketi reports these without being asked.
    let fields = InfoFields {
        occupied: true,
        subscription_count: true,
        user_count: fields.user_count || caller.app.has_presence,
        ..fields
    };
    json_response(&caller.channel_info(&name, fields).await?)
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

    let with_info = caller.parameters.get("with_user_info").is_some_and(|it| it == "1");
    let list = |clients: &[ClientInfo]| {
        let users = clients.iter().filter_map(|client| {
            let info = with_info.then(|| serde_json::from_slice(encode::stored_info(client)?).ok());
            Some(ListedUser { id: UserId::of(&caller.app, client)?, user_info: info.flatten() })
        });
        let mut users: Vec<_> = users.collect();
        users.sort_by_key(|user| user.id.text);
        users.dedup_by_key(|user| user.id.text);
        json_response(&BTreeMap::from([("users", users)]))
    };
    caller.api.read_presence(CALLER, &caller.channel(&name)?, list).await?
}

async fn terminate(
    State(state): State<ApiState>,
    Path(path): Path<BTreeMap<String, String>>,
    request: Request,
) -> HttpResult {
    let caller = state.authenticate(path.get("id").map(String::as_str), request).await?;
    let user = path.get("user").map_or("", String::as_str);
    let params = json!({ "user": caller.app.cluster_user(user) });
    let DisconnectResult { unidentified } = caller.call("disconnect", &params).await?;
    if unidentified.is_none() {
        return json_response(&json!({}));
    }

    // Only those count that don't sign in soon. The others are closed, if they turn out to be the user's.
    let before = caller.api.unidentified_clients(&caller.app.prefix).await?;
    sleep(SIGN_IN_WAIT).await;
    let after = caller.api.unidentified_clients(&caller.app.prefix).await?;
    let _result: DisconnectResult = caller.call("disconnect", &params).await?;
    let unidentified = before.intersection(&after).count();
    if unidentified == 0 {
        return json_response(&json!({}));
    }

    let reason = format!(
        "the user's known connections are closed, but {unidentified} connections with private channels have no user, and may be this user's: let pages sign in, or call `unsubscribe` of the server API for each channel"
    );
    Err(HttpError(StatusCode::CONFLICT, reason))
}
