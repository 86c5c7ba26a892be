//! Server API, health, metrics and demo page over HTTP. The composition root makes an [`Api`] and serves its
//! routes. The gateway serves the connections of clients. `methods.rs` says how to add a method.
use std::convert::Infallible;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Path, Query, Request, State};
use axum::http::{HeaderMap, Uri, header};
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get, post};
use bytes::Bytes;
use futures_util::stream::iter;

use crate::config::{ApiKey, Config};
use crate::delivery::event::ShardId;
use crate::hooks::Hooks;
use crate::intake;
use crate::mailbox::{CoreSender, ShardReceiver};
use crate::memory::Memory;
use crate::protocol::channel::{Channel, ChannelOptions};
use crate::protocol::time::WallClock;
use crate::store::Store;
use crate::traces::Tracer;

mod activity;
pub mod admin;
pub mod asker;
mod call;
mod channels;
pub mod checkup;
mod cluster;
mod commands;
mod connections;
mod content;
mod demo;
pub mod departure;
pub mod error;
mod exposition;
pub mod facts;
mod fields;
mod find;
mod health;
mod inside;
mod key;
mod methods;
pub mod metrics;
mod missing_values;
mod openapi;
mod overview;
mod owners;
mod ports;
pub mod question;
pub mod report;
mod results;
mod rows;
mod rpc;
mod subscriptions;
mod tail;
#[cfg(test)]
mod tests;
mod tokens;
mod trace;
mod users;
mod values;
mod welcome;

pub use activity::{ClusterEvents, Top};
use admin::{AdminSessions, Attempts};
pub use asker::Asker;
pub use call::BATCH_COMMANDS_MAX;
pub use channels::{BROADCAST_CHANNELS_MAX, HISTORY_MAX};
pub use checkup::{Checkup, LinkCheckup};
pub use cluster::ClusterStatus;
pub use departure::{Departure, DepartureStage, Remains};
pub use error::ApiError;
pub use facts::NodeFacts;
pub use health::Readiness;
use key::RefusedCallers;
pub use metrics::ApiMetrics;
pub use missing_values::{GivenUpValues, MissingSlots};
use owners::Owners;
pub use ports::{ClosedPorts, ClosedWay};
pub use report::{Located, NodeRef, NodeReport, NodeState, ServingState};
pub use users::USERS_MAX;
use values::ApiValues;
pub use values::VALUES_TOLD_BYTES_MAX;

/// Longest body of a call in bytes: enough for the largest batch or broadcast.
pub const BODY_BYTES_MAX: usize = 1024 * 1024;

/// The ways by which the API asks the cores.
pub struct ApiCores {
    /// For channels and users.
    pub cores: CoreSender,
    /// The shard in whose name it asks them.
    pub shard: ShardId,
    /// For values.
    pub store: Store,
}

/// The HTTP side of a node, without the connections of clients.
pub struct Api {
    keys: Vec<ApiKey>,
    owners: Owners,
    values: ApiValues,
    /// Bytes that a publication may have.
    message_bytes_max: usize,
    /// The backends that answer methods.
    hooks: Hooks,
    facts: Arc<dyn NodeFacts>,
    departure: Departure,
    metrics: ApiMetrics,
    memory: Memory,
    strangers: RefusedCallers,
    tracer: Tracer,
    wall: WallClock,
    welcome: String,
    sessions: AdminSessions,
    attempts: Arc<Attempts>,
    /// Whether browsers reach the admin page by TLS.
    secured: bool,
}

impl Api {
    /// The API of a node that starts.
    pub fn new(
        config: &Config,
        ApiCores { cores, shard, store }: ApiCores,
        hooks: Hooks,
        facts: Arc<dyn NodeFacts>,
        metrics: ApiMetrics,
        memory: Memory,
        wall: WallClock,
    ) -> Arc<Self> {
        Arc::new(Self {
            keys: config.api.keys.all(),
            owners: Owners {
                channels: config.channels.clone(),
                asker: Arc::new(Asker::new(cores, shard)),
            },
            values: ApiValues(store),
            message_bytes_max: config.bounds.message_bytes(),
            hooks,
            departure: facts.departure(),
            tracer: facts.tracer(),
            facts,
            metrics,
            memory,
            strangers: RefusedCallers::default(),
            wall,
            welcome: welcome::text(config),
            sessions: AdminSessions::new(config.secret.as_ref()),
            attempts: Arc::default(),
            secured: config.client.tls.cert.is_some() && config.admin_listen.is_none(),
        })
    }

    /// This API with the keys, channels and hooks of another configuration. Both answer calls that they have taken.
    pub fn renewed(&self, config: &Config, hooks: Hooks) -> Arc<Self> {
        Arc::new(Self {
            keys: config.api.keys.all(),
            owners: Owners { channels: config.channels.clone(), asker: self.owners.asker.clone() },
            values: self.values.clone(),
            message_bytes_max: config.bounds.message_bytes(),
            hooks,
            facts: self.facts.clone(),
            departure: self.departure.clone(),
            metrics: self.metrics.clone(),
            memory: self.memory.clone(),
            strangers: RefusedCallers::default(),
            tracer: self.tracer.clone(),
            wall: self.wall,
            welcome: self.welcome.clone(),
            sessions: self.sessions.clone(),
            attempts: self.attempts.clone(),
            secured: self.secured,
        })
    }

