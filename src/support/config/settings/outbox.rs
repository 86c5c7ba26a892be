//! Settings for the outbox table, whose rows become publications.
use super::{Setting, settings_of};
use crate::Config;

/// The settings in `[outbox]`.
pub(super) const OUTBOX: &[Setting<Config>] = &settings_of! { Config;
    outbox.database:
        "URL of a PostgreSQL database with [an outbox table](outbox.md), such as `postgres://orbweb:password@db.example/shop`. The cluster publishes the rows that your application inserts there. Default: none.";
    outbox.database_file:
        "A file that contains this URL, instead of `outbox.database`.";
    outbox.table:
        "The name of the table, optionally qualified with its schema. The trigger notifies the PostgreSQL channel of this name, without the schema.";
    outbox.ca:
        "PEM file with the CA that issued the database's certificate, or with that certificate itself. Default: the system's root CAs.";
};
