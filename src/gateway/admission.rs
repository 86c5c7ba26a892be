//! Lets clients in that come by a protocol of another module, by the same rules as the gateway's own clients: the origins
//! of their pages, the places of the node, and the limits of client addresses.
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use axum::http::{HeaderMap, StatusCode};

use super::frontend::{Frontend, RefusedRequest};
use super::limits::ConnectionQuota;
use super::origin::check_origin;
use super::permits::ConnectionPermit;
use super::proxies::client_address;
use super::refusals::{Cause, Refusals};
use super::rules::{Origins, Rules};
use super::socket::Listener;
use crate::hooks::{Backend, ClientHeaders};

/// The place of a client. The client keeps it until it is gone.
#[derive(Debug, Default)]
pub struct AdmissionPermit {
    _permit: Option<(ConnectionPermit, ConnectionQuota)>,
}

/// A client that may not come in, and the answer to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdmissionError {
    /// The status of the answer.
    pub status: StatusCode,
    /// The reason, for the client's developer.
    pub message: String,
}

/// The backend that is asked about a client, and the client's headers that it gets.
type ConnectHook = (Arc<Backend>, Option<Box<ClientHeaders>>);

/// See the module.
#[derive(Clone)]
pub struct AdmissionControl {
    admit: Arc<AdmitFn>,
    address: Arc<AddressFn>,
    connect_hook: Arc<ConnectHookFn>,
    refusals: Arc<Refusals>,
}

type AddressFn = dyn Fn(IpAddr, &HeaderMap) -> IpAddr + Send + Sync;
type AdmitFn = dyn Fn(IpAddr, &HeaderMap) -> Result<AdmissionPermit, AdmissionError> + Send + Sync;
type ConnectHookFn = dyn Fn(IpAddr, &HeaderMap) -> Option<ConnectHook> + Send + Sync;

impl AdmissionControl {
    pub(super) fn new<L: Listener>(frontend: &Arc<Frontend<L>>) -> Self {
        let refusals = frontend.stats.refusals.clone();
        let (for_address, for_hook) = (frontend.clone(), frontend.clone());
        let address = move |from, headers: &HeaderMap| {
            client_address(from, headers, &for_address.rules.load().proxies)
        };
        let connect_hook = move |address, headers: &HeaderMap| {
            let rules = for_hook.rules.load();
            Some((
                rules.hooks.gatewayworker()?.clone(),
                rules.hooks.capture_headers(headers, address),
            ))
        };
        let frontend = frontend.clone();
        let admit = move |from, headers: &HeaderMap| {
            let rules = frontend.rules.load();
            let checked = check_listed_origin(&rules, headers);
            let admitted = checked
                .and_then(|()| frontend.admit(client_address(from, headers, &rules.proxies)));
            admitted.map(|permit| AdmissionPermit { _permit: Some(permit) }).map_err(|refused| {
                frontend.stats.handshakes_refused.add(1);
                if let Some(cause) = refused.cause {
                    frontend.stats.refusals.record(cause, || refused.message.clone());
                }
                AdmissionError { status: refused.status, message: refused.message }
            })
        };
        let (admit, address) = (Arc::new(admit), Arc::new(address));
        Self { admit, address, connect_hook: Arc::new(connect_hook), refusals }
    }

    /// Lets everybody in, for tests of other modules.
    #[cfg(test)]
    pub(crate) fn allow_all() -> Self {
        Self {
            admit: Arc::new(|_, _| Ok(AdmissionPermit::default())),
            address: Arc::new(|from, _| from),
            connect_hook: Arc::new(|_, _| None),
            refusals: Arc::default(),
        }
    }

    /// The client's own address: that of its socket, or what a trusted proxy says.
    pub fn address(&self, from: IpAddr, headers: &HeaderMap) -> IpAddr {
        (self.address)(from, headers)
    }

    /// Takes a place for the client whose socket has this address and whose request has these headers.
    pub fn admit(
        &self,
        from: IpAddr,
        headers: &HeaderMap,
    ) -> Result<AdmissionPermit, AdmissionError> {
        (self.admit)(from, headers)
    }

    /// The backend that must be asked before a client with this address and these headers comes in, if there is one.
    pub fn connect_hook(&self, address: IpAddr, headers: &HeaderMap) -> Option<ConnectHook> {
        (self.connect_hook)(address, headers)
    }

    /// Counts a client that was refused something, and logs why.
    pub fn record_refusal(&self, cause: Cause, detail: impl FnOnce() -> String) {
        self.refusals.record(cause, detail);
    }
}

/// Whether the page of a client may connect. Unless the operator lists some, pages of all origins may: the applications
/// have always been reached at a port of their own, which is another origin than that of their pages.
fn check_listed_origin(rules: &Rules, headers: &HeaderMap) -> Result<(), RefusedRequest> {
    match &rules.origins {
        Origins::SameHost => Ok(()),
        listed => check_origin(listed, rules.channels.dev, headers),
    }
}

impl fmt::Debug for AdmissionControl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Turnstile")
    }
}
