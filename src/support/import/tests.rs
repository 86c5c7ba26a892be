//! Tests with the files of whole applications: a value is either the real one, or reported as missing. The tests that
//! need Orbweb's real settings are in `orbweb_config`.
mod deployment;
mod php;
mod thinkphp;

use std::fs;

use super::*;

/// A schema without rules, so that each note comes from an importer.
struct AnyValue;

impl Schema for AnyValue {
    fn has_setting(&self, _: &str) -> bool {
        false
    }

    fn default_of(&self, _: &str) -> Option<i64> {
        None
    }

    fn violated_rule(&self, _: &str, _: &toml::Value) -> Option<String> {
        None
    }
}

/// Writes the files and imports the first one. With a byte-order mark and CRLF, the result must be the same.
fn import_files(files: &[(&str, &str)]) -> Draft {
    let dir = tempfile::tempdir().expect("a temporary directory");
    fs::write(dir.path().join("composer.json"), "{}").expect("a writable directory");

    let [unix, windows] = [("", "\n"), ("\u{feff}", "\r\n")].map(|(mark, newline)| {
        for (name, text) in files {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().expect("a parent")).expect("a writable directory");
            fs::write(path, mark.to_owned() + &text.replace('\n', newline))
                .expect("a writable file");
        }
        import(&dir.path().join(files[0].0), "", &BTreeMap::new(), &AnyValue).expect(files[0].1)
    });
    assert_eq!((&unix.assignments, &unix.notes), (&windows.assignments, &windows.notes));
    unix
}

impl Draft {
    fn text(&self, key: &str) -> Option<&str> {
        self.assignments.get(key)?.value.as_str()
    }

    /// The names that the report lists as missing.
    fn missing(&self) -> String {
        let notes = self.notes.iter().filter(|note| note.breaking);
        notes.map(|note| note.names.join(", ")).collect::<Vec<_>>().join(", ")
    }
}
