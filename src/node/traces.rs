//! Exports spans to a collector with OTLP, as JSON over HTTP. All collectors accept this encoding, and it needs no
//! additional dependency.
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use orbweb_client::traces::{SpanKind, TraceSpan, TraceStats, Tracer};
use orbweb_config::Config;
use orbweb_config::secret::masked_url;
use orbweb_protocol::ids::{NodeId, NodeName};
use orbweb_protocol::time::WallClock;
use orbweb_runtime::faults::{Fault, Faults};
use orbweb_runtime::http_client::Request;
use orbweb_runtime::log::LogThrottle;

/// The maximum number of spans per request.
const BATCH_SPANS_MAX: usize = 512;
/// How long the first span of a batch waits for more.
const BATCH_DELAY: Duration = Duration::from_secs(1);
/// The timeout for the collector's response.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of attempts to send a batch to a busy collector.
const ATTEMPTS_MAX: u32 = 3;
/// The retry delay if the collector specifies none, and the maximum delay.
const RETRY_DELAY: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

/// Returns the node's tracer and, if a collector is configured, the task that exports its spans.
pub(super) fn start(
    config: &Config,
    node: &NodeId,
    wall: WallClock,
    faults: Faults,
) -> (Tracer, Option<impl Future<Output = ()> + use<>>) {
    let Some(url) = config.traces.url.clone() else { return (Tracer::default(), None) };
    let (tracer, spans) = Tracer::new(config.traces.one_in, node.incarnation, config.slots, wall);
    let stats = tracer.stats().unwrap_or_default();
    (tracer, Some(export_loop(spans, url, node.name.clone(), stats, faults)))
}

/// Exports spans until all tracers are dropped. Spans that the collector doesn't accept are lost.
async fn export_loop(
    mut spans: mpsc::Receiver<TraceSpan>,
    url: String,
    node: NodeName,
    stats: Arc<TraceStats>,
    faults: Faults,
) {
    let (mut batch, mut unlogged, mut log_throttle) = (Vec::new(), 0, LogThrottle::default());
    while spans.recv_many(&mut batch, BATCH_SPANS_MAX).await > 0 {
        sleep(BATCH_DELAY).await;
        while let Some(span) =
            (batch.len() < BATCH_SPANS_MAX).then(|| spans.try_recv().ok()).flatten()
        {
            batch.push(span);
        }
        let body = Arc::new(request_body(&node, &batch));
        let count = batch.drain(..).len() as u64;
        let Err(ExportFailure { spans, error }) = export_with_retries(&url, body).await else {
            faults.clear(Fault::TracesNotSent);
            continue;
        };
        // Guards against a collector that reports more rejected spans than it received.
        let lost = spans.unwrap_or(count).min(count);
        stats.lost.add(lost);
        unlogged += lost;
        let error = format!("{error:#}");
        faults.set(Fault::TracesNotSent, &error);
        if log_throttle.record(&error).is_some() {
            tracing::warn!(spans = std::mem::take(&mut unlogged), %error, "traces.not_sent");
        }
    }
}

/// Spans that the collector didn't accept.
struct ExportFailure {
    /// The number of spans, or `None` for all of them.
    spans: Option<u64>,
    error: anyhow::Error,
}

/// Sends a batch, and retries while the collector is busy.
async fn export_with_retries(url: &str, body: Arc<Value>) -> Result<(), ExportFailure> {
    for _ in 0..ATTEMPTS_MAX {
        match export_once(url, &body).await? {
            Some(delay) => sleep(delay).await,
            None => return Ok(()),
        }
    }
    let error = anyhow!("{} was busy {ATTEMPTS_MAX} times", masked_url(url));
    Err(ExportFailure { spans: None, error })
}

/// Sends a batch once. Returns the retry delay if the collector is busy.
async fn export_once(url: &str, body: &Arc<Value>) -> Result<Option<Duration>, ExportFailure> {
    let (to, body) = (url.to_owned(), body.clone());
    let result = spawn_blocking(move || post(&to, &body)).await;
    let result = result.map_err(anyhow::Error::from).flatten();
    let response = result.map_err(|error| ExportFailure { spans: None, error })?;
    match response {
        CollectorResponse::Busy(delay) => Ok(Some(delay)),
        CollectorResponse::Accepted(PartialSuccess { rejected: 0, .. }) => Ok(None),
        CollectorResponse::Accepted(PartialSuccess { rejected, reason }) => {
            let error = anyhow!("{} rejected spans: {reason}", masked_url(url));
            Err(ExportFailure { spans: Some(rejected), error })
        }
    }
}

