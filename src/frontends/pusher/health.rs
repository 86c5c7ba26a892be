//! The health checks of Reverb and soketi, so that load balancers and containers keep their configuration.
use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::routing::get;

use orbweb_api::Api;

/// Reverb's `/up` is a liveness check, and soketi's two routes are readiness checks.
pub(super) fn routes(prefix: &str, api: Arc<Api>) -> Router {
    let up = async || ([(header::CONTENT_TYPE, "application/json")], r#"{"health":"OK"}"#);
    Router::new()
        .route(&format!("{prefix}/up"), get(up))
        .route(&format!("{prefix}/ready"), get(ready))
        .route(&format!("{prefix}/accept-traffic"), get(ready))
        .with_state(api)
}

async fn ready(State(api): State<Arc<Api>>) -> (StatusCode, &'static str) {
    match api.is_ready().await {
        true => (StatusCode::OK, "OK"),
        false => (StatusCode::SERVICE_UNAVAILABLE, "not ready: /readyz has the reasons"),
    }
}
