//! The process's log, written to standard error. It never blocks a node: see [`crate::nonblocking_writer`].
use std::backtrace::{Backtrace, BacktraceStatus};
use std::cell::RefCell;
use std::io::{self, IsTerminal as _, Write};
use std::panic::{self, PanicHookInfo};
use std::process;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use tracing::Subscriber;
use tracing_subscriber::fmt::{self, MakeWriter};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, registry, reload};

use crate::nonblocking_writer::NonBlockingWriter;
use fields::LogFields;
use format::SpanFieldsLayer;

mod fields;
mod format;
pub mod span;
mod targets;
#[cfg(test)]
mod tests;
mod throttle;

pub use throttle::{LogThrottle, ThrottledLine};

/// How long the process waits at exit for buffered lines to be written.
const EXIT_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a panicking thread waits for its log line to be written, because the whole process may exit with it.
const PANIC_FLUSH_TIMEOUT: Duration = Duration::from_millis(100);

/// The writer for standard error, once it is started.
static WRITER: OnceLock<NonBlockingWriter> = OnceLock::new();

/// How many threads and tasks have panicked.
static PANICS: AtomicU64 = AtomicU64::new(0);

thread_local! {
    /// Captures the lines that the writer thread logs itself.
    static CAPTURE: RefCell<Option<Vec<u8>>> = const { RefCell::new(None) };
}

/// The format of log lines.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum LogFormat {
    /// Human-readable text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// Changes the log level. It takes a filter in the syntax of `log.level`.
pub type SetLevel = Box<dyn Fn(&str) -> anyhow::Result<()> + Send + Sync>;

/// Returns the non-blocking writer for standard error, and starts it on the first call. From then on, writing to
/// standard error never blocks this process.
pub fn stderr_writer() -> anyhow::Result<&'static NonBlockingWriter> {
    if let Some(writer) = WRITER.get() {
        return Ok(writer);
    }
    let writer = NonBlockingWriter::new(io::stderr(), "log", Box::new(lost_lines_notice))
        .context("cannot start the log writer")?;
    panic::set_hook(Box::new(log_panic));
    Ok(WRITER.get_or_init(|| writer))
}

/// Installs the global `tracing` subscriber.
pub fn start(level: &str, format: LogFormat) -> anyhow::Result<SetLevel> {
    let filter = parse_filter(level).context("`log.level`")?;
    let writer = stderr_writer()?;
    let (subscriber, set_level) =
        subscriber(filter, format, io::stderr().is_terminal(), move || LogLine(writer));
    subscriber.try_init().map_err(|error| anyhow::anyhow!("cannot start the log: {error}"))?;
    Ok(set_level)
}

fn subscriber(
    filter: EnvFilter,
    format: LogFormat,
    ansi: bool,
    writer: impl for<'a> MakeWriter<'a> + Send + Sync + 'static,
) -> (impl Subscriber + Send + Sync + 'static, SetLevel) {
    let lines = fmt::layer().with_ansi(ansi).with_writer(writer);
    let lines = lines.fmt_fields(LogFields).event_format(format);
    let (filter, handle) = reload::Layer::new(filter);
    let subscriber = registry().with(SpanFieldsLayer).with(lines).with(filter);
    (subscriber, Box::new(move |level| Ok(handle.reload(parse_filter(level)?)?)))
}

/// Parses `log.level`. Orbweb's spans are always enabled, so an event has the same fields with every filter.
fn parse_filter(level: &str) -> anyhow::Result<EnvFilter> {
    let spans = format!("{}=error", span::TARGET).parse()?;
    Ok(EnvFilter::try_new(targets::resolve(level))?.add_directive(spans))
}

/// Prints a line to standard error, after the buffered log lines if the log is started.
pub fn print_stderr(line: &str) {
    match WRITER.get() {
        Some(writer) => writer.push(format!("{line}\n").as_bytes()),
        // A failed write to standard error can't be reported anywhere.
        None => drop(writeln!(io::stderr(), "{line}")),
    }
}

/// Waits briefly for buffered lines to be written. Call this before the process exits.
pub fn flush() {
    if let Some(writer) = WRITER.get() {
        writer.flush(EXIT_FLUSH_TIMEOUT);
    }
}

/// Flushes the log and exits the process.
#[cfg_attr(
    not(test),
    expect(clippy::disallowed_methods, reason = "the only allowed call, after the flush")
)]
pub fn exit(code: i32) -> ! {
    flush();
    process::exit(code)
}

/// Number of lines that couldn't be written since startup.
pub fn lines_lost() -> u64 {
    WRITER.get().map_or(0, NonBlockingWriter::lost)
}

/// Number of tasks and threads that have panicked since startup.
pub fn panics() -> u64 {
    PANICS.load(Ordering::Relaxed)
}

/// A writer that receives one complete log line per call.
struct LogLine<'a>(&'a NonBlockingWriter);

impl Write for LogLine<'_> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        CAPTURE.with_borrow_mut(|capture| match capture {
            Some(capture) => capture.extend_from_slice(line),
            None => self.0.push(line),
        });
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Formats the event that reports lost lines, like any other log event.
fn lost_lines_notice(lines: u64) -> Vec<u8> {
    CAPTURE.set(Some(Vec::new()));
    tracing::error!(lines, "log.lines_lost");
    CAPTURE.take().unwrap_or_default()
}

/// Logs a panic. The default hook would do a blocking write to standard error.
fn log_panic(panic: &PanicHookInfo<'_>) {
    PANICS.fetch_add(1, Ordering::Relaxed);
    let thread = std::thread::current();
    let thread = thread.name().unwrap_or_default();
    let cause = panic.payload_as_str().unwrap_or("unknown");
    let location = panic.location().map(ToString::to_string).unwrap_or_default();
    let backtrace = Backtrace::capture();
    let backtrace =
        (backtrace.status() == BacktraceStatus::Captured).then(|| backtrace.to_string());
    if tracing::enabled!(tracing::Level::ERROR) {
        tracing::error!(thread, place = location, cause, trace = backtrace, "thread.panicked");
    } else {
        print_stderr(&format!(
            "orbweb: thread {thread} {panic}\n{}",
            backtrace.unwrap_or_default()
        ));
    }
    if let Some(writer) = WRITER.get() {
        writer.flush(PANIC_FLUSH_TIMEOUT);
    }
}
