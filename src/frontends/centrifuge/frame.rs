//! Parses the commands of a frame one by one. A malformed command doesn't affect the others: the caller gets its id and
//! the reason.
use serde_json::StreamDeserializer;
use serde_json::de::StrRead;
use serde_json::error::Category;

use super::command::{Command, MalformedCommand};
use super::protobuf::ProtobufCommands;
use orbweb_protocol::payload::end_of_string;

/// Maximum number of characters of client input that an error quotes.
const QUOTED_CHARS_MAX: usize = 20;
/// Maximum number of characters of an error's reason.
const REASON_CHARS_MAX: usize = 140;

/// An iterator over the commands of one frame.
pub struct Commands<'a>(CommandSource<'a>);

enum CommandSource<'a> {
    Json(JsonCommands<'a>),
    Protobuf(ProtobufCommands<'a>),
}

/// Parses a JSON frame: objects separated by line feeds, other whitespace, or nothing.
pub fn json_commands(frame: &str) -> Commands<'_> {
    Commands(CommandSource::Json(JsonCommands {
        frame,
        start: 0,
        deserializer: stream_deserializer(frame),
        by_line: false,
    }))
}

/// Parses a Protobuf frame of length-prefixed commands.
pub fn protobuf_commands(frame: &[u8]) -> Commands<'_> {
    Commands(CommandSource::Protobuf(ProtobufCommands::new(frame)))
}

impl Commands<'_> {
    /// The number of bytes of the frame that have been consumed.
    pub fn byte_offset(&self) -> usize {
        match &self.0 {
            CommandSource::Json(json) => json.byte_offset(),
            CommandSource::Protobuf(messages) => messages.byte_offset(),
        }
    }
}

impl<'a> Iterator for Commands<'a> {
    type Item = Result<Command<'a>, MalformedCommand>;

    fn next(&mut self) -> Option<Self::Item> {
        match &mut self.0 {
            CommandSource::Json(json) => json.next(),
            CommandSource::Protobuf(messages) => messages.next(),
        }
    }
}

struct JsonCommands<'a> {
    frame: &'a str,
    /// The offset of the part that `deserializer` reads.
    start: usize,
    deserializer: StreamDeserializer<'a, StrRead<'a>, Command<'a>>,
    /// Whether each line is parsed separately, because brackets or quotes don't match. SDKs write a command on one
    /// line.
    by_line: bool,
}

fn stream_deserializer(part: &str) -> StreamDeserializer<'_, StrRead<'_>, Command<'_>> {
    serde_json::Deserializer::from_str(part).into_iter()
}

impl<'a> Iterator for JsonCommands<'a> {
    type Item = Result<Command<'a>, MalformedCommand>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            match self.deserializer.next() {
                Some(Ok(command)) => return Some(Ok(command)),
                Some(Err(error)) => return Some(Err(self.skip(&error))),
                None if self.by_line && self.byte_offset() < self.frame.len() => {
                    self.resume(self.byte_offset());
                }
                None => return None,
            }
        }
    }
}

impl JsonCommands<'_> {
    fn byte_offset(&self) -> usize {
        self.start + self.deserializer.byte_offset()
    }

    /// Skips a malformed command, and returns its error.
    fn skip(&mut self, error: &serde_json::Error) -> MalformedCommand {
        let part = &self.frame[self.start..];
        let command_start = self.deserializer.byte_offset();
        let offset = error_offset(part, error).saturating_sub(command_start);
        let text = &part[command_start..];
        // Without this limit, each malformed line would cost a scan of all later lines.
        let text = if self.by_line { first_line(text) } else { text };
        let mut scan = scan_command(text, offset);
        if scan.len.is_none() {
            self.by_line = true;
            scan = self::scan_command(first_line(text), offset);
        }
        let ScanResult { id, path, .. } = &scan;
        let malformed =
            MalformedCommand { id: *id, reason: truncated_reason(text, path, offset, error) };
        self.resume(self.start + command_start + scan.len.unwrap_or(first_line(text).len()));
        malformed
    }

    fn resume(&mut self, start: usize) {
        // Skips the line feed, too.
        let rest = &self.frame[start..];
        let whitespace_len = rest.len() - rest.trim_start().len();
        self.start = start + whitespace_len;
        let rest = &rest[whitespace_len..];
        self.deserializer = stream_deserializer(if self.by_line { first_line(rest) } else { rest });
    }
}

/// Describes a JSON error, including the field in which it occurred.
pub fn describe_json_error(text: &str, error: &serde_json::Error) -> String {
    let offset = error_offset(text, error);
    truncated_reason(text, &scan_command(text, offset).path, offset, error)
}

