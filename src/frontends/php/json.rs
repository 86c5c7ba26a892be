//! Converts a serialized PHP value to JSON. PHP code may send an array as a message, which clients get as JSON.
use std::borrow::Cow;

use crate::graph::{DEPTH_MAX, Entries, Graph, GraphValue, ValueRef};
use crate::{PhpKey, PhpNumber, PhpScalar};

/// Converts a value to JSON. Returns `None` if it is malformed or cyclic, or contains a reference or a string that
/// isn't UTF-8. Objects are encoded with their class name and public properties, as in GatewayWorker.
///
/// Repeated objects can expand a small input, so the conversion also fails once the JSON exceeds `bytes_max`.
pub fn to_json(serialized: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
    convert(serialized, bytes_max, |text| std::str::from_utf8(text).ok().map(Cow::Borrowed))
}

/// Like the strict conversion, but replaces invalid UTF-8 with �.
pub fn to_json_lossy(serialized: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
    convert(serialized, bytes_max, |text| Some(String::from_utf8_lossy(text)))
}

/// Decodes the bytes of a PHP string.
type DecodeString = fn(&[u8]) -> Option<Cow<'_, str>>;

fn convert(serialized: &[u8], bytes_max: usize, decode_string: DecodeString) -> Option<Vec<u8>> {
    let mut graph = Graph::parse(serialized).ok()?;
    // PHP prefixes the names of non-public properties with NUL. Removing them once keeps repeated objects cheap.
    for value in &mut graph.values {
        if let GraphValue::Compound { class: Some(_), entries } = value {
            entries.retain(|(key, _)| !matches!(key, PhpKey::String([0, ..])));
        }
    }
    let json = Vec::with_capacity(serialized.len());
    let mut writer = JsonWriter { graph: &graph, json, bytes_max, depth: 0, decode_string };
    writer.value(1)?;
    Some(writer.json)
}

struct JsonWriter<'a> {
    graph: &'a Graph<'a>,
    json: Vec<u8>,
    bytes_max: usize,
    depth: usize,
    decode_string: DecodeString,
}

impl<'a> JsonWriter<'a> {
    fn value(&mut self, index: usize) -> Option<()> {
        if self.depth > DEPTH_MAX || self.json.len() > self.bytes_max {
            return None;
        }
        self.depth += 1;
        match self.graph.value(index) {
            GraphValue::Leaf(scalar, _) => self.scalar((*scalar)?),
            GraphValue::Compound { class: None, entries } => self.array(entries),
            GraphValue::Compound { class: Some(class), entries } => self.object(class, entries),
            GraphValue::ObjectRef(target) => self.value(*target),
        }?;
        self.depth -= 1;
        Some(())
    }

    fn array(&mut self, entries: &Entries<'a>) -> Option<()> {
        let is_list =
            entries.iter().zip(0..).all(|((key, _), index)| *key == PhpKey::Integer(index));
        self.json.push(if is_list { b'[' } else { b'{' });
        for (index, (key, value_ref)) in entries.iter().enumerate() {
            if index > 0 {
                self.json.push(b',');
            }
            if !is_list {
                self.key(*key)?;
            }
            self.entry_value(*value_ref)?;
        }
        self.json.push(if is_list { b']' } else { b'}' });
        Some(())
    }

    fn object(&mut self, class: &[u8], entries: &Entries<'a>) -> Option<()> {
        self.json.push(b'{');
        self.key(PhpKey::String(b"__PHP_Incomplete_Class_Name"))?;
        self.string(str::from_utf8(class).ok()?)?;
        for (key, value_ref) in entries {
            self.json.push(b',');
            self.key(*key)?;
            self.entry_value(*value_ref)?;
        }
        self.json.push(b'}');
        Some(())
    }

    fn entry_value(&mut self, value_ref: ValueRef) -> Option<()> {
        match value_ref {
            ValueRef::Inline(index) => self.value(index),
            ValueRef::Reference(_) => None,
        }
    }

    fn key(&mut self, key: PhpKey<'_>) -> Option<()> {
        match key {
            PhpKey::Integer(integer) => self.string(&integer.to_string()),
            PhpKey::String(string) => self.scalar(PhpScalar::String(string)),
        }?;
        self.json.push(b':');
        Some(())
    }

    fn string(&mut self, text: &str) -> Option<()> {
        serde_json::to_writer(&mut self.json, text).ok()
    }

    fn scalar(&mut self, scalar: PhpScalar<'_>) -> Option<()> {
        let json: serde_json::Value = match scalar {
            PhpScalar::String(string) => return self.string(&(self.decode_string)(string)?),
            PhpScalar::Null => serde_json::Value::Null,
            PhpScalar::Bool(flag) => flag.into(),
            PhpScalar::Number(PhpNumber::Integer(integer)) => integer.into(),
            PhpScalar::Number(PhpNumber::Float(float)) => {
                serde_json::Number::from_f64(float)?.into()
            }
            PhpScalar::EnumCase => return None,
        };
        serde_json::to_writer(&mut self.json, &json).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES_MAX: usize = 1024;

    fn json_string(serialized: &str) -> Option<String> {
        to_json(serialized.as_bytes(), BYTES_MAX).and_then(|json| String::from_utf8(json).ok())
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
        assert_eq!(to_json(twice.as_bytes(), object.len()), None, "it exceeds the limit");
        assert_eq!(json_string(r#"O:1:"A":1:{s:1:"b";r:1;}"#), None, "it is cyclic");
    }

    #[test]
    fn values_that_json_cannot_represent_are_rejected() {
        for text in ["a:1:{i:0;R:1;}", "d:INF;", "a:"] {
            assert_eq!(json_string(text), None, "{text}");
        }
        let invalid_utf8 = b"a:1:{s:1:\"\xff\";s:2:\"a\xe9\";}";
        assert_eq!(to_json(invalid_utf8, BYTES_MAX), None);
        assert_eq!(
            to_json_lossy(invalid_utf8, BYTES_MAX).as_deref(),
            Some("{\"\u{fffd}\":\"a\u{fffd}\"}".as_bytes())
        );
    }
}
