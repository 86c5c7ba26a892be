//! Unites two serialized arrays as PHP's `array_replace_recursive` does: the entries of the second replace those of
//! the first, and where both have an array, its entries do so. References and repeated objects stay what they are.
use std::collections::HashMap;

use super::graph::{Graph, GraphValue, Unreadable, ValuePlace};
use crate::php::PhpWriter;

/// `onto` with the entries of `new`. A value that isn't an array is replaced as a whole.
pub(in crate::gatewayworker) fn merge(onto: &[u8], new: &[u8]) -> Result<Vec<u8>, Unreadable> {
    let graphs = [Graph::read(onto)?, Graph::read(new)?];
    let mut merging = Merging {
        graphs: &graphs,
        writer: PhpWriter::default(),
        written: HashMap::new(),
        count: 0,
    };
    merging.both(ValuePlace::Here(1), ValuePlace::Here(1));
    Ok(merging.writer.done())
}

/// A value: which graph has it, and where.
type Of = (usize, ValuePlace);

struct Merging<'a> {
    graphs: &'a [Graph<'a>; 2],
    writer: PhpWriter,
    /// The numbers of the values that are written, by graph and number there.
    written: HashMap<(usize, usize), usize>,
    /// How many values are written.
    count: usize,
}

impl Merging<'_> {
    /// Writes what two values become.
    fn both(&mut self, onto: ValuePlace, new: ValuePlace) {
        let [graph, newer] = self.graphs;
        let (Some((old, before)), Some((number, after))) = (graph.array(onto), newer.array(new))
        else {
            return self.one((1, new));
        };
        // An array to which several references lead is united once.
        if self.written.contains_key(&(0, old)) || self.written.contains_key(&(1, number)) {
            return self.one((1, new));
        }
        self.count += 1;
        self.written.insert((0, old), self.count);
        self.written.insert((1, number), self.count);
        let replaced: HashMap<&[u8], ValuePlace> = after.iter().copied().collect();
        let known: HashMap<&[u8], ValuePlace> = before.iter().copied().collect();
        let added = after.iter().filter(|(key, _)| !known.contains_key(key));
        let entries: Vec<_> = before.iter().chain(added).collect();
        self.writer.raw(format!("a:{}:{{", entries.len()).as_bytes());
        for (key, place) in entries {
            self.writer.raw(key);
            match (known.get(key), replaced.get(key)) {
                (Some(old), Some(new)) => self.both(*old, *new),
                (None, _) => self.one((1, *place)),
                (_, None) => self.one((0, *place)),
            }
        }
        self.writer.raw(b"}");
    }

    /// Writes a value of one graph.
    fn one(&mut self, (graph, place): Of) {
        let (number, link) = match place {
            ValuePlace::Here(number) => match self.graphs[graph].value(number) {
                GraphValue::Same(other) => (*other, 'r'),
                GraphValue::Many { class: Some(_), .. } => (number, 'r'),
                _ => (number, 'R'),
            },
            ValuePlace::Elsewhere(number) => (number, 'R'),
        };
        if let Some(written) = self.written.get(&(graph, number)) {
            self.count += usize::from(link == 'r');
            self.writer.raw(format!("{link}:{written};").as_bytes());
            return;
        }
        self.count += 1;
        self.written.insert((graph, number), self.count);
        match self.graphs[graph].value(number) {
            GraphValue::Plain(text) => self.writer.raw(text),
            // A value that is the same as one that is itself the same as another; PHP writes none.
            GraphValue::Same(_) => self.writer.null(),
            GraphValue::Many { class, entries } => {
                self.writer.raw(class.unwrap_or(b"a"));
                self.writer.raw(format!(":{}:{{", entries.len()).as_bytes());
                for (key, place) in entries {
                    self.writer.raw(key);
                    self.one((graph, *place));
                }
                self.writer.raw(b"}");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn merged(onto: &str, new: &str) -> String {
        let merged = merge(onto.as_bytes(), new.as_bytes()).expect("two values");
        String::from_utf8(merged).expect("text")
    }

    #[test]
    fn entries_are_replaced_in_place_and_added_behind() {
        let onto = r#"a:3:{s:1:"a";i:1;s:1:"b";a:2:{i:0;s:1:"x";i:1;s:1:"y";}s:1:"c";N;}"#;
        let new = r#"a:3:{s:1:"d";b:1;s:1:"b";a:1:{i:1;s:1:"z";}s:1:"a";a:0:{}}"#;
        let both =
            r#"a:4:{s:1:"a";a:0:{}s:1:"b";a:2:{i:0;s:1:"x";i:1;s:1:"z";}s:1:"c";N;s:1:"d";b:1;}"#;
        assert_eq!(merged(onto, new), both);
        assert_eq!(merged("a:0:{}", new), new);
        assert_eq!(merged(onto, "a:0:{}"), onto);
    }

    #[test]
    fn links_follow_their_values() {
        // $o = new stdClass; ['a' => 1, 'o' => $o, 'p' => $o], merged with ['a' => [1, 2], 'q' => 7]
        let onto = r#"a:3:{s:1:"a";i:1;s:1:"o";O:8:"stdClass":0:{}s:1:"p";r:3;}"#;
        let new = r#"a:2:{s:1:"a";a:2:{i:0;i:1;i:1;i:2;}s:1:"q";i:7;}"#;
        let both = r#"a:4:{s:1:"a";a:2:{i:0;i:1;i:1;i:2;}s:1:"o";O:8:"stdClass":0:{}s:1:"p";r:5;s:1:"q";i:7;}"#;
        assert_eq!(merged(onto, new), both);
        // The first of two equal objects is replaced: the second must be written in full.
        let new = r#"a:1:{s:1:"o";i:0;}"#;
        let both = r#"a:3:{s:1:"a";i:1;s:1:"o";i:0;s:1:"p";O:8:"stdClass":0:{}}"#;
        assert_eq!(merged(onto, new), both);
    }
}
