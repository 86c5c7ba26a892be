//! The client for one backend: queues its calls, sends them and logs failures.
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::http::{HeaderMap, HeaderName, HeaderValue, header};
use bytes::Bytes;
use rustls::ClientConfig;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

use self::health::HookHealth;
use super::bulkhead::{Bulkhead, Bulkheads};
use super::circuit_breaker::CircuitBreaker;
use super::decision::Decision;
use super::error::HookError;
use super::headers::ClientHeaders;
use super::limiter::Permit;
use super::request::{HookRequest, NotJson};
use super::signature::SigningKey;
use super::stats::{HookMetrics, HookStats};
use super::transport::{HookResponse, HookTransport};
use orbweb_client::traces::TRACEPARENT;
use orbweb_config::{Hook, OnFailure, SecretString};
use orbweb_runtime::log::LogThrottle;
use orbweb_runtime::tasks::{self, lock};

mod health;

/// Maximum number of concurrent calls to one hook. It is reached only if the backend responds in time.
pub(super) const CONCURRENCY_MAX: usize = 256;
/// Maximum total size of one hook's queued and in-flight calls, in bytes.
pub(super) const PENDING_BYTES_MAX: usize = 64 << 20;
/// These calls may also use at most 1/N of the node's memory.
const MEMORY_DIVISOR: u64 = 16;
/// Memory overhead of a call in bytes, in addition to its content.
const CALL_OVERHEAD_BYTES: usize = 1024;
/// The header that carries a request's trace context.
const TRACE_HEADER: HeaderName = HeaderName::from_static(TRACEPARENT);
/// How long SDKs wait for a reply, unless the application configures a longer timeout.
const SDK_TIMEOUT: Duration = Duration::from_secs(5);
/// A call isn't sent in this last part of the SDK's timeout, because the response would arrive too late.
const RESPONSE_MARGIN: Duration = Duration::from_secs(1);
/// A response within 1/N of the timeout always counts as fast, which lets the concurrency limit grow.
const FAST_DIVISOR: u32 = 8;
/// Consecutive connection failures that open the circuit breaker. A restarting backend causes fewer.
const CONNECT_FAILURES_MAX: u32 = 5;

/// The decision of a backend, or the reason why there is none.
pub type HookResult = Result<Decision, HookError>;

/// A call that is ready to be sent.
#[derive(Debug)]
pub struct HookCall {
    /// The ID of the calling connection; empty if the caller is the server API.
    pub(super) client: Box<str>,
    /// The RPC method; empty for other kinds of request.
    pub(super) method: Box<str>,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
    pub(super) idempotent: bool,
}

impl HookCall {
    /// Approximate memory usage in bytes. It includes the headers, because cookies can be large.
    fn bytes(&self) -> usize {
        let headers = self.headers.iter().map(|(name, value)| name.as_str().len() + value.len());
        self.body.len() + self.method.len() + headers.sum::<usize>() + CALL_OVERHEAD_BYTES
    }
}

/// The client for the endpoint of one hook.
#[derive(Debug)]
pub struct Backend {
    hook: Hook,
    /// The headers that are sent with every request.
    headers: HeaderMap,
    transport: HookTransport,
    runtime: Handle,
    /// Opens when the backend is unreachable.
    breaker: CircuitBreaker,
    bulkheads: Bulkheads,
    permits: Semaphore,
    pending_bytes: AtomicUsize,
    pending_bytes_max: usize,
    metrics: HookMetrics,
    health: HookHealth,
    logged_errors: Mutex<LogThrottle>,
}

