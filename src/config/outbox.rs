//! Settings for a table of PostgreSQL whose rows become publications.
use std::path::PathBuf;

use super::SecretString;

/// See the module.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OutboxConfig {
    /// The URL of the database, which may hold a password; `None` = there is no such table.
    pub database: Option<SecretString>,
    /// A file with that URL.
    pub database_file: Option<PathBuf>,
    /// The name of the table.
    pub table: String,
    /// A file with the authority of the database's certificate, or with that certificate.
    pub ca: Option<PathBuf>,
}

impl Default for OutboxConfig {
    fn default() -> Self {
        Self { database: None, database_file: None, table: "orbweb_outbox".to_owned(), ca: None }
    }
}
