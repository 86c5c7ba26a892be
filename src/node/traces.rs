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
use crate::log::Causes;
use crate::protocol::ids::{NodeId, NodeName};
use crate::protocol::time::WallClock;
use crate::traces::{Lost, SpanKind, TraceSpan, Tracer};
use crate::trust::{agent, in_words};

/// Most spans in a request.
const SPANS_AT_ONCE: usize = 512;
/// How long the first span of a request waits for others.
const GATHER: Duration = Duration::from_secs(1);
/// How long the collector may take to answer.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How often spans are sent that a busy collector wants later.
const BUSY_MAX: u32 = 3;
/// The pause before that, if the collector names none, and the longest one.
const BUSY_PAUSE: Duration = Duration::from_secs(1);
const BUSY_PAUSE_MAX: Duration = Duration::from_secs(30);

/// The tracer of a node, and the task that sends its spans, if there is a collector.
pub(super) fn start(
    config: &Config,
    node: &NodeId,
    wall: WallClock,
) -> (Tracer, Option<impl Future<Output = ()> + use<>>) {
    let Some(url) = config.traces.url.clone() else { return (Tracer::default(), None) };
    let (tracer, spans) = Tracer::new(config.traces.one_in, (node.incarnation, config.slots), wall);
    let lost = tracer.lost().unwrap_or_default();
    (tracer, Some(send(spans, url, node.name.clone(), lost)))
}

/// Sends what comes, until no tracer is left. What a collector doesn't take is lost.
async fn send(mut spans: mpsc::Receiver<TraceSpan>, url: String, node: NodeName, lost: Lost) {
    let (mut batch, mut untold, mut causes) = (Vec::new(), 0, Causes::default());
    while spans.recv_many(&mut batch, SPANS_AT_ONCE).await > 0 {
        sleep(GATHER).await;
        while let Some(span) =
            (batch.len() < SPANS_AT_ONCE).then(|| spans.try_recv().ok()).flatten()
        {
            batch.push(span);
        }
        let body = Arc::new(body(&node, &batch));
        let count = batch.drain(..).len() as u64;
        let Err(ExportFailure { spans, error }) = deliver(&url, body).await else { continue };
        // A collector that answers sensibly rejects no more than it got.
        let refused = spans.unwrap_or(count).min(count);
        lost.fetch_add(refused, Ordering::Relaxed);
        untold += refused;
        let error = format!("{error:#}");
        if causes.note(&error).is_some() {
            tracing::warn!(spans = std::mem::take(&mut untold), %error, "traces.not_sent");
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
async fn deliver(url: &str, body: Arc<Value>) -> Result<(), ExportFailure> {
    for _ in 0..BUSY_MAX {
        match ask(url, &body).await? {
            Some(pause) => sleep(pause).await,
            None => return Ok(()),
        }
    }
    let error = anyhow!("{} has been busy {BUSY_MAX} times", masked_url(url));
    Err(ExportFailure { spans: None, error })
}

/// Sends spans once. Returns the pause that a busy collector asks for.
async fn ask(url: &str, body: &Arc<Value>) -> Result<Option<Duration>, ExportFailure> {
    let (to, body) = (url.to_owned(), body.clone());
    let asked = spawn_blocking(move || post(&to, &body)).await;
    let asked = asked.map_err(anyhow::Error::from).flatten();
    let answer = asked.map_err(|error| ExportFailure { spans: None, error })?;
    match answer {
        CollectorAnswer::Busy(pause) => Ok(Some(pause)),
        CollectorAnswer::Taken(PartialSuccess { rejected: 0, .. }) => Ok(None),
        CollectorAnswer::Taken(PartialSuccess { rejected, reason }) => {
            let error = anyhow!("{} rejects spans: {reason}", masked_url(url));
            Err(ExportFailure { spans: Some(rejected), error })
        }
    }
}

/// What a collector says.
enum CollectorAnswer {
    Taken(PartialSuccess),
    /// It wants the same spans again after this time.
    Busy(Duration),
}

/// The body of an answer with status 200, if the collector didn't take all.
#[derive(Deserialize, Default)]
struct PartialSuccess {
    /// JSON has numbers of 64 bits as strings; some collectors send a number.
    #[serde(rename = "rejectedSpans", default, deserialize_with = "number")]
    rejected: u64,
    #[serde(rename = "errorMessage", default)]
    reason: String,
}

fn number<'de, D: Deserializer<'de>>(input: D) -> Result<u64, D::Error> {
    let value = Value::deserialize(input)?;
    Ok(value.as_u64().or_else(|| value.as_str()?.parse().ok()).unwrap_or(0))
}

fn post(url: &str, body: &Value) -> anyhow::Result<CollectorAnswer> {
    let request = agent(url, TIMEOUT)?.post(url);
    let mut answer = request
        .send_json(body)
        .map_err(in_words)
        .with_context(|| format!("{} doesn't answer", masked_url(url)))?;
    let status = answer.status();
    if [429, 502, 503, 504].contains(&status.as_u16()) {
        let pause =
            answer.headers().get("retry-after").and_then(|it| it.to_str().ok()?.parse().ok());
        return Ok(CollectorAnswer::Busy(
            pause.map_or(BUSY_PAUSE, Duration::from_secs).min(BUSY_PAUSE_MAX),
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
    let body: CollectorBody = answer.body_mut().read_json().unwrap_or_default();
    Ok(CollectorAnswer::Taken(body.partial.unwrap_or_default()))
}

fn body(node: &NodeName, spans: &[TraceSpan]) -> Value {
    let resource = [("service.name", "orbweb"), ("service.instance.id", node.as_str())];
    json!({ "resourceSpans": [{
        "resource": { "attributes": resource.map(attribute) },
        "scopeSpans": [{
            "scope": { "name": "orbweb", "version": env!("CARGO_PKG_VERSION") },
            "spans": spans.iter().map(span).collect::<Vec<_>>(),
        }],
    }] })
}

fn span(span: &TraceSpan) -> Value {
    // In OTLP's numbers, 2 is a server and 1 a step inside; a status of 2 is an error.
    let kind = if span.part == SpanKind::Publish { 2 } else { 1 };
    let attributes =
        [("messaging.system", "orbweb"), ("messaging.destination.name", span.channel.as_str())];
    json!({
        "traceId": format!("{:032x}", span.context.trace),
        "spanId": format!("{:016x}", span.context.span),
        "parentSpanId": if span.parent == 0 { String::new() } else { format!("{:016x}", span.parent) },
        "name": span.part.name(),
        "kind": kind,
        "startTimeUnixNano": format!("{}000", span.begun_us),
        "endTimeUnixNano": format!("{}000", span.ended_us.max(span.begun_us)),
        "attributes": attributes.map(attribute),
        "status": if span.failed { json!({ "code": 2 }) } else { json!({}) },
    })
}

fn attribute((key, value): (&str, &str)) -> Value {
    json!({ "key": key, "value": { "stringValue": value } })
}

#[cfg(test)]
mod tests;
