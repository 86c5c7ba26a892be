//! `POST /api`: the only API endpoint before Centrifugo 5, and still the only one that some libraries use. The body
//! holds one or more commands, and the response has one line per command.
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::Response;
use serde::Serialize;
use serde_json::value::RawValue;

use super::call::BATCH_COMMANDS_MAX;
use super::error::{ApiError, ErrorBody};
use super::methods::values::with_read_budget;
use super::params::Params;
use super::response::json;
use super::results::to_raw;
use super::sequence::Call;
use super::{Api, trace};
use orbweb_config::ApiKey;

struct Command<'a> {
    id: Option<u32>,
    method: String,
    params: Option<&'a RawValue>,
}

/// The reply to one command. The HTTP status is 200 even for an error.
#[derive(Serialize)]
struct CommandReply {
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<u32>,
    #[serde(flatten)]
    outcome: CommandOutcome,
}

#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
enum CommandOutcome {
    Result(Box<RawValue>),
    Error(ErrorBody),
}

/// Runs the commands in order. If any command fails to parse, none is run.
pub(super) async fn post(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Response, ApiError> {
    let parent_trace = trace::from_headers(request.headers());
    let (key, body) = api.authenticate(request).await?;
    let commands = parse_commands(&body)?;
    let replies = with_read_budget(api.run_commands(key, &commands));
    // Callers split the response at newlines, so it has no trailing newline.
    Ok(json(&trace::scope(parent_trace, replies).await.join("\n")))
}

impl Api {
    async fn run_commands(&self, key: &ApiKey, commands: &[Command<'_>]) -> Vec<String> {
        let calls: Vec<_> = commands.iter().map(Command::to_call).collect();
        let results = self.call_in_order(key, &calls).await;
        let lines = commands.iter().zip(results).map(|(command, result)| {
            let outcome = match result {
                Ok(result) => CommandOutcome::Result(result),
                Err(error) => CommandOutcome::Error(error.body()),
            };
            to_raw(&CommandReply { id: command.id, outcome }).get().to_owned()
        });
        lines.collect()
    }
}

fn parse_commands(body: &[u8]) -> Result<Vec<Command<'_>>, ApiError> {
    let mut commands = Vec::new();
    for command in serde_json::Deserializer::from_slice(body).into_iter() {
        if commands.len() == BATCH_COMMANDS_MAX {
            return Err(ApiError::TooManyCommands(BATCH_COMMANDS_MAX));
        }
        let fields = command.map_err(|error| ApiError::Malformed(error.to_string()))?;
        commands.push(Command::parse(fields).map_err(|error| match error {
            // The whole request fails, not only this command.
            ApiError::BadRequest(reason) => ApiError::Malformed(reason),
            error => error,
        })?);
    }
    if commands.is_empty() {
        return Err(ApiError::Malformed("the body has no command".to_owned()));
    }
    Ok(commands)
}

impl<'a> Command<'a> {
    fn parse(mut fields: Params<'a>) -> Result<Self, ApiError> {
        Ok(Self {
            id: fields.optional("id")?,
            method: fields.required::<String>("method")?.to_ascii_lowercase(),
            params: fields.payload("params"),
        })
    }

    fn to_call(&self) -> Call<'_> {
        Call { method: &self.method, body: self.params.map_or("", RawValue::get).as_bytes() }
    }
}
