//! The HTTP API client with which commands query a node, and the flags that select that node.
use std::io::Read;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail};
use clap::Args;
use humantime_serde::re::humantime;
use rustls::ClientConfig;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use url::form_urlencoded::Serializer;

use super::flags::ConfigFlag;
use super::tls;
use orbweb_api::Readiness;
use orbweb_config::{Config, ProcessEnv};
use orbweb_runtime::http_client::{Request, Response};
use orbweb_runtime::root_cas::client_config_for;

/// The timeout for a request. The node may have to query its peers first.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum wait that a flag can specify.
const WAIT_MAX: Duration = Duration::from_hours(24);

/// The content type of a streaming response: one line of JSON per event.
const STREAM_CONTENT_TYPE: &str = "application/x-ndjson";
/// The start of a node's response to a plain HTTP request on a TLS port.
const TLS_ONLY_PREFIX: &str = "this port speaks only TLS";
/// The start of the root page of the client listener.
const WELCOME_PAGE_PREFIX: &str = "This is a node of Orbweb";

#[derive(Args, Clone, Debug, Default)]
pub(super) struct TargetFlags {
    #[command(flatten)]
    file: ConfigFlag,
    /// The node to query [default: the local node that the configuration describes]
    #[arg(long, value_name = "URL", env = "ORBWEB_NODE")]
    node: Option<String>,
    /// The API key [default: the first of `api.keys`]
    #[arg(long, value_name = "KEY", env = "ORBWEB_API_KEY", hide_env_values = true)]
    api_key: Option<String>,
}

/// A client for a node's HTTP API.
pub(super) struct ApiClient {
    url: String,
    key: Option<String>,
    tls: ClientConfig,
}

/// A reply of the API.
#[derive(Deserialize)]
struct ApiReply<T> {
    result: Option<T>,
    error: Option<ReplyError>,
}

#[derive(Deserialize)]
struct ReplyError {
    message: String,
}

impl TargetFlags {
    /// Whether the user specified a node but no configuration. The node may then run on another machine, with another
    /// configuration.
    pub(super) fn is_node_without_config(&self) -> bool {
        self.node.is_some() && self.file.config.is_none()
    }

    /// Whether no flag and no variable describes a node.
    pub(super) fn is_unspecified(&self, env: &ProcessEnv) -> bool {
        let has_variables = env.environment.iter().any(|(name, value)| {
            name.starts_with("ORBWEB_") && name != "ORBWEB_API_KEY" && !value.trim().is_empty()
        });
        self.node.is_none() && self.file.config.is_none() && !has_variables
    }

    pub(super) fn with_file(&self, file: &Path) -> Self {
        Self { file: ConfigFlag { config: Some(file.to_owned()) }, ..self.clone() }
    }

    /// Returns the flag with the location of the configuration.
    pub(super) fn file(&self) -> &ConfigFlag {
        &self.file
    }

    pub(super) fn api_client(&self, env: &ProcessEnv) -> anyhow::Result<ApiClient> {
        // A user who specifies the node doesn't need a valid configuration.
        let config = match (self.file.load(env), &self.node, &self.file.config) {
            (Ok(config), ..) => config,
            (Err(_), Some(_), None) => Config::default(),
            (Err(error), ..) => return Err(error),
        };
        let configured = config.api.keys.first().map(|key| key.expose().to_owned());
        let key = self.api_key.clone().or(configured);
        match &self.node {
            Some(url) => ApiClient::new(url, key),
            None => Ok(ApiClient::local(&config, key)),
        }
    }
}

impl ApiClient {
    /// Creates a client for a URL, with or without `http://`.
    pub(super) fn new(url: &str, key: Option<String>) -> anyhow::Result<Self> {
        let url = url.trim_end_matches('/');
        let has_scheme = url.starts_with("http://") || url.starts_with("https://");
        let url = if has_scheme { url.to_owned() } else { format!("http://{url}") };
        // A plain HTTP address trusts no certificate. If it redirects to HTTPS, the user must specify that address.
        Ok(Self { tls: client_config_for(&url)?, url, key })
    }

    /// Creates a client for the node that runs on this machine with this configuration.
    pub(super) fn local(config: &Config, key: Option<String>) -> Self {
        // A separate admin listener doesn't use TLS.
        let uses_tls = config.client.tls.cert.is_some() && config.admin_listen.is_none();
        let scheme = if uses_tls { "https" } else { "http" };
        let listen = reachable_locally(config.admin_listen.unwrap_or(config.listen));
        Self { url: format!("{scheme}://{listen}"), key, tls: tls::accept_any() }
    }

    pub(super) fn url(&self) -> &str {
        &self.url
    }

    pub(super) fn has_key(&self) -> bool {
        self.key.is_some()
    }

    /// Fails unless the node responds to its liveness check. Needs no key.
    pub(super) fn check_liveness(&self) -> anyhow::Result<()> {
        let response = self.send(Request::get(format!("{}/healthz", self.url)), REQUEST_TIMEOUT)?;
        match response.status {
            status if status.is_success() => Ok(()),
            status => bail!("{}/healthz responded with {status}", self.url),
        }
    }

    /// The node's metrics, in the text format of Prometheus. Needs no key.
    pub(super) fn metrics(&self) -> anyhow::Result<String> {
        let response = self.send(Request::get(format!("{}/metrics", self.url)), REQUEST_TIMEOUT)?;
        match response.status {
            status if status.is_success() => Ok(response.text()?),
            status => bail!("{}/metrics responded with {status}", self.url),
        }
    }

