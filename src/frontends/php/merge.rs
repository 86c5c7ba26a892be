//! Merges two serialized arrays like PHP's `array_replace_recursive`: the entries of the second replace those of the
//! first, and nested arrays are merged recursively. References and repeated objects are preserved.
use std::collections::HashMap;

use crate::graph::{DEPTH_MAX, Graph, GraphValue, ParseError, ValueRef};
use crate::tokenizer::ReferenceKind;
use crate::{PhpKey, PhpWriter};

/// Merges the entries of `new` into `base`. A value that isn't an array is replaced as a whole. The depth limit
/// also applies to the result.
pub fn merge(base: &[u8], new: &[u8]) -> Result<Vec<u8>, ParseError> {
    merge_levels(base, new, usize::MAX)
}

/// Like PHP's `array_replace`: an entry of `new` replaces that of `base` as a whole.
pub fn replace(base: &[u8], new: &[u8]) -> Result<Vec<u8>, ParseError> {
    merge_levels(base, new, 1)
}

fn merge_levels(base: &[u8], new: &[u8], levels: usize) -> Result<Vec<u8>, ParseError> {
    let graphs = [Graph::parse(base)?, Graph::parse(new)?];
    let mut merger = Merger {
        graphs: &graphs,
        writer: PhpWriter::default(),
        written: HashMap::new(),
        count: 0,
        levels,
    };
    let merged = merger.merge(ValueRef::Inline(1), ValueRef::Inline(1), 0);
    let output = merger.writer.finish();
    merged.ok_or(ParseError { offset: output.len() }).map(|()| output)
}

struct Merger<'a> {
    graphs: &'a [Graph<'a>; 2],
    writer: PhpWriter,
    /// Maps the graph and index of each written value to its index in the output.
    written: HashMap<(usize, usize), usize>,
    /// How many values have been written.
    count: usize,
    /// Arrays at this depth are no longer merged.
    levels: usize,
}

impl Merger<'_> {
    /// Writes the merge of two values.
    fn merge(&mut self, base: ValueRef, new: ValueRef, depth: usize) -> Option<()> {
        let [graph, newer] = self.graphs;
        let (Some((old, before)), Some((index, after))) = (graph.array(base), newer.array(new))
        else {
            return self.copy(1, new, depth);
        };
        // An array with several references to it is merged only once.
        if depth >= self.levels
            || self.written.contains_key(&(0, old))
            || self.written.contains_key(&(1, index))
        {
            return self.copy(1, new, depth);
        }
        self.count += 1;
        self.written.insert((0, old), self.count);
        self.written.insert((1, index), self.count);
        let replaced: HashMap<PhpKey<'_>, ValueRef> = after.iter().copied().collect();
        let existing: HashMap<PhpKey<'_>, ValueRef> = before.iter().copied().collect();
        let added = after.iter().filter(|(key, _)| !existing.contains_key(key));
        let entries: Vec<_> = before.iter().chain(added).collect();
        self.begin(None, entries.len(), depth)?;
        for (key, value_ref) in entries {
            self.key(*key);
            match (existing.get(key), replaced.get(key)) {
                (Some(old), Some(new)) => self.merge(*old, *new, depth + 1),
                (None, _) => self.copy(1, *value_ref, depth + 1),
                (_, None) => self.copy(0, *value_ref, depth + 1),
            }?;
        }
        self.writer.end();
        Some(())
    }

    /// Copies a value from one of the `graphs`: 0 = base, 1 = new.
    fn copy(&mut self, graph: usize, value_ref: ValueRef, depth: usize) -> Option<()> {
        let (index, kind) = match value_ref {
            ValueRef::Inline(index) => match self.graphs[graph].value(index) {
                GraphValue::ObjectRef(target) => (*target, ReferenceKind::Object),
                GraphValue::Compound { class: Some(_), .. } => (index, ReferenceKind::Object),
                _ => (index, ReferenceKind::Variable),
            },
            ValueRef::Reference(index) => (index, ReferenceKind::Variable),
        };
        if let Some(written) = self.written.get(&(graph, index)) {
            self.count += usize::from(kind == ReferenceKind::Object);
            self.writer.back_reference(kind, *written);
            return Some(());
        }
        self.count += 1;
        self.written.insert((graph, index), self.count);
        match self.graphs[graph].value(index) {
            GraphValue::Leaf(_, raw) => self.writer.raw(raw),
            // An object reference to another object reference. PHP never writes one.
            GraphValue::ObjectRef(_) => self.writer.null(),
            GraphValue::Compound { class, entries } => {
                self.begin(*class, entries.len(), depth)?;
                for (key, value_ref) in entries {
                    self.key(*key);
                    self.copy(graph, *value_ref, depth + 1)?;
                }
                self.writer.end();
            }
        }
        Some(())
    }

    /// Starts an array or an object, unless it is too deep. A back-reference to a replaced value is written in full,
    /// so the result can be far deeper than the inputs.
    fn begin(&mut self, class: Option<&[u8]>, entries: usize, depth: usize) -> Option<()> {
        (depth < DEPTH_MAX).then(|| self.writer.begin(class, entries))
    }

    fn key(&mut self, key: PhpKey<'_>) {
        match key {
            PhpKey::Integer(integer) => self.writer.decimal(integer.to_string().as_bytes()),
            PhpKey::String(string) => self.writer.string(string),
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
    fn a_replaced_entry_keeps_nothing_of_the_old_one() {
        let replaced = replace(b"a:2:{i:0;a:1:{i:0;N;}i:1;b:1;}", b"a:1:{i:0;a:0:{}}");
        assert_eq!(replaced.expect("two values"), b"a:2:{i:0;a:0:{}i:1;b:1;}");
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

    #[test]
    fn a_chain_of_references_cannot_exceed_the_depth_limit() {
        // A list of objects that each refer to the previous one, and a second entry that refers to the last one.
        let without_list = |length: usize| {
            let object = |key: usize| format!(r#"i:{key};O:1:"A":1:{{i:0;r:{};}}"#, 2 * key + 1);
            let list: String = (1..length).map(object).collect();
            let first = r#"i:0;O:1:"A":1:{i:0;N;}"#;
            let base = format!("a:2:{{i:0;a:{length}:{{{first}{list}}}i:1;r:{};}}", 2 * length + 1);
            assert!(merge(base.as_bytes(), b"a:0:{}").is_ok());
            merge(base.as_bytes(), b"a:1:{i:0;N;}")
        };
        assert!(Graph::parse(&without_list(DEPTH_MAX - 1).expect("within the limit")).is_ok());
        assert!(without_list(DEPTH_MAX).is_err() && without_list(20_000).is_err());
    }
}
