//! Reads the commands of a frame one by one. A command that can't be read doesn't stop the others: the caller
//! learns its id and what is wrong with it.
use serde_json::StreamDeserializer;
use serde_json::de::StrRead;
use serde_json::error::Category;

use super::command::Command;
use super::protobuf::Messages;
use crate::protocol::payload::end_of_text;

/// Letters of a client's text that an error quotes.
const SHOWN_MAX: usize = 20;
/// Letters of an explanation.
const WHY_MAX: usize = 140;

/// A command that can't be read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unread {
    /// Its id; 0 = none could be found.
    pub id: u32,
    /// Which field is wrong, and how.
    pub why: String,
}

/// The commands of one frame.
pub struct Commands<'a>(CommandSource<'a>);

enum CommandSource<'a> {
    Json(Texts<'a>),
    Protobuf(Messages<'a>),
}

/// The commands of a JSON frame: objects joined by line feeds, other white space, or nothing.
pub fn commands(frame: &str) -> Commands<'_> {
    Commands(CommandSource::Json(Texts { frame, start: 0, read: stream(frame), by_line: false }))
}

/// The commands of a Protobuf frame, each behind its length.
pub fn binary_commands(frame: &[u8]) -> Commands<'_> {
    Commands(CommandSource::Protobuf(Messages::new(frame)))
}

impl Commands<'_> {
    /// How far the frame has been read.
    pub fn byte_offset(&self) -> usize {
        match &self.0 {
            CommandSource::Json(texts) => texts.byte_offset(),
            CommandSource::Protobuf(messages) => messages.byte_offset(),
        }
    }
}

impl<'a> Iterator for Commands<'a> {
    type Item = Result<Command<'a>, Unread>;

    fn next(&mut self) -> Option<Self::Item> {
        match &mut self.0 {
            CommandSource::Json(texts) => texts.next(),
            CommandSource::Protobuf(messages) => messages.next(),
        }
    }
}

struct Texts<'a> {
    frame: &'a str,
    /// The start of the part that `read` reads.
    start: usize,
    read: StreamDeserializer<'a, StrRead<'a>, Command<'a>>,
    /// Whether each line is a part of its own, because brackets or quotes don't match. SDKs write a command
    /// on one line.
    by_line: bool,
}

fn stream(part: &str) -> StreamDeserializer<'_, StrRead<'_>, Command<'_>> {
    serde_json::Deserializer::from_str(part).into_iter()
}

impl<'a> Iterator for Texts<'a> {
    type Item = Result<Command<'a>, Unread>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            match self.read.next() {
                Some(Ok(command)) => return Some(Ok(command)),
                Some(Err(error)) => return Some(Err(self.skip(&error))),
                None if self.by_line && self.byte_offset() < self.frame.len() => {
                    self.go_on(self.byte_offset());
                }
                None => return None,
            }
        }
    }
}

impl Texts<'_> {
    fn byte_offset(&self) -> usize {
        self.start + self.read.byte_offset()
    }

    /// Says what is wrong with a command, and goes on behind it.
    fn skip(&mut self, error: &serde_json::Error) -> Unread {
        let part = &self.frame[self.start..];
        let begun = self.read.byte_offset();
        let place = place(part, error).saturating_sub(begun);
        let text = &part[begun..];
        // Otherwise, each line that can't be read would cost a look at all lines behind it.
        let text = if self.by_line { line(text) } else { text };
        let mut outline = outline(text, place);
        if outline.len.is_none() {
            self.by_line = true;
            outline = self::outline(line(text), place);
        }
        let Outline { id, path, .. } = &outline;
        let unread = Unread { id: *id, why: why(text, path, place, error) };
        self.go_on(self.start + begun + outline.len.unwrap_or(line(text).len()));
        unread
    }

    fn go_on(&mut self, start: usize) {
        // Skips the line feed, too.
        let rest = &self.frame[start..];
        let blank = rest.len() - rest.trim_start().len();
        self.start = start + blank;
        let rest = &rest[blank..];
        self.read = stream(if self.by_line { line(rest) } else { rest });
    }
}

/// Says what is wrong in a JSON text, and in which field.
pub fn explain(text: &str, error: &serde_json::Error) -> String {
    let place = place(text, error);
    why(text, &outline(text, place).path, place, error)
}

