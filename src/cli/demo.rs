//! `orbweb demo`: runs a local cluster of child processes. Each node serves a demo page, and a key press kills a node.
//! All nodes exit with the demo, however it exits.
use crate::cli::CommandResult;
use orbweb_runtime::tasks;
use std::fs::DirBuilder;
use std::io::{self, IsTerminal as _, Write};
use std::os::unix::fs::DirBuilderExt as _;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, bail};
use clap::Args;
use humantime_serde::re::humantime;
use rand::seq::IteratorRandom as _;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};

mod child;
pub(super) mod keys;
mod plan;

use child::{DemoNode, DemoSetup, wait_until_ready};
use keys::KeyPresses;

/// The delay before a killed node is restarted.
const RESTART_DELAY: Duration = Duration::from_secs(2);
/// The interval at which the demo checks whether its nodes are still running.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The time that nodes get to exit before they are killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Args, Debug)]
pub(super) struct DemoFlags {
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=20))]
    nodes: u16,
    /// Exit after this time
    #[arg(long = "for", value_name = "DURATION", value_parser = humantime::parse_duration)]
    end_after: Option<Duration>,
}

pub(super) fn demo(flags: &DemoFlags, out: &mut dyn Write) -> CommandResult {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let code = runtime.block_on(run(flags, out));
    // The thread that reads key presses may block in its read forever.
    runtime.shutdown_background();
    code
}

async fn run(flags: &DemoFlags, out: &mut dyn Write) -> CommandResult {
    let deadline = flags.end_after.map(|after| Instant::now() + after);
    // From here on, signals stop the loop below instead of terminating the process.
    let mut stop = StopSignals::new()?;
    let mut demo = Demo::start(flags.nodes)?;
    let result = tokio::select! {
        result = demo.wait_and_print_urls(out) => result,
        () = stop.next(deadline) => Ok(()),
    };
    let result = match result {
        Ok(()) if !stop.requested => {
            print_usage(flags.end_after, out)?;
            demo.run_loop(&mut stop, deadline, out).await
        }
        result => result,
    };
    demo.shutdown(result.is_ok()).await;
    result.map(|()| ExitCode::SUCCESS)
}

/// Prints the available keys, and when the demo will exit.
fn print_usage(run_time: Option<Duration>, out: &mut dyn Write) -> io::Result<()> {
    if io::stdin().is_terminal() {
        let delay_s = RESTART_DELAY.as_secs();
        writeln!(out, "\npress k to kill a node (it restarts after {delay_s} s), q to quit")?;
    }
    if let Some(after) = run_time {
        writeln!(out, "\nthe demo exits {} after its start", humantime::format_duration(after))?;
    }
    out.flush()
}

/// The signals that stop a demo.
struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
    requested: bool,
}

impl StopSignals {
    fn new() -> io::Result<Self> {
        let interrupt = signal(SignalKind::interrupt())?;
        Ok(Self { interrupt, terminate: signal(SignalKind::terminate())?, requested: false })
    }

    /// Waits for a signal or the deadline. Cancel-safe.
    async fn next(&mut self, deadline: Option<Instant>) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
            () = wait_until(deadline) => {}
        }
        self.requested = true;
    }
}

/// Sleeps until the deadline, or forever if there is none.
async fn wait_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

/// The running demo cluster.
struct Demo {
    nodes: Vec<DemoNode>,
    setup: DemoSetup,
}

impl Demo {
    fn start(nodes: u16) -> anyhow::Result<Self> {
        let plans = plan::plan(nodes).context("no free ports on 127.0.0.1")?;
        let dir = std::env::temp_dir().join(format!("orbweb-demo-{}", std::process::id()));
        let created = DirBuilder::new().mode(0o700).create(&dir);
        created.with_context(|| format!("cannot create {} for the logs", dir.display()))?;
        let (secret, api_key) =
            (super::secret::generate_secret()?, super::secret::generate_secret()?);
        let mut nodes: Vec<_> = plans.iter().cloned().map(DemoNode::new).collect();
        let setup = DemoSetup { plans, log_dir: dir, secret, api_key };
        for node in &mut nodes {
            node.start(&setup)?;
        }
        Ok(Self { nodes, setup })
    }

    /// Waits until all nodes are ready, and prints their URLs.
    async fn wait_and_print_urls(&mut self, out: &mut dyn Write) -> anyhow::Result<()> {
        writeln!(out, "starting {} nodes …", self.nodes.len())?;
        out.flush()?;
        let mut ticker = interval(POLL_INTERVAL);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let all_ready = futures_util::future::join_all(
            self.nodes.iter().map(|node| wait_until_ready(node.url())),
        );
        tokio::pin!(all_ready);
        let ready = loop {
            tokio::select! {
                ready = &mut all_ready => break ready,
                _ = ticker.tick() => {
                    for node in &mut self.nodes {
                        if let Some(status) = node.try_wait() {
                            let log_tail = node.log_tail(&self.setup);
                            bail!("{} exited during startup with {status}:\n{log_tail}", node.plan.name);
                        }
                    }
                }
            }
        };
        let late = self.nodes.iter().zip(&ready).find(|(_, ready)| ready.is_none());
        if let Some((node, _)) = late {
            let log = node.log_path(&self.setup);
            bail!("{} did not become ready; its log is {}", node.plan.name, log.display());
        }
        self.print_urls(out)
    }

