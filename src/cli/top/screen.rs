//! The lines that `orbweb top` shows, and the screen on which it shows them.
use std::io::{self, Write};
use std::time::SystemTime;

use super::Look;
use crate::api::{NodeReport, Top};
use crate::cli::cluster_faults;
use crate::plain::in_line;

/// Fewest rows that each list gets.
const ROWS_MIN: usize = 3;
/// Most rows of a list.
const ROWS_MAX: usize = 10;
/// With fewer columns, lists stand below each other.
const BESIDE_FROM: usize = 80;
/// Lines that must be there beside the rows of the nodes: the verdict, the titles of nodes and events, some events, and
/// what stands between them.
const OTHER_LINES: usize = 14;

/// A screen of its own in the terminal. Dropping it brings back what was there before.
pub(super) struct Screen<'a>(&'a mut dyn Write);

impl<'a> Screen<'a> {
    pub(super) fn open(out: &'a mut dyn Write) -> io::Result<Self> {
        out.write_all(b"\x1b[?1049h\x1b[?25l")?;
        Ok(Self(out))
    }

    /// Replaces what is shown. What doesn't fit is cut off.
    pub(super) fn show(
        &mut self,
        lines: &[String],
        (rows, columns): (usize, usize),
    ) -> io::Result<()> {
        let mut frame = "\x1b[H".to_owned();
        for (at, line) in lines.iter().take(rows).enumerate() {
            frame.extend(if at > 0 { Some("\r\n") } else { None });
            frame.extend(in_line(line).chars().take(columns));
            frame.push_str("\x1b[K");
        }
        frame.push_str("\x1b[J");
        self.0.write_all(frame.as_bytes())?;
        self.0.flush()
    }
}

impl Drop for Screen<'_> {
    fn drop(&mut self) {
        // Nothing is left to do if the terminal is gone.
        let _gone = self.0.write_all(b"\x1b[?25h\x1b[?1049l").and_then(|()| self.0.flush());
    }
}

/// Everything as lines for a terminal of this size: the verdict, the nodes, the latest events, and the lists for which
/// there is room.
pub(super) fn lines(look: &Look, (rows, columns): (usize, usize)) -> Vec<String> {
    let top = &look.top;
    let mut lines = wrapped(&cluster_faults::sentence(&look.nodes), columns);
    lines.push(String::new());
    lines.extend(nodes(&look.nodes, rows.saturating_sub(OTHER_LINES).max(ROWS_MIN)));
    if !top.missing.is_empty() {
        lines.push(format!("without {}, which didn't answer", top.missing.join(", ")));
    }
    let beside = columns >= BESIDE_FROM;
    let parts = if beside { 4 } else { 6 + usize::from(!top.processes.is_empty()) };
    // Each has a title, and an empty line before that.
    let room = rows.saturating_sub(lines.len() + 2 * parts) / parts;
    let most = room.clamp(ROWS_MIN, ROWS_MAX);
    let events = look.events.iter().map(|it| [it.text.clone(), ago(it.time_ms)]);
    lines.push(String::new());
    lines.extend(block(["EVENTS", "AGO"], events, (most, columns)));
    let width = if beside { columns / 2 - 1 } else { columns };
    for (left, right) in lists(top, (most, width)) {
        if lines.len() + ROWS_MIN > rows {
            break;
        }
        lines.push(String::new());
        match beside {
            true => lines.extend(side_by_side(left, right, width)),
            false if right.is_empty() => lines.extend(left),
            false => lines.extend(left.into_iter().chain([String::new()]).chain(right)),
        }
    }
    lines.iter().take(rows).map(|line| line.trim_end().to_owned()).collect()
}

