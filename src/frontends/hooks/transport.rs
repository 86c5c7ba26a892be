//! The HTTP client for one URL, with a pool of keep-alive connections. It doesn't follow redirects, so it never
//! contacts another URL.
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::http::{HeaderMap, HeaderValue, Method, Request, Uri, header};
use bytes::Bytes;
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use rustls::ClientConfig;

use super::error::{HookError, RESPONSE_BYTES_MAX};
use super::signature::{self, SigningKey};
use orbweb_client::traces::{TRACEPARENT, TraceContext};
use orbweb_protocol::time;
use orbweb_runtime::http_client::{Connector, connector};

/// How long an idle connection stays in the pool. Gunicorn closes idle connections after 2 s, Node.js and uvicorn after
/// 5 s. A request that is sent at that moment would be lost.
const IDLE_TIMEOUT: Duration = Duration::from_millis(1500);

/// Signs requests and posts them to one URL.
#[derive(Debug)]
pub(super) struct HookTransport {
    client: Client<Connector, Body>,
    url: Uri,
    key: Option<SigningKey>,
}

/// A response with a success status.
#[derive(Debug)]
pub(super) struct HookResponse {
    pub(super) body: Bytes,
    /// The trace context from the `traceparent` header.
    pub(super) trace: Option<TraceContext>,
}

impl HookTransport {
    /// Creates a transport that pools up to `connections` idle connections. `key` signs the requests.
    pub(super) fn new(
        url: Uri,
        key: Option<SigningKey>,
        tls: ClientConfig,
        connections: usize,
    ) -> Self {
        let client = Client::builder(TokioExecutor::new())
            // Some receivers look headers up as Pusher and Centrifugo spell them.
            .http1_title_case_headers(true)
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_TIMEOUT)
            .pool_max_idle_per_host(connections)
            .build(connector(tls));
        Self { client, url, key }
    }

    /// Posts JSON and returns the response. If a connection closes before the request is written, another connection is
    /// used. If it closes later, the request is retried only if it is `idempotent`.
    pub(super) async fn post(
        &self,
        headers: &HeaderMap,
        body: &Bytes,
        idempotent: bool,
    ) -> Result<HookResponse, HookError> {
        let mut result = self.client.request(self.build_request(headers, body)).await;
        if idempotent && result.as_ref().is_err_and(|error| !error.is_connect()) {
            result = self.client.request(self.build_request(headers, body)).await;
        }
        let response = result.map_err(|error| {
            let variant =
                if error.is_connect() { HookError::Unreachable } else { HookError::ConnectionLost };
            // Include the error's sources, which have the details.
            variant(format!("{:#}", anyhow::Error::new(error)))
        })?;
        if !response.status().is_success() {
            return Err(HookError::Status(response.status().as_u16()));
        }
        let trace = response.headers().get(TRACEPARENT).and_then(|trace| trace.to_str().ok());
        let trace = trace.and_then(TraceContext::parse).filter(|trace| trace.sampled);
        let body = to_bytes(Body::new(response.into_body()), RESPONSE_BYTES_MAX).await;
        Ok(HookResponse { body: body.map_err(|_| HookError::Truncated)?, trace })
    }

    fn build_request(&self, headers: &HeaderMap, body: &Bytes) -> Request<Body> {
        let mut request = Request::new(Body::from(body.clone()));
        *request.method_mut() = Method::POST;
        *request.uri_mut() = self.url.clone();
        let request_headers = request.headers_mut();
        request_headers.clone_from(headers);
        request_headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
        if let Some(key) = &self.key {
            request_headers.insert(signature::HEADER, key.sign(time::wall_time().as_secs(), body));
        }
        request
    }
}
