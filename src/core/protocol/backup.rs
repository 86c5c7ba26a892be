//! Backups: what they contain, and how they travel. `docs/recipes/backup.md` describes the behaviour.
//!
//! A backup is logical. It is a list of [`Entry`]s that mention no slot, node or epoch, so any cluster can load it.
//!
//! | | |
//! | --- | --- |
//! | `entry` | the entries |
//! | [`mod@file`] | the file that stores them |
//! | `owner` | the requests with which a node reads them from the owners of slots, and writes them back |
//! | [`api`] | the messages between the commands and that node |
pub mod api;
mod entry;
pub mod file;
mod owner;

pub use entry::{Content, Entry, InvalidEntry};
pub use owner::{
    Cursor, ExportPage, ExportQuery, PAGE_BYTES, Restore, SMALL_SLOT_BYTES, element_fingerprint,
    fingerprint,
};

/// The prefix of the key in database 0 that exists while a restore is incomplete. No cache evicts it.
pub const RESTORE_MARKER_PREFIX: &str = "orbweb:restore:";
