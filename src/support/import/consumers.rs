//! Imports consumers: the tables and queues from which Centrifugo reads server API calls. Orbweb reads one PostgreSQL
//! table.
use serde_json::{Map, Value};

use super::draft::Draft;
use super::old_config::OldConfig;
use super::tree::Tree;
use super::values::{ValueKind, is_disabled, parse_string};

const NO_QUEUES: &str = "Orbweb reads no message queues, only a PostgreSQL table: let your own backend consume the messages and call the server API";
const ONE_TABLE: &str = "Orbweb reads only one table: let your application write the rows of the other tables into it, too";
const DISABLED: &str =
    "left out, because `enabled` isn't true, so Centrifugo doesn't read it either";
const CLIENT_CERTIFICATE: &str =
    "nodes present no client certificate to the database: give their database user a password";
const CA_NEEDS_FILE: &str =
    "the CA of the database's certificate must be in a file: name it in `outbox.ca`";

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
    let empty = Map::new();
    let options = consumer.get("postgresql").and_then(Value::as_object).unwrap_or(&empty);
    let mut import_option = |key: &str, option: &str| {
        let value = options.get(option).filter(|value| !is_disabled(value))?.clone();
        let name = format!("{name}.postgresql.{option}");
        draft.import_value(key, &name, &value, ValueKind::String);
        Some(value)
    };
    // Nodes use one URL for both `LISTEN` and queries, and a connection pooler may not forward notifications.
    let direct = import_option("outbox.database", "partition_notification_dsn");
    if direct.is_none() {
        import_option("outbox.database", "dsn");
    }
    let table = import_option("outbox.table", "outbox_table_name").as_ref().and_then(parse_string);
    let table = table.unwrap_or_default();
    draft.note_breaking(
        name,
        &format!(
            "the table needs one more column (`ALTER TABLE {table} ADD COLUMN error text`), and its trigger must notify the channel `{}`, or rows wait for up to a second",
            table.rsplit('.').next().unwrap_or(&table)
        ),
    );
    if let Some(tls) = options.get("tls").and_then(Value::as_object) {
        import_ca(&format!("{name}.postgresql.tls"), tls, draft);
    }
}

/// Imports the CA file for the database's certificate.
fn import_ca(name: &str, tls: &Map<String, Value>, draft: &mut Draft) {
    for (option, value) in tls.iter().filter(|(_, value)| !is_disabled(value)) {
        let key = format!("{name}.{option}");
        let is_path = |text: &&str| text.starts_with('/') && !text.contains('\n');
        match &**option {
            "server_ca_pem" | "server_ca_pem_file" | "server_ca" | "root_ca" => {
                match value.as_str().filter(is_path) {
                    Some(path) => draft.set("outbox.ca", path.into(), &key),
                    None => draft.note_breaking(&key, CA_NEEDS_FILE),
                }
            }
            "cert_pem" | "cert_pem_file" | "cert" => draft.note_breaking(&key, CLIENT_CERTIFICATE),
            _ => {}
        }
    }
}
