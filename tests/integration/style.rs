//! Scans all Rust sources for three habits that no lint finds: tuples as parameters, `for_each` in place of `if let` or
//! `for`, and doc comments that only repeat a name. The scans rely on the layout that `rustfmt` produces.
use std::collections::BTreeSet;
use std::fs::read_to_string;
use std::path::Path;

use crate::manual::files;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");
const ARTICLES: [&str; 5] = ["the", "a", "an", "its", "this"];

/// The path and the text of each source file, except this one, which has examples of each habit.
fn sources() -> Vec<(String, String)> {
    let root = Path::new(ROOT);
    let paths = ["src", "simulations", "tests"].map(|it| files(&root.join(it), "rs")).concat();
    let read = |path: &Path| {
        let name = path.strip_prefix(root).expect("a file of the repository").display();
        (name.to_string(), read_to_string(path).expect("a source file"))
    };
    paths.iter().filter(|path| !path.ends_with(file!())).map(|path| read(path)).collect()
}

/// Fails with `advice` if `scan` returns a line number for any source file.
fn assert_none(advice: &str, scan: impl Fn(&str) -> Vec<usize>) {
    let mut found = Vec::new();
    for (path, text) in sources() {
        found.extend(scan(&text).into_iter().map(|line| format!("{path}:{line}")));
    }
    assert!(found.is_empty(), "{advice}:\n{}", found.join("\n"));
}

fn line_number(text: &str, offset: usize) -> usize {
    text[..offset].matches('\n').count() + 1
}

/// Splits off the identifier at the start of a text.
fn identifier(text: &str) -> (&str, &str) {
    text.split_at(text.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(text.len()))
}

/// Splits the list in the brackets at the start of a text at its commas. Also returns the text after the list.
fn list(text: &str) -> (Vec<&str>, &str) {
    let (mut items, mut start, mut depth) = (Vec::new(), 1, 0);
    for (at, c) in text.char_indices() {
        match c {
            '(' | '[' | '{' | '<' => depth += 1,
            '>' if text[..at].ends_with('-') => {}
            ')' | ']' | '}' | '>' => depth -= 1,
            _ => {}
        }
        if depth == 0 || (depth == 1 && c == ',') {
            items.extend(text.get(start..at).map(str::trim).filter(|it| !it.is_empty()));
            start = at + c.len_utf8();
        }
        if depth == 0 {
            break;
        }
    }
    (items, &text[start.min(text.len())..])
}

fn is_tuple(type_: &str) -> bool {
    type_.starts_with('(') && list(type_).0.len() > 1
}

/// The items that a keyword introduces: the offset and name of each, and the text after its generic parameters.
fn items<'a>(text: &'a str, keyword: &'a str) -> impl Iterator<Item = (usize, &'a str, &'a str)> {
    text.match_indices(keyword).map(move |(at, _)| {
        let (name, rest) = identifier(&text[at + keyword.len()..]);
        (at, name, if rest.starts_with('<') { list(rest).1 } else { rest })
    })
}

fn tuple_aliases(text: &str) -> impl Iterator<Item = &str> {
    let is_alias = |rest: &str| rest.strip_prefix(" =").is_some_and(|it| is_tuple(it.trim_start()));
    items(text, "type ").filter(move |(_, _, rest)| is_alias(rest)).map(|(_, name, _)| name)
}

/// Whether the function at this offset implements a trait. The trait then dictates its parameters.
fn implements_trait(text: &str, offset: usize) -> bool {
    let indent = |line: &str| line.len() - line.trim_start().len();
    let mut lines = text[..offset].rsplit('\n');
    let own = lines.next().map_or(0, indent);
    let is_item = |line: &&str| !["", "{", "where"].contains(&line.trim());
    let parent = lines.filter(is_item).find(|line| indent(line) < own);
    parent.is_some_and(|line| line.trim_start().starts_with("impl") && line.contains(" for "))
}

/// The lines of functions that take a tuple. `imported` names the tuple types of other files.
fn tuple_parameters(text: &str, imported: &BTreeSet<&str>) -> Vec<usize> {
    let own: Vec<&str> = tuple_aliases(text).collect();
    let takes_tuple = |parameter: &&str| {
        let Some((_, type_)) = parameter.rsplit_once(": ") else { return false };
        let type_ = type_.trim_start_matches('&').trim_start_matches("mut ");
        let name = identifier(type_).0;
        is_tuple(type_) || own.contains(&name) || imported.contains(name)
    };
    items(text, "fn ")
        .filter(|(_, _, rest)| rest.starts_with('(') && list(rest).0.iter().any(takes_tuple))
        .filter(|(at, ..)| !implements_trait(text, *at))
        .map(|(at, ..)| line_number(text, at))
        .collect()
}

