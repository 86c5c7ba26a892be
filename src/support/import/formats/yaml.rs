//! Parses YAML into a tree of JSON values. Resolves anchors and merge keys (`<<`), as Centrifugo does.
use std::collections::BTreeMap;

use saphyr_parser::{Event, Parser, ScalarStyle, ScanError, StrInput, Tag};
use serde_json::{Map, Value};

use orbweb_runtime::files::text::CURLY_QUOTES;

/// Maximum nesting depth. Centrifugo's own configuration has fewer than ten levels.
const DEPTH_MAX: usize = 64;
/// Maximum number of values and of string bytes, after alias expansion. Otherwise nested aliases, or many aliases of a
/// long string, could exhaust memory.
const VALUES_MAX: usize = 100_000;
const TEXT_BYTES_MAX: usize = 4 << 20;

/// Booleans in YAML 1.1. Centrifugo 3 to 5 parse them as booleans, version 6 as strings.
const YES: [&str; 8] = ["y", "Y", "yes", "Yes", "YES", "on", "On", "ON"];
const NO: [&str; 8] = ["n", "N", "no", "No", "NO", "off", "Off", "OFF"];

/// Parses all non-empty documents, with the booleans of YAML 1.1 if `yaml_1_1` is set. The error says what is wrong and where.
pub(crate) fn parse(text: &str, yaml_1_1: bool) -> Result<Vec<Value>, String> {
    let (anchors, size) = (BTreeMap::new(), Size::default());
    let parser = Parser::new_from_str(text);
    let mut reader = YamlReader { parser, anchors, size, line: 0, yaml_1_1 };
    let mut documents = Vec::new();
    loop {
        match reader.next()? {
            Event::StreamEnd => return Ok(documents),
            Event::DocumentStart(_) => {
                let first = reader.next()?;
                documents.push(reader.value(first, 0)?);
                documents.retain(|document| !document.is_null());
            }
            _ => {}
        }
    }
}

struct YamlReader<'a> {
    parser: Parser<'a, StrInput<'a>>,
    anchors: BTreeMap<usize, Value>,
    size: Size,
    /// The line on which the last event starts.
    line: usize,
    yaml_1_1: bool,
}

/// The size of a value, including its children.
#[derive(Clone, Copy, Default)]
struct Size {
    values: usize,
    text_bytes: usize,
}

impl Size {
    fn of(value: &Value) -> Self {
        let mut size = Self { values: 1, text_bytes: 0 };
        match value {
            Value::String(text) => size.text_bytes = text.len(),
            Value::Array(list) => {
                for each in list {
                    size.add(Self::of(each));
                }
            }
            Value::Object(table) => {
                for (key, each) in table {
                    size.text_bytes += key.len();
                    size.add(Self::of(each));
                }
            }
            _ => {}
        }
        size
    }

    fn add(&mut self, more: Self) {
        self.values += more.values;
        self.text_bytes += more.text_bytes;
    }
}

impl<'a> YamlReader<'a> {
    fn next(&mut self) -> Result<Event<'a>, String> {
        match self.parser.next_event() {
            Some(Ok((event, span))) => {
                self.line = span.start.line();
                Ok(event)
            }
            Some(Err(error)) => Err(describe_error(&error)),
            None => Ok(Event::StreamEnd),
        }
    }

    /// Parses the value that starts with this event.
    fn value(&mut self, first: Event<'a>, depth: usize) -> Result<Value, String> {
        if depth > DEPTH_MAX {
            return Err(format!("it has more than {DEPTH_MAX} levels"));
        }
        let (anchor, value) = match first {
            Event::Scalar(text, style, anchor, tag) => {
                if style == ScalarStyle::Plain && text.contains(":\u{a0}") {
                    return Err(format!(
                        "line {}: a no-break space follows the colon: use a regular space",
                        self.line
                    ));
                }
                if style == ScalarStyle::Plain && text.starts_with(CURLY_QUOTES) {
                    return Err(format!(
                        "line {}: typographic quotes would be part of the value: use straight quotes",
                        self.line
                    ));
                }
                (anchor, scalar(&text, style, tag.as_deref(), self.yaml_1_1))
            }
            Event::SequenceStart(anchor, _) => (anchor, self.list(depth)?),
            Event::MappingStart(anchor, _) => (anchor, self.table(depth)?),
            Event::Alias(anchor) => {
                let size = self.anchors.get(&anchor).map_or_else(Size::default, Size::of);
                self.count(size)?;
                return Ok(self.anchors.get(&anchor).cloned().unwrap_or_default());
            }
            _ => return Ok(Value::Null),
        };
        // Its children have already been counted.
        let text_bytes = value.as_str().map_or(0, str::len);
        self.count(Size { values: 1, text_bytes })?;
        if anchor > 0 {
            self.count(Size::of(&value))?;
            self.anchors.insert(anchor, value.clone());
        }
        Ok(value)
    }

    fn count(&mut self, more: Size) -> Result<(), String> {
        self.size.add(more);
        let repeated = "after expanding its aliases (`*NAME`)";
        match self.size {
            Size { values, .. } if values > VALUES_MAX => {
                Err(format!("it has more than {VALUES_MAX} values, {repeated}"))
            }
            Size { text_bytes, .. } if text_bytes > TEXT_BYTES_MAX => {
                Err(format!("it has more than {TEXT_BYTES_MAX} bytes of text, {repeated}"))
            }
            _ => Ok(()),
        }
    }

    fn list(&mut self, depth: usize) -> Result<Value, String> {
        let mut list = Vec::new();
        loop {
            match self.next()? {
                Event::SequenceEnd => return Ok(Value::Array(list)),
                first => list.push(self.value(first, depth + 1)?),
            }
        }
    }

    fn table(&mut self, depth: usize) -> Result<Value, String> {
        let (mut table, mut merged) = (Map::new(), Vec::new());
        loop {
            let key = match self.next()? {
                Event::MappingEnd => break,
                Event::Scalar(key, ..) => key.into_owned(),
                _ => return Err("a key isn't a string".to_owned()),
            };
            let first = self.next()?;
            let value = self.value(first, depth + 1)?;
            match key == "<<" {
                true => merged.push(value),
                false => drop(table.insert(key, value)),
            }
        }
        for (key, value) in merged.into_iter().flat_map(merged_tables).flatten() {
            table.entry(key).or_insert(value);
        }
        Ok(Value::Object(table))
    }
}

