//! `orbweb tail`: prints the publications of a channel until interrupted.
use std::io::{BufRead as _, BufReader, Write};

use clap::Args;
use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;

use super::target::{ApiClient, TargetFlags};
use crate::cli::CommandResult;
use orbweb_config::ProcessEnv;
use orbweb_runtime::sanitize::single_line;

#[derive(Args, Debug)]
pub(super) struct TailFlags {
    /// A channel name
    channel: String,
    /// First print this many recent publications from the channel's history
    #[arg(long, short = 'n', value_name = "NUMBER", default_value_t = 0, value_parser = clap::value_parser!(u32).range(..=1000))]
    last: u32,
    /// Print each publication as a line of JSON, with offset, publisher and tags
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: TargetFlags,
}

#[derive(Deserialize)]
struct TailedPublication<'a> {
    #[serde(borrow)]
    data: &'a RawValue,
    /// 0 if the channel has no history.
    offset: u64,
    info: Option<Publisher>,
}

#[derive(Deserialize)]
struct Publisher {
    user: String,
}

#[derive(Deserialize)]
struct HistoryReply {
    publications: Vec<Box<RawValue>>,
    offset: u64,
}

pub(super) fn tail(flags: &TailFlags, env: &ProcessEnv, out: &mut dyn Write) -> CommandResult {
    let client = flags.target.api_client(env)?;
    // The streaming response starts before the history is read, so no publication is missed in between.
    let lines = BufReader::new(client.stream("tail", &[("channel", &flags.channel)])?).lines();
    let seen_offset = if flags.last > 0 { print_last(flags, &client, out)? } else { 0 };
    for line in lines {
        let line = line?;
        if !line.is_empty() {
            print(&line, seen_offset, flags.json, out)?;
        }
    }
    anyhow::bail!(
        "{} has closed the stream: it is leaving, or this reader was too slow",
        client.url()
    )
}

/// Prints the most recent publications of the history, and returns the latest offset.
fn print_last(flags: &TailFlags, client: &ApiClient, out: &mut dyn Write) -> anyhow::Result<u64> {
    let params = json!({ "channel": flags.channel, "limit": flags.last, "reverse": true });
    let HistoryReply { publications, offset } = client.call("history", &params)?;
    for publication in publications.iter().rev() {
        print(publication.get(), 0, flags.json, out)?;
    }
    Ok(offset)
}

/// Prints a publication, unless it was already printed from the history, up to `seen_offset`.
fn print(line: &str, seen_offset: u64, json: bool, out: &mut dyn Write) -> anyhow::Result<()> {
    // JSON may contain line breaks as whitespace between values.
    let line = &line.replace(['\r', '\n'], " ");
    let TailedPublication { data, offset, info } = serde_json::from_str(line)?;
    match info {
        _ if offset > 0 && offset <= seen_offset => return Ok(()),
        _ if json => writeln!(out, "{line}")?,
        Some(Publisher { user }) if !user.is_empty() => {
            writeln!(out, "{}: {data}", single_line(&user))?
        }
        _ => writeln!(out, "{data}")?,
    }
    out.flush()?;
    Ok(())
}