    /// Checks whether the node is ready. Needs no key.
    pub(super) fn readiness(&self) -> anyhow::Result<Readiness> {
        self.readiness_with_timeout(REQUEST_TIMEOUT)
    }

    /// Checks readiness with a shorter timeout.
    pub(super) fn readiness_with_timeout(&self, time_limit: Duration) -> anyhow::Result<Readiness> {
        let request = Request::get(format!("{}/readyz", self.url));
        self.parse_response(self.send(request, time_limit.min(REQUEST_TIMEOUT))?)
    }

    fn send(&self, request: Request, time_limit: Duration) -> anyhow::Result<Response> {
        let response = request.tls(self.tls.clone()).follow_redirects().send(time_limit);
        response.with_context(|| format!("{} does not respond", self.url))
    }

    /// Parses an API response. On failure, the error explains what else is at the address.
    fn parse_response<T: DeserializeOwned>(&self, response: Response) -> anyhow::Result<T> {
        let url = &self.url;
        let text =
            response.text().with_context(|| format!("{url} sent a response that isn't text"))?;
        match serde_json::from_str(&text) {
            Ok(value) => Ok(value),
            Err(_) if text.starts_with(TLS_ONLY_PREFIX) => {
                bail!("{url} requires TLS: use {}", url.replacen("http", "https", 1))
            }
            Err(_) if self.serves_welcome_page() => bail!(
                "{url} is the client listener of an Orbweb node that serves its API elsewhere: use the address in its `admin_listen`"
            ),
            Err(_) => bail!("{url} is not an Orbweb node"),
        }
    }

    /// Whether the address serves a node's welcome page.
    fn serves_welcome_page(&self) -> bool {
        let page = self.send(Request::get(format!("{}/", self.url)), REQUEST_TIMEOUT);
        page.is_ok_and(|page| page.text().is_ok_and(|text| text.starts_with(WELCOME_PAGE_PREFIX)))
    }

    /// Calls a method of the API.
    pub(super) fn call<T: DeserializeOwned>(
        &self,
        method: &str,
        body: &impl Serialize,
    ) -> anyhow::Result<T> {
        self.call_with_timeout(REQUEST_TIMEOUT, method, body)
    }

    /// Calls a method that may take long.
    pub(super) fn call_with_timeout<T: DeserializeOwned>(
        &self,
        time_limit: Duration,
        method: &str,
        body: &impl Serialize,
    ) -> anyhow::Result<T> {
        let request =
            Request::post_json(format!("{}/api/{method}", self.url), serde_json::to_vec(body)?);
        let response = self.send(request.header("x-api-key", self.key()?), time_limit)?;
        self.unwrap_reply(self.parse_response(response)?)
    }

    /// Sends any body to a method, and returns the response whatever its status.
    pub(super) fn post(
        &self,
        method: &str,
        content_type: &str,
        body: bytes::Bytes,
        time_limit: Duration,
    ) -> anyhow::Result<Response> {
        let request = Request::post(format!("{}/api/{method}", self.url), body);
        let request = request.header("content-type", content_type).header("x-api-key", self.key()?);
        self.send(request, time_limit)
    }

    /// Requests a streaming response, which continues until either side closes it.
    pub(super) fn stream(
        &self,
        method: &str,
        query: &[(&str, &str)],
    ) -> anyhow::Result<impl Read + use<>> {
        let query = Serializer::new(String::new()).extend_pairs(query.iter().copied()).finish();
        let request = Request::get(format!("{}/api/{method}?{query}", self.url));
        let response = self.send(request.header("x-api-key", self.key()?), REQUEST_TIMEOUT)?;
        if response.header("content-type") == Some(STREAM_CONTENT_TYPE) {
            return Ok(response.without_timeout());
        }
        self.unwrap_reply::<Value>(self.parse_response(response)?)?;
        bail!("{} did not respond to `{method}` with a stream", self.url)
    }

    fn key(&self) -> anyhow::Result<&str> {
        self.key.as_deref().context("the API needs a key: --api-key, ORBWEB_API_KEY or `api.keys`")
    }

    fn unwrap_reply<T>(&self, reply: ApiReply<T>) -> anyhow::Result<T> {
        match reply {
            ApiReply { error: Some(error), .. } => bail!("{}: {}", self.url, error.message),
            ApiReply { result: Some(result), .. } => Ok(result),
            ApiReply { .. } => bail!("{} returned neither a result nor an error", self.url),
        }
    }
}

/// The address at which this machine reaches a socket that is bound to `address`.
pub(super) fn reachable_locally(mut address: SocketAddr) -> SocketAddr {
    if address.ip().is_unspecified() {
        address.set_ip(match address.is_ipv4() {
            true => Ipv4Addr::LOCALHOST.into(),
            false => Ipv6Addr::LOCALHOST.into(),
        });
    }
    address
}

/// Parses how long a command should wait.
pub(super) fn parse_wait_duration(text: &str) -> Result<Duration, String> {
    let duration = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    let max = humantime::format_duration(WAIT_MAX);
    if duration <= WAIT_MAX { Ok(duration) } else { Err(format!("at most {max} is allowed")) }
}
