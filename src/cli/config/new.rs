//! `orbweb config new`: writes a ready-to-use configuration file with fresh secrets.
use std::fs::{OpenOptions, remove_file};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use anyhow::{Context as _, bail};

use crate::cli::secret::generate_secret;

const TEMPLATE: &str = include_str!("template.toml");

pub(super) fn new(file: Option<&Path>, out: &mut dyn Write) -> anyhow::Result<()> {
    let mut text = TEMPLATE.to_owned();
    for placeholder in ["@SECRET@", "@TOKEN_KEY@", "@API_KEY@"] {
        text = text.replace(placeholder, &generate_secret()?);
    }
    let Some(path) = file else { return Ok(out.write_all(text.as_bytes())?) };
    create_private_file(path, &text)?;
    let path = path.display();
    writeln!(out, "{path} has fresh secrets, and only you can read it.")?;
    writeln!(out, "Start a node:         orbweb serve --config {path}")?;
    writeln!(
        out,
        "For a cluster:        set `join` in it, and start a node on each machine with a copy"
    )?;
    writeln!(out, "A token for a user:   orbweb token --user alice --config {path}")?;
    Ok(())
}

/// Writes a new file that only its owner can read.
pub(super) fn create_private_file(path: &Path, text: &str) -> anyhow::Result<()> {
    let opened = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    if opened.as_ref().is_err_and(|error| error.kind() == ErrorKind::AlreadyExists) {
        bail!("{} exists, and its secrets may be in use: choose another file", path.display());
    }
    let written = opened.and_then(|mut file| {
        // A partial file would block the next attempt.
        file.write_all(text.as_bytes()).inspect_err(|_| drop(remove_file(path)))
    });
    written.with_context(|| format!("cannot write {}", path.display()))
}
