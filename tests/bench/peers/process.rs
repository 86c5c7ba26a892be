//! Runs servers as child processes that are killed when this process exits, for whatever reason.
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::net::{SocketAddr, TcpStream};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use rustix::process::{Resource, Rlimit, Signal, getrlimit, setrlimit};

/// How long a server may take to become ready.
const START_TIMEOUT: Duration = Duration::from_secs(20);
/// How often to check whether a server is ready.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How many lines of a server's log are shown if it fails.
const LOG_TAIL_LINES: usize = 15;

/// A running server. Dropping it kills the process.
pub(crate) struct Server {
    child: Child,
    name: String,
    log: PathBuf,
}

impl Server {
    /// Starts a program, and redirects its output to a log file in the directory.
    pub(crate) fn start<S: AsRef<OsStr>>(
        directory: &Path,
        name: &str,
        program: &Path,
        args: impl IntoIterator<Item = S>,
    ) -> Result<Self> {
        let log = directory.join(format!("{name}.log"));
        let out = File::create(&log).with_context(|| format!("{}", log.display()))?;
        let child = Command::new(std::env::current_exe()?)
            .args(["hold", "--"])
            .arg(program)
            .args(args)
            .current_dir(directory)
            // Each node gets its default data directory below the working directory.
            .env_remove("STATE_DIRECTORY")
            .stdin(Stdio::null())
            .stdout(out.try_clone()?)
            .stderr(out)
            .spawn()
            .with_context(|| format!("{}", program.display()))?;
        Ok(Self { child, name: name.to_owned(), log })
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Waits until `address` accepts connections.
    pub(crate) fn wait_until_listening(&mut self, address: SocketAddr) -> Result<()> {
        self.wait_until("listening", || TcpStream::connect(address).is_ok())
    }

    /// Waits until `condition` returns true. Fails if the server exits first, or on a timeout.
    pub(crate) fn wait_until(
        &mut self,
        description: &str,
        mut condition: impl FnMut() -> bool,
    ) -> Result<()> {
        let deadline = Instant::now() + START_TIMEOUT;
        while !condition() {
            if let Some(status) = self.child.try_wait()? {
                bail!("{} exited during startup with {status}:\n{}", self.name, self.log_tail());
            }
            if Instant::now() > deadline {
                bail!(
                    "{} isn't {description} after the startup timeout:\n{}",
                    self.name,
                    self.log_tail()
                );
            }
            sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    fn log_tail(&self) -> String {
        let log = std::fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<_> = log.lines().collect();
        lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n")
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Replaces this process with the program. The kernel kills it when the parent process exits.
pub(crate) fn exec_tied_to_parent(args: &[OsString]) -> Result<()> {
    let parent = rustix::process::getppid();
    rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
    if rustix::process::getppid() != parent {
        bail!("the parent process has already exited");
    }
    let (program, args) = args.split_first().context("expected a program to run")?;
    Err(Command::new(program).args(args).exec()).with_context(|| format!("{}", program.display()))
}

/// Raises the open file limit to the hard limit, for this process and the servers.
pub(crate) fn raise_file_limit() -> Result<()> {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit })?;
    Ok(())
}

/// Returns the open file limit, or `None` if it is unlimited.
pub(crate) fn file_limit() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}
