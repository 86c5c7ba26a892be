//! `orbweb serve`: runs a node until a signal stops it.
use std::fmt::Write as _;
use std::io::{self, Read as _, Write};
use std::process::ExitCode;

use anyhow::Context as _;
use tokio::runtime;

use super::config::credentials;
use super::flags::ServeFlags;
use crate::cli::Exit;
use crate::config::{Config, Surroundings};
use crate::gateway::Threads;
use crate::node::{Source, threads, workers};
use crate::{allocator, linger, log, tasks};

pub(super) fn serve(flags: &ServeFlags, around: &Surroundings, out: &mut dyn Write) -> Exit {
    let config = flags.load(around)?.read_secrets()?;
    credentials::check(&config)?; // the log tells the warnings, again and again
    let set_log_level = log::start(&config.log)?;
    tasks::side_thread("allocator", allocator::give_back_freed)?;
    if flags.stop_with_stdin {
        tasks::side_thread("stdin", stop_with_stdin)?;
    }
    out.write_all(greeting(&config).as_bytes())?;
    out.flush()?;
    for warning in config.warnings().iter().chain(&around.warnings(&config)) {
        tracing::warn!(%warning, "config.questionable");
    }
    let (threads, linger) = (threads(&config), config.linger);
    let (flags, around) = (flags.clone(), around.clone());
    let load = Box::new(move || Ok(flags.load(&around)?.read_secrets()?));
    let node = crate::node::run(config, Source { load, set_log_level });
    if threads == Threads::Own {
        let mut builder = runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(workers()).enable_all().build();
        let runtime = runtime.context("cannot start threads")?;
        let served = runtime.block_on(node);
        // A thread may wait for a disk that hangs.
        runtime.shutdown_background();
        served?;
    } else {
        let runtime = linger::runtime(linger).context("cannot start")?;
        let served = runtime.block_on(node);
        runtime.shutdown_background();
        served?;
    }
    Ok(ExitCode::SUCCESS)
}

/// The text that tells where to connect.
pub(super) fn greeting(config: &Config) -> String {
    let mut text = format!("Orbweb {}, node {}\n", env!("CARGO_PKG_VERSION"), config.name);
    let mut line = |what: &str, value: String| {
        writeln!(text, "  {what:<8} {value}").expect("writing to a string never fails");
    };
    if config.listen.port() == 0 {
        line("clients", "a free port, named in the log".to_owned());
    } else {
        let url = config.client_url(config.listen);
        let socket = url.replacen("http", "ws", 1);
        line("clients", format!("{socket}/connection/websocket"));
        let admin = config.admin_listen.map_or(url.clone(), |address| format!("http://{address}"));
        line(
            "API",
            match config.api.keys.is_empty() {
                true => format!("{admin}/api (closed: no `api.keys`)"),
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
            None => "none: a node alone".to_owned(),
            Some(address) if config.join.is_empty() => format!("{address} (UDP)"),
            Some(address) => {
                let seeds: Vec<String> = config.join.iter().map(ToString::to_string).collect();
                format!("{address} (UDP), joining {}", seeds.join(", "))
            }
        },
    );
    text
}

/// Ends the process when standard input ends, because then the process that started it is gone.
fn stop_with_stdin() {
    let mut ignored = [0; 64];
    while matches!(io::stdin().read(&mut ignored), Ok(read) if read > 0) {}
    log::exit(0);
}
