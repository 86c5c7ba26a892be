//! A node process of the production binary on its own host, and the faults that can be injected into it.
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};

use anyhow::Context as _;
use rustix::process::{Pid, Rlimit, Signal, kill_process};
use tokio::process::{Child, ChildStdin};

use super::hosts::{self, client_address, mesh_address};
use super::setup;
use crate::harness::setup::{SECRET, Setup, node_name};

/// The file descriptors that every process has: stdin, stdout and stderr.
const STDIO_FILES: u64 = 3;

/// The binary and the files that nodes are started with.
pub(super) struct Installation {
    binary: PathBuf,
    directory: PathBuf,
    nodes: usize,
}

impl Installation {
    /// Recreates the directory, and writes the configuration and the secret into it. The logs go there, too.
    pub(super) fn new(binary: PathBuf, directory: &Path, setup: &Setup) -> anyhow::Result<Self> {
        if directory.exists() {
            fs::remove_dir_all(directory).with_context(|| format!("{}", directory.display()))?;
        }
        fs::create_dir_all(directory).with_context(|| format!("{}", directory.display()))?;
        fs::write(directory.join("orbweb.toml"), setup::configuration(setup))?;
        fs::write(directory.join("secret"), SECRET)?;
        Ok(Self { binary, directory: directory.to_owned(), nodes: setup.nodes })
    }

    /// Starts a node. With `join`, all other nodes are its seeds. Its log is appended to that of earlier starts.
    pub(super) fn start(&self, node: usize, join: bool) -> anyhow::Result<Node> {
        let log = self.directory.join(format!("{}.log", node_name(node)));
        let log = File::options().create(true).append(true).open(log)?;
        let mut command = hosts::command_on(node);
        command
            .arg(&self.binary)
            .args(["serve", "--stop-with-stdin", "--name", &node_name(node)])
            .args(["--listen", &client_address(node).to_string()])
            .args(["--mesh-listen", &mesh_address(node).to_string()])
            .arg("--config")
            .arg(self.directory.join("orbweb.toml"))
            .arg("--secret-file")
            .arg(self.directory.join("secret"));
        for other in (0..self.nodes).filter(|other| join && *other != node) {
            command.args(["--join", &mesh_address(other).to_string()]);
        }
        let mut process = command
            .stdin(Stdio::piped())
            .stdout(log.try_clone()?)
            .stderr(log)
            .env("RUST_BACKTRACE", "1")
            .kill_on_drop(true)
            .spawn()
            .context("failed to start ip (from iproute2)")?;
        let pid = process.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        let pid = pid.context("the node exited immediately")?;
        let stdin = process.stdin.take();
        Ok(Node { process, pid, _stdin: stdin })
    }
}

/// A running node process.
pub(super) struct Node {
    process: Child,
    pid: Pid,
    /// The process exits when this pipe is closed.
    _stdin: Option<ChildStdin>,
}

impl Node {
    /// Sends SIGKILL, which the process can't handle.
    pub(super) async fn kill(mut self) -> anyhow::Result<()> {
        self.process.kill().await.context("failed to kill the node")
    }

    /// Sends SIGSTOP. The process is paused, but the kernel keeps answering on its sockets.
    pub(super) fn pause(&self) -> anyhow::Result<()> {
        Ok(kill_process(self.pid, Signal::STOP)?)
    }

    /// Sends SIGCONT.
    pub(super) fn resume(&self) -> anyhow::Result<()> {
        Ok(kill_process(self.pid, Signal::CONT)?)
    }

    /// Keeps the process from opening more file descriptors; the open ones stay open. Returns the previous limit.
    pub(super) fn exhaust_files(&self) -> anyhow::Result<Rlimit> {
        let pid = self.pid.as_raw_nonzero();
        let previous = parse_file_limit(&fs::read_to_string(format!("/proc/{pid}/limits"))?)?;
        self.set_file_limit(Rlimit { current: Some(STDIO_FILES), ..previous })?;
        Ok(previous)
    }

    /// Sets the process's limit of open files.
    #[cfg(target_os = "linux")]
    pub(super) fn set_file_limit(&self, limit: Rlimit) -> anyhow::Result<()> {
        rustix::process::prlimit(Some(self.pid), rustix::process::Resource::Nofile, limit)?;
        Ok(())
    }

    #[cfg(not(target_os = "linux"))]
    pub(super) fn set_file_limit(&self, _: Rlimit) -> anyhow::Result<()> {
        anyhow::bail!("only Linux can set the limits of another process")
    }

    /// The exit status, if the process has exited.
    pub(super) fn exit_status(&mut self) -> anyhow::Result<Option<ExitStatus>> {
        Ok(self.process.try_wait()?)
    }
}

/// Parses the limit of open files from the contents of `/proc/PID/limits`.
fn parse_file_limit(limits: &str) -> anyhow::Result<Rlimit> {
    let line = limits.lines().find_map(|line| line.strip_prefix("Max open files"));
    let mut values = line.context("no limit of open files")?.split_whitespace();
    let mut next = || values.next().context("the limit of open files has no value");
    Ok(Rlimit { current: next()?.parse().ok(), maximum: next()?.parse().ok() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_limit_is_parsed_from_proc_limits() {
        let limits = "Limit                     Soft Limit           Hard Limit           Units\n\
                      Max processes             9                    9                    processes\n\
                      Max open files            1024                 unlimited            files\n";
        let parsed = parse_file_limit(limits).expect("a limit");
        assert_eq!(parsed, Rlimit { current: Some(1024), maximum: None });
        assert!(parse_file_limit("Max processes 9 9 processes").is_err());
    }
}