/// The first line, without its line feed.
fn line(text: &str) -> &str {
    text.split('\n').next().unwrap_or(text)
}

/// The byte at which an error was found.
fn place(text: &str, error: &serde_json::Error) -> usize {
    let before = text.split_inclusive('\n').take(error.line().saturating_sub(1));
    (before.map(str::len).sum::<usize>() + error.column()).saturating_sub(1)
}

/// The parts of a command that can be read though the rest can't.
#[derive(Debug, Default)]
struct Outline {
    /// Its bytes, if its brackets match.
    len: Option<usize>,
    id: u32,
    /// The names of the fields around the wanted place, the inner one last.
    path: [Option<String>; 2],
}

fn outline(text: &str, place: usize) -> Outline {
    let bytes = text.as_bytes();
    let mut outline = Outline::default();
    let (mut at, mut depth, mut name_next) = (0, 0, false);
    while let Some(&byte) = bytes.get(at) {
        match byte {
            b'"' => {
                let Some(end) = end_of_text(bytes, at) else { return outline };
                if name_next && depth <= 2 {
                    let name = &text[at + 1..end];
                    if depth == 1 && name == "id" {
                        outline.id = number(&text[end + 1..]);
                    }
                    if at <= place {
                        outline.path[depth - 1] = Some(name.to_owned());
                        outline.path[depth..].fill(None);
                    }
                }
                at = end;
            }
            b'{' | b'[' => depth += 1,
            b'}' | b']' => {
                depth = depth.saturating_sub(1);
                if depth == 0 {
                    outline.len = Some(at + 1);
                    return outline;
                }
            }
            _ if depth == 0 => return outline,
            _ => {}
        }
        name_next = match byte {
            b'{' | b',' => true,
            _ => name_next && byte.is_ascii_whitespace(),
        };
        at += 1;
    }
    outline
}

/// The number behind a colon; 0 if it can't be an id.
fn number(text: &str) -> u32 {
    let value = text.trim_start().strip_prefix(':').unwrap_or_default().trim_start();
    let end = value.find(|c: char| !c.is_ascii_digit()).unwrap_or(value.len());
    value[..end].parse().unwrap_or(0)
}

/// Shortens the explanation, because it may quote the client.
fn why(text: &str, path: &[Option<String>], place: usize, error: &serde_json::Error) -> String {
    let why = whole_why(text, path, place, error);
    match why.char_indices().nth(WHY_MAX) {
        Some((end, _)) => format!("{}…", &why[..end]),
        None => why,
    }
}

fn whole_why(
    text: &str,
    path: &[Option<String>],
    place: usize,
    error: &serde_json::Error,
) -> String {
    let names = path.iter().flatten();
    let path: Vec<String> = names.map(|name| name.chars().take(SHOWN_MAX).collect()).collect();
    let field = if path.is_empty() { String::new() } else { format!("{}: ", path.join(".")) };
    let shown = word(text, place);
    let message = error.to_string();
    let message = message.split(" at line ").next().unwrap_or_default();
    match error.classify() {
        _ if message.contains("hex escape") => {
            format!("{field}half of an emoji (a lone surrogate) at the end of a text that was cut")
        }
        Category::Syntax if shown.contains("NaN") || shown.contains("Infinity") => {
            format!("{field}{shown} isn't JSON")
        }
        Category::Syntax => format!("{field}{message} at {shown:?}"),
        Category::Eof => format!("{field}the command ends too early"),
        Category::Data if message.contains("expected struct") => {
            format!("{field}an object with the command's fields belongs here")
        }
        Category::Data | Category::Io => format!("{field}{message}"),
    }
}

/// The letters around a byte, up to the next punctuation of JSON.
fn word(text: &str, place: usize) -> String {
    let inner = |c: &char| c.is_alphanumeric() || matches!(c, '-' | '+' | '.' | '_');
    let place = (0..=place.min(text.len())).rev().find(|&at| text.is_char_boundary(at));
    let (before, behind) = text.split_at(place.unwrap_or_default());
    let before: Vec<char> = before.chars().rev().take(SHOWN_MAX).take_while(inner).collect();
    let word: String =
        before.into_iter().rev().chain(behind.chars().take(SHOWN_MAX).take_while(inner)).collect();
    let word = if word.is_empty() { behind.chars().take(1).collect() } else { word };
    word.chars().take(SHOWN_MAX).collect()
}
