//! One node of the demo: a child process that is started, killed and polled for readiness.
use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::Context as _;
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::{Instant, sleep};

use super::plan::NodePlan;
use crate::cli::target::ApiClient;
use orbweb_config::settings::ENV_PREFIX;

/// The timeout for a node to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(20);
/// The interval between readiness checks.
const READY_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The number of log bytes that are shown when a node fails.
const LOG_TAIL_BYTES: usize = 2000;

/// The data that all nodes of a demo share.
pub(super) struct DemoSetup {
    pub(super) plans: Vec<NodePlan>,
    pub(super) log_dir: PathBuf,
    pub(super) secret: String,
    pub(super) api_key: String,
}

pub(super) struct DemoNode {
    pub(super) plan: NodePlan,
    child: Option<Child>,
    /// When to restart the node after it was killed.
    pub(super) restart_at: Option<Instant>,
}

impl DemoNode {
    pub(super) fn new(plan: NodePlan) -> Self {
        Self { plan, child: None, restart_at: None }
    }

    pub(super) fn url(&self) -> String {
        format!("http://{}", self.plan.listen)
    }

    /// Starts the process. Its standard input is a pipe that closes when this process exits.
    pub(super) fn start(&mut self, setup: &DemoSetup) -> anyhow::Result<()> {
        let program = std::env::current_exe().context("cannot find the path of this executable")?;
        let log = File::options().create(true).append(true).open(self.log_path(setup))?;
        let mut command = Command::new(&program);
        command.args(self.plan.arguments(&setup.plans));
        // The operator's own configuration is meant for other nodes.
        for (name, _) in std::env::vars_os() {
            let keep = name == "ORBWEB_LOG_LEVEL";
            if name.to_string_lossy().starts_with(ENV_PREFIX) && !keep {
                command.env_remove(name);
            }
        }
        command.env("ORBWEB_SECRET", &setup.secret).env("ORBWEB_API_KEYS", &setup.api_key);
        command.stdin(Stdio::piped()).stdout(log.try_clone()?).stderr(log);
        let child = command.spawn();
        self.child = Some(child.with_context(|| format!("cannot start {}", program.display()))?);
        self.restart_at = None;
        Ok(())
    }

    pub(super) fn is_alive(&self) -> bool {
        self.child.is_some()
    }

    /// Kills the process, like a power failure.
    pub(super) fn kill(&mut self) -> io::Result<()> {
        match self.child.take() {
            Some(mut child) => child.kill().and_then(|()| child.wait()).map(drop),
            None => Ok(()),
        }
    }

    /// Asks the process to leave the cluster and exit.
    pub(super) fn stop(&self) {
        if let Some(child) = &self.child {
            // The process may have exited already.
            let _ = kill_process(Pid::from_child(child), Signal::TERM);
        }
    }

    /// Returns the exit status, once, if the process has exited on its own.
    pub(super) fn try_wait(&mut self) -> Option<ExitStatus> {
        let status = self.child.as_mut()?.try_wait().ok()??;
        self.child = None;
        Some(status)
    }

    pub(super) fn log_path(&self, setup: &DemoSetup) -> PathBuf {
        setup.log_dir.join(format!("{}.log", self.plan.name))
    }

    /// Returns the tail of the node's log.
    pub(super) fn log_tail(&self, setup: &DemoSetup) -> String {
        let log = std::fs::read(self.log_path(setup)).unwrap_or_default();
        let tail = &log[log.len().saturating_sub(LOG_TAIL_BYTES)..];
        String::from_utf8_lossy(tail).trim_end().to_owned()
    }
}

/// Waits until the node at a URL is ready. Returns the elapsed time, or `None` on timeout.
pub(super) async fn wait_until_ready(url: String) -> Option<Duration> {
    let started_at = Instant::now();
    while started_at.elapsed() < READY_TIMEOUT {
        let url = url.clone();
        let request = tokio::task::spawn_blocking(move || ApiClient::new(&url, None)?.readiness());
        if let Ok(Ok(readiness)) = request.await
            && readiness.ready
        {
            return Some(started_at.elapsed());
        }
        // Polls, because a node sends no notification when it becomes ready.
        sleep(READY_POLL_INTERVAL).await;
    }
    None
}
