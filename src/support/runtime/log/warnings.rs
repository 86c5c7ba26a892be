//! Remembers the recent warnings and errors of this process, whatever the log level. The health rules turn them into
//! findings, so a new warning reaches the operator without further code.
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::Interest;
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::layer::{Context, Layer};

use super::format::Fields;
use crate::sanitize::single_line;
use crate::tasks::lock;

/// A failure that goes on is logged every minute, or [renewed](renew_warning).
const TTL: Duration = Duration::from_secs(90);
/// The results of an operator's commands hold until they are [resolved](resolve_warning), or the process ends.
const LASTING: [&str; 4] =
    ["backup.failed", "config.needs_restart", "config.not_reloaded", "node.not_restarted"];
/// The events that have a fixed set of causes, each with the field that names the cause.
const CAUSE_FIELDS: [(&str, &str); 3] =
    [("data.damaged", "records_lost"), ("client.refused", "cause"), ("port.refused", "reason")];
const DETAIL_BYTES_MAX: usize = 400;

/// The time of the last occurrence, unless it is resolved, and its detail. Only the code chooses the names, so they are few.
static RECENT: Mutex<BTreeMap<String, (Option<Instant>, String)>> = Mutex::new(BTreeMap::new());

/// The detail of each current warning, by its name: the event, or `EVENT:CAUSE`.
pub fn current_warnings() -> BTreeMap<String, String> {
    let recent = lock(&RECENT);
    let current = recent.iter().filter(|(name, (at, _))| {
        at.is_some_and(|at| at.elapsed() < TTL || LASTING.contains(&name.as_str()))
    });
    current.map(|(name, (_, detail))| (name.clone(), detail.clone())).collect()
}

/// Keeps a warning current whose failure goes on, but is logged only once.
pub fn renew_warning(event: &str) {
    if let Some((at, _)) = lock(&RECENT).get_mut(event) {
        *at = Some(Instant::now());
    }
}

/// Ends a warning whose cause is gone.
pub fn resolve_warning(event: &str) {
    if let Some((at, _)) = lock(&RECENT).get_mut(event) {
        *at = None;
    }
}

fn record(event: &Event<'_>) {
    let mut fields = Fields::default();
    event.record(&mut fields);

    let mut name = fields.get("message").unwrap_or_default().to_owned();
    if let Some((_, field)) = CAUSE_FIELDS.iter().find(|(event, _)| *event == name) {
        name = format!("{name}:{}", fields.get(field).unwrap_or_default());
    }

    let others = fields.0.iter().filter(|(key, _)| *key != "message");
    let pairs: Vec<String> =
        others.map(|(key, value)| format!("{key}={}", single_line(value))).collect();
    let mut detail = pairs.join(" ");
    detail.truncate(detail.floor_char_boundary(DETAIL_BYTES_MAX));
    lock(&RECENT).insert(name, (Some(Instant::now()), detail));
}

fn is_warning(metadata: &Metadata<'_>) -> bool {
    metadata.is_event()
        && *metadata.level() <= Level::WARN
        && metadata.target().starts_with("orbweb")
}

/// Applies `log.level`, but records a warning before it filters that out.
pub(super) struct RecordingFilter(pub(super) EnvFilter);

impl<S: Subscriber> Layer<S> for RecordingFilter {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        if is_warning(metadata) {
            Interest::always()
        } else {
            Layer::<S>::register_callsite(&self.0, metadata)
        }
    }

    fn enabled(&self, metadata: &Metadata<'_>, ctx: Context<'_, S>) -> bool {
        is_warning(metadata) || self.0.enabled(metadata, ctx)
    }

    fn event_enabled(&self, event: &Event<'_>, ctx: Context<'_, S>) -> bool {
        if !is_warning(event.metadata()) {
            return true;
        }
        record(event);
        self.0.enabled(event.metadata(), ctx)
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        self.0.max_level_hint().map(|level| level.max(LevelFilter::WARN))
    }

    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, ctx: Context<'_, S>) {
        self.0.on_new_span(attributes, id, ctx);
    }

    fn on_record(&self, id: &Id, values: &Record<'_>, ctx: Context<'_, S>) {
        self.0.on_record(id, values, ctx);
    }

    fn on_enter(&self, id: &Id, ctx: Context<'_, S>) {
        self.0.on_enter(id, ctx);
    }

    fn on_exit(&self, id: &Id, ctx: Context<'_, S>) {
        self.0.on_exit(id, ctx);
    }

    fn on_close(&self, id: Id, ctx: Context<'_, S>) {
        self.0.on_close(id, ctx);
    }
}
