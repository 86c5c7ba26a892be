//! `POST /api`: the only path of the API before Centrifugo 5; some libraries still use no other.
//! The body has one command or several; the answer has one line for each.
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::Response;
use serde::Serialize;
use serde_json::value::RawValue;

use super::call::{BATCH_COMMANDS_MAX, raw, some_at_once};
use super::error::{ApiError, ErrorBody};
use super::fields::Params;
use super::values::as_one_request;
use super::{Api, json, trace};
use crate::config::ApiKey;

struct PostedCommand<'a> {
    id: Option<u32>,
    method: String,
    params: Option<&'a RawValue>,
}

/// The answer to one command; its status is 200 even if it is an error.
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

/// Runs the commands in their order, because a later one may build on an earlier one. If one of
/// them can't be read, none is run.
pub(super) async fn post(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Response, ApiError> {
    let asked = trace::asked(request.headers());
    let (key, body) = api.admit(request).await?;
    let commands = read(&body)?;
    let answers = as_one_request(api.answer_all(key, &commands));
    // Callers split the answer at line feeds, so none follows the last line.
    Ok(json(&trace::within(asked, answers).await.join("\n")))
}

impl Api {
    async fn answer_all(&self, key: &ApiKey, commands: &[PostedCommand<'_>]) -> Vec<String> {
        let mut lines = Vec::with_capacity(commands.len());
        // Publications in a row don't wait for each other, because Go's library gives all of them
        // together one second. They start in their order, and channels keep it.
        for row in commands.chunk_by(|one, next| one.publishes() && next.publishes()) {
            let answers: Vec<_> = row.iter().map(|command| self.answer(key, command)).collect();
            lines.extend(some_at_once(answers.into_iter()).await);
        }
        lines
    }

    async fn answer(&self, key: &ApiKey, command: &PostedCommand<'_>) -> String {
        let params = command.params.map_or("", RawValue::get);
        let outcome = match self.call(key, &command.method, params.as_bytes()).await {
            Ok(result) => CommandOutcome::Result(result),
            Err(error) => CommandOutcome::Error(error.body()),
        };
        raw(&CommandReply { id: command.id, outcome }).get().to_owned()
    }
}

fn read(body: &[u8]) -> Result<Vec<PostedCommand<'_>>, ApiError> {
    let mut commands = Vec::new();
    for command in serde_json::Deserializer::from_slice(body).into_iter() {
        if commands.len() == BATCH_COMMANDS_MAX {
            return Err(ApiError::TooManyCommands(BATCH_COMMANDS_MAX));
        }
        let fields = command.map_err(|error| ApiError::Malformed(error.to_string()))?;
        commands.push(PostedCommand::read(fields).map_err(|error| match error {
            // The whole request fails, not one command of it.
            ApiError::BadRequest(reason) => ApiError::Malformed(reason),
            error => error,
        })?);
    }
    if commands.is_empty() {
        return Err(ApiError::Malformed("the body has no command".to_owned()));
    }
    Ok(commands)
}

impl<'a> PostedCommand<'a> {
    fn read(mut fields: Params<'a>) -> Result<Self, ApiError> {
        Ok(Self {
            id: fields.optional("id")?,
            method: fields.required::<String>("method")?.to_ascii_lowercase(),
            params: fields.payload("params"),
        })
    }

    fn publishes(&self) -> bool {
        matches!(self.method.as_str(), "publish" | "broadcast")
    }
}
