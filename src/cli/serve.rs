//! `orbweb serve`: runs a node until a signal stops it.
mod identity;
mod stand_in;

use std::fmt::Write as _;
use std::io::{self, Read as _, Write};
use std::path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use tokio::runtime;

use super::config::credentials;
use super::config::dry_run::dry_run;
use super::flags::ServeFlags;
use crate::cli::CommandResult;
use crate::node::allocator;
use crate::node::{ConfigSource, InheritedSockets, thread_mode, with_remedy, worker_thread_count};
use identity::Identity;
use orbweb_config::{Config, ConfigError, ProcessEnv};
use orbweb_gateway::Threads;
use orbweb_runtime::linger;
use orbweb_runtime::log;
use orbweb_runtime::tasks;
use orbweb_storage::dry_run::DryRunStorage;
use orbweb_storage::storage::Storage as _;

/// How long an exiting node waits for its worker threads.
const WORKER_STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// systemd restarts a failed node at once, so that application processes needn't wait. A node that fails as it starts
/// exits only after this time, or it would start many times per second.
const FAILED_RUN_MIN: Duration = Duration::from_secs(2);

pub(super) fn serve(flags: &ServeFlags, env: &ProcessEnv, out: &mut dyn Write) -> CommandResult {
    let started_at = Instant::now();
    let result = run(flags, env, out);
    let is_restarted = env.environment.contains_key("NOTIFY_SOCKET") && !flags.check_restart;
    if is_restarted && result.as_ref().is_err_and(|error| !error.is::<ConfigError>()) {
        std::thread::sleep(FAILED_RUN_MIN.saturating_sub(started_at.elapsed()));
    }
    result
}

fn run(flags: &ServeFlags, env: &ProcessEnv, out: &mut dyn Write) -> CommandResult {
    let inherited = InheritedSockets::from_env();
    let mut config = flags.load(env)?.read_secrets()?;
    credentials::check(&config)?; // the running node logs the warnings repeatedly
    if flags.check_restart {
        // The running node still writes to its data directory, and a second copy of the data would double the memory.
        if let Some(data_dir) = config.data_dir.take() {
            DryRunStorage.open(&data_dir).map_err(with_remedy)?;
        }
        dry_run(config)?;
        return Ok(ExitCode::SUCCESS);
    }
    if flags.stand_in {
        let Some(stand_in) = stand_in::configuration(config)? else { return Ok(ExitCode::SUCCESS) };
        config = stand_in;
    }
    let identity = Identity::find(&config)?;
    let config = identity.apply(config);

    let set_log_level = log::start(config.log.level.as_ref(), config.log.format)?;
    tasks::spawn_optional_thread("allocator", allocator::purge_loop)?;
    if flags.stop_with_stdin {
        tasks::spawn_optional_thread("stdin", stop_with_stdin)?;
    }
    out.write_all(banner(&config).as_bytes())?;
    out.flush()?;
    for warning in config.warnings().iter().chain(&env.warnings(&config)) {
        tracing::warn!(%warning, "config.questionable");
    }
    let (threads, workers, linger) =
        (thread_mode(&config), worker_thread_count(&config), config.linger);
    let (flags, env) = (flags.clone(), env.clone());
    let load = Box::new(move || Ok(identity.apply(flags.load(&env)?.read_secrets()?)));
    let node = crate::node::run(config, ConfigSource { load, set_log_level }, inherited);
    let restart = if threads == Threads::Dedicated {
        let mut builder = runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(workers).thread_name("worker").enable_all().build();
        let runtime = runtime.context("cannot start threads")?;
        let result = runtime.block_on(node);
        // The workers stop first: one may be writing the response to `drain`, and an error must be the last line of the
        // log. But a thread may be blocked on a hanging disk.
        runtime.shutdown_timeout(WORKER_STOP_TIMEOUT);
        result?
    } else {
        let runtime = linger::runtime(linger).context("cannot start")?;
        let result = runtime.block_on(node);
        runtime.shutdown_background();
        result?
    };
    if let Some(invocation) = restart {
        invocation.exec()?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the startup banner, which shows where to connect.
pub(super) fn banner(config: &Config) -> String {
    let mut text = format!("Orbweb {}, node {}\n", env!("CARGO_PKG_VERSION"), config.name);
    let mut line = |label: &str, value: String| {
        writeln!(text, "  {label:<8} {value}").expect("writing to a string never fails");
    };
    if config.listen.port() == 0 {
        line("clients", "a free port, shown in the log".to_owned());
    } else {
        let url = config.client_url(config.listen);
        let websocket_base_url = url.replacen("http", "ws", 1);
        line("clients", format!("{websocket_base_url}/connection/websocket"));
        let admin = config.admin_listen.map_or(url.clone(), |address| format!("http://{address}"));
        line(
            "API",
            match config.api.keys.is_empty() {
                true => format!("{admin}/api (disabled: no `api.keys`)"),
                false => format!("{admin}/api"),
            },
        );
        if config.dev {
            line("demo", format!("{url}/demo"));
        }
    }
    line(
        "peers",
        match config.mesh_address() {
            None => "none (standalone)".to_owned(),
            Some(address) if config.join.is_empty() => format!("{address} (UDP)"),
            Some(address) => {
                let seeds: Vec<String> = config.join.iter().map(ToString::to_string).collect();
                format!("{address} (UDP), joining {}", seeds.join(", "))
            }
        },
    );
    line(
        "data",
        match &config.data_dir {
            None => "none (a restart keeps nothing)".to_owned(),
            Some(path) => path::absolute(path).as_ref().unwrap_or(path).display().to_string(),
        },
    );
    text
}

/// Exits when standard input closes, which means that the parent process is gone.
fn stop_with_stdin() {
    let mut ignored = [0; 64];
    while matches!(io::stdin().read(&mut ignored), Ok(read) if read > 0) {}
    log::exit(0);
}
