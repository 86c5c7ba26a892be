//! The HTTP endpoints of a node: server API, health checks, metrics and demo page. The composition root creates an
//! [`Api`] and serves its routes. Client connections are served by the gateway. `methods.rs` explains how to add a
//! method.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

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

use orbweb_client::mailbox::{EngineSender, ShardReceiver};
use orbweb_client::store::Store;
use orbweb_client::traces::Tracer;
use orbweb_config::{ApiKey, Config};
use orbweb_delivery::event::ShardId;
use orbweb_hooks::Hooks;
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::time::WallClock;
use orbweb_runtime::memory::MemoryBudget;
use orbweb_runtime::request_body;

pub mod admin;
mod auth;
mod call;
mod channels;
mod closed_ports;
mod cluster;
pub mod cluster_query;
mod commands;
mod connections;
mod content;
pub mod context;
mod demo;
pub mod diagnostics;
pub mod drain;
pub mod error;
mod exposition;
mod find;
mod health;
mod health_rules;
mod internal;
mod methods;
pub mod metrics;
mod missing_values;
mod monitoring;
mod openapi;
mod outbox;
mod overview;
mod owners;
mod params;
pub mod problems;
pub mod report;
pub mod requester;
mod results;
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

use admin::{AdminSessions, LoginLimiter};
use auth::RefusedCallers;
pub use call::BATCH_COMMANDS_MAX;
pub use channels::{BROADCAST_CHANNELS_MAX, HISTORY_MAX};
pub use closed_ports::{BlockedPath, ClosedPorts};
pub use cluster::ClusterStatus;
pub use context::NodeContext;
pub use diagnostics::{Diagnostics, LinkDiagnostics};
pub use drain::{DrainOutcome, DrainStage, DrainState};
pub use error::ApiError;
pub use health::Readiness;
pub use metrics::ApiMetrics;
pub use missing_values::{GiveUpValuesResult, MissingSlots};
pub use monitoring::{ClusterEvents, Top};
use owners::OwnerClient;
pub use report::{KeyPlacement, NodeRef, NodeReport, NodeState, ServingState};
pub use requester::Requester;
pub use users::USERS_MAX;
use values::ApiValues;
pub use values::VALUES_READ_BYTES_MAX;

/// Maximum size of a request body in bytes. It fits the largest batch or broadcast.
pub const BODY_BYTES_MAX: usize = 1024 * 1024;

/// The handles through which the API sends requests to the state machines.
pub struct EngineAccess {
    /// Takes requests about channels and users.
    pub engine: EngineSender,
    /// The shard that the API uses as the sender of its requests.
    pub shard: ShardId,
    /// Takes requests about values.
    pub store: Store,
}

/// The HTTP frontend of a node, except for client connections.
pub struct Api {
    keys: Vec<ApiKey>,
    owners: OwnerClient,
    values: ApiValues,
    /// Maximum size of a publication in bytes.
    message_bytes_max: usize,
    /// The backends that handle `rpc` calls.
    hooks: Hooks,
    context: Arc<dyn NodeContext>,
    drain_state: DrainState,
    metrics: ApiMetrics,
    memory: MemoryBudget,
    refused_callers: RefusedCallers,
    tracer: Tracer,
    wall_clock: WallClock,
    welcome_text: String,
    sessions: AdminSessions,
    login_limiter: Arc<LoginLimiter>,
    /// Whether browsers reach the admin page over TLS.
    uses_tls: bool,
}

impl Api {
    /// Creates the API at node startup.
    pub fn new(
        config: &Config,
        EngineAccess { engine, shard, store }: EngineAccess,
        hooks: Hooks,
        context: Arc<dyn NodeContext>,
        metrics: ApiMetrics,
        memory: MemoryBudget,
        wall_clock: WallClock,
    ) -> Arc<Self> {
        Arc::new(Self {
            keys: config.api.keys.all(),
            owners: OwnerClient {
                channels: config.channels.clone(),
                requester: Arc::new(Requester::new(engine, shard)),
            },
            values: ApiValues(store),
            message_bytes_max: config.bounds.message_bytes(),
            hooks,
            drain_state: context.drain_state(),
            tracer: context.tracer(),
            context,
            metrics,
            memory,
            refused_callers: RefusedCallers::default(),
            wall_clock,
            welcome_text: welcome::text(config),
            sessions: AdminSessions::new(config.secret.as_ref()),
            login_limiter: Arc::default(),
            uses_tls: config.client.tls.cert.is_some() && config.admin_listen.is_none(),
        })
    }

    /// Returns a copy with the keys, channels and hooks of a new configuration. Each of the two instances completes the
    /// calls that it has accepted.
    pub fn reconfigured(&self, config: &Config, hooks: Hooks) -> Arc<Self> {
        Arc::new(Self {
            keys: config.api.keys.all(),
            owners: OwnerClient {
                channels: config.channels.clone(),
                requester: self.owners.requester.clone(),
            },
            values: self.values.clone(),
            message_bytes_max: config.bounds.message_bytes(),
            hooks,
            context: self.context.clone(),
            drain_state: self.drain_state.clone(),
            metrics: self.metrics.clone(),
            memory: self.memory.clone(),
            refused_callers: RefusedCallers::default(),
            tracer: self.tracer.clone(),
            wall_clock: self.wall_clock,
            welcome_text: self.welcome_text.clone(),
            sessions: self.sessions.clone(),
            login_limiter: self.login_limiter.clone(),
            uses_tls: self.uses_tls,
        })
    }

