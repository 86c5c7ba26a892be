//! Opens standard input, standard output and named pipes in place of a backup file.
use std::fs::File;
use std::io::{self, IsTerminal as _};
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;

use anyhow::ensure;

const STANDARD_STREAM: &str = "-";

/// The name of a path in messages.
pub(in crate::cli) fn display(path: &Path, stream: &str) -> String {
    if path == STANDARD_STREAM { stream.to_owned() } else { path.display().to_string() }
}

/// `None` if the path names a file, or nothing.
pub(in crate::cli) fn open_output(path: &Path) -> anyhow::Result<Option<File>> {
    let is_stdout = path == STANDARD_STREAM || path == "/dev/stdout";
    let pipe = match is_stdout {
        true => duplicate(io::stdout())?,
        false if is_pipe(path) => File::options().write(true).open(path)?,
        false => return Ok(None),
    };
    ensure!(!pipe.is_terminal(), "it is a terminal: redirect it, and run `exec` without --tty");
    Ok(Some(pipe))
}

/// `None` if the path names a file, or nothing.
pub(in crate::cli) fn open_input(path: &Path) -> anyhow::Result<Option<File>> {
    let is_stdin = path == STANDARD_STREAM || path == "/dev/stdin";
    let pipe = match is_stdin {
        true => duplicate(io::stdin())?,
        false if is_pipe(path) => File::open(path)?,
        false => return Ok(None),
    };
    ensure!(!pipe.is_terminal(), "it is a terminal: redirect it, and run `exec` without --tty");
    Ok(Some(pipe))
}

fn is_pipe(path: &Path) -> bool {
    path.metadata().is_ok_and(|metadata| metadata.file_type().is_fifo())
}

/// Bypasses the line buffer of a standard stream.
fn duplicate(stream: impl AsFd) -> io::Result<File> {
    stream.as_fd().try_clone_to_owned().map(File::from)
}
