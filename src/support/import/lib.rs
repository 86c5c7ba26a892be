//! `config import`: converts the configuration of Centrifugo, GatewayWorker, Reverb, Sockudo, soketi or webman's push
//! plugin into Orbweb settings. Each key that it reads is translated or named. The caller provides the settings
//! ([`Schema`]) and writes the new file.
//!
//! The steps, in order:
//! 1. `source_file` reads the file, and `server` detects whose it is.
//! 2. `formats` parse it, and `deployment` finds the configuration inside a deployment file.
//! 3. `centrifugo`, `gatewayworker` or `pusher` translates the `keys`. Most of them have an `equivalent` in a table.
//! 4. `draft` collects the result. It takes no `placeholder` for a value.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use thiserror::Error;

use self::server::Server;
use self::source_file::SourceFile;

mod centrifugo;
mod deployment;
mod draft;
mod equivalent;
mod formats;
mod gatewayworker;
mod keys;
mod listen;
mod placeholder;
mod pusher;
mod schema;
mod server;
mod source_file;
#[cfg(test)]
mod tests;
mod tree;
mod values;

pub use centrifugo::{has_centrifugo_keys, is_channel_option};
pub use draft::{Assignment, Difference, Draft};
pub use placeholder::is_placeholder_secret;
pub use schema::Schema;

/// Why a file can't be imported.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error("cannot import {}: {reason}", .path.display())]
pub struct ImportError {
    /// The path of the file.
    path: PathBuf,
    /// The problem with the file, and its location.
    reason: String,
}

/// Imports a configuration file, together with the variables in `environment` that the old server would read. `secret`
/// becomes the cluster secret if the old setup had several nodes.
pub fn import(
    path: &Path,
    secret: &str,
    environment: &BTreeMap<String, String>,
    schema: &'static dyn Schema,
) -> Result<Draft, ImportError> {
    let mut draft = Draft::new(secret, schema);
    let imported = SourceFile::read(path).and_then(|file| {
        let import = match Server::detect(&file, environment, &mut draft)? {
            Server::Centrifugo => centrifugo::import,
            Server::GatewayWorker => gatewayworker::import,
            Server::Sockudo => pusher::sockudo::import,
            Server::Reverb => pusher::reverb::import,
            Server::Soketi => pusher::soketi::import,
            Server::Pusher => pusher::hosted::import,
            Server::Webman => pusher::webman::import,
        };
        import(&file, environment, &mut draft)?;

        let origin = format!("{} keeps no messages for a user's next connection", draft.server);
        draft.set("session.offline_messages", false.into(), &origin);
        Ok(())
    });
    imported.map(|()| draft).map_err(|reason| ImportError { path: path.to_owned(), reason })
}
