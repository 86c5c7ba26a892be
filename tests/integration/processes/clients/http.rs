//! HTTP requests, the server API, and responses that stream messages.
use std::io::{BufRead as _, BufReader, Lines};
use std::net::SocketAddr;

use anyhow::{Context as _, Result, ensure};
use orbweb_runtime::http_client::{Request, Response};
use serde_json::Value;

use super::{MessageSource, READ_TIMEOUT};
use crate::processes::harness::API_KEY;

pub(crate) fn get(address: SocketAddr, path: &str) -> Result<Response> {
    send(Request::get(format!("http://{address}{path}")))
}

pub(crate) fn post(address: SocketAddr, path: &str, body: &Value) -> Result<Response> {
    send(Request::post_json(format!("http://{address}{path}"), body.to_string()))
}

/// Calls a method of the server API, and returns its result.
pub(crate) fn api(address: SocketAddr, method: &str, body: &Value) -> Result<Value> {
    let path = format!("/api/{method}?api_key={API_KEY}");
    let reply: Value = serde_json::from_str(&post(address, &path, body)?.text()?)?;
    reply.get("result").cloned().with_context(|| format!("`{method}` failed: {reply}"))
}

fn send(request: Request) -> Result<Response> {
    let response = request.send(READ_TIMEOUT)?;
    let status = response.status;
    ensure!(status.is_success(), "{status}: {}", response.text()?);
    Ok(response)
}

/// A response with a message on each line, or in each server-sent event.
pub(crate) struct Stream(Lines<BufReader<Response>>);

impl From<Response> for Stream {
    fn from(response: Response) -> Self {
        Self(BufReader::new(response).lines())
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
