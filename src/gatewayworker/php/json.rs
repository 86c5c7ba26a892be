//! Turns a serialized value into JSON. PHP code may send an array as a message, and clients get it so.
use std::borrow::Cow;

use super::graph::{DEPTH_MAX, Entries, Graph, GraphValue, ValuePlace};
use crate::gatewayworker::frame::FRAME_BYTES_MAX;

/// Longest JSON: no message is longer. An object that is there again and again could make more of a short text.
const BYTES_MAX: usize = FRAME_BYTES_MAX;

/// The value as JSON; `None` if it can't be read, has a reference or a text that isn't UTF-8, or never ends. Of objects,
/// it has the public properties and the class, as in GatewayWorker.
pub(in crate::gatewayworker) fn json(serialized: &[u8]) -> Option<Vec<u8>> {
    written(serialized, |text| std::str::from_utf8(text).ok().map(Cow::Borrowed))
}

/// The same, with � in place of bytes that aren't UTF-8.
pub(in crate::gatewayworker) fn json_of_any_text(serialized: &[u8]) -> Option<Vec<u8>> {
    written(serialized, |text| Some(String::from_utf8_lossy(text)))
}

/// Reads a text.
type ToText = fn(&[u8]) -> Option<Cow<'_, str>>;

fn written(serialized: &[u8], to_text: ToText) -> Option<Vec<u8>> {
    let graph = Graph::read(serialized).ok()?;
    let json = Vec::with_capacity(serialized.len());
    let mut writer = JsonWriter { graph: &graph, json, depth: 0, to_text };
    writer.value(1)?;
    Some(writer.json)
}

struct JsonWriter<'a> {
    graph: &'a Graph<'a>,
    json: Vec<u8>,
    depth: usize,
    to_text: ToText,
}

impl<'a> JsonWriter<'a> {
    fn value(&mut self, number: usize) -> Option<()> {
        if self.depth > DEPTH_MAX || self.json.len() > BYTES_MAX {
            return None;
        }
        self.depth += 1;
        match self.graph.value(number) {
            GraphValue::Plain(text) => self.plain(text),
            GraphValue::Many { class: None, entries } => self.array(entries),
            GraphValue::Many { class: Some(class), entries } => self.object(class, entries),
            GraphValue::Same(number) => self.value(*number),
        }?;
        self.depth -= 1;
        Some(())
    }

    fn array(&mut self, entries: &Entries<'a>) -> Option<()> {
        let is_list =
            entries.iter().enumerate().all(|(at, (key, _))| *key == format!("i:{at};").as_bytes());
        self.json.push(if is_list { b'[' } else { b'{' });
        for (at, (key, place)) in entries.iter().enumerate() {
            if at > 0 {
                self.json.push(b',');
            }
            if !is_list {
                self.key(&self.name(key)?)?;
            }
            self.place(*place)?;
        }
        self.json.push(if is_list { b']' } else { b'}' });
        Some(())
    }

    fn object(&mut self, class: &[u8], entries: &Entries<'a>) -> Option<()> {
        self.json.push(b'{');
        self.key("__PHP_Incomplete_Class_Name")?;
        self.text(class_name(class)?)?;
        for (key, place) in entries {
            let key = self.name(key)?;
            // PHP marks the names of all that aren't public so.
            if !key.starts_with('\0') {
                self.json.push(b',');
                self.key(&key)?;
                self.place(*place)?;
            }
        }
        self.json.push(b'}');
        Some(())
    }

    fn place(&mut self, place: ValuePlace) -> Option<()> {
        match place {
            ValuePlace::Here(number) => self.value(number),
            ValuePlace::Elsewhere(_) => None,
        }
    }

    fn key(&mut self, key: &str) -> Option<()> {
        self.text(key)?;
        self.json.push(b':');
        Some(())
    }

    fn text(&mut self, text: &str) -> Option<()> {
        serde_json::to_writer(&mut self.json, text).ok()
    }

