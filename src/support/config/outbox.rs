//! Settings for the outbox: a PostgreSQL table whose rows become publications.
use std::path::PathBuf;

use super::SecretString;

/// The `[outbox]` settings.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OutboxConfig {
    /// The database URL, which may contain a password; `None` = the outbox is disabled.
    pub database: Option<SecretString>,
    /// A file that contains the URL.
    pub database_file: Option<PathBuf>,
    /// The name of the table.
    pub table: String,
    /// A file with the CA that issued the database's certificate, or with that certificate itself.
    pub ca: Option<PathBuf>,
}

impl Default for OutboxConfig {
    fn default() -> Self {
        Self { database: None, database_file: None, table: "orbweb_outbox".to_owned(), ca: None }
    }
}
