//! The requests of services: events, channels and their members, and the end of connections. Each becomes a call of the
//! server API.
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

use super::app::{NAME_BYTES_MAX, NameRules, TO_USER};
use super::content::{TaggedData, client_of};
use super::hearing::EVENT_BYTES_MAX;
use super::request::{NotSigned, SignedRequest};
use super::shapes::{
    BatchBody, Broadcast, BroadcastError, BroadcastParams, ChannelList, ClientCount, EventBody,
    LastPublications, PresentClients, UserCount,
};
use super::{App, Apps};
use crate::api::{Api, ApiError};
use crate::delivery::pattern::escaped;
use crate::protocol::channel::Channel;
use crate::protocol::codes::ErrorCode;
use crate::protocol::time;

/// The name of these callers in metrics.
const CALLER: &str = "pusher";
/// Channels of one event, and events of one batch.
const CHANNELS_MAX: usize = 100;
const BATCH_MAX: usize = 10;
/// Channels about which the cluster is asked at the same time, and how long a service waits for the facts about all.
const ASKED_AT_ONCE: usize = 32;
const PATIENCE: Duration = Duration::from_secs(4);

/// The parts that answer services.
#[derive(Clone)]
struct ServiceDesk {
    apps: Arc<Apps>,
    api: Arc<Api>,
}

/// The routes for services.
pub fn routes(apps: Arc<Apps>, api: Arc<Api>) -> Router {
    Router::new()
        .route("/apps/{id}/events", post(events))
        .route("/apps/{id}/batch_events", post(batch))
        .route("/apps/{id}/channels", get(channels))
        .route("/apps/{id}/channels/{name}", get(channel))
        .route("/apps/{id}/channels/{name}/users", get(users))
        .route("/apps/{id}/users/{user}/terminate_connections", post(terminate))
        // The library for Python leaves the app out.
        .route("/users/{user}/terminate_connections", post(terminate))
        .with_state(ServiceDesk { apps, api })
}

/// An answer that says why something wasn't done.
struct ServiceError(StatusCode, String);

impl IntoResponse for ServiceError {
    fn into_response(self) -> Response {
        (self.0, self.1).into_response()
    }
}

impl From<ApiError> for ServiceError {
    fn from(error: ApiError) -> Self {
        let status = match (&error, error.code()) {
            (ApiError::Unread(_), _) => error.status(),
            (_, ErrorCode::LimitExceeded) => StatusCode::PAYLOAD_TOO_LARGE,
            _ if error.passes() => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::BAD_REQUEST,
        };
        Self(status, error.to_string())
    }
}

fn bad(why: impl Into<String>) -> ServiceError {
    ServiceError(StatusCode::BAD_REQUEST, why.into())
}

type ServiceAnswer = Result<Response, ServiceError>;

fn answer(body: &Value) -> ServiceAnswer {
    Ok(([(header::CONTENT_TYPE, "application/json")], body.to_string()).into_response())
}

/// A service whose signature is right.
struct SignedService {
    app: Arc<App>,
    api: Arc<Api>,
    body: Vec<u8>,
    parameters: BTreeMap<String, String>,
}

/// The numbers of a channel that a service may ask for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct WantedInfo {
    users: bool,
    subscriptions: bool,
    last: bool,
}

/// A channel about which a service asks.
struct AskedChannel<'a> {
    name: &'a str,
    wanted: WantedInfo,
}

impl AskedChannel<'_> {
    /// The same without what there isn't in this kind of channel.
    fn fitting(&self) -> Self {
        let users = self.wanted.users && NameRules::of(self.name).has_members;
        Self { wanted: WantedInfo { users, ..self.wanted }, ..*self }
    }
}

impl WantedInfo {
    fn read(info: Option<&str>) -> Result<Self, ServiceError> {
        let mut wanted = Self::default();
        for name in info.unwrap_or_default().split(',').map(str::trim) {
            match name {
                "" => {}
                "user_count" => wanted.users = true,
                "subscription_count" => wanted.subscriptions = true,
                "cache" => wanted.last = true,
                _ => return Err(bad("info may have user_count, subscription_count and cache")),
            }
        }
        Ok(wanted)
    }
}

