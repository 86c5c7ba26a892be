//! `orbweb top`: a live terminal view of a cluster's health, nodes, events, busiest channels and slowest clients. The
//! admin page shows the same data.
use std::io::{self, Write};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, ValueEnum};
use rustix::termios::tcgetwinsize;
use serde::Serialize;
use serde_json::json;
use tokio::signal::ctrl_c;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout_at};

use super::demo::keys::KeyPresses;
use super::status::fetch_nodes;
use super::target::{ApiClient, TargetFlags, parse_wait_duration};
use crate::cli::CommandResult;
use orbweb_api::cluster_query::ClusterEvent;
use orbweb_api::{ClusterEvents, NodeReport, Top};
use orbweb_config::ProcessEnv;

mod screen;

use screen::{Screen, Size};

/// The minimum refresh interval.
const REFRESH_INTERVAL_MIN: Duration = Duration::from_millis(500);
/// The rows and columns for `--once`.
const ONCE_SIZE: Size = Size { rows: usize::MAX, columns: 100 };
/// The rows and columns of a terminal that doesn't report its size.
const DEFAULT_TERMINAL_SIZE: Size = Size { rows: 40, columns: 100 };

#[derive(Args, Debug)]
pub(super) struct TopFlags {
    #[command(flatten)]
    target: TargetFlags,
    /// Print everything once and exit
    #[arg(long)]
    once: bool,
    /// Print JSON
    #[arg(long, requires = "once")]
    json: bool,
    /// The sort order of the nodes; press `s` to change it
    #[arg(long, value_name = "COLUMN", default_value = "name")]
    sort: Column,
    /// Refresh interval
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = parse_wait_duration)]
    every: Duration,
}

/// A column by which nodes can be sorted.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
enum Column {
    /// Names, from a to z
    Name,
    /// Most clients first
    Clients,
    /// Most messages to clients first
    Messages,
    /// Most memory first
    Memory,
    /// Most slots first
    Slots,
}

impl Column {
    fn next(self) -> Self {
        let all = Self::value_variants();
        let index = all.iter().position(|column| *column == self).unwrap_or(0);
        all[(index + 1) % all.len()]
    }

    fn label(self) -> &'static str {
        match self {
            Self::Name => "name",
            Self::Clients => "clients",
            Self::Messages => "messages",
            Self::Memory => "memory",
            Self::Slots => "slots",
        }
    }

    fn sort(self, nodes: &mut [NodeReport]) {
        nodes.sort_by(|a, b| a.name.cmp(&b.name));
        let sort_key = |node: &NodeReport| match self {
            Self::Name => 0,
            Self::Clients => node.connections,
            Self::Messages => node.messages_per_s.unwrap_or(0),
            Self::Memory => node.memory_bytes.unwrap_or(0),
            Self::Slots => node.slots_owned.into(),
        };
        nodes.sort_by_key(|node| std::cmp::Reverse(sort_key(node)));
    }
}

/// Everything that is displayed. Also the JSON output for scripts.
#[derive(Serialize, Debug)]
struct Overview {
    nodes: Vec<NodeReport>,
    top: Top,
    events: Vec<ClusterEvent>,
}

impl Overview {
    fn fetch(client: &ApiClient) -> anyhow::Result<Self> {
        let no_params = json!({});
        Ok(Self {
            nodes: fetch_nodes(client)?,
            top: client.call("top", &no_params)?,
            events: client.call::<ClusterEvents>("cluster_events", &no_params)?.events,
        })
    }
}

pub(super) fn top(flags: &TopFlags, env: &ProcessEnv, out: &mut dyn Write) -> CommandResult {
    let client = flags.target.api_client(env)?;
    if flags.once {
        let mut overview = Overview::fetch(&client)?;
        flags.sort.sort(&mut overview.nodes);
        match flags.json {
            true => writeln!(out, "{}", serde_json::to_string_pretty(&overview)?)?,
            false => screen::render(&overview, ONCE_SIZE)
                .iter()
                .try_for_each(|line| writeln!(out, "{line}"))?,
        }
        return Ok(ExitCode::SUCCESS);
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(watch(Arc::new(client), flags.sort, flags.every));
    // A request in flight would keep the process alive for several seconds.
    runtime.shutdown_background();
    result.map(|()| ExitCode::SUCCESS)
}

/// Shows the cluster until the user presses `q` or Ctrl-C.
async fn watch(client: Arc<ApiClient>, mut sort: Column, interval: Duration) -> anyhow::Result<()> {
    // The first fetch happens before the screen is cleared, so that an error about the key or address stays readable.
    let mut overview = fetch(&client).await?;
    let mut keys = KeyPresses::listen()?;
    // The screen writes escape sequences, so it bypasses the sanitizing writer.
    let mut out = io::stdout();
    let mut screen = Screen::open(&mut out)?;
    let mut last_error = None;
    loop {
        sort.sort(&mut overview.nodes);
        let Size { rows, columns } = terminal_size();
        let mut lines = screen::render(&overview, Size { rows: rows - 1, columns });
        let hint = format!("{}  ·  q: quit  ·  s: sorted by {}", client.url(), sort.label());
        lines.insert(0, last_error.take().unwrap_or(hint));
        screen.show(&lines, Size { rows, columns })?;
        let next = Instant::now() + interval.max(REFRESH_INTERVAL_MIN);
        tokio::select! {
            key = timeout_at(next, keys.next()) => match key {
                Ok(b'q') => return Ok(()),
                Ok(b's') => sort = sort.next(),
                Ok(_) => {}
                Err(_) => tokio::select! {
                    fetched = fetch(&client) => match fetched {
                        Ok(new) => overview = new,
                        Err(error) => last_error = Some(format!("{error:#}")),
                    },
                    // Ctrl-C must work while the node hangs.
                    _ = ctrl_c() => return Ok(()),
                },
            },
            _ = ctrl_c() => return Ok(()),
        }
    }
}

async fn fetch(client: &Arc<ApiClient>) -> anyhow::Result<Overview> {
    let client = client.clone();
    spawn_blocking(move || Overview::fetch(&client)).await?
}

fn terminal_size() -> Size {
    let window_size = tcgetwinsize(io::stdout())
        .ok()
        .filter(|window_size| window_size.ws_row > 0 && window_size.ws_col > 0);
    window_size.map_or(DEFAULT_TERMINAL_SIZE, |window_size| Size {
        rows: window_size.ws_row.into(),
        columns: window_size.ws_col.into(),
    })
}

#[cfg(test)]
mod tests;
