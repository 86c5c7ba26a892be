//! Gives a node the directory and the name of its previous run, unless they are configured. Host names change, and so do
//! the ports of a node that listens on port 0.
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;

use orbweb_config::Config;
use orbweb_protocol::ids::{NODE_NAME_BYTES_MAX, NodeName};
use orbweb_storage::owner;

/// How many nodes without a name and a fixed port can run in one working directory.
const ANONYMOUS_NODES_MAX: u16 = 1_000;

/// The directory and the name of a running node.
#[derive(Debug)]
pub(super) struct Identity {
    name: NodeName,
    data_dir: Option<PathBuf>,
    /// Keeps nodes that start in the same working directory from choosing this directory.
    _reservation: Option<File>,
}

/// Another node has reserved a directory.
struct InUse;

impl Identity {
    /// Chooses the directory, and then the name.
    pub(super) fn find(config: &Config) -> anyhow::Result<Self> {
        let mut identity = Self {
            name: config.name.clone(),
            data_dir: config.data_dir.clone(),
            _reservation: None,
        };
        let Some(configured) = &config.data_dir else { return Ok(identity) };
        let has_name = config.origins.contains_key("name");

        if config.has_local_data_dir() {
            match config.data_dir_of_port() {
                Some(of_port) if has_name => take_over(&of_port, configured)?,
                None if !has_name => identity = Self::first_unused(configured, &config.name)?,
                _ => {}
            }
        }
        if !has_name && let Some(stored) = identity.data_dir.as_deref().and_then(owner::node_name) {
            identity.name = stored;
        }
        Ok(identity)
    }

    /// Replaces the defaults of a configuration, at the start and at each reload.
    pub(super) fn apply(&self, mut config: Config) -> Config {
        if !config.origins.contains_key("name") {
            config.name = self.name.clone();
        }
        if !config.origins.contains_key("data_dir") {
            config.data_dir.clone_from(&self.data_dir);
        }
        config
    }

    /// Only the order in which they start distinguishes such nodes.
    fn first_unused(first: &Path, name: &NodeName) -> anyhow::Result<Self> {
        for number in 1..=ANONYMOUS_NODES_MAX {
            let suffix = if number == 1 { String::new() } else { format!("-{number}") };
            let path = PathBuf::from(format!("{}{suffix}", first.display()));
            let Ok(reservation) = reserve(&path) else { continue };

            let stem: String =
                name.as_str().chars().take(NODE_NAME_BYTES_MAX - suffix.len()).collect();
            let name = format!("{stem}{suffix}").parse().expect("has only allowed characters");
            return Ok(Self { name, data_dir: Some(path), _reservation: reservation });
        }
        anyhow::bail!("{ANONYMOUS_NODES_MAX} nodes run in this directory: give this one a `name`")
    }
}

/// A node that gets a `name` keeps the data that it has written at the same port without one.
fn take_over(of_port: &Path, of_name: &Path) -> anyhow::Result<()> {
    if of_name.exists() || !owner::is_unused(of_port) {
        return Ok(());
    }
    fs::rename(of_port, of_name)
        .with_context(|| format!("cannot move {} to {}", of_port.display(), of_name.display()))
}

/// Creates a directory, and locks it. `None` after any other error than a lock: the node reports that when it opens the
/// directory.
fn reserve(path: &Path) -> Result<Option<File>, InUse> {
    let Ok(directory) = create(path) else { return Ok(None) };
    match directory.try_lock() {
        Ok(()) => Ok(Some(directory)),
        Err(TryLockError::WouldBlock) => Err(InUse),
        Err(TryLockError::Error(_)) => Ok(None),
    }
}

fn create(path: &Path) -> io::Result<File> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    // The node makes only those directories durable that it has created itself. Not every file system can do that.
    for parent in [path.join(".."), path.join("../..")] {
        let _unsupported = File::open(parent).and_then(|parent| parent.sync_all());
    }
    File::open(path)
}
