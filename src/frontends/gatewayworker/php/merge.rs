//! Merges two serialized arrays like PHP's `array_replace_recursive`: the entries of the second replace those of the
//! first, and nested arrays are merged recursively. References and repeated objects are preserved.
use std::collections::HashMap;

use super::graph::{Graph, GraphValue, ParseError, ValueRef};
use orbweb_php::PhpWriter;

/// Merges the entries of `new` into `base`. A value that isn't an array is replaced as a whole.
pub(crate) fn merge(base: &[u8], new: &[u8]) -> Result<Vec<u8>, ParseError> {
    let graphs = [Graph::parse(base)?, Graph::parse(new)?];
    let mut merger =
        Merger { graphs: &graphs, writer: PhpWriter::default(), written: HashMap::new(), count: 0 };
    merger.merge(ValueRef::Inline(1), ValueRef::Inline(1));
    Ok(merger.writer.finish())
}

/// A value to copy: the index of its graph, and its location there.
type Source = (usize, ValueRef);

struct Merger<'a> {
    graphs: &'a [Graph<'a>; 2],
    writer: PhpWriter,
    /// Maps the graph and number of each written value to its number in the output.
    written: HashMap<(usize, usize), usize>,
    /// How many values have been written.
    count: usize,
}

impl Merger<'_> {
    /// Writes the merge of two values.
    fn merge(&mut self, base: ValueRef, new: ValueRef) {
        let [graph, newer] = self.graphs;
        let (Some((old, before)), Some((number, after))) = (graph.array(base), newer.array(new))
        else {
            return self.copy((1, new));
        };
        // An array with several references to it is merged only once.
        if self.written.contains_key(&(0, old)) || self.written.contains_key(&(1, number)) {
            return self.copy((1, new));
        }
        self.count += 1;
        self.written.insert((0, old), self.count);
        self.written.insert((1, number), self.count);
        let replaced: HashMap<&[u8], ValueRef> = after.iter().copied().collect();
        let existing: HashMap<&[u8], ValueRef> = before.iter().copied().collect();
        let added = after.iter().filter(|(key, _)| !existing.contains_key(key));
        let entries: Vec<_> = before.iter().chain(added).collect();
        self.writer.raw(format!("a:{}:{{", entries.len()).as_bytes());
        for (key, value_ref) in entries {
            self.writer.raw(key);
            match (existing.get(key), replaced.get(key)) {
                (Some(old), Some(new)) => self.merge(*old, *new),
                (None, _) => self.copy((1, *value_ref)),
                (_, None) => self.copy((0, *value_ref)),
            }
        }
        self.writer.raw(b"}");
    }

    /// Copies a value from one of the graphs.
    fn copy(&mut self, (graph, value_ref): Source) {
        let (number, reference_tag) = match value_ref {
            ValueRef::Inline(number) => match self.graphs[graph].value(number) {
                GraphValue::ObjectRef(other) => (*other, 'r'),
                GraphValue::Compound { class: Some(_), .. } => (number, 'r'),
                _ => (number, 'R'),
            },
            ValueRef::Reference(number) => (number, 'R'),
        };
        if let Some(written) = self.written.get(&(graph, number)) {
            self.count += usize::from(reference_tag == 'r');
            self.writer.raw(format!("{reference_tag}:{written};").as_bytes());
            return;
        }
        self.count += 1;
        self.written.insert((graph, number), self.count);
        match self.graphs[graph].value(number) {
            GraphValue::Scalar(text) => self.writer.raw(text),
            // An object reference to another object reference. PHP never writes one.
            GraphValue::ObjectRef(_) => self.writer.null(),
            GraphValue::Compound { class, entries } => {
                self.writer.raw(class.unwrap_or(b"a"));
                self.writer.raw(format!(":{}:{{", entries.len()).as_bytes());
                for (key, value_ref) in entries {
                    self.writer.raw(key);
                    self.copy((graph, *value_ref));
                }
                self.writer.raw(b"}");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn merged(base: &str, new: &str) -> String {
        let merged = merge(base.as_bytes(), new.as_bytes()).expect("two values");
        String::from_utf8(merged).expect("text")
    }

    #[test]
    fn entries_are_replaced_in_place_or_appended() {
        let base = r#"a:3:{s:1:"a";i:1;s:1:"b";a:2:{i:0;s:1:"x";i:1;s:1:"y";}s:1:"c";N;}"#;
        let new = r#"a:3:{s:1:"d";b:1;s:1:"b";a:1:{i:1;s:1:"z";}s:1:"a";a:0:{}}"#;
        let expected =
            r#"a:4:{s:1:"a";a:0:{}s:1:"b";a:2:{i:0;s:1:"x";i:1;s:1:"z";}s:1:"c";N;s:1:"d";b:1;}"#;
        assert_eq!(merged(base, new), expected);
        assert_eq!(merged("a:0:{}", new), new);
        assert_eq!(merged(base, "a:0:{}"), base);
    }

    #[test]
    fn references_are_renumbered() {
        // $o = new stdClass; ['a' => 1, 'o' => $o, 'p' => $o], merged with ['a' => [1, 2], 'q' => 7]
        let base = r#"a:3:{s:1:"a";i:1;s:1:"o";O:8:"stdClass":0:{}s:1:"p";r:3;}"#;
        let new = r#"a:2:{s:1:"a";a:2:{i:0;i:1;i:1;i:2;}s:1:"q";i:7;}"#;
        let expected = r#"a:4:{s:1:"a";a:2:{i:0;i:1;i:1;i:2;}s:1:"o";O:8:"stdClass":0:{}s:1:"p";r:5;s:1:"q";i:7;}"#;
        assert_eq!(merged(base, new), expected);
        // The first of two occurrences of an object is replaced, so the second must be written in full.
        let new = r#"a:1:{s:1:"o";i:0;}"#;
        let expected = r#"a:3:{s:1:"a";i:1;s:1:"o";i:0;s:1:"p";O:8:"stdClass":0:{}}"#;
        assert_eq!(merged(base, new), expected);
    }
}