    /// Returns the channel's options under the current configuration, and the maximum publication size in bytes.
    pub fn channel_rules(&self, channel: &Channel) -> Option<(ChannelOptions, usize)> {
        Some((self.owners.channels.of(channel)?.options(), self.message_bytes_max))
    }

    /// Completes calls as replies arrive in the mailbox of the API's shard. Returns when all senders of the mailbox are
    /// dropped. Spawn this once.
    pub fn read_replies(
        &self,
        mailbox: ShardReceiver,
    ) -> impl Future<Output = ()> + Send + 'static {
        self.owners.requester.clone().read_replies(mailbox)
    }
}

/// The routes for backends and operators: server API, health checks and metrics.
pub fn admin_router(api: Arc<Api>) -> Router {
    Router::new()
        .route("/api", post(commands::post))
        .route("/api/", post(commands::post))
        .route("/api/openapi.json", get(openapi::get))
        .route("/api/status", get_or_post("status"))
        .route("/api/owner", get_or_post("owner"))
        .route("/api/tail", get(tail::get))
        .route("/api/{method}", post(call_method))
        .route("/healthz", get(health::healthz))
        .route("/readyz", get(health::readyz))
        .route("/metrics", get(health::metrics))
        .layer(from_fn_with_state(api.clone(), drain::track_calls))
        .with_state(api)
}

/// The public routes, which are served on the client listener.
pub fn client_router(api: Arc<Api>) -> Router {
    Router::new()
        .route("/", get(welcome::page))
        .route("/demo", get(demo::page))
        .route("/demo/nodes", get(demo::nodes))
        .layer(from_fn_with_state(api.clone(), drain::track_calls))
        .with_state(api)
}

/// `POST /api/METHOD`.
async fn call_method(
    State(api): State<Arc<Api>>,
    Path(method): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let use_http_status = error::wants_http_status(request.headers());
    let parent_trace = trace::from_headers(request.headers());
    let (key, body) = api.authenticate(request).await?;
    let reply = match method.as_str() {
        "history" | "presence" => api.zero_copy_reply(key, &method, &body).await,
        _ => {
            let reply = trace::scope(parent_trace, api.reply(key, &method, &body));
            reply.await.map(|reply| json(reply.get()))
        }
    };
    match reply {
        Ok(reply) => Ok(reply),
        Err(error) if use_http_status => Ok(error.to_status_response()),
        Err(error) => Err(error),
    }
}

impl Api {
    /// Returns the API key of a request. Requests without a valid key are counted and logged.
    fn find_key(&self, uri: &Uri, headers: &HeaderMap) -> Result<&ApiKey, ApiError> {
        auth::find(&self.keys, uri, headers).inspect_err(|error| self.record_unauthorized(error))
    }

    /// Counts and logs an unauthorized request.
    fn record_unauthorized(&self, error: &ApiError) {
        self.metrics.record_call("unknown", error.code().code(), "");
        self.refused_callers.log(error);
    }

    /// Returns the API key and the body of a request. The key is checked before the body is read.
    async fn authenticate(&self, request: Request) -> Result<(&ApiKey, Bytes), ApiError> {
        let key = self.find_key(request.uri(), request.headers())?;
        Ok((key, self.read_authenticated_body(request).await?))
    }

    /// Reads the body of an authenticated request. Most bodies become messages for clients, so they count against the
    /// memory budget for unsent messages, which unauthenticated callers can't exhaust.
    async fn read_authenticated_body(&self, request: Request) -> Result<Bytes, ApiError> {
        Ok(request_body::read(request.into_body(), BODY_BYTES_MAX, self.memory.unsent_tracker())
            .await?)
    }
}

/// The route of a method that also accepts `GET`.
fn get_or_post(name: &'static str) -> MethodRouter<Arc<Api>> {
    let call = |api: State<_>, request: Request| call_method(api, Path(name.to_owned()), request);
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

/// The query string of a `GET` call.
#[derive(serde::Deserialize)]
struct LookupQuery {
    key: Option<String>,
}

fn json(text: &str) -> Response {
    let body = Body::from(text.to_owned());
    ([(header::CONTENT_TYPE, "application/json")], body).into_response()
}

/// Builds a JSON response from these parts without copying them.
fn chunked_json(parts: [Bytes; 3]) -> Response {
    let len = parts.iter().map(Bytes::len).sum::<usize>();
    let body = Body::from_stream(iter(parts.map(Ok::<_, Infallible>)));
    let headers = [
        (header::CONTENT_TYPE, "application/json".to_owned()),
        (header::CONTENT_LENGTH, len.to_string()),
    ];
    (headers, body).into_response()
}
