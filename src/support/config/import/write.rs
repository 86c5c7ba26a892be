//! Writes the imported settings as a TOML file, in the order of `config show`. Each renamed setting gets a trailing
//! comment with its old name.
use orbweb_import::Draft;
use toml::Value;

use crate::settings::{CHANNEL_SETTINGS, settings};
use crate::show::TomlWriter;

/// The arrays of tables, each with the fields to write first. They go at the end of the file.
const LISTS: [(&str, [&str; 2]); 3] = [
    ("gatewayworker.listeners", ["listen", "protocol"]),
    ("pusher.apps", ["id", "key"]),
    ("hooks", ["name", "url"]),
];

/// The contents of the new file. `from` is the name of the old file.
pub(super) fn write(draft: &Draft, from: &str) -> String {
    let mut file = TomlWriter::default();
    file.line(format_args!(
        "# Generated from {} of {} by `orbweb config import`. It contains secrets, so don't let other users read it.\n\
         # If a setting was renamed, a trailing comment says where its value came from.\n",
        from.replace(char::is_control, " "),
        draft.server
    ));
    let is_list = |key: &str| LISTS.iter().any(|(list, _)| *list == key);
    for setting in settings().filter(|setting| !is_list(setting.key)) {
        let Some(assignment) = draft.assignments.get(setting.key) else { continue };
        let name = file.enter_table_of(setting.key);
        file.value(name, &assignment.value, assignment.old_name.as_ref());
        if setting.key == "secret" {
            file.line(format_args!("# join = [\"n1.example.org\", \"n2.example.org\"]"));
        }
    }
    let namespaces = draft.namespaces.iter().map(|name| format!("namespaces.{name}"));
    for table in ["channels", "inbox"].map(str::to_owned).into_iter().chain(namespaces) {
        write_channel_options(&mut file, &table, draft);
    }
    for (list, first) in LISTS {
        write_table_array(&mut file, draft, list, first);
    }
    file.text
}

/// Writes each entry of a list as its own table, because most entries have long field values.
fn write_table_array(file: &mut TomlWriter, draft: &Draft, list: &str, names: [&str; 2]) {
    let entries = draft.assignments.get(list).and_then(|assignment| assignment.value.as_array());
    for entry in entries.into_iter().flatten().filter_map(Value::as_table) {
        file.line(format_args!("\n[[{list}]]"));
        let first = names.iter().filter_map(|name| entry.get_key_value(*name));
        let others = entry.iter().filter(|(name, _)| !names.contains(&name.as_str()));
        for (name, it) in first.chain(others) {
            file.value(name, it, None::<&String>);
        }
    }
}

/// Writes a table of channel options. An empty table is written only if it defines a namespace.
fn write_channel_options(file: &mut TomlWriter, table: &str, draft: &Draft) {
    let assignment = |key| Some((key, draft.assignments.get(&format!("{table}.{key}"))?));
    let assignment: Vec<_> =
        CHANNEL_SETTINGS.iter().filter_map(|setting| assignment(setting.key)).collect();
    if !assignment.is_empty() || table.starts_with("namespaces.") {
        file.table(table);
    }
    for (name, assignment) in assignment {
        file.value(name, &assignment.value, assignment.old_name.as_ref());
    }
}
