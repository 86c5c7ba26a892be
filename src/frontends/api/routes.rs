//! The HTTP routes of the API, except those of the admin page.
use std::sync::Arc;

use axum::Router;
use axum::extract::{Path, Query, Request, State};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{MethodRouter, get, post};

use super::drain::DrainStage;
use super::error::{self, ApiError};
use super::response::json;
use super::{Api, backup, commands, demo, health, openapi, tail, trace};

/// The routes for backends and operators: server API, health checks and metrics.
pub fn admin_router(api: Arc<Api>) -> Router {
    let mut router = Router::new();
    if api.serves_metrics {
        router = router.route("/metrics", get(health::metrics));
    }

    router
        .route("/api", post(commands::post))
        .route("/api/", post(commands::post))
        .route("/api/openapi.json", get(openapi::get))
        .route("/api/status", get_or_post("status"))
        .route("/api/owner", get_or_post("owner"))
        .route("/api/tail", get(tail::get))
        .route("/api/backup", post(backup::backup))
        .route("/api/restore", post(backup::restore))
        .route("/api/{method}", post(call_method))
        .route("/healthz", get(health::healthz))
        .route("/readyz", get(health::readyz))
        .layer(from_fn_with_state(api.clone(), track_calls))
        .with_state(api)
}

/// The public routes, which are served on the client listener.
pub fn client_router(api: Arc<Api>) -> Router {
    Router::new()
        .route("/", get(welcome_page))
        .route("/demo", get(demo::page))
        .route("/demo/nodes", get(demo::nodes))
        .layer(from_fn_with_state(api.clone(), track_calls))
        .with_state(api)
}

/// Middleware for every route: counts calls in flight, and closes their connections once the node is closing.
pub(super) async fn track_calls(
    State(api): State<Arc<Api>>,
    request: Request,
    next: Next,
) -> Response {
    let call = api.drain_state.begin_call();
    if call.is_none() && request.method() == Method::POST {
        let mut refusal = ApiError::Busy.into_response();
        *refusal.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
        return refusal;
    }
    let mut response = next.run(request).await;
    if api.drain_state.stage() >= DrainStage::Closing {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

/// `GET /`.
async fn welcome_page(State(api): State<Arc<Api>>) -> String {
    api.welcome_text.clone()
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