/// The lists in pairs, with the most useful first.
fn lists(top: &Top, size_of_each: (usize, usize)) -> [(Vec<String>, Vec<String>); 3] {
    let busiest = top.busiest.iter().map(|it| [it.channel.clone(), it.per_minute.to_string()]);
    let rooms = top.rooms.iter().map(|it| [it.channel.clone(), it.clients.to_string()]);
    let slow = top.slow_clients.iter();
    let slow = slow.map(|it| [format!("{} on {}", it.user, it.node), size(it.unread_bytes)]);
    let histories = top.histories.iter().map(|it| [it.channel.clone(), size(it.bytes)]);
    let refusals = top.refusals.iter();
    let refusals =
        refusals.map(|it| [format!("{}: {}", it.cause, it.detail), it.lately.to_string()]);
    let processes = top.processes.iter().map(|it| {
        let name = if it.name.is_empty() { &it.address } else { &it.name };
        [format!("{} {name} on {} {}", it.protocol, it.node, it.library), it.commands.to_string()]
    });
    let processes = match top.processes.is_empty() {
        true => Vec::new(),
        false => block(["BUSIEST PROCESSES", "COMMANDS"], processes, size_of_each),
    };
    [
        (
            block(["BUSIEST CHANNELS", "A MINUTE"], busiest, size_of_each),
            block(["LARGEST ROOMS", "CLIENTS"], rooms, size_of_each),
        ),
        (
            block(["SLOWEST CLIENTS", "UNREAD"], slow, size_of_each),
            block(["REFUSED CLIENTS", "LATELY"], refusals, size_of_each),
        ),
        (block(["BIGGEST HISTORIES", "MEMORY"], histories, size_of_each), processes),
    ]
}

/// A sentence in as many lines as it needs.
fn wrapped(text: &str, columns: usize) -> Vec<String> {
    let mut lines = vec![String::new()];
    for word in in_line(text).split(' ') {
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

/// A table of the nodes with at most so many rows.
fn nodes(nodes: &[NodeReport], most: usize) -> Vec<String> {
    let head =
        ["NODE", "STATE", "SERVING", "SLOTS", "CLIENTS", "CMDS/s", "MSGS/s", "MEMORY", "PING"];
    let row = |node: &NodeReport| {
        let number =
            |number: Option<u64>| number.map_or("-".to_owned(), |number| number.to_string());
        let trip = node.round_trips_us.values().max();
        [
            node.name.to_string(),
            node.state.to_string(),
            node.serving.to_string(),
            node.slots_owned.to_string(),
            node.connections.to_string(),
            number(node.commands_per_s),
            number(node.messages_per_s),
            node.memory_bytes.map_or("-".to_owned(), size),
            trip.map_or("-".to_owned(), |us| format!("{}.{} ms", us / 1000, us % 1000 / 100)),
        ]
    };
    let rows: Vec<[String; 9]> =
        std::iter::once(head.map(str::to_owned)).chain(nodes.iter().take(most).map(row)).collect();
    let widths: [usize; 9] =
        std::array::from_fn(|column| rows.iter().map(|row| row[column].len()).max().unwrap_or(0));
    let line = |row: &[String; 9]| {
        let cells = row.iter().zip(widths).enumerate();
        let cells = cells.map(|(column, (cell, width))| match column {
            0..3 => format!("{cell:<width$}"),
            _ => format!("{cell:>width$}"),
        });
        cells.collect::<Vec<_>>().join("  ")
    };
    let more = nodes.len().saturating_sub(most);
    let more = (more > 0).then(|| format!("and {more} more"));
    rows.iter().map(line).chain(more).collect()
}

/// A list with a title. The second column is at the right edge.
fn block(
    title: [&str; 2],
    rows: impl Iterator<Item = [String; 2]>,
    (most, width): (usize, usize),
) -> Vec<String> {
    let line = |[left, right]: [String; 2]| {
        let room = width.saturating_sub(right.chars().count() + 2);
        let left: String = in_line(&left).chars().take(room).collect();
        format!("{left:<room$}  {right}")
    };
    let title = line(title.map(str::to_owned));
    std::iter::once(title).chain(rows.take(most).map(line)).collect()
}

fn side_by_side(left: Vec<String>, right: Vec<String>, width: usize) -> Vec<String> {
    let (lines, none) = (left.len().max(right.len()), String::new());
    let at = |list: &[String], line: usize| list.get(line).unwrap_or(&none).clone();
    (0..lines).map(|line| format!("{:<width$}  {}", at(&left, line), at(&right, line))).collect()
}

fn size(bytes: u64) -> String {
    match bytes {
        0..10_240 => format!("{bytes} B"),
        10_240..10_485_760 => format!("{} KiB", bytes >> 10),
        _ => format!("{} MiB", bytes >> 20),
    }
}

fn ago(time_ms: u64) -> String {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    match now.saturating_sub(time_ms / 1000) {
        seconds @ 0..120 => format!("{seconds} s"),
        seconds @ 120..7200 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3600),
    }
}
