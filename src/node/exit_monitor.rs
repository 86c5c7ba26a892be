//! Runs the transport's exit monitor as a second process of this binary.
use std::os::unix::process::CommandExt as _;
use std::process::Command;

/// The only argument of that process. It isn't part of the command line for users.
pub(crate) const FLAG: &str = "--exit-monitor";

pub(super) fn command() -> Command {
    // This path still names the running binary after an upgrade has replaced its file.
    let mut command = Command::new("/proc/self/exe");
    command.arg0("orbweb").arg(FLAG);
    command
}
