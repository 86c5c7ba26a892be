//! The requests of `orbweb backup` and `orbweb restore`. Each can be repeated, so these commands outlast a failover, and
//! a restart of the node that they call.
use std::io::Read as _;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, ensure};
use clap::Args;
use humantime_serde::re::humantime::format_duration;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::cli::target::{ApiClient, TargetFlags, parse_wait_duration};
use orbweb_api::{ClusterStatus, MissingSlots, NodeReport, NodeState};
use orbweb_config::ProcessEnv;
use orbweb_protocol::backup::api::{
    self, BackupRequest, BackupResponse, RestoreRequest, RestoreResponse,
};
use orbweb_protocol::backup::file::RECORD_BYTES_MAX;
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::value::ClusterLayout;
use orbweb_runtime::log::print_stderr;
use orbweb_runtime::sanitize::SanitizingWriter;

/// The minimum timeout of one request, including its transfer. The node may wait for several owners in turn.
const REQUEST_TIMEOUT_MIN: Duration = Duration::from_secs(30);
/// The delay before a request is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(250);

#[derive(Args, Debug)]
pub(in crate::cli) struct ClusterFlags {
    #[command(flatten)]
    target: TargetFlags,
    /// How long to retry while the cluster makes no progress, as during a failover
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = parse_wait_duration)]
    timeout: Duration,
}

/// A cluster, reached through one address.
pub(in crate::cli) struct Cluster {
    client: ApiClient,
    timeout: Duration,
    /// The nodes that were up when the command started.
    pub(in crate::cli) nodes: Vec<NodeReport>,
}

/// Why an attempt failed.
enum Failure {
    Temporary(anyhow::Error),
    Permanent(anyhow::Error),
}

impl ClusterFlags {
    pub(super) fn api_client(&self, env: &ProcessEnv) -> anyhow::Result<ApiClient> {
        self.target.api_client(env)
    }

    /// Asks for the cluster's status. A wrong address or key fails at once.
    pub(in crate::cli) fn connect(&self, env: &ProcessEnv) -> anyhow::Result<Cluster> {
        let client = self.target.api_client(env)?;
        let ClusterStatus { mut nodes } = client.call("status", &json!({}))?;
        nodes.retain(|node| node.state == NodeState::Up);
        Ok(Cluster { client, timeout: self.timeout, nodes })
    }
}

impl Cluster {
    pub(in crate::cli) fn export(&self, request: &BackupRequest) -> anyhow::Result<BackupResponse> {
        self.call_binary("backup", api::encode(request))
    }

    pub(in crate::cli) fn restore(
        &self,
        request: &RestoreRequest,
    ) -> anyhow::Result<RestoreResponse> {
        self.call_binary("restore", api::encode(request))
    }

    /// Calls a JSON method that can be repeated, and returns its result.
    pub(in crate::cli) fn call(&self, method: &str, body: &Value) -> anyhow::Result<Value> {
        let reply = self.send(method, "application/json", body.to_string().into_bytes())?;
        Ok(serde_json::from_slice::<Value>(&reply)?
            .get_mut("result")
            .map(Value::take)
            .unwrap_or_default())
    }

    /// The layout when the command started, if the cluster has one.
    pub(in crate::cli) fn layout(&self) -> Option<&ClusterLayout> {
        latest_layout(&self.nodes)
    }

    /// Fails if keys may have moved between slots since the command started: they can pass a reader's position.
    pub(super) fn ensure_no_conversion(&self) -> anyhow::Result<()> {
        let ClusterStatus { nodes } = serde_json::from_value(self.call("status", &json!({}))?)?;
        let Some(layout) = latest_layout(&nodes) else { return Ok(()) };

        ensure!(
            layout.is_still_since(self.layout()),
            "keys move to another layout: repeat this when `orbweb layout` shows no conversion"
        );
        Ok(())
    }

    /// The number of replicas of each entry.
    pub(in crate::cli) fn copies(&self) -> usize {
        let copies = self.nodes.iter().filter_map(|node| node.copies).min().unwrap_or(1);
        (copies as usize).min(self.nodes.len()).max(1)
    }

    /// How many slots had resumed without their data when the command started.
    pub(in crate::cli) fn abandoned_at_start(&self) -> u32 {
        MissingSlots::sum(self.nodes.iter().filter_map(|it| it.missing_values.as_ref())).abandoned
    }

