//! Checks the dependency rule of `docs/contributing/architecture.md` against the Cargo manifests. Dev-dependencies
//! count, too.
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{read_dir, read_to_string};
use std::path::{Path, PathBuf};

use toml::{Table, Value};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// A layer may depend on itself and on later ones. `orbweb` is the root crate, and the others are directories of `src`.
const LAYERS: [&str; 5] = ["orbweb", "frontends", "cluster", "support", "core"];
/// Each may depend only on later ones.
const CORE_CRATES: [&str; 10] = [
    "wal",
    "delivery",
    "slots",
    "values",
    "users",
    "streams",
    "protocol",
    "replication",
    "members",
    "primitives",
];
/// They hold one kind of data each, and `slots` combines them.
const DATA_CRATES: [&str; 3] = ["streams", "users", "values"];
const HIDDEN_FROM_FRONTENDS: [&str; 6] =
    ["engine", "membership", "storage", "wal", "slots", "replication"];
const FRONTENDS_WITH_TRANSPORT: [&str; 2] = ["gateway", "gatewayworker"];

struct Crate {
    layer: &'static str,
    /// Only those in this workspace.
    dependencies: BTreeSet<String>,
}

/// The crates by their names without `orbweb-`.
type Crates = BTreeMap<String, Crate>;

fn short_name(package: &str) -> &str {
    package.strip_prefix("orbweb-").unwrap_or(package)
}

/// The packages in all dependency tables of a manifest, including those for one target.
fn dependencies(manifest: &Table) -> Vec<&str> {
    let tables = ["dependencies", "dev-dependencies", "build-dependencies"];
    let entries = tables.into_iter().filter_map(|name| manifest.get(name)?.as_table()).flatten();
    let mut packages: Vec<&str> = entries
        .map(|(key, entry)| entry.get("package").and_then(Value::as_str).unwrap_or(key))
        .collect();
    if let Some(targets) = manifest.get("target").and_then(Value::as_table) {
        packages.extend(targets.values().filter_map(Value::as_table).flat_map(dependencies));
    }
    packages
}

fn read_crate(layer: &'static str, directory: &Path) -> (String, Crate) {
    let text = read_to_string(directory.join("Cargo.toml")).expect("a manifest");
    let manifest: Table = text.parse().expect("TOML");
    let name = short_name(manifest["package"]["name"].as_str().expect("a name"));
    let own = dependencies(&manifest).into_iter().filter(|it| it.starts_with("orbweb"));
    (name.to_owned(), Crate { layer, dependencies: own.map(|it| short_name(it).into()).collect() })
}

fn read_crates() -> Crates {
    let mut crates = Crates::from([read_crate(LAYERS[0], Path::new(ROOT))]);
    for layer in &LAYERS[1..] {
        for entry in read_dir(Path::new(ROOT).join("src").join(layer)).expect("a layer") {
            let directory = entry.expect("an entry").path();
            if directory.is_dir() {
                crates.extend([read_crate(layer, &directory)]);
            }
        }
    }
    crates
}

/// Whether `from` depends on `to`, directly or through other crates.
fn reaches(crates: &Crates, from: &str, to: &str) -> bool {
    let (mut seen, mut unvisited) = (BTreeSet::new(), vec![from]);
    while let Some(name) = unvisited.pop() {
        let dependencies = crates.get(name).into_iter().flat_map(|it| &it.dependencies);
        unvisited.extend(dependencies.map(String::as_str).filter(|it| seen.insert(*it)));
    }
    seen.contains(to)
}

/// The part of the rule that forbids `from` to depend on `to`, if any.
fn broken_rule(crates: &Crates, from: &str, to: &str) -> Option<&'static str> {
    let position = |order: &[&str], name: &str| order.iter().position(|it| *it == name);
    let (layer, to_layer) = (crates[from].layer, crates.get(to).map_or("", |it| it.layer));
    if position(&LAYERS, to_layer) < position(&LAYERS, layer) {
        return Some("a layer depends only on the layers to its right");
    }
    match layer {
        "core" if position(&CORE_CRATES, to) <= position(&CORE_CRATES, from) => {
            Some("within core, a crate depends only on those above it in the table")
        }
        "core"
            if DATA_CRATES.contains(&from)
                && (DATA_CRATES.contains(&to) || to == "replication") =>
        {
            Some("the crates of the data know neither each other nor replication")
        }
        "frontends" if HIDDEN_FROM_FRONTENDS.contains(&to) => {
            Some("frontends reach the state machines only through client")
        }
        "frontends" if to == "transport" && !FRONTENDS_WITH_TRANSPORT.contains(&from) => {
            Some("only gateway and gatewayworker use transport")
        }
        _ => reaches(crates, to, from).then_some("crates don't depend on each other in a circle"),
    }
}

/// The paths that a module and its children name, outside comments and tests. Each is relative to the crate.
fn imported_paths(root: &Path, module: &Path) -> BTreeSet<PathBuf> {
    let text = read_to_string(root.join(module).with_extension("rs")).expect("a module");
    let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let lines = code.lines().filter(|line| !line.trim_start().starts_with("//"));
    let is_separator = |it: char| !it.is_alphanumeric() && it != '_' && it != ':';
    let words = lines.flat_map(|line| line.split(is_separator));
    let mut paths: BTreeSet<PathBuf> = words.filter_map(|word| resolve(module, word)).collect();

    for child in child_modules(&root.join(module)) {
        paths.extend(imported_paths(root, &module.join(child)));
    }
    paths
}

