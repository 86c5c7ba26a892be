//! A child process of `orbweb` in a temporary directory. Dropping it kills the process.
use std::cell::RefCell;
use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::process::{Child, Command, ExitStatus, Stdio};

use anyhow::{Context as _, Result, bail};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use super::{eventually, eventually_while};

/// The file with the standard output and the standard error of a process.
const OUTPUT: &str = "output";

pub(crate) struct Process {
    command_line: String,
    child: RefCell<Child>,
    directory: TempDir,
}

impl Process {
    /// Runs `orbweb` with the arguments in `command_line`. Its working directory has `config` as `orbweb.toml`.
    pub(crate) fn spawn(command_line: &str, config: &str) -> Result<Self> {
        let directory = TempDir::new()?;
        let path = directory.path();
        let mut private = File::options();
        private.append(true).create_new(true).mode(0o600);
        private.open(path.join("orbweb.toml"))?.write_all(config.as_bytes())?;
        let output = private.open(path.join(OUTPUT))?;
        let mut command = Command::new(env!("CARGO_BIN_EXE_orbweb"));
        command.args(command_line.split_whitespace()).current_dir(path);
        // The developer's own `ORBWEB_*` and proxy variables must not reach it.
        command.env_clear().env("TMPDIR", path);
        command.stdin(Stdio::piped()).stdout(output.try_clone()?).stderr(output);
        let child = RefCell::new(command.spawn()?);
        Ok(Self { command_line: command_line.to_owned(), child, directory })
    }

    /// The complete lines that it has written so far.
    pub(crate) fn output(&self) -> Result<String> {
        let bytes = fs::read(self.directory.path().join(OUTPUT))?;
        let text = String::from_utf8_lossy(&bytes);
        Ok(text.rsplit_once('\n').map_or("", |(lines, _)| lines).to_owned())
    }

    /// Waits for the first line that contains `text`.
    pub(crate) fn wait_for_line(&self, text: &str) -> Result<String> {
        let find = || {
            let output = self.output()?;
            let line = output.lines().find(|line| line.contains(text));
            line.map(str::to_owned).with_context(|| format!("no line has {text:?}"))
        };
        eventually_while(|| self.ensure_running(), find)
    }

    pub(crate) fn ensure_running(&self) -> Result<()> {
        match self.child.borrow_mut().try_wait()? {
            Some(status) => bail!("`orbweb {}` has exited with {status}", self.command_line),
            None => Ok(()),
        }
    }

    /// Sends a signal, and waits for the process to exit.
    pub(crate) fn stop_with(&self, signal: Signal) -> Result<ExitStatus> {
        // The PID of a reaped process may have been reused.
        self.ensure_running()?;
        kill_process(Pid::from_child(&self.child.borrow()), signal)?;
        self.wait()
    }

    pub(crate) fn wait(&self) -> Result<ExitStatus> {
        eventually(|| self.child.borrow_mut().try_wait()?.context("the process hasn't exited"))
    }
}

impl Drop for Process {
    #[expect(clippy::print_stderr, reason = "the test runner shows it only for a failed test")]
    fn drop(&mut self) {
        let child = self.child.get_mut();
        let _status = child.kill().and_then(|()| child.wait());
        eprintln!("--- orbweb {}\n{}", self.command_line, self.output().unwrap_or_default());
    }
}
