//! Keys of the table whose rows become publications.
use super::{Setting, settings_of};
use crate::config::Config;

/// The keys of `[outbox]`.
pub(super) const OUTBOX: &[Setting<Config>] = &settings_of! { Config;
    outbox.database:
        "URL of a PostgreSQL database with [a table of messages](outbox.md), such as `postgres://orbweb:password@db.example/shop`. The nodes of the cluster publish what your application writes there. Default: none.";
    outbox.database_file:
        "A file with that URL, in place of `outbox.database`.";
    outbox.table:
        "The name of the table, also with its schema. The trigger notifies the channel of this name, without the schema.";
    outbox.ca:
        "PEM file with the authority of the database's certificate, or with that certificate. Default: the authorities that the system trusts.";
};
