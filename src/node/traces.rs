//! Sends spans to a collector by OTLP, as JSON over HTTP. All collectors take that, and it needs no library beside
//! those that are here.
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::config::Config;
use crate::config::secret::masked_url;
use crate::log::LogRateLimiter;
use crate::protocol::ids::{NodeId, NodeName};
use crate::protocol::time::WallClock;
use crate::root_cas::{explain_error, http_agent};
use crate::traces::{LostSpans, SpanKind, TraceSpan, Tracer};

/// Most spans in a request.
const BATCH_SPANS_MAX: usize = 512;
/// How long the first span of a request waits for others.
const BATCH_DELAY: Duration = Duration::from_secs(1);
/// How long the collector may take to answer.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How often spans are sent that a busy collector wants later.
const ATTEMPTS_MAX: u32 = 3;
/// The pause before that, if the collector names none, and the longest one.
const RETRY_DELAY: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

/// The tracer of a node, and the task that sends its spans, if there is a collector.
pub(super) fn start(
    config: &Config,
    node: &NodeId,
    wall: WallClock,
) -> (Tracer, Option<impl Future<Output = ()> + use<>>) {
    let Some(url) = config.traces.url.clone() else { return (Tracer::default(), None) };
    let (tracer, spans) = Tracer::new(config.traces.one_in, (node.incarnation, config.slots), wall);
    let lost = tracer.lost().unwrap_or_default();
    (tracer, Some(export_loop(spans, url, node.name.clone(), lost)))
}

/// Sends what comes, until no tracer is left. What a collector doesn't take is lost.
async fn export_loop(
    mut spans: mpsc::Receiver<TraceSpan>,
    url: String,
    node: NodeName,
    lost: LostSpans,
) {
    let (mut batch, mut unlogged, mut log_limiter) = (Vec::new(), 0, LogRateLimiter::default());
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
            continue;
        };
        // A collector that answers sensibly rejects no more than it got.
        let refused = spans.unwrap_or(count).min(count);
        lost.fetch_add(refused, Ordering::Relaxed);
        unlogged += refused;
        let error = format!("{error:#}");
        if log_limiter.record(&error).is_some() {
            tracing::warn!(spans = std::mem::take(&mut unlogged), %error, "traces.not_sent");
        }
    }
}

/// Spans that a collector hasn't taken.
struct ExportFailure {
    /// How many; `None` = all.
    spans: Option<u64>,
    error: anyhow::Error,
}

/// Sends spans, again if the collector is busy.
async fn export_with_retries(url: &str, body: Arc<Value>) -> Result<(), ExportFailure> {
    for _ in 0..ATTEMPTS_MAX {
        match export_once(url, &body).await? {
            Some(delay) => sleep(delay).await,
            None => return Ok(()),
        }
    }
    let error = anyhow!("{} has been busy {ATTEMPTS_MAX} times", masked_url(url));
    Err(ExportFailure { spans: None, error })
}

/// Sends spans once. Returns the pause that a busy collector asks for.
async fn export_once(url: &str, body: &Arc<Value>) -> Result<Option<Duration>, ExportFailure> {
    let (to, body) = (url.to_owned(), body.clone());
    let result = spawn_blocking(move || post(&to, &body)).await;
    let result = result.map_err(anyhow::Error::from).flatten();
    let response = result.map_err(|error| ExportFailure { spans: None, error })?;
    match response {
        CollectorResponse::Busy(delay) => Ok(Some(delay)),
        CollectorResponse::Accepted(PartialSuccess { rejected: 0, .. }) => Ok(None),
        CollectorResponse::Accepted(PartialSuccess { rejected, reason }) => {
            let error = anyhow!("{} rejects spans: {reason}", masked_url(url));
            Err(ExportFailure { spans: Some(rejected), error })
        }
    }
}

/// What a collector says.
enum CollectorResponse {
    Accepted(PartialSuccess),
    /// It wants the same spans again after this time.
    Busy(Duration),
}

/// The body of an answer with status 200, if the collector didn't take all.
#[derive(Deserialize, Default)]
struct PartialSuccess {
    /// JSON has numbers of 64 bits as strings; some collectors send a number.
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
    let request = http_agent(url, TIMEOUT)?.post(url);
    let mut response = request
        .send_json(body)
        .map_err(explain_error)
        .with_context(|| format!("{} doesn't answer", masked_url(url)))?;
    let status = response.status();
    if [429, 502, 503, 504].contains(&status.as_u16()) {
        let delay =
            response.headers().get("retry-after").and_then(|it| it.to_str().ok()?.parse().ok());
        return Ok(CollectorResponse::Busy(
            delay.map_or(RETRY_DELAY, Duration::from_secs).min(RETRY_DELAY_MAX),
        ));
    }
    let url = masked_url(url);
    ensure!(status.is_success(), "{url} answers with status {status}: it must take OTLP as JSON");
    #[derive(Deserialize, Default)]
    struct CollectorBody {
        #[serde(rename = "partialSuccess", default)]
        partial: Option<PartialSuccess>,
    }
    // Many collectors send nothing, and what isn't JSON names no rejected spans.
    let body: CollectorBody = response.body_mut().read_json().unwrap_or_default();
    Ok(CollectorResponse::Accepted(body.partial.unwrap_or_default()))
}

fn request_body(node: &NodeName, spans: &[TraceSpan]) -> Value {
    let resource = [("service.name", "orbweb"), ("service.instance.id", node.as_str())];
    json!({ "resourceSpans": [{
        "resource": { "attributes": resource.map(attribute) },
        "scopeSpans": [{
            "scope": { "name": "orbweb", "version": env!("CARGO_PKG_VERSION") },
            "spans": spans.iter().map(span_json).collect::<Vec<_>>(),
        }],
    }] })
}

fn span_json(span: &TraceSpan) -> Value {
    // In OTLP's numbers, 2 is a server and 1 a step inside; a status of 2 is an error.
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
        "attributes": attributes.map(attribute),
        "status": if span.failed { json!({ "code": 2 }) } else { json!({}) },
    })
}

fn attribute((key, value): (&str, &str)) -> Value {
    json!({ "key": key, "value": { "stringValue": value } })
}

#[cfg(test)]
mod tests;
