//! The output of a copy: progress on standard error; the keys that are left out, and a summary, on standard output.
use std::collections::BTreeMap;
use std::io::Write;
use std::time::{Duration, Instant};

use anyhow::anyhow;

use orbweb_runtime::log::print_stderr;

/// The time between two lines of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// A key is listed with at most this many bytes.
const NAME_BYTES_MAX: usize = 200;

/// The start of a key, in quotes.
pub(super) fn quote(key: &[u8]) -> String {
    let ellipsis = if key.len() > NAME_BYTES_MAX { "…" } else { "" };
    format!("\"{}\"{ellipsis}", key[..key.len().min(NAME_BYTES_MAX)].escape_ascii())
}

/// The progress of a copy.
pub(super) struct Report<'a> {
    out: &'a mut dyn Write,
    /// The source's database that is being copied.
    pub(super) database: u32,
    pub(super) copied: usize,
    pub(super) deleted: usize,
    /// The number of keys that were left out, by reason.
    left_out: BTreeMap<String, usize>,
    progress_at: Instant,
}

impl<'a> Report<'a> {
    pub(super) fn new(out: &'a mut dyn Write) -> Self {
        let (left_out, progress_at) = (BTreeMap::new(), Instant::now());
        Self { out, database: 0, copied: 0, deleted: 0, left_out, progress_at }
    }

    pub(super) fn leave_out(&mut self, key: &[u8], reason: &str) -> anyhow::Result<()> {
        *self.left_out.entry(reason.to_owned()).or_default() += 1;
        self.line(&format!("left out  db{} {} ({reason})", self.database, quote(key)))
    }

    pub(super) fn has_left_out(&self) -> bool {
        !self.left_out.is_empty()
    }

    /// Shows the progress, unless it was shown just now.
    pub(super) fn progress(&mut self, total_keys: u64) {
        if self.progress_at <= Instant::now() {
            self.progress_at = Instant::now() + PROGRESS_INTERVAL;
            let done = self.copied + self.left_out.values().sum::<usize>();
            print_stderr(&format!(
                "db{}: {done} keys done; the source has {total_keys}",
                self.database
            ));
        }
    }

    pub(super) fn summary(&mut self) -> anyhow::Result<()> {
        let mut parts = vec![format!("Copied {} keys", self.copied)];
        parts.extend((self.deleted > 0).then(|| format!("deleted {}", self.deleted)));
        let left_out = self.left_out.iter();
        parts.extend(left_out.map(|(reason, count)| format!("left out {count} ({reason})")));
        self.line(&format!("{}.", parts.join(", ")))
    }

    /// The error is no `io::Error`: for other commands a closed pipe is a success, but a copy stays incomplete.
    pub(super) fn line(&mut self, line: &str) -> anyhow::Result<()> {
        writeln!(self.out, "{line}").map_err(|error| anyhow!("can't write the output: {error}"))
    }
}
