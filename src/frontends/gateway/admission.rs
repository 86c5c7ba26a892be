//! Admission control for clients of protocols that other modules implement. The rules are the same as for the gateway's
//! own clients: allowed origins, the node's connection limit, and the limits of client addresses.
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use axum::http::{HeaderMap, StatusCode};

use super::frontend::Frontend;
use super::limits::ConnectionQuota;
use super::origin::{Origins, check_origin, is_from_other_host};
use super::permits::ConnectionPermit;
use super::proxies::client_address;
use super::refusals::{Cause, Refusals};
use super::refused_request::RefusedRequest;
use super::rules::Rules;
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
pub type ConnectHook = (Arc<Backend>, Option<Box<ClientHeaders>>);

/// A shared handle to an [`AdmissionPolicy`].
pub type AdmissionControl = Arc<dyn AdmissionPolicy>;

/// Admits clients of other protocols. The gateway implements it with its own limits.
pub trait AdmissionPolicy: Send + Sync {
    /// The client's address: the socket's peer address, or the one that a trusted proxy reports.
    fn address(&self, from: IpAddr, headers: &HeaderMap) -> IpAddr;

    /// Admits the client with this peer address and these request headers.
    fn admit(&self, from: IpAddr, headers: &HeaderMap) -> Result<AdmissionPermit, AdmissionError>;

    /// The backend that must authorize a client with this address and these headers, if one is configured.
    fn connect_hook(&self, address: IpAddr, headers: &HeaderMap) -> Option<ConnectHook>;

    /// Whether the backend must not see a request's cookies, because a page of another site may have sent it.
    fn withholds_cookies(&self, headers: &HeaderMap) -> bool;

    /// The counters and the log of refusals.
    fn refusals(&self) -> &Refusals;
}

impl dyn AdmissionPolicy {
    /// Counts a refusal, and logs why.
    pub fn record_refusal(&self, cause: Cause, detail: impl FnOnce() -> String) {
        self.refusals().record(cause, detail);
    }
}

impl<L: Listener> AdmissionPolicy for Frontend<L> {
    fn address(&self, from: IpAddr, headers: &HeaderMap) -> IpAddr {
        client_address(from, headers, &self.rules.load().proxies)
    }

    fn admit(&self, from: IpAddr, headers: &HeaderMap) -> Result<AdmissionPermit, AdmissionError> {
        let rules = self.rules.load();
        let admitted = check_listed_origin(&rules, headers)
            .and_then(|()| Frontend::admit(self, client_address(from, headers, &rules.proxies)));
        admitted.map(|permit| AdmissionPermit { _permit: Some(permit) }).map_err(|refused| {
            self.stats.handshakes_refused.add(1);
            if let Some(cause) = refused.cause {
                self.stats.refusals.record(cause, || refused.message.clone());
            }
            AdmissionError { status: refused.status, message: refused.message }
        })
    }

    fn connect_hook(&self, address: IpAddr, headers: &HeaderMap) -> Option<ConnectHook> {
        let rules = self.rules.load();
        Some((rules.hooks.gatewayworker()?.clone(), rules.hooks.capture_headers(headers, address)))
    }

    fn withholds_cookies(&self, headers: &HeaderMap) -> bool {
        // Without a list, all origins connect, so any site could log in with the cookies of its visitors.
        let rules = self.rules.load();
        rules.origins == Origins::SameHost
            && rules.hooks.gatewayworker().is_some()
            && is_from_other_host(headers)
    }

    fn refusals(&self) -> &Refusals {
        &self.stats.refusals
    }
}

/// Checks a client's origin. All origins are allowed unless the operator lists some: these applications conventionally
/// listen on a separate port, so their web pages are always cross-origin.
fn check_listed_origin(rules: &Rules, headers: &HeaderMap) -> Result<(), RefusedRequest> {
    match &rules.origins {
        Origins::SameHost => Ok(()),
        listed => check_origin(listed, rules.channels.dev, headers),
    }
}

impl fmt::Debug for dyn AdmissionPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AdmissionPolicy")
    }
}
