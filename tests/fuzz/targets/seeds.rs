//! Seeds for the fuzz targets: string literals from the source code, and golden files.
use std::fs;
use std::path::Path;

/// Returns the string literals under `src`, including those in tests, that pass the filter.
pub(crate) fn string_literals(accept: impl Fn(&str) -> bool) -> Vec<Vec<u8>> {
    let mut found = Vec::new();
    for_each_source(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"), &mut |source| {
        found.extend(extract_literals(source).into_iter().filter(|text| accept(text)));
    });
    found.sort();
    found.dedup();
    found.into_iter().map(String::into_bytes).collect()
}

fn for_each_source(directory: &Path, visit: &mut impl FnMut(&str)) {
    for entry in fs::read_dir(directory).expect("the crate's sources").flatten() {
        let path = entry.path();
        if path.is_dir() {
            for_each_source(&path, visit);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            visit(&fs::read_to_string(&path).expect("a source file"));
        }
    }
}

/// Extracts the string literals of a Rust source file. A quote in a comment may add other strings, which are seeds too.
fn extract_literals(source: &str) -> Vec<String> {
    let (mut found, mut rest) = (Vec::new(), source);
    while let Some(at) = rest.find('"') {
        let before = &rest[..at];
        let hashes = before.len() - before.trim_end_matches('#').len();
        let raw = before[..at - hashes].ends_with('r');
        rest = &rest[at + 1..];
        let text = if raw { parse_raw_string(rest, hashes) } else { parse_escaped_string(rest) };
        let Some((text, length)) = text else { break };
        found.push(text);
        rest = &rest[length..];
    }
    found
}

fn parse_raw_string(rest: &str, hashes: usize) -> Option<(String, usize)> {
    let end = format!("\"{}", "#".repeat(hashes));
    let length = rest.find(&end)?;
    Some((rest[..length].to_owned(), length + end.len()))
}

fn parse_escaped_string(rest: &str) -> Option<(String, usize)> {
    let (mut text, mut chars) = (String::new(), rest.char_indices().peekable());
    while let Some((at, char)) = chars.next() {
        match char {
            '"' => return Some((text, at + 1)),
            '\\' => match chars.next()?.1 {
                'n' => text.push('\n'),
                't' => text.push('\t'),
                'r' => text.push('\r'),
                // Line continuation: skip the next line's leading whitespace.
                '\n' => while chars.next_if(|(_, next)| next.is_whitespace()).is_some() {},
                other => text.push(other),
            },
            char => text.push(char),
        }
    }
    None
}

/// Decodes each line of a golden file that starts with one of `kinds`, or every line if `kinds` is empty.
pub(crate) fn golden(lines: &str, kinds: &[&str]) -> Vec<Vec<u8>> {
    let lines = lines.lines().filter(|line| !line.starts_with('#'));
    let of_kind = lines
        .filter_map(|line| line.split_once(' '))
        .filter(|(kind, _)| kinds.is_empty() || kinds.contains(kind));
    of_kind.map(|(_, hex)| unhex(hex)).collect()
}

fn unhex(text: &str) -> Vec<u8> {
    let byte = |at| u8::from_str_radix(&text[at..at + 2], 16).expect("hexadecimal digits");
    (0..text.len()).step_by(2).map(byte).collect()
}
