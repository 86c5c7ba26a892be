//! Formats an event as a line of text or JSON. The fields of its spans follow its own, and no key appears twice.
//! The formats of `tracing_subscriber` would nest them under the names of the spans.
use std::fmt::{self, Debug};

use serde_json::Value;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime as _, SystemTime};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields as _};
use tracing_subscriber::layer::{Context, Layer};
use tracing_subscriber::registry::LookupSpan;

use super::LogFormat;
use super::fields::LogFields;
use crate::sanitize::single_line;

/// The keys that every JSON line has.
const RESERVED_KEYS: [&str; 3] = ["timestamp", "level", "target"];

/// The names and values of fields.
#[derive(Default)]
struct Fields(Vec<(&'static str, String)>);

impl Fields {
    fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(key, _)| *key == name).map(|(_, value)| value.as_str())
    }
}

impl Visit for Fields {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.record_debug(field, &format_args!("{value}"));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.0.retain(|(key, _)| *key != field.name());
        self.0.push((field.name(), format!("{value:?}")));
    }
}

/// Stores the fields of each span in its extensions.
pub(super) struct SpanFieldsLayer;

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for SpanFieldsLayer {
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, ctx: Context<'_, S>) {
        let Some(span) = ctx.span(id) else { return };
        let mut fields = Fields::default();
        attributes.record(&mut fields);
        span.extensions_mut().insert(fields);
    }

    fn on_record(&self, id: &Id, values: &Record<'_>, ctx: Context<'_, S>) {
        let Some(span) = ctx.span(id) else { return };
        if let Some(fields) = span.extensions_mut().get_mut::<Fields>() {
            values.record(fields);
        }
    }
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> FormatEvent<S, LogFields> for LogFormat {
    fn format_event(
        &self,
        ctx: &FmtContext<'_, S, LogFields>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let Fields(inherited) = inherited_fields(ctx, event);
        match self {
            Self::Text => {
                write_prefix(&mut writer, event)?;
                ctx.format_fields(writer.by_ref(), event)?;
                for (key, value) in inherited {
                    write!(writer, " {key}={}", single_line(&value))?;
                }
                writeln!(writer)
            }
            Self::Json => {
                let json = tracing_subscriber::fmt::format().json().flatten_event(true);
                let json = json.with_current_span(false).with_span_list(false);
                let mut object = String::new();
                json.format_event(ctx, Writer::new(&mut object), event)?;
                let mut line = object.strip_suffix("}\n").ok_or(fmt::Error)?.to_owned();
                for (key, value) in inherited {
                    line += &format!(",{}:{}", Value::from(key), Value::from(value));
                }
                // JSON doesn't escape all characters that a terminal interprets.
                writeln!(writer, "{}}}", single_line(&line))
            }
        }
    }
}

/// The fields that an event gets from its spans. The event overrides a span, and an inner span overrides an outer one.
fn inherited_fields<S: Subscriber + for<'a> LookupSpan<'a>>(
    ctx: &FmtContext<'_, S, LogFields>,
    event: &Event<'_>,
) -> Fields {
    let mut inherited = Fields::default();
    for span in ctx.event_scope().into_iter().flatten() {
        let extensions = span.extensions();
        for (key, value) in extensions.get::<Fields>().into_iter().flat_map(|fields| &fields.0) {
            let is_taken = RESERVED_KEYS.contains(key)
                || event.fields().any(|field| field.name() == *key)
                || inherited.get(key).is_some();
            if !is_taken {
                inherited.0.push((*key, value.clone()));
            }
        }
    }
    inherited
}

/// Writes the time, the level and the target of a text line.
fn write_prefix(writer: &mut Writer<'_>, event: &Event<'_>) -> fmt::Result {
    let (level, target) = (*event.metadata().level(), event.metadata().target());
    // An event from the `log` crate has its real target in a field.
    let mut fields = Fields::default();
    if target == "log" {
        event.record(&mut fields);
    }
    let target = fields.get("log.target").unwrap_or(target);
    let color = match level {
        Level::ERROR => "\x1b[31m",
        Level::WARN => "\x1b[33m",
        Level::INFO => "\x1b[32m",
        Level::DEBUG => "\x1b[34m",
        _ => "\x1b[35m",
    };
    let [color, dim, reset] =
        if writer.has_ansi_escapes() { [color, "\x1b[2m", "\x1b[0m"] } else { [""; 3] };
    writer.write_str(dim)?;
    SystemTime.format_time(writer)?;
    write!(writer, "{reset} {color}{level:>5}{reset} {dim}{target}:{reset} ")
}