impl Backend {
    /// Requests run on the caller's runtime. `memory` is the node's memory limit in bytes.
    pub(super) fn new(hook: &Hook, tls: ClientConfig, stats: &HookStats, memory: u64) -> Self {
        let key = hook.secret.as_ref().map(|secret| SigningKey::new(secret.expose()));
        let url = hook.url.parse().expect("the URL was validated with the configuration");
        let agent = concat!("orbweb/", env!("CARGO_PKG_VERSION"));
        let mut headers = HeaderMap::new();
        headers.insert(header::USER_AGENT, HeaderValue::from_static(agent));
        headers.extend(
            hook.static_headers.iter().filter_map(|(name, value)| static_header(name, value)),
        );
        Self {
            hook: hook.clone(),
            headers,
            transport: HookTransport::new(url, key, tls, CONCURRENCY_MAX),
            runtime: Handle::current(),
            breaker: CircuitBreaker::new(CONNECT_FAILURES_MAX),
            bulkheads: Bulkheads::new(
                CONCURRENCY_MAX,
                hook.timeout.min(SDK_TIMEOUT) / FAST_DIVISOR,
                hook.timeout.max(SDK_TIMEOUT) / 2,
            ),
            health: HookHealth::new(&hook.name, stats.faults.clone()),
            permits: Semaphore::new(CONCURRENCY_MAX),
            pending_bytes: AtomicUsize::new(0),
            pending_bytes_max: usize::try_from(memory / MEMORY_DIVISOR)
                .map_or(PENDING_BYTES_MAX, |share| share.min(PENDING_BYTES_MAX)),
            metrics: stats.for_hook(&hook.name),
            logged_errors: Mutex::default(),
        }
    }

    /// Whether the node proceeds as if there were no hook when this backend returns no decision.
    pub fn is_skipped_on_failure(&self) -> bool {
        self.hook.on_failure == OnFailure::Skip
    }

    /// The response timeout.
    pub(super) fn timeout(&self) -> Duration {
        self.hook.timeout
    }

    /// Whether payloads may be arbitrary bytes instead of JSON.
    pub fn accepts_binary(&self) -> bool {
        self.hook.binary_encoding
    }

    /// Encodes a request and its headers as a call.
    pub fn prepare(
        &self,
        request: &HookRequest<'_>,
        client: Option<&ClientHeaders>,
    ) -> Result<HookCall, NotJson> {
        let body =
            request.encode(self.hook.binary_encoding, self.hook.include_connection_meta)?.into();
        let mut headers = self.headers.clone();
        if let Some(client) = client {
            client.add_to(&mut headers, &self.hook.http_headers, &self.hook.emulated_headers);
        }
        let trace = request.trace.map(|trace| HeaderValue::try_from(trace.to_string()));
        headers.extend(trace.and_then(Result::ok).map(|trace| (TRACE_HEADER, trace)));
        let (client, method) = (request.client.into(), request.method.into());
        Ok(HookCall { client, method, headers, body, idempotent: request.idempotent })
    }

    /// Queues a call and returns a receiver for its result. If the receiver is dropped while the call is queued, the
    /// call isn't sent.
    pub fn send(self: &Arc<Self>, call: HookCall) -> oneshot::Receiver<HookResult> {
        let (mut reply_tx, reply_rx) = oneshot::channel();
        let size = call.bytes();
        if self.pending_bytes.fetch_add(size, Ordering::Relaxed) + size > self.pending_bytes_max {
            self.pending_bytes.fetch_sub(size, Ordering::Relaxed);
            // An error means that the client is gone.
            let _gone = reply_tx.send(self.record_result(&call.client, Err(HookError::QueueFull)));
            return reply_rx;
        }
        let this = self.clone();
        let _runtime = self.runtime.enter();
        tasks::spawn_isolated(async move {
            this.metrics.pending.inc();
            let started = Instant::now();
            let response = this.execute(&call, started, &mut reply_tx).await;
            this.metrics.pending.dec();
            this.pending_bytes.fetch_sub(size, Ordering::Relaxed);
            if let Some(response) = response {
                let decision = response.and_then(|response| {
                    let decision =
                        Decision::parse(&response.body).map_err(HookError::InvalidResponse)?;
                    Ok(decision.with_trace(response.trace))
                });
                let _gone = reply_tx.send(this.record_result(&call.client, decision));
            }
        });
        reply_rx
    }

    /// Posts a webhook, which needs no decision. The caller sends one request at a time and does its own throttling.
    pub(super) async fn post_webhook(
        &self,
        body: &Bytes,
        headers: HeaderMap,
    ) -> Result<(), HookError> {
        let mut all_headers = self.headers.clone();
        all_headers.extend(headers);
        let result =
            timeout(self.hook.timeout, self.transport.post(&all_headers, body, true)).await;
        self.record_result("", result.unwrap_or(Err(HookError::Timeout(self.hook.timeout))))
            .map(drop)
    }

