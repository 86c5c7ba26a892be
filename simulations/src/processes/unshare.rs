//! Isolates a run in its own PID, network and mount namespaces. However the run exits, the kernel cleans up everything
//! that it created, and the host's network stays untouched.
use std::process::{ExitCode, Stdio};

use anyhow::{Context as _, ensure};
use tokio::process::Command;
use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};

use super::options::Arguments;

const UNSHARE_ARGS: [&str; 6] =
    ["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"];

/// Re-executes this program in new namespaces, and waits for it. The child runs only while its stdin is open.
pub(super) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    ensure!(rustix::process::geteuid().is_root(), "creating network namespaces requires root");
    let seed = arguments.seed.unwrap_or_else(|| u64::from(rand::random::<u32>()));
    println!("seed {seed}; {}", arguments.replay_command(seed));
    Builder::new_current_thread().enable_all().build()?.block_on(run_in_namespaces(seed))
}

async fn run_in_namespaces(seed: u64) -> anyhow::Result<ExitCode> {
    let (mut interrupt, mut terminate) =
        (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let mut child = Command::new("unshare")
        .args(UNSHARE_ARGS)
        .arg(std::env::current_exe()?)
        .args(std::env::args_os().skip(1))
        .args(["--inside", &seed.to_string()])
        .stdin(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .context("failed to start unshare (from util-linux)")?;
    let stdin = child.stdin.take();
    tokio::select! {
        _ = child.wait() => {}
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
    drop(stdin);
    let status = child.wait().await?;
    Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
