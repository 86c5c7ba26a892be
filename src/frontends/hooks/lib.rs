//! Hooks: HTTP calls from the node to an application's backend, in the format of Centrifugo's proxies. The gateway
//! makes these calls for its clients and never blocks on them: the decision arrives asynchronously.
//!
//! - `request` and `decision`: the bodies of a request and of its response.
//! - [`webhooks`]: sends events to backends.
//! - `headers`: the client headers that are forwarded with a request.
//! - `backend`: one endpoint and its pending calls.
//! - `limiter` adapts the number of concurrent calls to the backend, and `bulkhead` isolates RPC methods from each
//!   other.
//! - `circuit_breaker` stops calls to an endpoint that doesn't respond, `transport` sends requests, and `signature`
//!   signs them. None of these three knows what a hook is for.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod backend;
mod bulkhead;
mod circuit_breaker;
mod decision;
mod error;
mod headers;
mod lenient_json;
mod limiter;
mod request;
mod signature;
mod stats;
#[cfg(test)]
mod tests;
mod transport;
pub mod webhooks;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use axum::http::HeaderMap;
use rustls::RootCertStore;

use orbweb_config::{Config, Hook, HookName};
use orbweb_runtime::memory::MemoryBudget;
use orbweb_runtime::root_cas::{client_config, client_config_with_roots};

pub use backend::{Backend, HookCall, HookResult};
pub use decision::{BackendError, Decision};
pub use error::HookError;
pub use headers::ClientHeaders;
pub use request::{HookRequest, NotJson};
pub use stats::HookStats;

/// All backends of a node. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct Hooks {
    backends: BTreeMap<String, Arc<Backend>>,
    /// The hooks that don't belong to a channel.
    connect: HookName,
    refresh: HookName,
    rpc: HookName,
    send: HookName,
    gatewayworker: HookName,
    /// The handshake headers that are forwarded to at least one backend, in lowercase.
    forwarded_headers: Vec<String>,
    /// The same for the headers in connect commands.
    emulated_headers: Vec<String>,
}

impl Hooks {
    /// Creates the hooks of a configuration. Must be called on the runtime that will send the requests.
    pub fn new(config: &Config, stats: &HookStats) -> anyhow::Result<Self> {
        let hooks = &config.hooks.0;
        if hooks.is_empty() {
            return Ok(Self::default());
        }
        let tls = match hooks.iter().any(|hook| hook.url.starts_with("https:")) {
            true => client_config()?,
            false => client_config_with_roots(RootCertStore::empty()),
        };
        let memory = MemoryBudget::for_process(config.memory_max.map(|size| size.0)).max();
        let backend = |hook| Arc::new(Backend::new(hook, tls.clone(), stats, memory));
        let names = |field: fn(&Hook) -> &Vec<String>| {
            let mut names: Vec<_> = hooks.iter().flat_map(field).cloned().collect();
            names.sort_unstable();
            names.dedup();
            names
        };
        Ok(Self {
            backends: hooks.iter().map(|hook| (hook.name.clone(), backend(hook))).collect(),
            connect: config.client.connect_hook.clone(),
            refresh: config.client.refresh_hook.clone(),
            rpc: config.client.rpc_hook.clone(),
            send: config.client.send_hook.clone(),
            gatewayworker: config.gatewayworker.connect_hook.clone(),
            forwarded_headers: names(|hook| &hook.http_headers),
            emulated_headers: names(|hook| &hook.emulated_headers),
        })
    }

    /// Whether no hook is configured.
    pub fn is_empty(&self) -> bool {
        self.backends.is_empty()
    }

    /// The backend of the hook with this name, such as one from a channel's options.
    pub fn get(&self, name: &HookName) -> Option<&Arc<Backend>> {
        self.backends.get(name.get()?)
    }

    /// The backend that authenticates clients without a token.
    pub fn connect(&self) -> Option<&Arc<Backend>> {
        self.get(&self.connect)
    }

    /// The backend that is called when a connection expires.
    pub fn refresh(&self) -> Option<&Arc<Backend>> {
        self.get(&self.refresh)
    }

    /// The backend that handles RPCs.
    pub fn rpc(&self) -> Option<&Arc<Backend>> {
        self.get(&self.rpc)
    }

    /// The backend that receives one-way messages from clients.
    pub fn send(&self) -> Option<&Arc<Backend>> {
        self.get(&self.send)
    }

    /// The backend that decides whether a GatewayWorker client may connect.
    pub fn gatewayworker(&self) -> Option<&Arc<Backend>> {
        self.get(&self.gatewayworker)
    }

    /// Captures the handshake headers that are forwarded to some backend; `None` if there are none. `address` is the
    /// client's IP address.
    pub fn capture_headers(
        &self,
        headers: &HeaderMap,
        address: IpAddr,
    ) -> Option<Box<ClientHeaders>> {
        ClientHeaders::from_handshake(headers, address, &self.forwarded_headers)
    }

    /// Adds the headers of a connect command that are forwarded to some backend.
    pub fn add_emulated_headers(
        &self,
        headers: &BTreeMap<String, String>,
        target: &mut Option<Box<ClientHeaders>>,
    ) {
        ClientHeaders::add_emulated(headers, &self.emulated_headers, target);
    }
}
