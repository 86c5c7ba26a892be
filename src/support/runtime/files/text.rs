//! Reads configuration text files as editors save them: with or without a byte-order mark, and with any line endings.
//! The CLI calls this at startup.
use std::ops::Range;
use std::path::Path;

/// Maximum size of a configuration or secret file in bytes. It is far above any sensible size, and it also stops reads
/// of endless devices.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// Typographic quotes, which people copy from web pages and which no format accepts as quotes.
pub const CURLY_QUOTES: [char; 6] = ['“', '”', '„', '‘', '’', '‚'];

/// The prefixes of the parser's error messages about invalid values.
const VALUE_ERROR_PREFIXES: [&str; 6] = [
    "invalid float",
    "invalid integer",
    "invalid date",
    "invalid time",
    "string values must be quoted",
    "unexpected key or value",
];

/// Reads a text file and normalizes its line endings to `\n`. The error says why it can't be read.
pub fn read_text(path: &Path) -> Result<String, String> {
    let bytes = crate::files::read(path, FILE_BYTES_MAX).map_err(|error| error.to_string())?;
    decode(&bytes)
}

fn decode(bytes: &[u8]) -> Result<String, String> {
    if let Some(text) = decode_utf16(bytes) {
        return text;
    }
    match std::str::from_utf8(bytes) {
        Ok(text) => Ok(normalize_newlines(text.strip_prefix('\u{feff}').unwrap_or(text))),
        Err(error) => {
            let before =
                normalize_newlines(&String::from_utf8_lossy(&bytes[..error.valid_up_to()]));
            let line = before.matches('\n').count() + 1;
            Err(format!("line {line} has a character that isn't UTF-8: save the file as UTF-8"))
        }
    }
}

/// Decodes a UTF-16 file, which some editors call "Unicode". It must have a byte-order mark. Returns `None` if the file
/// isn't UTF-16.
fn decode_utf16(bytes: &[u8]) -> Option<Result<String, String>> {
    let from_bytes = match bytes {
        [0xff, 0xfe, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] => u16::from_be_bytes,
        // Only UTF-16 text has a zero in every other byte.
        [0, ..] | [_, 0, ..] => {
            return Some(Err(
                "it is UTF-16 text without a byte-order mark: save it as UTF-8".to_owned()
            ));
        }
        _ => return None,
    };
    let (units, rest) = bytes.as_chunks::<2>();
    let units: Vec<u16> = units.iter().skip(1).map(|unit| from_bytes(*unit)).collect();
    let text = String::from_utf16(&units).ok().filter(|_| rest.is_empty());
    Some(
        text.map(|text| normalize_newlines(&text))
            .ok_or_else(|| "it is invalid UTF-16 text: save it as UTF-8".to_owned()),
    )
}

/// Replaces all line endings with `\n`.
fn normalize_newlines(text: &str) -> String {
    text.replace("\r\n", "\n").replace('\r', "\n")
}

/// Strips the surrounding quotes from a string; `None` if it has none. Some environment files keep them.
pub fn unquoted(text: &str) -> Option<&str> {
    let text = text.trim();
    let strip_quotes = |quote: char| text.strip_prefix(quote)?.strip_suffix(quote);
    strip_quotes('"').or_else(|| strip_quotes('\'')).filter(|text| !text.contains(['"', '\'']))
}

/// Describes the position of an error without quoting the line, which may contain a secret. Text copied from a web page
/// may have curly quotes and no-break spaces, which look correct; the first one on the line is reported.
pub fn describe_position(text: &str, offset: usize) -> String {
    let (before, after) = text.split_at_checked(offset).unwrap_or((text, ""));
    let line_start = before.rfind('\n').map_or(0, |end| end + 1);
    let (line, column) =
        (before.matches('\n').count() + 1, before[line_start..].chars().count() + 1);
    let position = format!("line {line}, column {column}");
    let characters = before[line_start..].chars().chain(after.chars().take_while(|c| *c != '\n'));
    match characters.into_iter().find(|c| matches!(c, '\u{a0}' | '\u{2018}'..='\u{201f}')) {
        Some('\u{a0}') => format!("{position} (the line has a no-break space: type a plain one)"),
        Some(quote) => format!("{position} (the line has the quote {quote}: type a plain one)"),
        None => position,
    }
}

