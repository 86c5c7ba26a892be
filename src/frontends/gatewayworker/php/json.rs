//! Converts a serialized PHP value to JSON. PHP code may send an array as a message, which clients get as JSON.
use std::borrow::Cow;

use super::graph::{DEPTH_MAX, Entries, Graph, GraphValue, ValueRef};
use crate::frame::FRAME_BYTES_MAX;

/// Maximum size of the JSON, the same as for any message. Repeated objects could otherwise expand a small input beyond
/// it.
const BYTES_MAX: usize = FRAME_BYTES_MAX;

/// Converts a value to JSON. Returns `None` if it is malformed or cyclic, or contains a reference or a string that
/// isn't UTF-8. Objects are encoded with their class name and public properties, as in GatewayWorker.
pub(crate) fn to_json(serialized: &[u8]) -> Option<Vec<u8>> {
    convert(serialized, |text| std::str::from_utf8(text).ok().map(Cow::Borrowed))
}

/// Like the strict conversion, but replaces invalid UTF-8 with �.
pub(crate) fn to_json_lossy(serialized: &[u8]) -> Option<Vec<u8>> {
    convert(serialized, |text| Some(String::from_utf8_lossy(text)))
}

/// Decodes the bytes of a PHP string.
type DecodeString = fn(&[u8]) -> Option<Cow<'_, str>>;

fn convert(serialized: &[u8], decode_string: DecodeString) -> Option<Vec<u8>> {
    let graph = Graph::parse(serialized).ok()?;
    let json = Vec::with_capacity(serialized.len());
    let mut writer = JsonWriter { graph: &graph, json, depth: 0, decode_string };
    writer.value(1)?;
    Some(writer.json)
}

struct JsonWriter<'a> {
    graph: &'a Graph<'a>,
    json: Vec<u8>,
    depth: usize,
    decode_string: DecodeString,
}

impl<'a> JsonWriter<'a> {
    fn value(&mut self, number: usize) -> Option<()> {
        if self.depth > DEPTH_MAX || self.json.len() > BYTES_MAX {
            return None;
        }
        self.depth += 1;
        match self.graph.value(number) {
            GraphValue::Scalar(text) => self.scalar(text),
            GraphValue::Compound { class: None, entries } => self.array(entries),
            GraphValue::Compound { class: Some(class), entries } => self.object(class, entries),
            GraphValue::ObjectRef(number) => self.value(*number),
        }?;
        self.depth -= 1;
        Some(())
    }

    fn array(&mut self, entries: &Entries<'a>) -> Option<()> {
        let is_list = entries
            .iter()
            .enumerate()
            .all(|(index, (key, _))| *key == format!("i:{index};").as_bytes());
        self.json.push(if is_list { b'[' } else { b'{' });
        for (index, (key, value_ref)) in entries.iter().enumerate() {
            if index > 0 {
                self.json.push(b',');
            }
            if !is_list {
                self.key(&self.key_name(key)?)?;
            }
            self.entry_value(*value_ref)?;
        }
        self.json.push(if is_list { b']' } else { b'}' });
        Some(())
    }

    fn object(&mut self, class: &[u8], entries: &Entries<'a>) -> Option<()> {
        self.json.push(b'{');
        self.key("__PHP_Incomplete_Class_Name")?;
        self.string(class_name(class)?)?;
        for (key, value_ref) in entries {
            let key = self.key_name(key)?;
            // PHP prefixes the names of non-public properties with NUL.
            if !key.starts_with('\0') {
                self.json.push(b',');
                self.key(&key)?;
                self.entry_value(*value_ref)?;
            }
        }
        self.json.push(b'}');
        Some(())
    }

    fn entry_value(&mut self, value_ref: ValueRef) -> Option<()> {
        match value_ref {
            ValueRef::Inline(number) => self.value(number),
            ValueRef::Reference(_) => None,
        }
    }

    fn key(&mut self, key: &str) -> Option<()> {
        self.string(key)?;
        self.json.push(b':');
        Some(())
    }

    fn string(&mut self, text: &str) -> Option<()> {
        serde_json::to_writer(&mut self.json, text).ok()
    }