/// Resolves a path that starts with `crate` or `super`, and is written in `module`.
fn resolve(module: &Path, path: &str) -> Option<PathBuf> {
    if !path.starts_with("crate::") && !path.starts_with("super::") {
        return None;
    }

    let mut resolved = module.to_owned();
    for segment in path.split("::") {
        match segment {
            "crate" => resolved.clear(),
            "super" => resolved = resolved.parent()?.to_owned(),
            name => resolved.push(name),
        }
    }
    Some(resolved)
}

/// The children of a module, each with the siblings that it imports.
fn sibling_imports(root: &Path, parent: &Path) -> Crates {
    let imports_of = |child: String| {
        let paths = imported_paths(root, &parent.join(&child));
        let siblings = paths.iter().filter_map(|it| it.strip_prefix(parent).ok()?.iter().next());
        let names = siblings.filter_map(|it| it.to_str()).filter(|name| *name != child);
        let dependencies = names.map(str::to_owned).collect();
        (child, Crate { layer: "core", dependencies })
    };
    child_modules(&root.join(parent)).into_iter().map(imports_of).collect()
}

/// The modules below `parent`, at any depth, that are on a circle with their siblings.
fn modules_on_circles(root: &Path, parent: &Path) -> Vec<PathBuf> {
    let children = sibling_imports(root, parent);
    let on_circle = children.keys().filter(|child| reaches(&children, child, child));
    let deeper = children.keys().flat_map(|child| modules_on_circles(root, &parent.join(child)));
    on_circle.map(|child| parent.join(child)).chain(deeper).collect()
}

fn child_modules(directory: &Path) -> BTreeSet<String> {
    let paths =
        read_dir(directory).into_iter().flatten().map(|entry| entry.expect("an entry").path());
    let files = paths.filter(|path| path.extension().is_some_and(|it| it == "rs"));
    let names = files.filter_map(|path| Some(path.file_stem()?.to_str()?.to_owned()));
    names.filter(|name| name != "lib" && !name.ends_with("tests")).collect()
}

#[test]
fn the_modules_of_the_core_import_each_other_in_no_circle() {
    for name in ["slots", "values", "users", "streams", "replication", "members", "primitives"] {
        let root = Path::new(ROOT).join("src/core").join(name);
        let modules = sibling_imports(&root, Path::new(""));
        assert!(
            modules.values().any(|it| !it.dependencies.is_empty()),
            "no import of {name} was found"
        );

        let circle = modules_on_circles(&root, Path::new(""));
        assert!(circle.is_empty(), "these modules of {name} import each other: {circle:?}");
    }
}

#[test]
fn a_circle_of_nested_modules_is_found() {
    let root = tempfile::tempdir().expect("a directory");
    std::fs::create_dir_all(root.path().join("slot/owner")).expect("a directory");
    for (file, text) in [
        ("slot.rs", ""),
        ("slot/lease.rs", "use super::owner::Owner;"),
        ("slot/owner.rs", ""),
        ("slot/owner/choice.rs", "use crate::slot::set::Set;"),
        ("slot/set.rs", "use super::owner::{Owner, Role};"),
    ] {
        std::fs::write(root.path().join(file), text).expect("a file");
    }

    let circle = modules_on_circles(root.path(), Path::new(""));
    assert_eq!(circle, [Path::new("slot/owner"), Path::new("slot/set")]);
}

#[test]
fn the_manifests_obey_the_dependency_rule() {
    let (crates, mut violations) = (read_crates(), Vec::new());
    for (from, Crate { dependencies, .. }) in &crates {
        for to in dependencies {
            let rule = broken_rule(&crates, from, to);
            violations.extend(rule.map(|rule| format!("{from} depends on {to}, but {rule}")));
        }
    }
    // One wrong dependency can put many others on a circle, so those come last.
    violations.sort_by_key(|violation| violation.contains("circle"));
    assert!(
        violations.is_empty(),
        "see docs/contributing/architecture.md:\n{}",
        violations.join("\n")
    );
}

#[test]
fn the_simulations_of_the_state_machines_depend_only_on_the_core() {
    for directory in
        ["simulations/replication", "simulations/state_machines", "simulations/simulator"]
    {
        let (name, Crate { dependencies, .. }) =
            read_crate("simulations", &Path::new(ROOT).join(directory));
        assert!(
            dependencies.iter().all(|it| CORE_CRATES.contains(&it.as_str())),
            "{name}: {dependencies:?}"
        );
    }
}

#[test]
fn each_part_of_the_rule_forbids_a_dependency() {
    let crates = read_crates();
    for (from, to, rule) in [
        ("runtime", "gateway", "to its right"),
        ("api", "orbweb", "to its right"),
        ("orbweb", "simulations", "to its right"),
        ("protocol", "slots", "within core"),
        ("replication", "protocol", "within core"),
        ("values", "streams", "neither each other"),
        ("users", "replication", "nor replication"),
        ("redis", "engine", "through client"),
        ("hooks", "slots", "through client"),
        ("api", "transport", "use transport"),
        ("centrifuge", "pusher", "in a circle"),
    ] {
        let broken = broken_rule(&crates, from, to).unwrap_or_default();
        assert!(broken.contains(rule), "{from} on {to}: {broken:?}");
    }
}