/// The lines that call `for_each` directly on the iterator of an `Option` or a collection.
fn for_each_calls(text: &str) -> Vec<usize> {
    let follows_iter = |at: &usize| {
        let before = text[..*at].trim_end();
        [".iter()", ".iter_mut()", ".into_iter()"].iter().any(|call| before.ends_with(call))
    };
    let calls = text.match_indices(".for_each(").map(|(at, _)| at);
    calls.filter(follows_iter).map(|at| line_number(text, at)).collect()
}

/// Whether a comment is an article with one word, or has no more than the name of the item on this line.
fn repeats_name(comment: &str, item: &str) -> bool {
    let comment = comment.trim_end_matches('.').to_lowercase();
    let (articles, words): (Vec<&str>, Vec<&str>) =
        comment.split(' ').partition(|word| ARTICLES.contains(word));
    let is_keyword = |word: &&str| {
        let keywords = ["pub", "async", "const", "static", "fn", "struct", "enum", "trait", "type"];
        keywords.contains(&identifier(word).0)
    };
    let name = item.split(' ').find(|word| !is_keyword(word)).map_or("", |it| identifier(it).0);
    (words.len() == 1 && !articles.is_empty())
        || words.concat() == name.replace('_', "").to_lowercase()
}

/// The lines of one-line doc comments that say nothing but a name.
fn empty_doc_comments(text: &str) -> Vec<usize> {
    let lines: Vec<&str> = text.lines().map(str::trim).collect();
    let is_doc = |index: usize| lines.get(index).is_some_and(|line| line.starts_with("///"));
    let is_empty = |index: &usize| {
        let Some(comment) = lines[*index].strip_prefix("/// ") else { return false };
        let item = lines[index + 1..].iter().find(|line| !line.starts_with("#["));
        !is_doc(index.wrapping_sub(1))
            && !is_doc(index + 1)
            && item.is_some_and(|item| repeats_name(comment, item))
    };
    (0..lines.len()).filter(is_empty).map(|index| index + 1).collect()
}

#[test]
fn no_function_takes_a_tuple() {
    let sources = sources();
    let mut aliases: BTreeSet<&str> = sources.iter().flat_map(|it| tuple_aliases(&it.1)).collect();
    // Outside its own file, a name that several types have may mean any of them.
    for (_, text) in &sources {
        for (_, name, _) in items(text, "struct ").chain(items(text, "enum ")) {
            aliases.remove(name);
        }
    }
    assert_none("use a named struct or plain parameters", |text| tuple_parameters(text, &aliases));
}

#[test]
fn for_each_replaces_no_condition_or_loop() {
    assert_none("write `if let` or `for`", for_each_calls);
}

#[test]
fn no_doc_comment_only_repeats_a_name() {
    assert_none("say the unit, the range or the reason", empty_doc_comments);
}

#[test]
fn the_scans_find_each_habit_and_nothing_else() {
    let functions = "type Pair = (u8, u8);
fn pattern(&self, (a, b): (u8, u8)) {}
fn borrowed<F: Fn() -> u8>(f: F, pair: &(u8, u8)) {}
fn own_alias(pair: Pair) {}
fn imported_alias(id: &Id) {}
fn fine(unit: (), list: Vec<(u8, u8)>, f: &(dyn Fn(u8, u8) + Send)) -> (u8, u8) {}
impl From<(u8, u8)> for Point {
    fn from((x, y): (u8, u8)) -> Self {}
}";
    assert_eq!(tuple_parameters(functions, &["Id"].into()), [2, 3, 4, 5]);

    let calls =
        "a.into_iter().for_each(f);\nb.iter()\n    .for_each(f);\nc.drain().for_each(drop);";
    assert_eq!(for_each_calls(calls), [1, 3]);

    let fields = "/// The peer.
id: NodeId,
/// The trace id.
#[serde(default)]
pub(crate) trace_id: u128,
/// The timeout in seconds.
timeout: u64,
/// The slot.
/// It is below `slots`.
slot: Slot,";
    assert_eq!(empty_doc_comments(fields), [1, 3]);
}