impl ServiceDesk {
    /// Finds out who asks. `id`: the app that the path names.
    async fn admit(
        self,
        id: Option<&str>,
        request: Request,
    ) -> Result<SignedService, ServiceError> {
        let (head, body) = request.into_parts();
        let body = self.api.read_body(body).await?;
        let signed = SignedRequest { method: &head.method, uri: &head.uri, body: &body };
        let app = signed.app(&self.apps, id, time::wall().as_secs());
        let app = app.map_err(|NotSigned { status, why }| {
            self.api.refuse_service(why);
            ServiceError(status, why.to_owned())
        })?;
        let parameters = SignedRequest::parameters(&head.uri);
        Ok(SignedService { app, api: self.api, body: body.to_vec(), parameters })
    }
}

impl SignedService {
    fn read<T: DeserializeOwned>(&self) -> Result<T, ServiceError> {
        serde_json::from_slice(&self.body).map_err(|error| bad(format!("the body: {error}")))
    }

    async fn call<T: DeserializeOwned>(
        &self,
        method: &str,
        params: &impl Serialize,
    ) -> Result<T, ServiceError> {
        let failed = |error: serde_json::Error| {
            ServiceError(StatusCode::INTERNAL_SERVER_ERROR, error.to_string())
        };
        let params = serde_json::to_vec(params).map_err(failed)?;
        let result = self.api.call_inside(CALLER, method, &params).await?;
        serde_json::from_str(result.get()).map_err(failed)
    }

    /// The channel that a service means, which may be that of a user.
    fn channel(&self, name: &str) -> Result<String, ServiceError> {
        let channel = match name.strip_prefix(TO_USER) {
            Some("") => return Err(bad("the id of the user is missing")),
            Some(user) => Channel::inbox(&self.app.user(user)).map_err(|error| error.to_string()),
            None => self.app.channel(name),
        };
        channel.map(|channel| channel.to_string()).map_err(bad)
    }

    /// The call that publishes an event. Nothing is published yet, so a service can correct what is refused here and send
    /// all of its request again.
    fn broadcast(&self, event: &EventBody) -> Result<BroadcastParams, ServiceError> {
        let names: Vec<&String> = event.channels.iter().chain(&event.channel).collect();
        if names.is_empty() || names.len() > CHANNELS_MAX {
            return Err(bad(format!("an event needs 1 to {CHANNELS_MAX} channels")));
        }
        let (name, length) = (&*event.name, event.name.len());
        let is_reserved = name.starts_with("pusher:") || name.starts_with("pusher_internal:");
        if !(1..=EVENT_BYTES_MAX).contains(&length) || is_reserved {
            return Err(bad(format!(
                "the name of an event has 1 to {EVENT_BYTES_MAX} bytes, and doesn't begin with pusher:"
            )));
        }
        let socket = event.socket_id.as_deref().filter(|id| !id.is_empty());
        if socket.is_some_and(|id| client_of(id).is_none()) {
            return Err(bad("socket_id must be two numbers with a dot between them"));
        }
        let channels = names.into_iter().map(|name| self.channel(name));
        let channels = channels.collect::<Result<Vec<_>, _>>()?;
        let text = match &event.data {
            Value::String(text) => text.clone(),
            json => json.to_string(),
        };
        let TaggedData { data, tags } = TaggedData::new(name, &text).except(socket);
        let data = RawValue::from_string(data).map_err(|error| bad(error.to_string()))?;
        Ok(BroadcastParams { channels, data, tags })
    }

    async fn publish(&self, params: &BroadcastParams) -> Result<(), ServiceError> {
        let Broadcast { responses } = self.call("broadcast", params).await?;
        match responses.into_iter().find_map(|part| part.error) {
            None => Ok(()),
            Some(BroadcastError { code, message }) if code < 110 && code != 100 => {
                Err(ServiceError(StatusCode::BAD_REQUEST, message))
            }
            Some(BroadcastError { message, .. }) => {
                Err(ServiceError(StatusCode::SERVICE_UNAVAILABLE, message))
            }
        }
    }

