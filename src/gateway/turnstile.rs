//! Lets clients in that come by a protocol of another module, by the same rules as the gateway's own clients: the origins
//! of their pages, the places of the node, and the limits of client addresses.
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use axum::http::{HeaderMap, StatusCode};

use super::door::{Door, RefusedRequest};
use super::limits::Allowance;
use super::pages::check_origin;
use super::places::ConnectionPlace;
use super::proxies::client_address;
use super::refusals::{Cause, Refusals};
use super::rules::{Origins, Rules};
use super::socket::Listener;
use crate::hooks::{Backend, ClientHeaders};

/// The place of a client. The client keeps it until it is gone.
#[derive(Debug, Default)]
pub struct Pass {
    _taken: Option<(ConnectionPlace, Allowance)>,
}

/// A client that may not come in, and the answer to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TurnedAway {
    /// The status of the answer.
    pub status: StatusCode,
    /// The reason, for the client's developer.
    pub text: String,
}

/// The backend that is asked about a client, and the client's headers that it gets.
type Asked = (Arc<Backend>, Option<Box<ClientHeaders>>);

/// See the module.
#[derive(Clone)]
pub struct Turnstile {
    admit: Arc<Admit>,
    address: Arc<Address>,
    backend: Arc<ToAsk>,
    refusals: Arc<Refusals>,
}

type Address = dyn Fn(IpAddr, &HeaderMap) -> IpAddr + Send + Sync;
type Admit = dyn Fn(IpAddr, &HeaderMap) -> Result<Pass, TurnedAway> + Send + Sync;
type ToAsk = dyn Fn(IpAddr, &HeaderMap) -> Option<Asked> + Send + Sync;

impl Turnstile {
    pub(super) fn of<L: Listener>(door: &Arc<Door<L>>) -> Self {
        let refusals = door.stats.refusals.clone();
        let (behind, asking) = (door.clone(), door.clone());
        let address = move |from, headers: &HeaderMap| {
            client_address(from, headers, &behind.rules.load().proxies)
        };
        let backend = move |address, headers: &HeaderMap| {
            let rules = asking.rules.load();
            Some((rules.hooks.gatewayworker()?.clone(), rules.hooks.keep(headers, address)))
        };
        let door = door.clone();
        let admit = move |from, headers: &HeaderMap| {
            let rules = door.rules.load();
            let checked = check_page(&rules, headers);
            let admitted =
                checked.and_then(|()| door.admit(client_address(from, headers, &rules.proxies)));
            admitted.map(|taken| Pass { _taken: Some(taken) }).map_err(|refused| {
                door.stats.handshakes_refused.add(1);
                if let Some(cause) = refused.cause {
                    door.stats.refusals.note(cause, || refused.text.clone());
                }
                TurnedAway { status: refused.status, text: refused.text }
            })
        };
        let (admit, address) = (Arc::new(admit), Arc::new(address));
        Self { admit, address, backend: Arc::new(backend), refusals }
    }

    /// Lets everybody in, for tests of other modules.
    #[cfg(test)]
    pub(crate) fn open() -> Self {
        Self {
            admit: Arc::new(|_, _| Ok(Pass::default())),
            address: Arc::new(|from, _| from),
            backend: Arc::new(|_, _| None),
            refusals: Arc::default(),
        }
    }

    /// The client's own address: that of its socket, or what a trusted proxy says.
    pub fn address(&self, from: IpAddr, headers: &HeaderMap) -> IpAddr {
        (self.address)(from, headers)
    }

    /// Takes a place for the client whose socket has this address and whose request has these headers.
    pub fn admit(&self, from: IpAddr, headers: &HeaderMap) -> Result<Pass, TurnedAway> {
        (self.admit)(from, headers)
    }

    /// The backend that must be asked before a client with this address and these headers comes in, if there is one.
    pub fn backend(&self, address: IpAddr, headers: &HeaderMap) -> Option<Asked> {
        (self.backend)(address, headers)
    }

    /// Counts a client that was refused something, and logs why.
    pub fn note(&self, cause: Cause, detail: impl FnOnce() -> String) {
        self.refusals.note(cause, detail);
    }
}

/// Whether the page of a client may connect. Unless the operator lists some, pages of all origins may: the applications
/// have always been reached at a port of their own, which is another origin than that of their pages.
fn check_page(rules: &Rules, headers: &HeaderMap) -> Result<(), RefusedRequest> {
    match &rules.origins {
        Origins::SameHost => Ok(()),
        listed => check_origin(listed, rules.channels.dev, headers),
    }
}

impl fmt::Debug for Turnstile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Turnstile")
    }
}
