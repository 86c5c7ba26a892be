//! Tells the nodes about a scheduled backup: its start, and its result or the signal that has stopped it.
use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use serde::Serialize;
use serde_json::Value;
use tokio::signal::unix::{SignalKind, signal};

use super::cluster::print_sanitized;
use crate::cli::target::ApiClient;
use orbweb_runtime::{log, tasks};

/// What a shell reports for a process that SIGTERM has ended.
const EXIT_TERMINATED: i32 = 143;

/// The parameters of `backup_result`.
#[derive(Default, Serialize)]
struct Report {
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    every_s: Option<u64>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    started: bool,
}

pub(super) struct Reporter {
    client: ApiClient,
    every_s: Option<u64>,
}

impl Reporter {
    pub(super) fn start(client: ApiClient, every: Option<Duration>) -> anyhow::Result<Arc<Self>> {
        let every_s = every.map(|every| every.as_secs());
        let reporter = Arc::new(Self { client, every_s });
        reporter.clone().finish_on_sigterm()?;

        let _result_follows =
            reporter.send(&Report { started: true, every_s, ..Report::default() });
        Ok(reporter)
    }

    pub(super) fn finish(&self, error: Option<String>) {
        if let Err(error) = self.send(&Report { error, every_s: self.every_s, started: false }) {
            print_sanitized(&format!("warning: not all nodes know the result: {error:#}"));
        }
    }

    /// systemd and Kubernetes stop a job that takes too long. Its main thread may be blocked then.
    fn finish_on_sigterm(self: Arc<Self>) -> std::io::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let mut terminate = runtime.block_on(async { signal(SignalKind::terminate()) })?;
        tasks::spawn_optional_thread("signals", move || {
            runtime.block_on(terminate.recv());
            self.finish(Some("the job was stopped by SIGTERM".to_owned()));
            log::exit(EXIT_TERMINATED);
        })
    }

    fn send(&self, report: &Report) -> anyhow::Result<()> {
        let result: Value = self.client.call("backup_result", report)?;
        if let Some(nodes) = result.get("missing") {
            bail!("no response from {nodes}");
        }
        Ok(())
    }
}
