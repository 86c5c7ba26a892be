//! Restarts the node in place: the process replaces itself with the binary that is installed now. It keeps its process
//! id, so any service manager or container keeps tracking it.
use std::convert::Infallible;
use std::ffi::OsString;
use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, bail};
use tokio::time::{Instant, sleep};

use super::handover;
use orbweb_runtime::faults::{Fault, Faults};
use orbweb_runtime::log;
use orbweb_runtime::sanitize::single_line;

/// With this flag, `orbweb serve` only checks that it would start.
const CHECK_FLAG: &str = "--check-restart";
/// How long that check may take.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);
const CHECK_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The command line with which this process was started.
#[derive(Clone, Debug)]
pub struct Invocation {
    program: OsString,
    args: Vec<OsString>,
    /// Identifies the file that `program` named at the start.
    file: Option<FileId>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct FileId {
    device: u64,
    inode: u64,
}

impl Invocation {
    /// Uses the program's name as it was given, so that a restart follows a symbolic link that has changed.
    pub(super) fn current() -> Self {
        let mut args = std::env::args_os();
        let program = args.next().unwrap_or_default();
        Self { file: file_id(&program), program, args: args.collect() }
    }

    /// Whether another binary may have been installed since this process started.
    pub(super) fn has_new_binary(&self) -> bool {
        self.file.is_none() || self.file != file_id(&self.program)
    }

    /// Checks that the installed binary accepts the current configuration, and can take over the sockets.
    pub(super) async fn check(&self) -> anyhow::Result<()> {
        let program = self.program.display();
        let mut command = self.command();
        command.arg(CHECK_FLAG).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut check =
            KillOnDrop(command.spawn().with_context(|| format!("cannot run {program}"))?);
        let deadline = Instant::now() + CHECK_TIMEOUT;
        let status = loop {
            match check.0.try_wait()? {
                Some(status) => break status,
                None if Instant::now() < deadline => sleep(CHECK_POLL_INTERVAL).await,
                None => {
                    bail!("{program} hasn't checked the configuration within {CHECK_TIMEOUT:?}")
                }
            }
        };
        if status.success() {
            return Ok(());
        }
        let mut output = String::new();
        check.0.stderr.take().context("no output")?.read_to_string(&mut output)?;
        bail!("{program} wouldn't start ({status}): {}", single_line(output.trim()))
    }

    /// Replaces this process. Returns only if that fails.
    pub fn exec(&self) -> anyhow::Result<Infallible> {
        let mut command = self.command();
        let _inherited = handover::pass_to(&mut command, &handover::current())?;
        log::flush();
        Err(command.exec()).with_context(|| format!("cannot run {}", self.program.display()))
    }

    fn command(&self) -> Command {
        let mut command = Command::new(&self.program);
        command.args(&self.args);
        command
    }
}

/// Checks whether a restart would work. A failure is a fault until the check passes.
pub(super) struct RestartCheck {
    invocation: Invocation,
    faults: Faults,
    has_failed: bool,
}

impl RestartCheck {
    pub(super) fn new(invocation: Invocation, faults: Faults) -> Self {
        Self { invocation, faults, has_failed: false }
    }

    pub(super) async fn run(&mut self) -> anyhow::Result<()> {
        let result = self.invocation.check().await;
        self.has_failed = result.is_err();
        self.faults
            .update(Fault::NotRestarted, result.as_ref().err().map(|error| format!("{error:#}")));
        result
    }

    /// An operator who has corrected the file may only reload it.
    pub(super) async fn repeat_if_failed(&mut self) {
        if self.has_failed {
            let _is_a_fault = self.run().await;
        }
    }
}

fn file_id(program: &OsString) -> Option<FileId> {
    let metadata = std::fs::metadata(program).ok()?;
    Some(FileId { device: metadata.dev(), inode: metadata.ino() })
}

struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        // Both calls return at once if the child has exited.
        let _ignored = self.0.kill().and_then(|()| self.0.wait());
    }
}
