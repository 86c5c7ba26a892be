//! The SQL statements of a session. They are sent as unnamed statements, because a connection pooler may route each one
//! to a different connection.
use tokio_postgres::types::Type;
use tokio_postgres::{Client, Error};

use super::lease::LEASE_DURATION;

/// Maximum number of rows per batch.
pub const ROWS_MAX: usize = 100;
/// Maximum size of a row's payload in bytes: the same as the body of an API call.
pub const PAYLOAD_BYTES_MAX: i32 = 1024 * 1024;
/// The first PostgreSQL version with `tcp_user_timeout`.
const TCP_USER_TIMEOUT_VERSION_MIN: i32 = 12_00_00;

/// The SQL statements for one outbox table.
#[derive(Debug)]
pub struct Statements {
    /// The table's name as SQL.
    pub table: String,
    /// Begins a transaction.
    pub begin: String,
    /// Tries to take the advisory lock.
    pub lock: String,
    /// Selects a batch of rows.
    pub select: String,
    /// Selects a batch of rows without their text columns.
    pub select_ids: String,
    /// Deletes rows that are done.
    pub delete: String,
    /// Stores the reasons why rows were refused.
    pub mark_refused: String,
    /// Subscribes to notifications of new rows.
    pub listen: String,
    /// Whether the database's encoding is UTF-8, so that it can store all characters.
    pub is_utf8: bool,
}

impl Statements {
    /// Builds the statements for the table with this name, in `schema` if that is given. Returns `None` if the table doesn't exist.
    pub async fn for_table(
        client: &Client,
        schema: Option<&str>,
        name: &str,
    ) -> Result<Option<Self>, Error> {
        // PostgreSQL folds unquoted names to lower case, but libraries quote names.
        let schema =
            schema.map(|it| format!("\"{}\".", it.replace('"', "\"\""))).unwrap_or_default();
        let (plain_name, quoted_name) = (format!("{schema}{name}"), schema + &quoted(name));
        let lookup = "SELECT coalesce(to_regclass($1), to_regclass($2))::text, \
             current_setting('server_version_num')::int, current_setting('server_encoding') = 'UTF8'";
        let lookup = client
            .query_typed_one(lookup, &[(&plain_name, Type::TEXT), (&quoted_name, Type::TEXT)])
            .await?;
        let Some(table) = lookup.try_get::<_, Option<String>>(0)? else { return Ok(None) };
        let timeout_ms = LEASE_DURATION.as_millis();
        let set_tcp_user_timeout = match lookup.try_get::<_, i32>(1)? {
            TCP_USER_TIMEOUT_VERSION_MIN.. => format!("SET LOCAL tcp_user_timeout = {timeout_ms};"),
            _ => String::new(),
        };
        // The channel name omits the schema, because PostgreSQL allows no dot there.
        let notify_channel = name.rsplit('.').next().unwrap_or(name);
        let select = |columns: &str| {
            format!(
                "SELECT o.id::bigint, o.xmin::text {columns} FROM {table} AS o \
                 WHERE o.error IS NULL AND o.id > $1 AND o.id <= $2 ORDER BY o.id LIMIT {ROWS_MAX}"
            )
        };
        Ok(Some(Self {
            // The index on `id` suits all of these statements. Without these settings, PostgreSQL scans the whole table
            // each time if its statistics date from when the table was empty.
            begin: format!(
                "BEGIN ISOLATION LEVEL READ COMMITTED; \
                 SET LOCAL idle_in_transaction_session_timeout = {timeout_ms}; {set_tcp_user_timeout} \
                 SET LOCAL enable_seqscan = off; SET LOCAL enable_bitmapscan = off; SET LOCAL enable_sort = off"
            ),
            lock: format!(
                "SELECT pg_try_advisory_xact_lock($1, hashtext($2)), current_setting('transaction_read_only')::bool, \
                 CASE WHEN $3 THEN (SELECT max(o.id)::bigint FROM {table} AS o) END"
            ),
            select: select(&format!(
                ", coalesce(o.method::text, ''), o.payload IS NULL, \
                 CASE WHEN octet_length(o.payload::text) <= {PAYLOAD_BYTES_MAX} THEN o.payload::text END"
            )),
            select_ids: select(""),
            delete: format!(
                "DELETE FROM {table} AS o WHERE o.id = ANY($1) AND o.xmin::text = ANY($2)"
            ),
            mark_refused: format!(
                "UPDATE {table} AS o SET error = r.reason FROM unnest($1, $2, $3) AS r (id, writer, reason) \
                 WHERE o.id = r.id AND o.xmin::text = r.writer"
            ),
            listen: format!("LISTEN {notify_channel}; LISTEN {}", quoted(notify_channel)),
            is_utf8: lookup.try_get(2)?,
            table: table.clone(),
        }))
    }

    /// Escapes the characters that the database can't store. It rejects NUL, and supports only some characters unless
    /// its encoding is UTF-8.
    pub fn to_storable(&self, text: &str) -> String {
        let is_storable = |c: char| !c.is_control() && (self.is_utf8 || c.is_ascii());
        let mut escaped = String::with_capacity(text.len());
        for c in text.chars() {
            match is_storable(c) {
                true => escaped.push(c),
                false => escaped.extend(c.escape_unicode()),
            }
        }
        escaped
    }
}

/// Quotes a table name, which preserves its case.
fn quoted(name: &str) -> String {
    name.split('.').map(|part| format!("\"{part}\"")).collect::<Vec<_>>().join(".")
}
