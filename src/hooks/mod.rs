//! Hooks: the node asks a backend about clients by HTTP, in the shapes of Centrifugo's proxies. The gateway asks
//! here on behalf of its clients, and never waits: it gets the verdict when it is there.
//!
//! - `request` and `decision`: the two sides of the conversation.
//! - [`webhooks`]: tells a backend what has happened.
//! - `headers`: those of the client that go with a question.
//! - `backend`: one address, with the calls that wait for it.
//! - `limiter` finds out how much a backend can do at the same time, and `bulkhead` has the kinds of questions apart.
//! - `circuit_breaker` leaves an address alone that doesn't answer, `transport` sends requests, and `signature` signs them.
//!   None of these knows what a hook is for.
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

use crate::config::{Config, Hook, HookName};
use crate::memory::MemoryBudget;
use crate::root_cas::{client_config, client_config_with_roots};

pub use backend::{Backend, HookCall, HookResult};
pub use decision::{BackendError, Decision};
pub use error::HookError;
pub use headers::ClientHeaders;
pub use request::{HookRequest, NotJson};
pub use stats::HookStats;

/// All backends of a node. A clone has the same ones.
#[derive(Debug, Clone, Default)]
pub struct Hooks {
    backends: BTreeMap<String, Arc<Backend>>,
    /// For what concerns no channel.
    connect: HookName,
    refresh: HookName,
    rpc: HookName,
    send: HookName,
    gatewayworker: HookName,
    /// The headers of handshakes that any backend gets, in small letters.
    forwarded_headers: Vec<String>,
    /// The same for the headers in connect commands.
    emulated_headers: Vec<String>,
}

impl Hooks {
    /// The hooks of a configuration. Must be called on the runtime that shall send the requests.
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

    /// Whether the node asks nobody.
    pub fn is_empty(&self) -> bool {
        self.backends.is_empty()
    }

    /// The backend of a hook that a channel's options name.
    pub fn get(&self, name: &HookName) -> Option<&Arc<Backend>> {
        self.backends.get(name.get()?)
    }

    /// The backend that says who a client without a token is.
    pub fn connect(&self) -> Option<&Arc<Backend>> {
        self.get(&self.connect)
    }

    /// The backend that is asked when a connection ends.
    pub fn refresh(&self) -> Option<&Arc<Backend>> {
        self.get(&self.refresh)
    }

    /// The backend that answers methods.
    pub fn rpc(&self) -> Option<&Arc<Backend>> {
        self.get(&self.rpc)
    }

    /// The backend that gets messages without an answer.
    pub fn send(&self) -> Option<&Arc<Backend>> {
        self.get(&self.send)
    }

    /// The backend that is asked whether a client of GatewayWorker may come in.
    pub fn gatewayworker(&self) -> Option<&Arc<Backend>> {
        self.get(&self.gatewayworker)
    }

    /// The headers of a handshake that some backend gets; `None` if there are none. `address` is the client's own.
    pub fn capture_headers(
        &self,
        headers: &HeaderMap,
        address: IpAddr,
    ) -> Option<Box<ClientHeaders>> {
        ClientHeaders::from_handshake(headers, address, &self.forwarded_headers)
    }

    /// Adds the headers of a connect command that some backend gets.
    pub fn add_emulated_headers(
        &self,
        headers: &BTreeMap<String, String>,
        target: &mut Option<Box<ClientHeaders>>,
    ) {
        ClientHeaders::add_emulated(headers, &self.emulated_headers, target);
    }
}