    fn plain(&mut self, plain: &[u8]) -> Option<()> {
        match plain {
            b"N;" => self.json.extend_from_slice(b"null"),
            b"b:0;" => self.json.extend_from_slice(b"false"),
            b"b:1;" => self.json.extend_from_slice(b"true"),
            [b's', ..] => self.text(&(self.to_text)(text(plain)?)?)?,
            [b'd', ..] => {
                let number = serde_json::Number::from_f64(number_of(plain)?.parse().ok()?)?;
                serde_json::to_writer(&mut self.json, &number).ok()?;
            }
            [b'i', ..] => {
                let number = number_of(plain)?.parse::<i64>().ok()?;
                self.json.extend(number.to_string().bytes());
            }
            _ => return None,
        }
        Some(())
    }

    /// The name of an entry.
    fn name<'b>(&self, key: &'b [u8]) -> Option<Cow<'b, str>> {
        match text(key) {
            Some(text) => (self.to_text)(text),
            None => number_of(key).map(Cow::Borrowed),
        }
    }
}

/// The text in `s:LENGTH:"TEXT";`
fn text(plain: &[u8]) -> Option<&[u8]> {
    let open = plain.strip_prefix(b"s:")?.iter().position(|byte| *byte == b'"')?;
    plain.get(open + 3..)?.strip_suffix(b"\";")
}

/// The name in `O:LENGTH:"NAME"`
fn class_name(class: &[u8]) -> Option<&str> {
    std::str::from_utf8(class).ok()?.split_once('"')?.1.strip_suffix('"')
}

/// The number in `i:NUMBER;` or `d:NUMBER;`
fn number_of(plain: &[u8]) -> Option<&str> {
    std::str::from_utf8(plain.get(2..)?).ok()?.strip_suffix(';')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(serialized: &str) -> Option<String> {
        json(serialized.as_bytes()).and_then(|json| String::from_utf8(json).ok())
    }

    #[test]
    fn arrays_become_lists_or_objects() {
        let list = r#"a:3:{i:0;s:4:"a";b";i:1;d:0.5;i:2;a:0:{}}"#;
        assert_eq!(shown(list).as_deref(), Some(r#"["a\";b",0.5,[]]"#));
        let object = r#"a:3:{s:4:"type";s:4:"ping";i:5;b:1;s:1:"n";N;}"#;
        assert_eq!(shown(object).as_deref(), Some(r#"{"type":"ping","5":true,"n":null}"#));
    }

    #[test]
    fn objects_become_what_php_makes_of_them() {
        let object = "a:1:{s:1:\"a\";O:8:\"stdClass\":2:{s:1:\"b\";i:1;s:4:\"\0*\0c\";i:2;}}";
        let expected = r#"{"a":{"__PHP_Incomplete_Class_Name":"stdClass","b":1}}"#;
        assert_eq!(shown(object).as_deref(), Some(expected));
    }

    #[test]
    fn an_object_that_is_there_twice_is_written_twice() {
        let twice = r#"a:2:{i:0;O:1:"A":1:{s:1:"b";i:1;}i:1;r:2;}"#;
        let object = r#"{"__PHP_Incomplete_Class_Name":"A","b":1}"#;
        assert_eq!(shown(twice), Some(format!("[{object},{object}]")));
        assert_eq!(shown(r#"O:1:"A":1:{s:1:"b";r:1;}"#), None, "it never ends");
    }

    #[test]
    fn what_json_cannot_say_is_refused() {
        for text in ["a:1:{i:0;R:1;}", "d:INF;", "a:"] {
            assert_eq!(shown(text), None, "{text}");
        }
        let foreign = b"a:1:{s:1:\"\xff\";s:2:\"a\xe9\";}";
        assert_eq!(json(foreign), None);
        assert_eq!(
            json_of_any_text(foreign).as_deref(),
            Some("{\"\u{fffd}\":\"a\u{fffd}\"}".as_bytes())
        );
    }
}