/// The first line, without its line feed.
fn first_line(text: &str) -> &str {
    text.split('\n').next().unwrap_or(text)
}

/// The byte offset at which an error was found.
fn error_offset(text: &str, error: &serde_json::Error) -> usize {
    let before = text.split_inclusive('\n').take(error.line().saturating_sub(1));
    (before.map(str::len).sum::<usize>() + error.column()).saturating_sub(1)
}

/// The fields that a lenient scan can extract from a malformed command.
#[derive(Debug, Default)]
struct ScanResult {
    /// The command's length in bytes, if its brackets match.
    len: Option<usize>,
    id: u32,
    /// The names of the fields that enclose the error, innermost last.
    path: [Option<String>; 2],
}

fn scan_command(text: &str, offset: usize) -> ScanResult {
    let bytes = text.as_bytes();
    let mut scan = ScanResult::default();
    let (mut index, mut depth, mut expects_name) = (0, 0, false);
    while let Some(&byte) = bytes.get(index) {
        match byte {
            b'"' => {
                let Some(end) = end_of_string(bytes, index) else { return scan };
                if expects_name && depth <= 2 {
                    let name = &text[index + 1..end];
                    if depth == 1 && name == "id" {
                        scan.id = parse_id(&text[end + 1..]);
                    }
                    if index <= offset {
                        scan.path[depth - 1] = Some(name.to_owned());
                        scan.path[depth..].fill(None);
                    }
                }
                index = end;
            }
            b'{' | b'[' => depth += 1,
            b'}' | b']' => {
                depth = depth.saturating_sub(1);
                if depth == 0 {
                    scan.len = Some(index + 1);
                    return scan;
                }
            }
            _ if depth == 0 => return scan,
            _ => {}
        }
        expects_name = match byte {
            b'{' | b',' => true,
            _ => expects_name && byte.is_ascii_whitespace(),
        };
        index += 1;
    }
    scan
}

/// Parses the number after a colon; 0 if it isn't a valid id.
fn parse_id(text: &str) -> u32 {
    let value = text.trim_start().strip_prefix(':').unwrap_or_default().trim_start();
    let end = value.find(|c: char| !c.is_ascii_digit()).unwrap_or(value.len());
    value[..end].parse().unwrap_or(0)
}

/// Truncates the reason, because it may quote client input.
fn truncated_reason(
    text: &str,
    path: &[Option<String>],
    offset: usize,
    error: &serde_json::Error,
) -> String {
    let reason = full_reason(text, path, offset, error);
    match reason.char_indices().nth(REASON_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &reason[..end]),
        None => reason,
    }
}

fn full_reason(
    text: &str,
    path: &[Option<String>],
    offset: usize,
    error: &serde_json::Error,
) -> String {
    let names = path.iter().flatten();
    let path: Vec<String> =
        names.map(|name| name.chars().take(QUOTED_CHARS_MAX).collect()).collect();
    let field = if path.is_empty() { String::new() } else { format!("{}: ", path.join(".")) };
    let quoted = token_at(text, offset);
    let message = error.to_string();
    let message = message.split(" at line ").next().unwrap_or_default();
    match error.classify() {
        _ if message.contains("hex escape") => {
            format!("{field}half of an emoji (a lone surrogate) at the end of a truncated string")
        }
        Category::Syntax if quoted.contains("NaN") || quoted.contains("Infinity") => {
            format!("{field}{quoted} isn't JSON")
        }
        Category::Syntax => format!("{field}{message} at {quoted:?}"),
        Category::Eof => format!("{field}the command is truncated"),
        Category::Data if message.contains("expected struct") => {
            format!("{field}expected an object with the command's fields")
        }
        Category::Data | Category::Io => format!("{field}{message}"),
    }
}

/// The token around a byte offset, up to the nearest JSON punctuation.
fn token_at(text: &str, offset: usize) -> String {
    let is_token_char = |c: &char| c.is_alphanumeric() || matches!(c, '-' | '+' | '.' | '_');
    let offset = (0..=offset.min(text.len())).rev().find(|&index| text.is_char_boundary(index));
    let (before, after) = text.split_at(offset.unwrap_or_default());
    let before: Vec<char> =
        before.chars().rev().take(QUOTED_CHARS_MAX).take_while(is_token_char).collect();
    let token: String = before
        .into_iter()
        .rev()
        .chain(after.chars().take(QUOTED_CHARS_MAX).take_while(is_token_char))
        .collect();
    let token = if token.is_empty() { after.chars().take(1).collect() } else { token };
    token.chars().take(QUOTED_CHARS_MAX).collect()
}
