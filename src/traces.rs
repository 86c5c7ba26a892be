//! Follows some publications on their way through the cluster. Each part of the way gives a span, in the terms of
//! OpenTelemetry, and the node sends it to a collector.
//!
//! The context travels as a tag of the message, `traceparent`, which nodes of every version carry. So frames need no
//! field for it, all other messages cost nothing, and subscribers can go on with the trace.
mod way;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::mpsc;

use crate::protocol::channel::Channel;
use crate::protocol::ids::Incarnation;
use crate::protocol::message::{Message, TAG_BYTES_MAX};
use crate::protocol::time::WallClock;

/// The name of the tag, and of the header of HTTP.
pub const TRACEPARENT: &str = "traceparent";
/// Bytes that the tag takes, as messages count them.
const TAG_BYTES: usize = TRACEPARENT.len() + 55 + 10;
/// Spans that may wait for the collector. More are dropped, because messages wait for nobody who looks.
const SPANS_MAX: usize = 4_096;

/// The place of a span in its trace, as W3C's Trace Context writes it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TraceContext {
    /// The trace.
    pub trace: u128,
    /// The span.
    pub span: u64,
    /// Whether its sender records the trace. If not, nobody should.
    pub recorded: bool,
}

impl TraceContext {
    /// Reads the value of a header or a tag. `None` if it is malformed.
    pub fn read(text: &str) -> Option<Self> {
        let mut fields = text.split('-');
        let mut hex = |len: usize| {
            let is_hex = |byte: u8| byte.is_ascii_digit() || matches!(byte, b'a'..=b'f');
            let field = fields.next()?;
            (field.len() == len && field.bytes().all(is_hex)).then_some(field)
        };
        let (version, trace, span, flags) = (hex(2)?, hex(32)?, hex(16)?, hex(2)?);
        // Later versions may have more fields behind these.
        if version == "ff" || (version == "00" && fields.next().is_some()) {
            return None;
        }
        let trace = u128::from_str_radix(trace, 16).ok().filter(|trace| *trace != 0)?;
        let span = u64::from_str_radix(span, 16).ok().filter(|span| *span != 0)?;
        let recorded = u8::from_str_radix(flags, 16).ok()? & 1 == 1;
        Some(Self { trace, span, recorded })
    }
}

impl fmt::Display for TraceContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "00-{:032x}-{:016x}-{:02x}", self.trace, self.span, u8::from(self.recorded))
    }
}

orbweb_cores::named_enum! {
    /// A part of a publication's way.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum SpanKind,
    /// The name of its spans.
    name {
        /// From a client or the server API until it is acknowledged.
        Publish: "publish",
        /// The owner gives it its place and sends it on.
        Own: "own",
        /// Another node takes its copy.
        Copy: "copy",
        /// A node hands it to its subscribers.
        Deliver: "deliver",
    }
}

/// A span that has ended. Times are in microseconds of the Unix epoch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TraceSpan {
    /// Its place.
    pub context: TraceContext,
    /// The span that it belongs to, in the same trace; 0 = none.
    pub parent: u64,
    /// The part of the way.
    pub part: SpanKind,
    /// The channel.
    pub channel: Channel,
    /// When the part began.
    pub begun_us: u64,
    /// When it ended.
    pub ended_us: u64,
    /// Whether it failed.
    pub failed: bool,
}

/// Begins spans. By default it is off, and none ever begins.
#[derive(Clone, Debug, Default)]
pub struct Tracer(Option<Arc<Active>>);

#[derive(Debug)]
struct Active {
    me: Incarnation,
    slots: u16,
    one_in: u32,
    wall: WallClock,
    spans: mpsc::Sender<TraceSpan>,
    lost: Lost,
}

/// How many spans no collector has taken.
pub type Lost = Arc<AtomicU64>;

/// A span that hasn't ended.
#[derive(Debug)]
pub struct OpenSpan {
    to: Arc<Active>,
    span: TraceSpan,
}

impl Tracer {
    /// A tracer, and the spans for the collector. It follows one in so many publications, and those whose publishers ask
    /// for it; 0 = only these.
    pub fn new(
        one_in: u32,
        (me, slots): (Incarnation, u16),
        wall: WallClock,
    ) -> (Self, mpsc::Receiver<TraceSpan>) {
        let (spans, to_collector) = mpsc::channel(SPANS_MAX);
        (
            Self(Some(Arc::new(Active { me, slots, one_in, wall, spans, lost: Lost::default() }))),
            to_collector,
        )
    }

    /// Counts the spans that no collector has taken; `None` if there is no collector.
    pub fn lost(&self) -> Option<Lost> {
        self.0.as_ref().map(|active| active.lost.clone())
    }

    /// Whether any publication is followed.
    pub fn is_on(&self) -> bool {
        self.0.is_some()
    }

    /// Begins to follow a publication, if its publisher has `asked` for that or if it is the turn of one. Never follows
    /// one whose publisher doesn't record its trace.
    pub fn publish(&self, asked: Option<TraceContext>, channel: &Channel) -> Option<Box<OpenSpan>> {
        let active = self.0.as_ref()?;
        let chosen = || active.one_in > 0 && rand::random_range(0..active.one_in) == 0;
        let (trace, parent) = match asked {
            Some(TraceContext { trace, span, recorded: true }) => (trace, span),
            Some(_) => return None,
            None if chosen() => (rand::random_range(1..=u128::MAX), 0),
            None => return None,
        };
        Some(active.open((trace, parent), SpanKind::Publish, channel))
    }

