//! Distributed tracing of sampled publications. Each stage of a publication's path through the cluster yields an
//! OpenTelemetry span, which the node sends to a collector.
//!
//! The context is propagated as the message tag `traceparent`, which nodes of every version carry. So frames need no
//! field for it, untraced messages cost nothing, and subscribers can continue the trace.
mod event_spans;

use std::fmt;
use std::sync::Arc;

use tokio::sync::mpsc;

use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::message::{Message, TAG_BYTES_MAX};
use orbweb_protocol::time::WallClock;
use orbweb_runtime::metrics::Counter;

/// The name of the tag and of the HTTP header.
pub const TRACEPARENT: &str = "traceparent";
/// The size of the tag, as counted against a message's tag limit.
const TAG_BYTES: usize = TRACEPARENT.len() + 55 + 10;
/// Maximum number of spans queued for the collector. Further spans are dropped, because tracing must never delay
/// messages.
const SPANS_MAX: usize = 4_096;

/// A W3C Trace Context, which identifies a span within its trace.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TraceContext {
    /// The same in all spans of a trace.
    pub trace_id: u128,
    /// Child spans name it as their parent.
    pub span_id: u64,
    /// Whether the sender records the trace. If not, no node should.
    pub sampled: bool,
}

impl TraceContext {
    /// Parses the value of a header or a tag. Returns `None` if it is malformed.
    pub fn parse(text: &str) -> Option<Self> {
        let mut fields = text.split('-');
        let mut hex = |len: usize| {
            let is_hex = |byte: u8| byte.is_ascii_digit() || matches!(byte, b'a'..=b'f');
            let field = fields.next()?;
            (field.len() == len && field.bytes().all(is_hex)).then_some(field)
        };
        let (version, trace_id, span_id, flags) = (hex(2)?, hex(32)?, hex(16)?, hex(2)?);
        // Newer versions may append more fields.
        if version == "ff" || (version == "00" && fields.next().is_some()) {
            return None;
        }
        let trace_id = u128::from_str_radix(trace_id, 16).ok().filter(|trace_id| *trace_id != 0)?;
        let span_id = u64::from_str_radix(span_id, 16).ok().filter(|span_id| *span_id != 0)?;
        let sampled = u8::from_str_radix(flags, 16).ok()? & 1 == 1;
        Some(Self { trace_id, span_id, sampled })
    }
}

impl fmt::Display for TraceContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "00-{:032x}-{:016x}-{:02x}", self.trace_id, self.span_id, u8::from(self.sampled))
    }
}

orbweb_protocol::named_enum! {
    /// A stage of a publication's path.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum SpanKind,
    /// The name of its spans.
    name {
        /// From the request of a client or the server API until the acknowledgement.
        Publish: "publish",
        /// The owner assigns the publication its position and forwards it.
        Owner: "own",
        /// Another node stores it in its replica.
        Replicate: "copy",
        /// A node delivers it to its subscribers.
        Deliver: "deliver",
    }
}

/// A finished span. Times are in microseconds since the Unix epoch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TraceSpan {
    /// Identifies the span and its trace.
    pub context: TraceContext,
    /// The id of its parent span in the same trace; 0 = none.
    pub parent_id: u64,
    /// The stage that it covers.
    pub kind: SpanKind,
    /// Where the traced message was published.
    pub channel: Channel,
    /// When the span started.
    pub start_us: u64,
    /// When it ended.
    pub end_us: u64,
    /// Whether it failed.
    pub failed: bool,
}

/// Starts spans. The default tracer is disabled and never starts one.
#[derive(Clone, Debug, Default)]
pub struct Tracer(Option<Arc<TracerState>>);

#[derive(Debug)]
struct TracerState {
    me: Incarnation,
    slots: u16,
    sample_one_in: u32,
    wall_clock: WallClock,
    spans: mpsc::Sender<TraceSpan>,
    stats: Arc<TraceStats>,
}

orbweb_runtime::metrics! {
    /// The metrics of tracing.
    #[derive(Debug, Default)]
    pub struct TraceStats {
        /// Spans that the collector at traces.url didn't accept. Growing: see traces.not_sent in the log
        "orbweb_traces_lost" => pub lost: Counter,
    }
}