    fn scalar(&mut self, scalar: &[u8]) -> Option<()> {
        match scalar {
            b"N;" => self.json.extend_from_slice(b"null"),
            b"b:0;" => self.json.extend_from_slice(b"false"),
            b"b:1;" => self.json.extend_from_slice(b"true"),
            [b's', ..] => self.string(&(self.decode_string)(string_of(scalar)?)?)?,
            [b'd', ..] => {
                let number = serde_json::Number::from_f64(number_of(scalar)?.parse().ok()?)?;
                serde_json::to_writer(&mut self.json, &number).ok()?;
            }
            [b'i', ..] => {
                let number = number_of(scalar)?.parse::<i64>().ok()?;
                self.json.extend(number.to_string().bytes());
            }
            _ => return None,
        }
        Some(())
    }

    /// An entry's key as a string.
    fn key_name<'b>(&self, key: &'b [u8]) -> Option<Cow<'b, str>> {
        match string_of(key) {
            Some(text) => (self.decode_string)(text),
            None => number_of(key).map(Cow::Borrowed),
        }
    }
}

/// The string in `s:LENGTH:"STRING";`
fn string_of(scalar: &[u8]) -> Option<&[u8]> {
    let open = scalar.strip_prefix(b"s:")?.iter().position(|byte| *byte == b'"')?;
    scalar.get(open + 3..)?.strip_suffix(b"\";")
}

/// The name in `O:LENGTH:"NAME"`
fn class_name(class: &[u8]) -> Option<&str> {
    std::str::from_utf8(class).ok()?.split_once('"')?.1.strip_suffix('"')
}

/// The number in `i:NUMBER;` or `d:NUMBER;`
fn number_of(scalar: &[u8]) -> Option<&str> {
    std::str::from_utf8(scalar.get(2..)?).ok()?.strip_suffix(';')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn json_string(serialized: &str) -> Option<String> {
        to_json(serialized.as_bytes()).and_then(|json| String::from_utf8(json).ok())
    }

    #[test]
    fn arrays_become_lists_or_objects() {
        let list = r#"a:3:{i:0;s:4:"a";b";i:1;d:0.5;i:2;a:0:{}}"#;
        assert_eq!(json_string(list).as_deref(), Some(r#"["a\";b",0.5,[]]"#));
        let object = r#"a:3:{s:4:"type";s:4:"ping";i:5;b:1;s:1:"n";N;}"#;
        assert_eq!(json_string(object).as_deref(), Some(r#"{"type":"ping","5":true,"n":null}"#));
    }

    #[test]
    fn objects_are_encoded_as_in_php() {
        let object = "a:1:{s:1:\"a\";O:8:\"stdClass\":2:{s:1:\"b\";i:1;s:4:\"\0*\0c\";i:2;}}";
        let expected = r#"{"a":{"__PHP_Incomplete_Class_Name":"stdClass","b":1}}"#;
        assert_eq!(json_string(object).as_deref(), Some(expected));
    }

    #[test]
    fn a_repeated_object_is_encoded_twice() {
        let twice = r#"a:2:{i:0;O:1:"A":1:{s:1:"b";i:1;}i:1;r:2;}"#;
        let object = r#"{"__PHP_Incomplete_Class_Name":"A","b":1}"#;
        assert_eq!(json_string(twice), Some(format!("[{object},{object}]")));
        assert_eq!(json_string(r#"O:1:"A":1:{s:1:"b";r:1;}"#), None, "it is cyclic");
    }

    #[test]
    fn values_that_json_cannot_represent_are_rejected() {
        for text in ["a:1:{i:0;R:1;}", "d:INF;", "a:"] {
            assert_eq!(json_string(text), None, "{text}");
        }
        let invalid_utf8 = b"a:1:{s:1:\"\xff\";s:2:\"a\xe9\";}";
        assert_eq!(to_json(invalid_utf8), None);
        assert_eq!(
            to_json_lossy(invalid_utf8).as_deref(),
            Some("{\"\u{fffd}\":\"a\u{fffd}\"}".as_bytes())
        );
    }
}