    /// Begins the span for a part of a message's way, if the message is followed.
    pub fn follow(
        &self,
        message: &Message,
        part: SpanKind,
        channel: &Channel,
    ) -> Option<Box<OpenSpan>> {
        let active = self.0.as_ref()?;
        let context = TraceContext::read(message.tags.get(TRACEPARENT)?)?;
        let (trace, span) = context.recorded.then_some((context.trace, context.span))?;
        Some(active.open((trace, span), part, channel))
    }
}

impl Active {
    fn open(
        self: &Arc<Self>,
        (trace, parent): (u128, u64),
        part: SpanKind,
        channel: &Channel,
    ) -> Box<OpenSpan> {
        let context =
            TraceContext { trace, span: rand::random_range(1..=u64::MAX), recorded: true };
        let (begun_us, channel) = (self.now_us(), channel.clone());
        let span =
            TraceSpan { context, parent, part, channel, begun_us, ended_us: 0, failed: false };
        Box::new(OpenSpan { to: self.clone(), span })
    }

    fn now_us(&self) -> u64 {
        u64::try_from((self.wall)().as_micros()).unwrap_or(u64::MAX)
    }
}

impl OpenSpan {
    /// Its place, for those to whom the request goes on.
    pub fn context(&self) -> TraceContext {
        self.span.context
    }

    /// Has all nodes follow this message, unless its tags leave no room for that.
    pub fn mark(&self, message: &mut Arc<Message>) {
        let bytes = |(name, value): (&String, &String)| name.len() + value.len() + 10;
        if message.tags.iter().map(bytes).sum::<usize>() + TAG_BYTES <= TAG_BYTES_MAX {
            let tags = &mut Arc::make_mut(message).tags;
            tags.insert(TRACEPARENT.to_owned(), self.context().to_string());
        }
    }

    /// Ends the span now.
    pub fn end(mut self, failed: bool) {
        (self.span.ended_us, self.span.failed) = (self.to.now_us(), failed);
        // Without room, the collector is too slow or gone, which the log tells.
        if self.to.spans.try_send(self.span).is_err() {
            self.to.lost.fetch_add(1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::time::wall;

    const TEXT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

    fn channel() -> Channel {
        Channel::parse("chat:a").expect("a name")
    }

    #[test]
    fn contexts_are_read_as_w3c_writes_them() {
        let context = TraceContext::read(TEXT).expect("its own example");
        assert_eq!(context.to_string(), TEXT);
        let later = format!("cc{}-more", &TEXT[2..]);
        assert_eq!(TraceContext::read(&later), Some(context), "a later version");
        let not_recorded = TEXT.replace("-01", "-00");
        let read = TraceContext::read(&not_recorded).expect("not recorded, and sound");
        assert_eq!(read, TraceContext { recorded: false, ..context });
        assert_eq!(read.to_string(), not_recorded);
        let (long, zero) =
            (format!("{TEXT}-more"), TEXT.replace("b7ad6b7169203331", "0000000000000000"));
        for wrong in ["", "00", &TEXT.to_uppercase(), &TEXT[1..], &long, &zero] {
            assert_eq!(TraceContext::read(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn a_followed_message_gives_spans_below_that_of_its_publication() {
        let (tracer, mut spans) = Tracer::new(1, (Incarnation(1), 64), wall);
        let publish =
            tracer.publish(TraceContext::read(TEXT), &channel()).expect("it was asked for");
        let mut message = Arc::new(Message::default());
        assert!(
            tracer.follow(&message, SpanKind::Copy, &channel()).is_none(),
            "nobody has marked it"
        );
        publish.mark(&mut message);
        tracer.follow(&message, SpanKind::Copy, &channel()).expect("it is marked").end(false);
        publish.end(true);
        let (copy, publish) = (spans.try_recv().expect("first"), spans.try_recv().expect("second"));
        assert_eq!((copy.part, copy.parent), (SpanKind::Copy, publish.context.span));
        assert_eq!((publish.parent, publish.failed), (0xb7ad6b7169203331, true));
        assert_eq!(copy.context.trace, publish.context.trace);
    }

    #[test]
    fn nobody_follows_a_publication_whose_publisher_does_not_record_it() {
        let (tracer, _spans) = Tracer::new(1, (Incarnation(1), 64), wall);
        let not_recorded = TEXT.replace("-01", "-00");
        assert!(tracer.publish(TraceContext::read(&not_recorded), &channel()).is_none());
        let tags = [(TRACEPARENT.to_owned(), not_recorded)].into();
        let message = Message { tags, ..Message::default() };
        assert!(tracer.follow(&message, SpanKind::Own, &channel()).is_none());
    }

    #[test]
    fn a_message_full_of_tags_is_left_as_it_is() {
        let (tracer, _spans) = Tracer::new(1, (Incarnation(1), 64), wall);
        let tags = [("a".to_owned(), "b".repeat(TAG_BYTES_MAX - TAG_BYTES))].into();
        let mut message = Arc::new(Message { tags, ..Message::default() });
        tracer.publish(None, &channel()).expect("each is followed").mark(&mut message);
        assert_eq!(message.tags.len(), 1);
    }

    #[test]
    fn without_a_share_only_those_are_followed_whose_publishers_ask() {
        let (tracer, _spans) = Tracer::new(0, (Incarnation(1), 64), wall);
        assert!(tracer.publish(None, &channel()).is_none());
        assert!(tracer.publish(TraceContext::read(TEXT), &channel()).is_some());
        assert!(
            Tracer::default().publish(TraceContext::read(TEXT), &channel()).is_none(),
            "it is off"
        );
    }
}