    /// Why the cluster may have lost data, apart from that of this many abandoned slots.
    pub(in crate::cli) fn possible_data_loss(
        &self,
        known_abandoned: u32,
    ) -> anyhow::Result<Option<String>> {
        let ClusterStatus { nodes } = serde_json::from_value(self.call("status", &json!({}))?)?;
        let missing = MissingSlots::sum(nodes.iter().filter_map(|it| it.missing_values.as_ref()));
        if missing.abandoned > known_abandoned {
            let names = missing.node_names();
            return Ok(Some(format!(
                "slots have resumed without the data on {names}; see `orbweb status`"
            )));
        }
        let is_running = |old: &&NodeReport| {
            nodes
                .iter()
                .any(|it| it.incarnation == old.incarnation && it.state != NodeState::Silent)
        };
        let gone: Vec<String> = self
            .nodes
            .iter()
            .filter(|old| !is_running(old))
            .map(|it| it.name.to_string())
            .collect();
        let cause = || {
            format!("{} stopped meanwhile, which may be all replicas of some data", gone.join(", "))
        };
        Ok((gone.len() >= self.copies()).then(cause))
    }

    fn call_binary<T: DeserializeOwned>(&self, method: &str, body: Vec<u8>) -> anyhow::Result<T> {
        let url = self.client.url();
        api::decode_response(&self.send(method, api::CONTENT_TYPE, body)?).with_context(|| {
            format!("{url} sent an unknown response: use the `orbweb` of the cluster's version")
        })
    }

    /// Sends a request until it succeeds, and returns the body of the response.
    fn send(&self, method: &str, content_type: &str, body: Vec<u8>) -> anyhow::Result<Vec<u8>> {
        let (started_at, body, mut is_reported) = (Instant::now(), bytes::Bytes::from(body), false);
        loop {
            let error = match self.attempt(method, content_type, body.clone()) {
                Ok(response) => return Ok(response),
                Err(Failure::Permanent(error)) => return Err(error),
                Err(Failure::Temporary(error)) => error,
            };
            let timeout = format_duration(self.timeout);
            if started_at.elapsed() >= self.timeout {
                return Err(error.context(format!("no progress for {timeout}")));
            }
            if !std::mem::replace(&mut is_reported, true) {
                print_sanitized(&format!("retrying for up to {timeout}: {error:#}"));
            }
            std::thread::sleep(RETRY_DELAY);
        }
    }

    fn attempt(
        &self,
        method: &str,
        content_type: &str,
        body: bytes::Bytes,
    ) -> Result<Vec<u8>, Failure> {
        let (url, timeout) = (self.client.url(), self.timeout.max(REQUEST_TIMEOUT_MIN));
        let response =
            self.client.post(method, content_type, body, timeout).map_err(Failure::Temporary)?;
        let (status, mut bytes) = (response.status, Vec::new());
        let is_binary = response.header("content-type") == Some(api::CONTENT_TYPE);
        let read = response.take(RECORD_BYTES_MAX as u64).read_to_end(&mut bytes);
        read.with_context(|| format!("the response of {url} is cut off"))
            .map_err(Failure::Temporary)?;
        let reply: Value = if is_binary {
            Value::Null
        } else {
            serde_json::from_slice(&bytes).unwrap_or_default()
        };
        if is_binary || reply.get("result").is_some() {
            return Ok(bytes);
        }
        let error = &reply["error"];
        let code = ErrorCode::ALL.into_iter().find(|code| error["code"] == code.code());
        let message = error["message"].as_str().unwrap_or_default();
        Err(match code {
            // A proxy has responded.
            None if status.is_server_error() || status.as_u16() == 429 => {
                Failure::Temporary(anyhow!("{url} responded with {status}"))
            }
            None => Failure::Permanent(anyhow!("{url} responded with {status}")),

            Some(ErrorCode::MethodNotFound) => Failure::Permanent(anyhow!(
                "{url} is a 0.3 node, which has no backups: upgrade all nodes first"
            )),
            Some(ErrorCode::NoMemory) => {
                Failure::Temporary(anyhow!("{url}: {message}; add nodes, or raise `memory_max`"))
            }
            Some(code) if code.is_temporary() => Failure::Temporary(anyhow!("{url}: {message}")),
            Some(_) => Failure::Permanent(anyhow!("{url}: {message}")),
        })
    }
}

fn latest_layout(nodes: &[NodeReport]) -> Option<&ClusterLayout> {
    let layouts = nodes.iter().filter_map(|node| node.checkup.as_ref()?.layout.as_ref());
    layouts.max_by_key(|layout| layout.version)
}

/// Prints to standard error. The line may contain text from the network.
pub(super) fn print_sanitized(line: &str) {
    let mut text = Vec::new();
    std::io::Write::write_all(&mut SanitizingWriter::new(&mut text), line.as_bytes())
        .expect("writing to memory never fails");
    print_stderr(&String::from_utf8_lossy(&text));
}