    fn print_urls(&self, out: &mut dyn Write) -> anyhow::Result<()> {
        writeln!(
            out,
            "\nOne cluster of {} nodes. Open two of these, as two users:\n",
            self.nodes.len()
        )?;
        for node in &self.nodes {
            writeln!(out, "  {}  {}/demo", node.plan.name, node.url())?;
        }
        let DemoSetup { log_dir: dir, api_key, .. } = &self.setup;
        let first = self.nodes.first().map_or_else(String::new, DemoNode::url);
        writeln!(out, "\nlogs    {}", dir.display())?;
        writeln!(out, "admin   {first}/admin (log in with the API key below)")?;
        let program = std::env::args_os().next().unwrap_or_else(|| "orbweb".into());
        let program = program.to_string_lossy();
        writeln!(out, "status  {program} status --node {first} --api-key {api_key}")?;
        Ok(())
    }

    /// Kills nodes on key presses and restarts them, until the demo is stopped.
    async fn run_loop(
        &mut self,
        stop: &mut StopSignals,
        deadline: Option<Instant>,
        out: &mut dyn Write,
    ) -> anyhow::Result<()> {
        let mut keys = KeyPresses::listen()?;
        let mut ticker = interval(POLL_INTERVAL);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (ready_tx, mut ready_rx) = tokio::sync::mpsc::channel(self.nodes.len());
        loop {
            let next_restart = self.nodes.iter().filter_map(|node| node.restart_at).min();
            tokio::select! {
                () = stop.next(deadline) => return Ok(()),
                key = keys.next() => match key {
                    b'k' => self.kill_one(out)?,
                    b'q' => return Ok(()),
                    _ => {}
                },
                () = wait_until(next_restart) => self.restart(&ready_tx, out)?,
                Some((name, ready)) = ready_rx.recv() => print_ready(&name, ready, out)?,
                _ = ticker.tick() => self.report_exited(out)?,
            }
            out.flush()?;
        }
    }

    fn kill_one(&mut self, out: &mut dyn Write) -> anyhow::Result<()> {
        let alive = self.nodes.iter_mut().filter(|node| node.is_alive());
        let Some(node) = alive.choose(&mut rand::rng()) else {
            writeln!(out, "no node is left to kill")?;
            return Ok(());
        };
        node.kill()?;
        node.restart_at = Some(Instant::now() + RESTART_DELAY);
        writeln!(out, "{} killed ({})", node.plan.name, node.url())?;
        Ok(())
    }

    fn restart(
        &mut self,
        ready_tx: &tokio::sync::mpsc::Sender<(String, Option<Duration>)>,
        out: &mut dyn Write,
    ) -> anyhow::Result<()> {
        let now = Instant::now();
        for node in self.nodes.iter_mut().filter(|node| node.restart_at.is_some_and(|at| at <= now))
        {
            node.start(&self.setup)?;
            writeln!(out, "{} restarted", node.plan.name)?;
            let (ready_tx, name, url) = (ready_tx.clone(), node.plan.name.clone(), node.url());
            tasks::spawn_isolated(async move {
                let ready = wait_until_ready(url).await;
                // Sending fails if the demo has stopped.
                let _ = ready_tx.send((name, ready)).await;
            });
        }
        Ok(())
    }

    fn report_exited(&mut self, out: &mut dyn Write) -> anyhow::Result<()> {
        for node in &mut self.nodes {
            if let Some(status) = node.try_wait() {
                let log_tail = node.log_tail(&self.setup);
                writeln!(out, "{} exited unexpectedly with {status}:\n{log_tail}", node.plan.name)?;
            }
        }
        if self.nodes.iter().all(|node| !node.is_alive() && node.restart_at.is_none()) {
            bail!("no node is left");
        }
        Ok(())
    }

    /// Stops all nodes: sends SIGTERM first, and kills those that don't exit. The logs are kept if something went
    /// wrong.
    async fn shutdown(mut self, succeeded: bool) {
        for node in &self.nodes {
            node.stop();
        }
        let deadline = Instant::now() + STOP_TIMEOUT;
        while self.nodes.iter().any(DemoNode::is_alive) && Instant::now() < deadline {
            // Polls, because the standard library can't await the exit of a child.
            tokio::time::sleep(Duration::from_millis(20)).await;
            for node in &mut self.nodes {
                node.try_wait();
            }
        }
        for node in &mut self.nodes {
            if let Err(error) = node.kill() {
                tracing::warn!(node = node.plan.name, %error, "demo.node.unkillable");
            }
        }
        if succeeded {
            // The directory contains only logs, so leaving it behind is harmless.
            let _ = std::fs::remove_dir_all(&self.setup.log_dir);
        }
    }
}

fn print_ready(name: &str, ready: Option<Duration>, out: &mut dyn Write) -> anyhow::Result<()> {
    match ready {
        Some(after) => writeln!(out, "{name} is ready again after {} ms", after.as_millis())?,
        None => writeln!(out, "{name} did not become ready again")?,
    }
    Ok(())
}
