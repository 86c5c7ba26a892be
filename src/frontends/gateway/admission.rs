//! Admission control for clients of protocols that other modules implement. The rules are the same as for the gateway's
//! own clients: allowed origins, the node's connection limit, and the limits of client addresses.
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
use orbweb_hooks::{Backend, ClientHeaders};

/// A client's admission. The client holds it until it disconnects.
#[derive(Debug, Default)]
pub struct AdmissionPermit {
    _permit: Option<(ConnectionPermit, ConnectionQuota)>,
}

/// The refusal of a client, as an HTTP response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdmissionError {
    /// The response status.
    pub status: StatusCode,
    /// The reason, for the client's developer.
    pub message: String,
}

/// The backend that authorizes a client, and the client's headers that are forwarded to it.
type ConnectHook = (Arc<Backend>, Option<Box<ClientHeaders>>);

/// Admits clients of other protocols under the gateway's limits.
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

    /// Admits every client, for the tests of other frontends.
    pub fn allow_all() -> Self {
        Self {
            admit: Arc::new(|_, _| Ok(AdmissionPermit::default())),
            address: Arc::new(|from, _| from),
            connect_hook: Arc::new(|_, _| None),
            refusals: Arc::default(),
        }
    }

    /// The client's address: the socket's peer address, or the one that a trusted proxy reports.
    pub fn address(&self, from: IpAddr, headers: &HeaderMap) -> IpAddr {
        (self.address)(from, headers)
    }

    /// Admits the client with this peer address and these request headers.
    pub fn admit(
        &self,
        from: IpAddr,
        headers: &HeaderMap,
    ) -> Result<AdmissionPermit, AdmissionError> {
        (self.admit)(from, headers)
    }

    /// The backend that must authorize a client with this address and these headers, if one is configured.
    pub fn connect_hook(&self, address: IpAddr, headers: &HeaderMap) -> Option<ConnectHook> {
        (self.connect_hook)(address, headers)
    }

    /// Counts a refusal, and logs why.
    pub fn record_refusal(&self, cause: Cause, detail: impl FnOnce() -> String) {
        self.refusals.record(cause, detail);
    }
}

/// Checks a client's origin. All origins are allowed unless the operator lists some: these applications conventionally
/// listen on a separate port, so their pages are always cross-origin.
fn check_listed_origin(rules: &Rules, headers: &HeaderMap) -> Result<(), RefusedRequest> {
    match &rules.origins {
        Origins::SameHost => Ok(()),
        listed => check_origin(listed, rules.channels.dev, headers),
    }
}

impl fmt::Debug for AdmissionControl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AdmissionControl")
    }
}