/// The response of a collector.
enum CollectorResponse {
    Accepted(PartialSuccess),
    /// The collector wants the same spans again after this delay.
    Busy(Duration),
}

/// The body of a 200 response if the collector didn't accept all spans.
#[derive(Deserialize, Default)]
struct PartialSuccess {
    /// OTLP encodes 64-bit integers as JSON strings, but some collectors send a number.
    #[serde(rename = "rejectedSpans", default, deserialize_with = "deserialize_u64")]
    rejected: u64,
    #[serde(rename = "errorMessage", default)]
    reason: String,
}

fn deserialize_u64<'de, D: Deserializer<'de>>(input: D) -> Result<u64, D::Error> {
    let value = Value::deserialize(input)?;
    Ok(value.as_u64().or_else(|| value.as_str()?.parse().ok()).unwrap_or(0))
}

fn post(url: &str, body: &Value) -> anyhow::Result<CollectorResponse> {
    let response = Request::post_json(url, body.to_string()).send(TIMEOUT);
    let response = response.with_context(|| format!("{} doesn't respond", masked_url(url)))?;
    let status = response.status;
    if [429, 502, 503, 504].contains(&status.as_u16()) {
        let delay = response.header("retry-after").and_then(|it| it.parse().ok());
        return Ok(CollectorResponse::Busy(
            delay.map_or(RETRY_DELAY, Duration::from_secs).min(RETRY_DELAY_MAX),
        ));
    }
    let url = masked_url(url);
    ensure!(
        status.is_success(),
        "{url} responded with status {status}: it must accept OTLP as JSON"
    );
    #[derive(Deserialize, Default)]
    struct CollectorBody {
        #[serde(rename = "partialSuccess", default)]
        partial: Option<PartialSuccess>,
    }
    // Many collectors send an empty body, and a body that isn't JSON reports no rejected spans.
    let body: CollectorBody =
        serde_json::from_str(&response.text().unwrap_or_default()).unwrap_or_default();
    Ok(CollectorResponse::Accepted(body.partial.unwrap_or_default()))
}

fn request_body(node: &NodeName, spans: &[TraceSpan]) -> Value {
    let resource = [("service.name", "orbweb"), ("service.instance.id", node.as_str())];
    json!({ "resourceSpans": [{
        "resource": { "attributes": resource.map(|(key, value)| attribute(key, value)) },
        "scopeSpans": [{
            "scope": { "name": "orbweb", "version": env!("CARGO_PKG_VERSION") },
            "spans": spans.iter().map(span_json).collect::<Vec<_>>(),
        }],
    }] })
}

fn span_json(span: &TraceSpan) -> Value {
    // In OTLP, span kind 2 is `SERVER` and 1 is `INTERNAL`. Status code 2 is `ERROR`.
    let kind = if span.kind == SpanKind::Publish { 2 } else { 1 };
    let attributes =
        [("messaging.system", "orbweb"), ("messaging.destination.name", span.channel.as_str())];
    json!({
        "traceId": format!("{:032x}", span.context.trace_id),
        "spanId": format!("{:016x}", span.context.span_id),
        "parentSpanId": if span.parent_id == 0 { String::new() } else { format!("{:016x}", span.parent_id) },
        "name": span.kind.name(),
        "kind": kind,
        "startTimeUnixNano": format!("{}000", span.start_us),
        "endTimeUnixNano": format!("{}000", span.end_us.max(span.start_us)),
        "attributes": attributes.map(|(key, value)| attribute(key, value)),
        "status": if span.failed { json!({ "code": 2 }) } else { json!({}) },
    })
}

fn attribute(key: &str, value: &str) -> Value {
    json!({ "key": key, "value": { "stringValue": value } })
}

#[cfg(test)]
mod tests;