/// A span that hasn't ended.
#[derive(Debug)]
pub struct OpenSpan {
    tracer: Arc<TracerState>,
    span: TraceSpan,
}

impl Tracer {
    /// Creates a tracer, and the receiver of spans for the collector. It samples one in `sample_one_in` publications,
    /// and also traces those whose publishers request it. With 0, it traces only the latter.
    pub fn new(
        sample_one_in: u32,
        me: Incarnation,
        slots: u16,
        wall_clock: WallClock,
    ) -> (Self, mpsc::Receiver<TraceSpan>) {
        let (spans, receiver) = mpsc::channel(SPANS_MAX);
        (
            Self(Some(Arc::new(TracerState {
                me,
                slots,
                sample_one_in,
                wall_clock,
                spans,
                stats: Arc::default(),
            }))),
            receiver,
        )
    }

    /// Returns the metrics; `None` if there is no collector.
    pub fn stats(&self) -> Option<Arc<TraceStats>> {
        self.0.as_ref().map(|state| state.stats.clone())
    }

    /// Whether tracing is enabled.
    pub fn is_enabled(&self) -> bool {
        self.0.is_some()
    }

    /// Starts tracing a publication if its publisher passed a sampled `incoming` context, or if it has no context and
    /// is chosen at random. A publication with an unsampled context is never traced.
    pub fn start_publish_span(
        &self,
        incoming: Option<TraceContext>,
        channel: &Channel,
    ) -> Option<Box<OpenSpan>> {
        let state = self.0.as_ref()?;
        let is_sampled =
            || state.sample_one_in > 0 && rand::random_range(0..state.sample_one_in) == 0;
        let (trace_id, parent_id) = match incoming {
            Some(TraceContext { trace_id, span_id, sampled: true }) => (trace_id, span_id),
            Some(_) => return None,
            None if is_sampled() => (rand::random_range(1..=u128::MAX), 0),
            None => return None,
        };
        Some(state.start_span(trace_id, parent_id, SpanKind::Publish, channel))
    }

    /// Starts the span for one stage of a message's path, if the message is traced.
    pub fn start_child_span(
        &self,
        message: &Message,
        kind: SpanKind,
        channel: &Channel,
    ) -> Option<Box<OpenSpan>> {
        let state = self.0.as_ref()?;
        let context = TraceContext::parse(message.tags.get(TRACEPARENT)?)?;
        let (trace_id, span_id) = context.sampled.then_some((context.trace_id, context.span_id))?;
        Some(state.start_span(trace_id, span_id, kind, channel))
    }
}

impl TracerState {
    fn start_span(
        self: &Arc<Self>,
        trace_id: u128,
        parent_id: u64,
        kind: SpanKind,
        channel: &Channel,
    ) -> Box<OpenSpan> {
        let context =
            TraceContext { trace_id, span_id: rand::random_range(1..=u64::MAX), sampled: true };
        let (start_us, channel) = (self.now_us(), channel.clone());
        let span =
            TraceSpan { context, parent_id, kind, channel, start_us, end_us: 0, failed: false };
        Box::new(OpenSpan { tracer: self.clone(), span })
    }

    fn now_us(&self) -> u64 {
        u64::try_from((self.wall_clock)().as_micros()).unwrap_or(u64::MAX)
    }
}

impl OpenSpan {
    /// The span's context, for propagation to downstream requests.
    pub fn context(&self) -> TraceContext {
        self.span.context
    }

    /// Injects the context into the message's tags, so that all nodes trace it. Does nothing if that would exceed the
    /// tag limit.
    pub fn inject(&self, message: &mut Arc<Message>) {
        let bytes = |(name, value): (&String, &String)| name.len() + value.len() + 10;
        if message.tags.iter().map(bytes).sum::<usize>() + TAG_BYTES <= TAG_BYTES_MAX {
            let tags = &mut Arc::make_mut(message).tags;
            tags.insert(TRACEPARENT.to_owned(), self.context().to_string());
        }
    }

