//! `orbweb publish`: publishes to a channel through the server API.
use std::io::{self, Read as _, Write};
use std::process::ExitCode;

use anyhow::{Context as _, bail};
use clap::Args;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use super::target::TargetFlags;
use crate::cli::CommandResult;
use orbweb_config::ProcessEnv;

#[derive(Args, Debug)]
pub(super) struct PublishFlags {
    /// A channel name; `#USER` is a user's inbox
    channel: String,
    /// The message as JSON; any other text is sent as a JSON string. `-` reads it from standard input
    #[arg(allow_hyphen_values = true)]
    data: String,
    #[command(flatten)]
    target: TargetFlags,
}

/// The request body. The message is passed through verbatim.
#[derive(Serialize)]
struct PublishParams<'a> {
    channel: &'a str,
    data: Box<RawValue>,
}

/// The position of the publication. Empty if the channel has no history.
#[derive(Deserialize)]
struct PublishReply {
    offset: Option<u64>,
    copies: Option<u8>,
}

pub(super) fn publish(
    flags: &PublishFlags,
    env: &ProcessEnv,
    out: &mut dyn Write,
) -> CommandResult {
    let data = match flags.data.as_str() {
        "-" => {
            let mut text = String::new();
            io::stdin().read_to_string(&mut text).context("standard input isn't text")?;
            payload(text.trim_end())?
        }
        text => payload(text)?,
    };
    let client = flags.target.api_client(env)?;
    let reply: PublishReply =
        client.call("publish", &PublishParams { channel: &flags.channel, data })?;
    match reply {
        PublishReply { offset: Some(offset), copies } => {
            let copies = match copies {
                None => String::new(),
                Some(1) => ", stored only on this node".to_owned(),
                Some(copies) => format!(", stored on {copies} nodes"),
            };
            writeln!(out, "published to {} at offset {offset}{copies}", flags.channel)?;
        }
        PublishReply { .. } => writeln!(out, "published to {}", flags.channel)?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Converts the argument to JSON. Text that starts like JSON must be valid, so that a syntax error isn't published as a
/// string.
fn payload(text: &str) -> anyhow::Result<Box<RawValue>> {
    match serde_json::from_str(text) {
        Ok(json) => Ok(json),
        Err(error) if text.starts_with(['{', '[', '"']) => {
            bail!("the message is neither JSON nor plain text: {error}")
        }
        Err(_) => Ok(to_raw_value(text)?),
    }
}
