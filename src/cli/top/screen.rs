//! Renders the lines of `orbweb top`, and draws them on the terminal.
use std::io::{self, Write};
use std::time::SystemTime;

use super::Overview;
use crate::cli::table::align_columns;
use orbweb_api::problems::{Severity, findings};
use orbweb_api::{NodeReport, ServingState, Top};
use orbweb_runtime::sanitize::single_line;

/// The minimum number of rows per list.
const ROWS_MIN: usize = 3;
/// The maximum number of rows per list.
const ROWS_MAX: usize = 10;
/// With fewer columns, the lists are stacked vertically.
const SIDE_BY_SIDE_COLUMNS_MIN: usize = 80;
/// The lines reserved in addition to the summary and the node rows: the node and event headers, a few events, and the
/// blank lines between them.
const RESERVED_LINES: usize = 12;

/// The size of a terminal, or of a list on it, in characters.
#[derive(Clone, Copy)]
pub(super) struct Size {
    pub(super) rows: usize,
    pub(super) columns: usize,
}

/// The terminal's alternate screen. The previous contents are restored on drop.
pub(super) struct Screen<'a>(&'a mut dyn Write);

impl<'a> Screen<'a> {
    pub(super) fn open(out: &'a mut dyn Write) -> io::Result<Self> {
        out.write_all(b"\x1b[?1049h\x1b[?25l")?;
        Ok(Self(out))
    }

    /// Redraws the screen. Text that doesn't fit is truncated.
    pub(super) fn show(
        &mut self,
        lines: &[String],
        Size { rows, columns }: Size,
    ) -> io::Result<()> {
        let mut frame = "\x1b[H".to_owned();
        for (index, line) in lines.iter().take(rows).enumerate() {
            frame.extend(if index > 0 { Some("\r\n") } else { None });
            frame.extend(single_line(line).chars().take(columns));
            frame.push_str("\x1b[K");
        }
        frame.push_str("\x1b[J");
        self.0.write_all(frame.as_bytes())?;
        self.0.flush()
    }
}

impl Drop for Screen<'_> {
    fn drop(&mut self) {
        // An error means that the terminal is gone, so there is nothing to restore.
        let _gone = self.0.write_all(b"\x1b[?25h\x1b[?1049l").and_then(|()| self.0.flush());
    }
}

/// Renders the lines for a terminal of this size: the summary, the nodes, the latest events, and the lists that fit.
pub(super) fn render(overview: &Overview, Size { rows, columns }: Size) -> Vec<String> {
    let top = &overview.top;
    let mut lines = summary(&overview.nodes, Size { rows, columns });
    lines.push(String::new());
    lines.extend(node_table(
        &overview.nodes,
        rows.saturating_sub(lines.len() + RESERVED_LINES).max(ROWS_MIN),
    ));
    if !top.missing.is_empty() {
        lines.push(format!("without {}, which didn't respond", top.missing.join(", ")));
    }
    let is_wide = columns >= SIDE_BY_SIDE_COLUMNS_MIN;
    let sections = if is_wide { 4 } else { 6 + usize::from(!top.processes.is_empty()) };
    // Each section has a title and a blank line before it.
    let available_rows = rows.saturating_sub(lines.len() + 2 * sections) / sections;
    let rows_max = available_rows.clamp(ROWS_MIN, ROWS_MAX);
    let events = overview.events.iter().map(|it| [it.text.clone(), format_age(it.time_ms)]);
    lines.push(String::new());
    lines.extend(titled_list(["EVENTS", "AGO"], events, Size { rows: rows_max, columns }));
    let width = if is_wide { columns / 2 - 1 } else { columns };
    for (left, right) in lists(top, Size { rows: rows_max, columns: width }) {
        if lines.len() + ROWS_MIN > rows {
            break;
        }
        lines.push(String::new());
        match is_wide {
            true => lines.extend(side_by_side(left, right, width)),
            false if right.is_empty() => lines.extend(left),
            false => lines.extend(left.into_iter().chain([String::new()]).chain(right)),
        }
    }
    lines.iter().take(rows).map(|line| line.trim_end().to_owned()).collect()
}

/// Lists the findings in about a quarter of the screen, after a line for a healthy cluster.
fn summary(nodes: &[NodeReport], Size { rows, columns }: Size) -> Vec<String> {
    let findings = findings(nodes);
    let mut lines = match nodes {
        _ if findings.iter().any(|finding| finding.severity >= Severity::Warning) => Vec::new(),
        [one] if one.serving == ServingState::Standalone => {
            wrapped("healthy: one standalone node, so data is not replicated", columns)
        }
        _ => wrapped("healthy: all nodes are serving, and all data is fully replicated", columns),
    };

    for (shown, finding) in findings.iter().enumerate() {
        if lines.len() > rows / 4 {
            lines.push(format!("(and {} more: `orbweb status`)", findings.len() - shown));
            break;
        }
        lines.extend(wrapped(&finding.text, columns));
    }
    lines
}

