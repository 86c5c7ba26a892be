//! Distinguishes an Orbweb configuration from a Centrifugo one. Both have sections such as `client`.
use serde_json::Value;

use super::settings;
use super::v5_keys::{is_section, v6_key};
use crate::schema::Schema;
use crate::tree::Tree;

pub(super) const ALREADY_ORBWEB: &str =
    "it is already an Orbweb configuration: `orbweb config check` checks it";

/// Whether Orbweb understands more keys of a file than Centrifugo does.
pub(super) fn is_orbweb_config(tree: &Tree, schema: &dyn Schema) -> bool {
    let known = |table: &str, inner: &Tree| {
        inner.keys().filter(|part| schema.has_setting(&format!("{table}.{part}"))).count()
    };
    let (mut orbweb_keys, mut centrifugo_keys) = (0, 0);
    for (key, value) in tree {
        match value {
            Value::Object(table) if key == "namespaces" => {
                let groups = table.values().filter_map(Value::as_object);
                orbweb_keys += groups.map(|group| known("channels", group)).sum::<usize>() + 1;
            }
            Value::Object(table) => {
                orbweb_keys += known(key, table);
                let part = |part: &&String| settings::is_known(&format!("{key}.{part}"));
                centrifugo_keys += table.keys().filter(|_| is_section(key)).filter(part).count();
            }
            _ => {
                orbweb_keys += usize::from(schema.has_setting(key));
                centrifugo_keys +=
                    usize::from(v6_key(key).is_some_and(|key| settings::is_known(&key)));
            }
        }
    }
    orbweb_keys > centrifugo_keys
}