    /// Ends the span now.
    pub fn end(mut self, failed: bool) {
        (self.span.end_us, self.span.failed) = (self.tracer.now_us(), failed);
        // A full or closed queue means that the collector is too slow or down, which the log reports.
        if self.tracer.spans.try_send(self.span).is_err() {
            self.tracer.stats.lost.add(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweb_protocol::time::wall_time;

    const EXAMPLE: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

    fn channel() -> Channel {
        Channel::parse("chat:a").expect("a name")
    }

    #[test]
    fn contexts_are_parsed_in_the_w3c_format() {
        let context = TraceContext::parse(EXAMPLE).expect("the example from the W3C specification");
        assert_eq!(context.to_string(), EXAMPLE);
        let newer_version = format!("cc{}-more", &EXAMPLE[2..]);
        assert_eq!(TraceContext::parse(&newer_version), Some(context), "a newer version");
        let unsampled = EXAMPLE.replace("-01", "-00");
        let parsed = TraceContext::parse(&unsampled).expect("unsampled, but valid");
        assert_eq!(parsed, TraceContext { sampled: false, ..context });
        assert_eq!(parsed.to_string(), unsampled);
        let (long, zero) =
            (format!("{EXAMPLE}-more"), EXAMPLE.replace("b7ad6b7169203331", "0000000000000000"));
        for invalid in ["", "00", &EXAMPLE.to_uppercase(), &EXAMPLE[1..], &long, &zero] {
            assert_eq!(TraceContext::parse(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn a_traced_message_yields_children_of_its_publish_span() {
        let (tracer, mut spans) = Tracer::new(1, Incarnation(1), 64, wall_time);
        let publish = tracer
            .start_publish_span(TraceContext::parse(EXAMPLE), &channel())
            .expect("the publisher requested tracing");
        let mut message = Arc::new(Message::default());
        assert!(
            tracer.start_child_span(&message, SpanKind::Replicate, &channel()).is_none(),
            "the message has no context"
        );
        publish.inject(&mut message);
        tracer
            .start_child_span(&message, SpanKind::Replicate, &channel())
            .expect("the context was injected")
            .end(false);
        publish.end(true);
        let (replicate, publish) =
            (spans.try_recv().expect("first"), spans.try_recv().expect("second"));
        assert_eq!(
            (replicate.kind, replicate.parent_id),
            (SpanKind::Replicate, publish.context.span_id)
        );
        assert_eq!((publish.parent_id, publish.failed), (0xb7ad6b7169203331, true));
        assert_eq!(replicate.context.trace_id, publish.context.trace_id);
    }

    #[test]
    fn a_publication_with_an_unsampled_context_is_not_traced() {
        let (tracer, _spans) = Tracer::new(1, Incarnation(1), 64, wall_time);
        let unsampled = EXAMPLE.replace("-01", "-00");
        assert!(tracer.start_publish_span(TraceContext::parse(&unsampled), &channel()).is_none());
        let tags = [(TRACEPARENT.to_owned(), unsampled)].into();
        let message = Message { tags, ..Message::default() };
        assert!(tracer.start_child_span(&message, SpanKind::Owner, &channel()).is_none());
    }

    #[test]
    fn no_context_is_injected_into_a_message_at_the_tag_limit() {
        let (tracer, _spans) = Tracer::new(1, Incarnation(1), 64, wall_time);
        let tags = [("a".to_owned(), "b".repeat(TAG_BYTES_MAX - TAG_BYTES))].into();
        let mut message = Arc::new(Message { tags, ..Message::default() });
        tracer
            .start_publish_span(None, &channel())
            .expect("every publication is sampled")
            .inject(&mut message);
        assert_eq!(message.tags.len(), 1);
    }

    #[test]
    fn without_sampling_only_publications_with_a_context_are_traced() {
        let (tracer, _spans) = Tracer::new(0, Incarnation(1), 64, wall_time);
        assert!(tracer.start_publish_span(None, &channel()).is_none());
        assert!(tracer.start_publish_span(TraceContext::parse(EXAMPLE), &channel()).is_some());
        assert!(
            Tracer::default()
                .start_publish_span(TraceContext::parse(EXAMPLE), &channel())
                .is_none(),
            "the default tracer is disabled"
        );
    }
}
