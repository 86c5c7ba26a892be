//! HTTP requests, the server API, and responses that stream messages.
use std::io::{BufRead as _, BufReader, Lines};
use std::net::SocketAddr;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use ureq::http::Response;
use ureq::{Agent, Body, BodyReader};

use super::{MessageSource, READ_TIMEOUT};
use crate::processes::harness::API_KEY;

pub(crate) fn get(address: SocketAddr, path: &str) -> Result<Body> {
    body_of(agent().get(format!("http://{address}{path}")).call()?)
}

pub(crate) fn post(address: SocketAddr, path: &str, body: &Value) -> Result<Body> {
    let request = agent().post(format!("http://{address}{path}"));
    body_of(request.content_type("application/json").send(body.to_string())?)
}

/// Calls a method of the server API, and returns its result.
pub(crate) fn api(address: SocketAddr, method: &str, body: &Value) -> Result<Value> {
    let path = format!("/api/{method}?api_key={API_KEY}");
    let reply: Value = post(address, &path, body)?.read_json()?;
    reply.get("result").cloned().with_context(|| format!("`{method}` failed: {reply}"))
}

fn agent() -> Agent {
    let config = Agent::config_builder().proxy(None).http_status_as_error(false);
    config.timeout_global(Some(READ_TIMEOUT)).build().into()
}

fn body_of(response: Response<Body>) -> Result<Body> {
    let (status, mut body) = (response.status(), response.into_body());
    ensure!(status.is_success(), "{status}: {}", body.read_to_string()?);
    Ok(body)
}

/// A response with a message on each line, or in each server-sent event.
pub(crate) struct Stream(Lines<BufReader<BodyReader<'static>>>);

impl From<Body> for Stream {
    fn from(body: Body) -> Self {
        Self(BufReader::new(body.into_reader()).lines())
    }
}

impl MessageSource for Stream {
    fn receive(&mut self) -> Result<Value> {
        loop {
            let line = self.0.next().context("the response stream is closed")??;
            let data = line.strip_prefix("data:").unwrap_or(&line).trim_start();
            if data.starts_with('{') {
                return Ok(serde_json::from_str(data)?);
            }
        }
    }
}