    /// Waits for a permit and sends the call. Returns `None` if the caller went away while the call was queued.
    async fn execute<T>(
        &self,
        call: &HookCall,
        started: Instant,
        reply_tx: &mut oneshot::Sender<T>,
    ) -> Option<Result<HookResponse, HookError>> {
        let total_timeout = self.hook.timeout.max(SDK_TIMEOUT);
        let queue_timeout = total_timeout - RESPONSE_MARGIN.min(self.hook.timeout);
        let bulkhead = self.bulkheads.for_method(&call.method);
        let permit =
            async { (bulkhead.limiter.acquire(&call.client).await, self.permits.acquire().await) };
        let permit = tokio::select! {
            permit = timeout_at(started + queue_timeout, permit) => permit,
            () = reply_tx.closed() => return None,
        };
        let Ok((permit, _global_permit)) = permit else {
            return Some(Err(HookError::QueueTimeout(queue_timeout)));
        };
        if !self.breaker.allows_request() || !bulkhead.breaker.allows_request() {
            return Some(Err(HookError::CircuitOpen));
        }
        let sent_at = Instant::now();
        let deadline = (sent_at + self.hook.timeout).min(started + total_timeout);
        let post = self.transport.post(&call.headers, &call.body, call.idempotent);
        let response = timeout_at(deadline, post).await;
        let response = response.unwrap_or(Err(HookError::Timeout(self.hook.timeout)));
        self.record_outcome(&bulkhead, &permit, sent_at, response.as_ref().err());
        if response.is_ok() {
            self.metrics.latency.observe(started.elapsed().as_secs_f64());
        }
        Some(response)
    }

    /// Reports the outcome of a call to the circuit breakers and the concurrency limiter.
    fn record_outcome(
        &self,
        bulkhead: &Bulkhead,
        permit: &Permit,
        sent_at: Instant,
        error: Option<&HookError>,
    ) {
        // A call that was queued for long has less time for its response, so the backend may be healthy.
        if matches!(error, Some(HookError::Timeout(_))) && sent_at.elapsed() < self.hook.timeout / 2
        {
            return;
        }
        match error {
            Some(HookError::Unreachable(_)) => self.breaker.record_failure(sent_at),
            Some(error) if error.is_outage() => bulkhead.breaker.record_failure(sent_at),
            _ => {
                let (backend_recovered, bulkhead_recovered) =
                    (self.breaker.record_success(), bulkhead.breaker.record_success());
                if backend_recovered || bulkhead_recovered {
                    tracing::info!(hook = self.hook.name, "hook.answers_again");
                }
            }
        }
        match error {
            Some(error) if error.is_overload() => permit.record_failure(sent_at),
            _ => permit.record_success(sent_at),
        }
    }

    /// Counts the result of a call, and logs it if it is an error.
    fn record_result<T>(&self, client: &str, result: Result<T, HookError>) -> Result<T, HookError> {
        self.health.record(client, result.as_ref().err());
        match &result {
            Ok(_) => &self.metrics.answered,
            Err(HookError::QueueFull | HookError::CircuitOpen | HookError::QueueTimeout(_)) => {
                &self.metrics.unsent
            }
            Err(_) => &self.metrics.failed,
        }
        .inc();
        if let Err(error) = &result {
            self.log_error(error);
        }
        result
    }

    /// Logs an error, unless the same error was logged within the last minute.
    pub fn log_error(&self, error: &HookError) {
        self.log(&error.to_string());
    }

    /// Logs something that has no effect, such as an ignored part of a response.
    pub fn log_ignored(&self, reason: &str) {
        self.log(reason);
    }

    fn log(&self, error: &str) {
        let mut logged_errors = lock(&self.logged_errors);
        if let Some(count) = logged_errors.record(error) {
            tracing::warn!(hook = self.hook.name, count, %error, "hook.failed");
        }
    }
}

fn static_header(name: &str, value: &SecretString) -> Option<(HeaderName, HeaderValue)> {
    let mut value = HeaderValue::from_str(value.expose()).ok()?;
    value.set_sensitive(true);
    Some((HeaderName::from_bytes(name.as_bytes()).ok()?, value))
}