    /// The channels whose names match, with their subscribers.
    async fn occupied(&self, pattern: String) -> Result<BTreeMap<String, u64>, ServiceError> {
        let ChannelList { channels } =
            self.call("channels", &json!({ "pattern": pattern })).await?;
        let named = channels.into_iter().filter_map(|(channel, ClientCount { num_clients })| {
            Some((self.app.name_of(&channel)?.into_owned(), num_clients))
        });
        Ok(named.collect())
    }

    async fn user_count(&self, name: &str) -> Result<u64, ServiceError> {
        if !NameRules::of(name).has_members {
            return Err(bad("user_count is there for presence channels only"));
        }
        let params = json!({ "channel": self.channel(name)? });
        let UserCount { num_users } = self.call("presence_stats", &params).await?;
        Ok(num_users)
    }

    /// The facts that a service wants to know about a channel.
    async fn info(&self, name: &str, wanted: WantedInfo) -> Result<Value, ServiceError> {
        let mut info = json!({});
        if wanted.users {
            info["user_count"] = self.user_count(name).await?.into();
        }
        if wanted.subscriptions {
            let all = self.occupied(escaped(&self.channel(name)?)).await?;
            info["subscription_count"] = all.get(name).copied().unwrap_or(0).into();
        }
        if wanted.last && NameRules::of(name).keeps_last {
            let params = json!({ "channel": self.channel(name)?, "limit": 1, "reverse": true });
            let LastPublications { publications } = self.call("history", &params).await?;
            let last = publications.first().map(|last| json!({ "data": last.data.get() }));
            info["cache"] = last.unwrap_or_default();
        }
        Ok(info)
    }

