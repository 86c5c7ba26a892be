//! Checks that no modules of this crate import each other in a cycle. A module includes its children, so only siblings
//! can form a cycle: a child may use its parent.
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// The names from the crate's root to a module or an item.
type ModulePath = Vec<String>;
/// For each module, the siblings that it or its children use.
type Graph = BTreeMap<ModulePath, BTreeSet<ModulePath>>;

/// The source of each module under a directory.
fn read_modules(directory: &Path, parent: &[String]) -> BTreeMap<ModulePath, String> {
    let mut modules = BTreeMap::new();
    for entry in fs::read_dir(directory).expect("a directory") {
        let path = entry.expect("an entry").path();
        let name = path.file_stem().expect("a name").to_string_lossy().into_owned();
        let module = [parent, &[name]].concat();
        if path.is_dir() {
            modules.extend(read_modules(&path, &module));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            modules.insert(module, fs::read_to_string(&path).expect("a source file"));
        }
    }
    modules
}

/// Parses a path such as `a::{b, c::d}` from the start of `text`. Returns each path that it names, and the rest.
fn parse_paths<'a>(prefix: &[String], text: &'a str) -> (Vec<ModulePath>, &'a str) {
    let text = text.trim_start();
    if let Some(mut rest) = text.strip_prefix('{') {
        let mut paths = Vec::new();
        loop {
            let (more, after) = parse_paths(prefix, rest);
            paths.extend(more);
            let end = after.find([',', '}']).expect("a closing brace");
            rest = &after[end + 1..];
            if after[end..].starts_with('}') {
                return (paths, rest);
            }
        }
    }
    let end = text.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(text.len());
    let (name, rest) = text.split_at(end);
    let path = match name {
        "super" => prefix[..prefix.len().saturating_sub(1)].to_vec(),
        _ => [prefix, &[name.to_owned()]].concat(),
    };
    match rest.strip_prefix("::") {
        Some(rest) => parse_paths(&path, rest),
        None => (vec![path], rest),
    }
}

/// The paths that a module names through `crate` or `super`, except in comments and in its inline tests.
fn imports(module: &[String], source: &str) -> Vec<ModulePath> {
    let lines = source.lines().take_while(|line| *line != "mod tests {");
    let code: String = lines.filter(|line| !line.trim_start().starts_with("//")).collect();
    let parent = &module[..module.len() - 1];
    let absolute = code.split("crate::").skip(1).flat_map(|rest| parse_paths(&[], rest).0);
    let starts = code.match_indices("super::").filter(|(at, _)| !code[..*at].ends_with("::"));
    let relative = starts.flat_map(|(at, start)| parse_paths(parent, &code[at + start.len()..]).0);
    absolute.chain(relative).collect()
}

fn graph(modules: &BTreeMap<ModulePath, String>) -> Graph {
    let mut graph = Graph::new();
    for (module, source) in modules {
        for path in imports(module, source) {
            let depth = module.iter().zip(&path).take_while(|(one, other)| one == other).count();
            if let (Some(from), Some(to)) = (module.get(..=depth), path.get(..=depth))
                && modules.contains_key(to)
            {
                graph.entry(from.to_vec()).or_default().insert(to.to_vec());
            }
        }
    }
    graph
}

/// The modules that use themselves through their siblings.
fn modules_in_cycles(graph: &Graph) -> Vec<String> {
    let reaches_itself = |start: &&ModulePath| {
        let (mut reached, mut stack) = (BTreeSet::new(), vec![*start]);
        while let Some(module) = stack.pop() {
            stack.extend(graph.get(module).into_iter().flatten().filter(|it| reached.insert(*it)));
        }
        reached.contains(start)
    };
    graph.keys().filter(reaches_itself).map(|module| module.join("::")).collect()
}

#[test]
fn no_modules_import_each_other_in_a_cycle() {
    let mut modules = read_modules(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"), &[]);
    // The sources in the test below aren't imports.
    modules.remove(&vec!["tests".to_owned()]);
    let graph = graph(&modules);
    assert!(graph[&vec!["simulate".to_owned()]].contains(&vec!["whole_nodes".to_owned()]));
    let cyclic = modules_in_cycles(&graph);
    assert!(cyclic.is_empty(), "these modules are in import cycles: {cyclic:?}");
}

#[test]
fn cycles_are_found_between_directories_and_within_them() {
    let sources = [
        ("a", "use crate::b::Item;"),
        ("b", ""),
        ("b::child", "fn f() { super::super::a::f() }"),
        ("c", "use one::Item; // Not a cycle: its children may use it."),
        ("c::one", "use super::{Parent, two::{self, Item}};"),
        ("c::two", "use crate::{a, c::one::Item as _};"),
        ("c::three", "use super::{Parent, one};"),
    ];
    let path = |name: &str| name.split("::").map(str::to_owned).collect();
    let modules = sources.map(|(name, source)| (path(name), source.to_owned())).into();
    assert_eq!(modules_in_cycles(&graph(&modules)), ["a", "b", "c::one", "c::two"]);
}
