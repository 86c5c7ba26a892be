//! `orbweb publish`: publishes to a channel by the server API.
use std::io::{self, Read as _, Write};
use std::process::ExitCode;

use anyhow::{Context as _, bail};
use clap::Args;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use super::target::TargetFlags;
use crate::cli::CommandResult;
use crate::config::ProcessEnv;

#[derive(Args, Debug)]
pub(super) struct PublishFlags {
    /// A channel's name; `#USER` is the inbox of a user
    channel: String,
    /// The message in JSON; other text is sent as a text. `-` reads it from standard input
    #[arg(allow_hyphen_values = true)]
    data: String,
    #[command(flatten)]
    target: TargetFlags,
}

/// The message travels as it was written.
#[derive(Serialize)]
struct PublishParams<'a> {
    channel: &'a str,
    data: Box<RawValue>,
}

/// The place of the publication. Empty if the channel keeps none.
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
                Some(1) => ", held by this node alone".to_owned(),
                Some(copies) => format!(", held by {copies} nodes"),
            };
            writeln!(out, "published to {} at offset {offset}{copies}", flags.channel)?;
        }
        PublishReply { .. } => writeln!(out, "published to {}", flags.channel)?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Text that begins as JSON does is meant as JSON, so a fault in it isn't published as a text.
fn payload(text: &str) -> anyhow::Result<Box<RawValue>> {
    match serde_json::from_str(text) {
        Ok(json) => Ok(json),
        Err(error) if text.starts_with(['{', '[', '"']) => {
            bail!("the message is neither JSON nor plain text: {error}")
        }
        Err(_) => Ok(to_raw_value(text)?),
    }
}
