//! Settings for the outbox: a PostgreSQL table whose rows become publications.
use std::path::PathBuf;

use super::declaration::declare_settings;
use super::secret::SecretString;

declare_settings! {
    /// The `[outbox]` settings.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct OutboxConfig in "outbox." {
        /// URL of a PostgreSQL database with [an outbox table](../recipes/outbox.md), such as
        /// `postgres://orbweb:password@db.example/shop`. The cluster publishes the rows that your application inserts
        /// there. Default: none.
        pub database: Option<SecretString> => secret;
        /// A file that contains this URL, instead of `outbox.database`.
        pub database_file: Option<PathBuf>;
        /// The name of the table, optionally qualified with its schema. The trigger notifies the PostgreSQL channel of
        /// this name, without the schema.
        pub table: String = "orbweb_outbox".to_owned();
        /// PEM file with the CA that issued the database's certificate, or with that certificate itself. Default: the
        /// system's root CAs.
        pub ca: Option<PathBuf>;
    }
}
