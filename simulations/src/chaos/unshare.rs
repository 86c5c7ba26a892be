//! Gives a run processes, a network and mounts of its own. However the run ends, the kernel removes what it
//! started and made, and the machine's network isn't touched.
use std::process::{ExitCode, Stdio};

use anyhow::{Context as _, ensure};
use tokio::process::Command;
use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};

use super::options::Arguments;

/// The arguments of `unshare`.
const UNSHARE_ARGS: [&str; 6] =
    ["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"];

/// Runs this program again, inside these, and waits for it. It may run for as long as its input is open.
pub(super) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    ensure!(rustix::process::geteuid().is_root(), "making network namespaces needs root");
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
        .context("unshare (of util-linux) doesn't start")?;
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
