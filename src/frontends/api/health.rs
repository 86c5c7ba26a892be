//! The health and metrics endpoints for load balancers, orchestrators and Prometheus. They need no API key, because the
//! responses name no users or channels.
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use prometheus_client::encoding::text::{encode, encode_registry};
use prometheus_client::registry::Registry;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

use super::Api;
use super::exposition::MetricsFormat;
use orbweb_runtime::metrics::register;

/// Body of `/readyz`.
#[derive(Serialize, Deserialize, Debug, PartialEq, Eq)]
pub struct Readiness {
    /// Whether clients should be sent to this node.
    pub ready: bool,
    /// The reasons why the node isn't ready.
    #[serde(default)]
    pub reasons: Vec<String>,
}

/// `/healthz`: the liveness check.
pub(super) async fn healthz() -> &'static str {
    "ok\n"
}

/// `/readyz`: the readiness check. If the node isn't ready for clients, the status is 503 and the body lists the
/// reasons.
pub(super) async fn readyz(State(api): State<Arc<Api>>) -> (StatusCode, Json<Readiness>) {
    match api.context.ready().await {
        Ok(()) => (StatusCode::OK, Json(Readiness { ready: true, reasons: Vec::new() })),
        Err(reasons) => {
            (StatusCode::SERVICE_UNAVAILABLE, Json(Readiness { ready: false, reasons }))
        }
    }
}

/// Handles `GET /metrics`.
pub(super) async fn metrics(State(api): State<Arc<Api>>, headers: HeaderMap) -> Response {
    let format = MetricsFormat::negotiate(&headers);
    let mut findings = Registry::default();
    register(&mut findings, api.findings.get(&*api.context).await);

    let registry = api.context.metrics();
    // This thread serves clients, and counting the open files takes milliseconds on some systems.
    let text = spawn_blocking(move || {
        let mut text = String::new();
        encode_registry(&mut text, &registry)?;
        encode(&mut text, &findings).map(|()| format.convert(text))
    });
    let failed = |error: String| (StatusCode::INTERNAL_SERVER_ERROR, error).into_response();
    match text.await {
        Ok(Ok(text)) => ([(header::CONTENT_TYPE, format.content_type())], text).into_response(),
        Ok(Err(error)) => failed(error.to_string()),
        Err(error) => failed(error.to_string()),
    }
}