/// Rewrites a parser's error message so that it names the actual problem. It never shows a value, which may be a
/// secret.
pub fn explain_parse_error(text: &str, span: Range<usize>, message: &str) -> String {
    match message {
        "duplicate key" => text.get(span).map(|key| format!("duplicate key `{key}`")),
        _ if VALUE_ERROR_PREFIXES.iter().any(|prefix| message.starts_with(prefix)) => {
            missing_quotes_hint(text, span.start)
        }
        _ => None,
    }
    .unwrap_or_else(|| message.to_owned())
}

/// Returns a hint to quote the value at this offset, if it is unquoted and is neither a number nor a boolean.
fn missing_quotes_hint(text: &str, offset: usize) -> Option<String> {
    let (before, after) = text.split_at_checked(offset)?;
    let (_, line) = before.rsplit_once('\n').unwrap_or(("", before));
    let (key, before) = line.split_once('=').unwrap_or(("", line));
    let is_delimiter = |c: char| c.is_whitespace() || ",[]{}#\"'".contains(c);
    let head = before.rsplit(is_delimiter).next().unwrap_or_default();
    let tail = after.split(is_delimiter).next().unwrap_or_default();
    let value = format!("{head}{tail}");
    let is_string = value.contains(|c: char| c.is_alphabetic() || ".:".contains(c));
    let in_quotes = before.contains(['"', '\'']) && !before.contains('[');
    if !is_string || in_quotes || ["true", "false"].contains(&&*value.to_ascii_lowercase()) {
        return None;
    }
    Some(match (key.trim(), before.contains('[')) {
        ("", _) => "a string needs quotes: \"…\"".to_owned(),
        (key, true) => format!("a string needs quotes: {key} = [\"…\"]"),
        (key, false) => format!("a string needs quotes: {key} = \"…\""),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bom_is_stripped_and_line_endings_are_normalized() {
        for saved in ["a\nb\n", "\u{feff}a\nb\n", "a\r\nb\r\n", "a\rb\r", "\u{feff}a\r\nb\r\n"] {
            assert_eq!(decode(saved.as_bytes()), Ok("a\nb\n".to_owned()), "{saved:?}");
        }
        assert_eq!(decode(b""), Ok(String::new()));
    }

    #[test]
    fn utf_16_is_decoded_and_other_encodings_are_reported() {
        let to_utf16 = |text: &str| text.encode_utf16().collect::<Vec<u16>>();
        let with_bom = "\u{feff}a = \"ä\"\r\n";
        let little: Vec<u8> = to_utf16(with_bom).into_iter().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = to_utf16(with_bom).into_iter().flat_map(u16::to_be_bytes).collect();
        for bytes in [&little, &big] {
            assert_eq!(decode(bytes), Ok("a = \"ä\"\n".to_owned()));
            for damaged in [&bytes[2..], &bytes[..bytes.len() - 1]] {
                let error = decode(damaged).expect_err("UTF-16");
                assert!(error.contains("UTF-16") && error.contains("save it as UTF-8"), "{error}");
            }
        }
        // Windows-1252, as old editors write it.
        let error = decode(b"a\r\nb = 1 # f\xfcr\r\n").expect_err("no UTF-8");
        assert!(error.starts_with("line 2 "), "{error}");
    }

    #[test]
    fn missing_quotes_and_duplicate_keys_are_explained() {
        let explain = |text: &str| {
            let error = text.parse::<toml::Table>().expect_err(text);
            explain_parse_error(text, error.span().expect("a span"), error.message())
        };
        for (text, expected) in [
            ("listen = 0.0.0.0:8000", "a string needs quotes: listen = \"…\""),
            ("name = n1 # the first", "a string needs quotes: name = \"…\""),
            ("secret = abcdEFG/+=", "a string needs quotes: secret = \"…\""),
            ("client_url = http://n1:8000", "a string needs quotes: client_url = \"…\""),
            ("[session]\nttl = 5m", "a string needs quotes: ttl = \"…\""),
            ("join = [n1.example.org]", "a string needs quotes: join = [\"…\"]"),
            ("join = [\"n1\", n2]", "a string needs quotes: join = [\"…\"]"),
            ("join = [\n  n1.example.org,\n]", "a string needs quotes: \"…\""),
            ("copies = 2\ncopies = 3", "duplicate key `copies`"),
            ("[client]\n[log]\n[client]", "duplicate key `client`"),
        ] {
            assert_eq!(explain(text), expected, "{text}");
        }
        for other in ["copies = 3,", "copies three", "listen = \"a", "dev = True", "name = \"a\" b"]
        {
            assert!(!explain(other).contains("needs quotes"), "{other}: {}", explain(other));
        }
    }
}
