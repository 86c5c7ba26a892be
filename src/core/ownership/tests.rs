//! Checks the layering. `data` depends only on itself. A slot may use its data and the cluster state. Only the
//! procedures and `owner.rs` know more than one slot.
use std::fs;
use std::path::Path;

/// Each directory, with the other modules that its files may use.
const ALLOWED_DEPENDENCIES: [(&str, &[&str]); 4] = [
    ("data", &[]),
    ("cluster", &[]),
    ("slot", &["data", "cluster"]),
    ("procedures", &["data", "cluster", "slot", "owner"]),
];

/// The names that follow `ownership::` in the files under a directory, each with its file.
fn imports(directory: &Path) -> Vec<(String, String)> {
    let mut imported = Vec::new();
    for entry in fs::read_dir(directory).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            imported.extend(self::imports(&path));
            continue;
        }
        let source = fs::read_to_string(&path).expect("a source file");
        for rest in source.split("crate::").skip(1) {
            let name = rest.split(|c: char| !c.is_alphanumeric() && c != '_').next();
            imported.push((name.unwrap_or_default().to_owned(), path.display().to_string()));
        }
    }
    imported
}

#[test]
fn no_layer_depends_on_a_higher_one() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).to_owned();
    for (directory, allowed) in ALLOWED_DEPENDENCIES {
        let imported = imports(&root.join(directory));
        assert!(
            imported.iter().any(|(name, _)| name == directory),
            "{directory} doesn't use itself?"
        );
        for (name, file) in imported {
            let is_allowed = name == directory || allowed.contains(&name.as_str());
            assert!(is_allowed, "{file} uses {name}, which is in a higher layer");
        }
    }
}
