//! A node: a process of the shipped binary on a host of its own, and what can be done to it.
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};

use anyhow::Context as _;
use rustix::process::{Pid, Rlimit, Signal, kill_process};
use tokio::process::{Child, ChildStdin};

use super::hosts::{self, client_address, mesh_address};
use super::setup;
use crate::cluster::setup::{SECRET, Setup, node_name};

/// Open files that any process has: input, output and errors.
const STDIO_FILES: u64 = 3;

/// The binary and the files that nodes are started with.
pub(super) struct Installation {
    binary: PathBuf,
    directory: PathBuf,
    nodes: usize,
}

impl Installation {
    /// Writes configuration and secret into a folder. The logs go there, too.
    pub(super) fn new(binary: PathBuf, directory: &Path, setup: &Setup) -> anyhow::Result<Self> {
        if directory.exists() {
            fs::remove_dir_all(directory).with_context(|| format!("{}", directory.display()))?;
        }
        fs::create_dir_all(directory).with_context(|| format!("{}", directory.display()))?;
        fs::write(directory.join("orbweb.toml"), setup::configuration(setup))?;
        fs::write(directory.join("secret"), SECRET)?;
        Ok(Self { binary, directory: directory.to_owned(), nodes: setup.nodes })
    }

    /// Starts a node. With `join`, it gets the addresses of all others. Its log is appended to that of
    /// earlier starts.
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
            .context("ip (of iproute2) doesn't start")?;
        let pid = process.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        let pid = pid.context("a node that ends at once")?;
        let stdin = process.stdin.take();
        Ok(Node { process, pid, _stdin: stdin })
    }
}

/// See the module.
pub(super) struct Node {
    process: Child,
    pid: Pid,
    /// The process ends when this is closed.
    _stdin: Option<ChildStdin>,
}

impl Node {
    /// SIGKILL: the process can't react to it.
    pub(super) async fn kill(mut self) -> anyhow::Result<()> {
        self.process.kill().await.context("a node that can't be killed")
    }

    /// SIGSTOP: the process stands still, but its kernel goes on answering for it.
    pub(super) fn pause(&self) -> anyhow::Result<()> {
        Ok(kill_process(self.pid, Signal::STOP)?)
    }

    /// SIGCONT.
    pub(super) fn resume(&self) -> anyhow::Result<()> {
        Ok(kill_process(self.pid, Signal::CONT)?)
    }

    /// Keeps the process from opening more files and connections; it keeps those that it has. Returns the
    /// limit that it had.
    pub(super) fn exhaust_files(&self) -> anyhow::Result<Rlimit> {
        let pid = self.pid.as_raw_nonzero();
        let previous = parse_file_limit(&fs::read_to_string(format!("/proc/{pid}/limits"))?)?;
        self.set_file_limit(Rlimit { current: Some(STDIO_FILES), ..previous })?;
        Ok(previous)
    }

    /// Sets how many files and connections the process can open.
    #[cfg(target_os = "linux")]
    pub(super) fn set_file_limit(&self, limit: Rlimit) -> anyhow::Result<()> {
        rustix::process::prlimit(Some(self.pid), rustix::process::Resource::Nofile, limit)?;
        Ok(())
    }

    #[cfg(not(target_os = "linux"))]
    pub(super) fn set_file_limit(&self, _: Rlimit) -> anyhow::Result<()> {
        anyhow::bail!("only Linux can set the limits of another process")
    }

    /// How it ended, if it has.
    pub(super) fn exit_status(&mut self) -> anyhow::Result<Option<ExitStatus>> {
        Ok(self.process.try_wait()?)
    }
}

/// The limit of open files among a process's limits, as its kernel lists them.
fn parse_file_limit(limits: &str) -> anyhow::Result<Rlimit> {
    let line = limits.lines().find_map(|line| line.strip_prefix("Max open files"));
    let mut values = line.context("no limit of open files")?.split_whitespace();
    let mut next = || values.next().context("a limit of open files without a number");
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