    /// The facts about several channels, in their order.
    async fn infos(&self, asked: &[AskedChannel<'_>]) -> Result<Vec<Value>, ServiceError> {
        let all = async {
            let mut infos = Vec::with_capacity(asked.len());
            for some in asked.chunks(ASKED_AT_ONCE) {
                let answers = some.iter().map(|it| self.info(it.name, it.wanted));
                for info in join_all(answers).await {
                    infos.push(info?);
                }
            }
            Ok(infos)
        };
        timeout(PATIENCE, all).await.unwrap_or_else(|_| {
            let why = "the answer takes too long: ask about fewer channels";
            Err(ServiceError(StatusCode::SERVICE_UNAVAILABLE, why.to_owned()))
        })
    }

    /// The same behind events that are published. Without an answer, nothing is told of the channels: after an error, the
    /// service would send its events again.
    async fn infos_after(&self, asked: &[AskedChannel<'_>]) -> Vec<Value> {
        let asked: Vec<_> = asked.iter().map(AskedChannel::fitting).collect();
        self.infos(&asked).await.unwrap_or_else(|_| vec![json!({}); asked.len()])
    }
}

async fn events(
    State(desk): State<ServiceDesk>,
    Path(id): Path<String>,
    request: Request,
) -> ServiceAnswer {
    let service = desk.admit(Some(&id), request).await?;
    let event: EventBody = service.read()?;
    let wanted = WantedInfo::read(event.info.as_deref())?;
    service.publish(&service.broadcast(&event)?).await?;
    if wanted == WantedInfo::default() {
        return answer(&json!({}));
    }
    let names: Vec<&str> =
        event.channels.iter().chain(&event.channel).map(String::as_str).collect();
    let asked: Vec<_> = names.iter().map(|name| AskedChannel { name, wanted }).collect();
    let infos = service.infos_after(&asked).await;
    let channels = names.into_iter().map(str::to_owned).zip(infos);
    answer(&json!({ "channels": channels.collect::<BTreeMap<_, _>>() }))
}

async fn batch(
    State(desk): State<ServiceDesk>,
    Path(id): Path<String>,
    request: Request,
) -> ServiceAnswer {
    let service = desk.admit(Some(&id), request).await?;
    let BatchBody { batch } = service.read()?;
    if batch.len() > BATCH_MAX {
        return Err(bad(format!("a batch may have {BATCH_MAX} events")));
    }
    let prepare = |event: &EventBody| {
        Ok((service.broadcast(event)?, WantedInfo::read(event.info.as_deref())?))
    };
    let prepared = batch.iter().map(prepare).collect::<Result<Vec<_>, ServiceError>>()?;
    let mut asked = Vec::new();
    for (event, (params, wanted)) in batch.iter().zip(prepared) {
        service.publish(&params).await?;
        asked.push(AskedChannel { name: event.channel.as_deref().unwrap_or_default(), wanted });
    }
    if asked.iter().all(|it| it.wanted == WantedInfo::default()) {
        return answer(&json!({}));
    }
    answer(&json!({ "batch": service.infos_after(&asked).await }))
}

async fn channels(
    State(desk): State<ServiceDesk>,
    Path(id): Path<String>,
    request: Request,
) -> ServiceAnswer {
    let service = desk.admit(Some(&id), request).await?;
    let given = |name: &str| service.parameters.get(name).map(String::as_str);
    let prefix = given("filter_by_prefix").unwrap_or_default();
    let wanted = WantedInfo::read(given("info"))?;
    if wanted.users && !prefix.starts_with("presence-") {
        return Err(bad("user_count needs filter_by_prefix=presence-"));
    }
    if prefix.len() > NAME_BYTES_MAX {
        return Err(bad(format!("filter_by_prefix may have {NAME_BYTES_MAX} bytes")));
    }
    let pattern = format!("{}*", escaped(&service.app.prefixed(prefix)));
    let occupied = service.occupied(pattern).await?;
    let of_users = WantedInfo { users: wanted.users, ..WantedInfo::default() };
    let asked = occupied.keys().map(|name| AskedChannel { name, wanted: of_users });
    let asked: Vec<_> = asked.collect();
    let mut infos = service.infos(&asked).await?;
    if wanted.subscriptions {
        for (info, clients) in infos.iter_mut().zip(occupied.values()) {
            info["subscription_count"] = (*clients).into();
        }
    }
    let channels: BTreeMap<_, _> = occupied.into_keys().zip(infos).collect();
    answer(&json!({ "channels": channels }))
}

async fn channel(
    State(desk): State<ServiceDesk>,
    Path((id, name)): Path<(String, String)>,
    request: Request,
) -> ServiceAnswer {
    let service = desk.admit(Some(&id), request).await?;
    let wanted = WantedInfo::read(service.parameters.get("info").map(String::as_str))?;
    let wanted = WantedInfo { subscriptions: true, ..wanted };
    let mut info = service.info(&name, wanted).await?;
    info["occupied"] = (info["subscription_count"] != 0).into();
    answer(&info)
}

async fn users(
    State(desk): State<ServiceDesk>,
    Path((id, name)): Path<(String, String)>,
    request: Request,
) -> ServiceAnswer {
    let service = desk.admit(Some(&id), request).await?;
    if !NameRules::of(&name).has_members {
        return Err(bad("only presence channels have users"));
    }
    let params = json!({ "channel": service.channel(&name)? });
    let PresentClients { presence } = service.call("presence", &params).await?;
    let users: BTreeSet<&str> =
        presence.values().filter_map(|client| service.app.user_id(&client.user)).collect();
    let users: Vec<_> = users.into_iter().map(|id| json!({ "id": id })).collect();
    answer(&json!({ "users": users }))
}

async fn terminate(State(desk): State<ServiceDesk>, uri: Uri, request: Request) -> ServiceAnswer {
    // The path has the app in front, or not.
    let parts: Vec<_> = uri.path().trim_matches('/').split('/').collect();
    let id = if parts.len() == 5 { Some(parts[1]) } else { None };
    let user = parts.iter().rev().nth(1).copied().unwrap_or_default();
    let user = percent_encoding::percent_decode_str(user).decode_utf8_lossy().into_owned();
    let service = desk.admit(id, request).await?;
    let params = json!({ "user": service.app.user(&user) });
    let _reached: Value = service.call("disconnect", &params).await?;
    answer(&json!({}))
}
