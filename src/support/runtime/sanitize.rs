//! Sanitizes untrusted text, so that it can't send control sequences to a terminal or spoof other text. All commands
//! print through [`SanitizingWriter`]. It uses JSON's `\uXXXX` escapes, so JSON output keeps its values.
use std::fmt::Write as _;
use std::io::{self, Write};

/// A writer that escapes control characters and invisible characters.
pub struct SanitizingWriter<W> {
    inner: W,
    /// The previous character.
    previous: char,
}

impl<W: Write> SanitizingWriter<W> {
    /// Wraps a writer.
    pub fn new(inner: W) -> Self {
        Self { inner, previous: '\n' }
    }
}

impl<W: Write> Write for SanitizingWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // Callers always write whole characters.
        let text = String::from_utf8_lossy(bytes);
        let is_allowed = |c: char| matches!(c, '\n' | '\t');
        self.inner.write_all(escape(&text, &mut self.previous, is_allowed).as_bytes())?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

/// Sanitizes untrusted text that must stay on one line: newlines and tabs are escaped, too.
pub fn single_line(text: &str) -> String {
    escape(text, &mut ' ', |_| false)
}

fn escape(text: &str, previous: &mut char, is_allowed: impl Fn(char) -> bool) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if is_allowed(c) || !(c.is_control() || is_invisible(c, *previous)) {
            escaped.push(c);
        } else {
            for unit in c.encode_utf16(&mut [0; 2]) {
                write!(escaped, "\\u{unit:04x}").expect("writing to a string never fails");
            }
        }
        *previous = c;
    }
    escaped
}

/// Whether a character is invisible or changes the text direction. Some scripts and emoji need joiners and variation
/// selectors, so those are allowed after any non-ASCII character.
fn is_invisible(c: char, previous: char) -> bool {
    match c {
        '\u{34f}'
        | '\u{180b}'..='\u{180f}'
        | '\u{200c}'
        | '\u{200d}'
        | '\u{fe00}'..='\u{fe0f}'
        | '\u{e0020}'..='\u{e01ef}' => previous.is_ascii(),
        '\u{ad}'
        | '\u{61c}'
        | '\u{200b}'
        | '\u{200e}'
        | '\u{200f}'
        | '\u{2028}'..='\u{202e}'
        | '\u{2060}'..='\u{206f}'
        | '\u{3164}'
        | '\u{feff}'
        | '\u{ffa0}'
        | '\u{fff9}'..='\u{fffb}'
        | '\u{1d173}'..='\u{1d17a}'
        | '\u{e0001}' => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sanitized(text: &str) -> String {
        let mut out = Vec::new();
        // Write in chunks, as the formatting macros do.
        for chunk in text.split_inclusive(' ') {
            write!(SanitizingWriter { inner: &mut out, previous: ' ' }, "{chunk}")
                .expect("writing to a vector never fails");
        }
        String::from_utf8(out).expect("valid UTF-8")
    }

    #[test]
    fn control_sequences_and_invisible_characters_are_escaped() {
        for (text, expected) in [
            ("a\x1b[2J\r\x07", "a\\u001b[2J\\u000d\\u0007"),
            ("\u{9b}31m", "\\u009b31m"),
            ("ali\u{202e}ce\u{2066}\u{200b}\u{feff}", "ali\\u202ece\\u2066\\u200b\\ufeff"),
            ("ali\u{200d}ce\u{e0041}", "ali\\u200dce\\udb40\\udc41"),
            ("two\n\tlines", "two\n\tlines"),
        ] {
            assert_eq!(sanitized(text), expected);
        }
        assert_eq!(single_line("two\nlines"), "two\\u000alines");
    }

    #[test]
    fn names_in_any_script_are_unchanged() {
        for name in [
            "Žofie",
            "علی\u{200c}رضا",
            "क्\u{200d}ष",
            "שלום",
            "王小明",
            "葛\u{e0100}",
            "👩\u{200d}🚀 ❤\u{fe0f}",
        ] {
            assert_eq!(sanitized(name), name);
        }
    }

    #[test]
    fn json_keeps_its_values() {
        let value = serde_json::json!({ "name": "\x1b\u{9b}\u{202e}\u{e0041}\u{7f}é" });
        let text = sanitized(&value.to_string());
        assert!(text.chars().all(|c| !c.is_control()), "{text}");
        assert_eq!(serde_json::from_str::<serde_json::Value>(&text).expect("JSON"), value);
    }
}