/// The tables that a merge key refers to: one, or a list of them.
fn merged_tables(merged: Value) -> Vec<Map<String, Value>> {
    match merged {
        Value::Object(table) => vec![table],
        Value::Array(list) => list.into_iter().flat_map(merged_tables).collect(),
        _ => Vec::new(),
    }
}

/// A quoted scalar is a string. An unquoted one may also be a number, a boolean or null.
fn scalar(text: &str, style: ScalarStyle, tag: Option<&Tag>, yaml_1_1: bool) -> Value {
    if style != ScalarStyle::Plain || tag.is_some_and(|tag| tag.suffix == "str") {
        return text.into();
    }
    let integer = || {
        // Digits may be grouped: 1_000_000.
        let is_grouped =
            text.contains('_') && text.bytes().all(|b| b.is_ascii_digit() || b == b'_');
        if is_grouped { text.replace('_', "") } else { text.to_owned() }
            .parse::<i64>()
            .ok()
            .map(Value::from)
    };
    let number =
        || text.parse::<f64>().ok().filter(|_| text.contains(|c: char| c.is_ascii_digit()));
    match text {
        "" | "~" | "null" | "Null" | "NULL" => Value::Null,
        "true" | "True" | "TRUE" => Value::Bool(true),
        "false" | "False" | "FALSE" => Value::Bool(false),
        _ if yaml_1_1 && YES.contains(&text) => Value::Bool(true),
        _ if yaml_1_1 && NO.contains(&text) => Value::Bool(false),
        _ => integer().or_else(|| number().map(Value::from)).unwrap_or_else(|| text.into()),
    }
}

fn describe_error(error: &ScanError) -> String {
    let at = error.marker();
    format!("line {}, column {}: {}", at.line(), at.col() + 1, error.info())
}

#[cfg(test)]
mod tests {
    use std::iter;

    use serde_json::json;

    use super::*;

    #[test]
    fn yaml_parses_to_the_equivalent_json_tree() {
        let text = "a: 1\nb: '1'\nc: [yes, true, ~, 1.5, 1.2.3, .nan]\nd:\n  - e: |\n      two\n      lines\n  - {}\nf: !!str 7\n";
        let expected = json!({
            "a": 1,
            "b": "1",
            "c": ["yes", true, null, 1.5, "1.2.3", ".nan"],
            "d": [{"e": "two\nlines\n"}, {}],
            "f": "7",
        });
        assert_eq!(parse(text, false), Ok(vec![expected]));
        assert_eq!(parse("# nothing\n", false), Ok(Vec::new()));
        assert_eq!(
            parse("---\na: 1\n---\n---\nb: 1_000", false),
            Ok(vec![json!({"a": 1}), json!({"b": 1000})])
        );
    }

    #[test]
    fn yes_is_true_for_version_5_and_a_string_for_version_6() {
        let read = |version| parse("[yes, No, 'on', off]", version == 5);
        assert_eq!(read(5), Ok(vec![json!([true, false, "on", false])]));
        assert_eq!(read(6), Ok(vec![json!(["yes", "No", "on", "off"])]));
    }

    #[test]
    fn anchors_and_merge_keys_are_resolved() {
        let text = "base: &base {x: 1, y: 2}\none: {<<: *base, y: 3}\nboth: {<<: [*base, {z: 4}]}";
        let read = &parse(text, false).expect("valid")[0];
        assert_eq!(read["one"], json!({"x": 1, "y": 3}));
        assert_eq!(read["both"], json!({"x": 1, "y": 2, "z": 4}));
    }

    #[test]
    fn errors_are_reported_with_their_location() {
        for (text, expected) in [
            ("a: 1\nb: [1\nc: 2", "line 3"),
            ("? [a]\n: 1", "a key isn't a string"),
            ("a: 1\nb: “secret”", "line 2: typographic quotes"),
            ("a:\n  b:\u{a0}secret", "line 2: a no-break space"),
        ] {
            let error = parse(text, false).expect_err(text);
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn a_small_file_cannot_become_a_large_tree() {
        let many = |name: char, of: char| {
            format!(
                "{name}: &{name} [{}]\n",
                iter::repeat_n(format!("*{of}"), 10).collect::<Vec<_>>().join(",")
            )
        };
        let mut text = "a: &a [1]\n".to_owned();
        for (name, of) in ('b'..='j').zip('a'..) {
            text.push_str(&many(name, of));
        }
        assert!(parse(&text, false).expect_err("ten to the ninth").contains("values"));
        let long = format!("a: &a {}\nb: [{}]", "x".repeat(100_000), "*a,".repeat(1_000));
        assert!(parse(&long, false).expect_err("a hundred megabytes").contains("bytes of text"));
        let deep = "[".repeat(100) + &"]".repeat(100);
        assert!(parse(&deep, false).expect_err("too deep").contains("levels"));
    }
}