    /// The options of a channel by the present configuration, and the bytes that a publication may have.
    pub fn channel_rules(&self, channel: &Channel) -> Option<(ChannelOptions, usize)> {
        Some((self.owners.channels.of(channel)?.options(), self.message_bytes_max))
    }

    /// Completes calls as replies arrive in the mailbox of the API's shard. Ends when the mailbox
    /// has no sender left. Spawn this once.
    pub fn read_replies(
        &self,
        mailbox: ShardReceiver,
    ) -> impl Future<Output = ()> + Send + 'static {
        self.owners.asker.clone().read_replies(mailbox)
    }
}

/// The routes for backends and operators: server API, health checks and metrics.
pub fn admin_router(api: Arc<Api>) -> Router {
    Router::new()
        .route("/api", post(commands::post))
        .route("/api/", post(commands::post))
        .route("/api/openapi.json", get(openapi::get))
        .route("/api/status", with_lookup("status"))
        .route("/api/owner", with_lookup("owner"))
        .route("/api/tail", get(tail::get))
        .route("/api/{method}", post(method))
        .route("/healthz", get(health::healthz))
        .route("/readyz", get(health::readyz))
        .route("/metrics", get(health::metrics))
        .layer(from_fn_with_state(api.clone(), departure::accompany))
        .with_state(api)
}

/// The routes that anybody may ask, beside the connections of clients.
pub fn client_router(api: Arc<Api>) -> Router {
    Router::new()
        .route("/", get(welcome::page))
        .route("/demo", get(demo::page))
        .route("/demo/nodes", get(demo::nodes))
        .layer(from_fn_with_state(api.clone(), departure::accompany))
        .with_state(api)
}

/// `POST /api/METHOD`.
async fn method(
    State(api): State<Arc<Api>>,
    Path(method): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let by_status = error::is_told_by_status(request.headers());
    let asked = trace::asked(request.headers());
    let (key, body) = api.admit(request).await?;
    let reply = match method.as_str() {
        "history" | "presence" => api.long_reply(key, &method, &body).await,
        _ => {
            let reply = trace::within(asked, api.reply(key, &method, &body));
            reply.await.map(|reply| json(reply.get()))
        }
    };
    match reply {
        Ok(reply) => Ok(reply),
        Err(error) if by_status => Ok(error.by_status()),
        Err(error) => Err(error),
    }
}

impl Api {
    /// The key that a request carries. Requests without one are counted and logged.
    fn find_key(&self, uri: &Uri, headers: &HeaderMap) -> Result<&ApiKey, ApiError> {
        key::find(&self.keys, uri, headers).inspect_err(|error| self.note_stranger(error))
    }

    /// Counts and logs somebody without a valid key.
    fn note_stranger(&self, error: &ApiError) {
        self.metrics.count("unknown", error.code().code(), "");
        self.strangers.note(error);
    }

    /// The key and the body of a request. The key is checked before the body is read.
    async fn admit(&self, request: Request) -> Result<(&ApiKey, Bytes), ApiError> {
        let key = self.find_key(request.uri(), request.headers())?;
        Ok((key, self.take_in(request).await?))
    }

    /// The body of a request with a valid key. It mostly becomes messages for clients, so it counts with those that
    /// they haven't read, and strangers can't take its memory.
    async fn take_in(&self, request: Request) -> Result<Bytes, ApiError> {
        Ok(intake::read(request.into_body(), BODY_BYTES_MAX, self.memory.unsent()).await?)
    }
}

/// The route of a method that people can also ask by `GET`.
fn with_lookup(name: &'static str) -> MethodRouter<Arc<Api>> {
    let call = |api: State<_>, request: Request| method(api, Path(name.to_owned()), request);
    get(|api: State<_>, query: Query<_>, uri: Uri, headers: HeaderMap| {
        lookup(name, api, query, uri, headers)
    })
    .post(call)
}

/// `GET /api/status` and `GET /api/owner?key=KEY`.
async fn lookup(
    method: &str,
    State(api): State<Arc<Api>>,
    Query(query): Query<LookupQuery>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let key = api.find_key(&uri, &headers)?;
    let body = match (method, query.key) {
        ("owner", Some(key)) => serde_json::json!({ "key": key }),
        ("owner", None) => return Err(ApiError::BadRequest("`?key=` is missing".to_owned())),
        _ => serde_json::json!({}),
    };
    Ok(json(api.reply(key, method, body.to_string().as_bytes()).await?.get()))
}

/// The query of a lookup.
#[derive(serde::Deserialize)]
struct LookupQuery {
    key: Option<String>,
}

fn json(text: &str) -> Response {
    let body = Body::from(text.to_owned());
    ([(header::CONTENT_TYPE, "application/json")], body).into_response()
}

/// Answers with JSON that consists of these parts. None of them is copied.
fn json_in_parts(parts: [Bytes; 3]) -> Response {
    let len = parts.iter().map(Bytes::len).sum::<usize>();
    let body = Body::from_stream(iter(parts.map(Ok::<_, Infallible>)));
    let headers = [
        (header::CONTENT_TYPE, "application/json".to_owned()),
        (header::CONTENT_LENGTH, len.to_string()),
    ];
    (headers, body).into_response()
}
