//! Imports consumers: the tables and queues from which Centrifugo reads server API calls. Orbweb reads one PostgreSQL
//! table.
use serde_json::Value;

use super::old_config::OldConfig;
use crate::draft::Draft;
use crate::equivalent::Equivalent::{Custom, NotNeeded, Unsupported};
use crate::equivalent::Equivalents;
use crate::keys::{OldKeys, OldSetting};
use crate::tree::Tree;
use crate::values::{ValueKind, is_disabled, parse_string};

const NO_QUEUES: &str = "Orbweb reads no message queues, only a PostgreSQL table: let your own backend consume the messages and call the server API";
const ONE_TABLE: &str = "Orbweb reads only one table: let your application write the rows of the other tables into it, too";
const DISABLED: &str =
    "left out, because `enabled` isn't true, so Centrifugo doesn't read it either";
const CLIENT_CERTIFICATE: &str =
    "nodes present no client certificate to the database: give their database user a password";
const CA_NEEDS_FILE: &str =
    "the CA of the database's certificate must be in a file: name it in `outbox.ca`";

/// The other options of a PostgreSQL consumer.
const OTHER_OPTIONS: Equivalents = &[
    ("dsn", NotNeeded),
    ("num_partitions", NotNeeded),
    ("partition_notification_channel", NotNeeded),
    ("partition_poll_interval", NotNeeded),
    ("partition_select_limit", NotNeeded),
    ("tls.", NotNeeded),
    ("tls.cert", Unsupported(CLIENT_CERTIFICATE)),
    ("tls.cert_pem", Unsupported(CLIENT_CERTIFICATE)),
    ("tls.cert_pem_file", Unsupported(CLIENT_CERTIFICATE)),
    ("tls.insecure_skip_verify", Unsupported(CA_NEEDS_FILE)),
    ("tls.root_ca", Custom(import_ca)),
    ("tls.server_ca", Custom(import_ca)),
    ("tls.server_ca_pem", Custom(import_ca)),
    ("tls.server_ca_pem_file", Custom(import_ca)),
    ("use_try_lock", NotNeeded),
];

/// Imports the first enabled PostgreSQL consumer, and adds a note for every other consumer.
pub(super) fn import(source: &OldConfig, draft: &mut Draft) {
    let Some(setting) = source.get("consumers") else { return };
    let mut has_outbox = false;
    for consumer in setting.value.as_array().into_iter().flatten().filter_map(Value::as_object) {
        let name = consumer.get("name").and_then(parse_string).unwrap_or_default();
        let name = format!("{}.{name}", setting.name);
        // Version 5 had the option only in its last releases.
        let enabled = consumer.get("enabled").map_or(source.version == 5, |on| !is_disabled(on));
        let is_postgres = consumer.get("type").and_then(Value::as_str) == Some("postgresql");
        match (enabled, is_postgres) {
            (false, _) => draft.note(&name, DISABLED, false),
            (true, false) => draft.note_breaking(&name, NO_QUEUES),
            (true, true) if has_outbox => draft.note_breaking(&name, ONE_TABLE),
            (true, true) => {
                has_outbox = true;
                import_outbox_table(&name, consumer, draft);
            }
        }
    }
}

fn import_outbox_table(name: &str, consumer: &Tree, draft: &mut Draft) {
    let options = consumer.get("postgresql").unwrap_or(&Value::Null);
    let keys = OldKeys::of_table(&format!("{name}.postgresql"), options);
    // Nodes use one URL for both `LISTEN` and queries, and a connection pooler may not forward notifications.
    if let Some(dsn) = keys.enabled("partition_notification_dsn").or_else(|| keys.enabled("dsn"))
        && let Some(url) = draft.read_secret("outbox.database", dsn)
    {
        draft.set("outbox.database", url.into(), &dsn.name);
    }
    let table = keys.enabled("outbox_table_name");
    if let Some(it) = table {
        draft.import_value("outbox.table", &it.name, &it.value, ValueKind::String);
    }
    let table = table.and_then(|table| parse_string(&table.value)).unwrap_or_default();
    draft.note_breaking(
        name,
        &format!(
            "the table needs one more column (`ALTER TABLE {table} ADD COLUMN error text`), and its trigger must notify the channel `{}`, or rows wait for up to a second",
            table.rsplit('.').next().unwrap_or(&table)
        ),
    );
    keys.close(OTHER_OPTIONS, draft);
    let is_read = |key: &&String| ["enabled", "name", "postgresql", "type"].contains(&&***key);
    for (key, value) in consumer.iter().filter(|(key, value)| !is_read(key) && !is_disabled(value))
    {
        // A table has the options of another type of consumer.
        match value.is_object() {
            true => drop(draft.unneeded.insert(format!("{name}.{key}"))),
            false => draft.note_unknown(&format!("{name}.{key}"), value),
        }
    }
}

/// Imports the CA file for the database's certificate.
fn import_ca(setting: &OldSetting, draft: &mut Draft) {
    match setting.value.as_str().filter(|text| text.starts_with('/') && !text.contains('\n')) {
        Some(path) => draft.set("outbox.ca", path.into(), &setting.name),
        None => draft.note_if_enabled(&setting.name, &setting.value, CA_NEEDS_FILE, true),
    }
}