/// Returns the top-N lists in pairs, the most useful first.
fn lists(top: &Top, list_size: Size) -> [(Vec<String>, Vec<String>); 3] {
    let busiest = top.busiest.iter().map(|it| [it.channel.clone(), it.per_minute.to_string()]);
    let largest = top.rooms.iter().map(|it| [it.channel.clone(), it.clients.to_string()]);
    let slow = top.slow_clients.iter();
    let slow =
        slow.map(|it| [format!("{} on {}", it.user, it.node), format_bytes(it.unread_bytes)]);
    let histories = top.histories.iter().map(|it| [it.channel.clone(), format_bytes(it.bytes)]);
    let refusals = top.refusals.iter();
    let refusals =
        refusals.map(|it| [format!("{}: {}", it.cause, it.detail), it.lately.to_string()]);
    let processes = top.processes.iter().map(|it| {
        let name = if it.name.is_empty() { &it.address } else { &it.name };
        [format!("{} {name} on {} {}", it.protocol, it.node, it.library), it.commands.to_string()]
    });
    let processes = match top.processes.is_empty() {
        true => Vec::new(),
        false => titled_list(["BUSIEST PROCESSES", "COMMANDS"], processes, list_size),
    };
    [
        (
            titled_list(["BUSIEST CHANNELS", "PER MINUTE"], busiest, list_size),
            titled_list(["LARGEST CHANNELS", "CLIENTS"], largest, list_size),
        ),
        (
            titled_list(["SLOWEST CLIENTS", "UNREAD"], slow, list_size),
            titled_list(["REFUSED CLIENTS", "RECENT"], refusals, list_size),
        ),
        (titled_list(["BIGGEST HISTORIES", "MEMORY"], histories, list_size), processes),
    ]
}

/// Word-wraps a text.
fn wrapped(text: &str, columns: usize) -> Vec<String> {
    let mut lines = vec![String::new()];
    for word in single_line(text).split(' ') {
        let last = lines.last_mut().filter(|line| {
            line.is_empty() || line.chars().count() + 1 + word.chars().count() <= columns
        });
        match last {
            Some(line) => {
                line.extend(if line.is_empty() { None } else { Some(' ') });
                line.push_str(word);
            }
            None => lines.push(word.to_owned()),
        }
    }
    lines
}

/// Renders the node table with at most `rows_max` rows.
fn node_table(nodes: &[NodeReport], rows_max: usize) -> Vec<String> {
    let header =
        ["NODE", "STATE", "SERVING", "SLOTS", "CLIENTS", "CMDS/s", "MSGS/s", "MEMORY", "PING"];
    let row = |node: &NodeReport| {
        let number =
            |number: Option<u64>| number.map_or("-".to_owned(), |number| number.to_string());
        let max_rtt_us = node.round_trips_us.values().max();
        [
            node.name.to_string(),
            node.state.to_string(),
            node.serving.to_string(),
            node.slots_owned.to_string(),
            node.connections.to_string(),
            number(node.commands_per_s),
            number(node.messages_per_s),
            node.memory_bytes.map_or("-".to_owned(), format_bytes),
            max_rtt_us.map_or("-".to_owned(), |us| format!("{}.{} ms", us / 1000, us % 1000 / 100)),
        ]
    };
    let mut lines = align_columns(header, nodes.iter().take(rows_max).map(row), 3);
    let more = nodes.len().saturating_sub(rows_max);
    lines.extend((more > 0).then(|| format!("and {more} more")));
    lines
}

/// Renders a two-column list with a title. The second column is right-aligned.
fn titled_list(
    title: [&str; 2],
    rows: impl Iterator<Item = [String; 2]>,
    Size { rows: rows_max, columns: width }: Size,
) -> Vec<String> {
    let line = |[left, right]: [String; 2]| {
        let left_width = width.saturating_sub(right.chars().count() + 2);
        let left: String = single_line(&left).chars().take(left_width).collect();
        format!("{left:<left_width$}  {right}")
    };
    let title = line(title.map(str::to_owned));
    std::iter::once(title).chain(rows.take(rows_max).map(line)).collect()
}

fn side_by_side(left: Vec<String>, right: Vec<String>, width: usize) -> Vec<String> {
    let (lines, empty) = (left.len().max(right.len()), String::new());
    let line_at = |list: &[String], line: usize| list.get(line).unwrap_or(&empty).clone();
    (0..lines)
        .map(|line| format!("{:<width$}  {}", line_at(&left, line), line_at(&right, line)))
        .collect()
}

fn format_bytes(bytes: u64) -> String {
    match bytes {
        0..10_240 => format!("{bytes} B"),
        10_240..10_485_760 => format!("{} KiB", bytes >> 10),
        _ => format!("{} MiB", bytes >> 20),
    }
}

fn format_age(time_ms: u64) -> String {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    match now.saturating_sub(time_ms / 1000) {
        seconds @ 0..120 => format!("{seconds} s"),
        seconds @ 120..7200 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3600),
    }
}
