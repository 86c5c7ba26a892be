//! The Register protocol: gives PHP processes the addresses of all gateways. Both sides send lines of JSON.
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddrV4;

use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq as _;
use thiserror::Error;
use tokio::sync::watch;

/// Maximum length of a line from a PHP process.
pub(super) const LINE_BYTES_MAX: usize = 4096;
/// Maximum number of PHP gateways that may register here. Each node gossips its own list to all others.
pub const GATEWAYS_MAX: usize = 1024;

/// A line from a PHP process to the Register.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum RegisterLine {
    /// A PHP gateway is reachable at this address while it stays connected.
    Gateway(SocketAddrV4),
    /// A worker or a GatewayClient subscribes to the list of addresses.
    Worker,
    Ping,
}

/// Why the Register closes a connection.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub(super) enum RegisterError {
    #[error("expected a line of JSON with an `event` field: {0}")]
    Json(String),
    #[error("the event {0:?} is unknown")]
    UnknownEvent(String),
    #[error(
        "{GATEWAYS_MAX} PHP gateways are registered at this node, which is the limit: register some at another node"
    )]
    TooManyGateways,
    #[error("wrong secret key: it must match `gatewayworker.secret`")]
    WrongSecret,
    #[error("a gateway registered as {0:?}, which isn't an IPv4 address with a port")]
    InvalidAddress(String),
}

#[derive(Deserialize)]
struct RegisterJson {
    event: String,
    #[serde(default)]
    secret_key: String,
    #[serde(default)]
    address: String,
}

impl RegisterLine {
    pub(super) fn parse(line: &[u8], secret: &str) -> Result<Self, RegisterError> {
        let json: RegisterJson =
            serde_json::from_slice(line).map_err(|error| RegisterError::Json(error.to_string()))?;
        let allowed = secret_matches(&json.secret_key, secret);
        match &*json.event {
            "ping" => Ok(Self::Ping),
            "gateway_connect" | "worker_connect" if !allowed => Err(RegisterError::WrongSecret),
            "worker_connect" => Ok(Self::Worker),
            "gateway_connect" => {
                let address = json.address.parse();
                address.map(Self::Gateway).map_err(|_| RegisterError::InvalidAddress(json.address))
            }
            _ => Err(RegisterError::UnknownEvent(json.event)),
        }
    }
}

/// Compares a presented key with the secret key in constant time.
pub(super) fn secret_matches(presented: &str, secret: &str) -> bool {
    presented.as_bytes().ct_eq(secret.as_bytes()).into()
}

/// The addresses of all gateways.
#[derive(Debug, Default)]
pub(super) struct GatewayAddresses {
    /// The addresses of this node, of the other nodes, and of the PHP gateways that are registered at those.
    nodes: BTreeSet<SocketAddrV4>,
    /// The PHP gateways that are registered here, by connection ID.
    php: BTreeMap<u64, SocketAddrV4>,
    /// Advertises the locally registered PHP gateways to the other nodes.
    advertised: watch::Sender<Vec<SocketAddrV4>>,
}

impl GatewayAddresses {
    /// `advertised` passes the locally registered PHP gateways on to the other nodes.
    pub(super) fn new(
        local_address: SocketAddrV4,
        advertised: watch::Sender<Vec<SocketAddrV4>>,
    ) -> Self {
        Self { nodes: [local_address].into(), php: BTreeMap::new(), advertised }
    }

    /// Sets the addresses of the nodes and of the gateways that they advertise. Returns whether the list has changed.
    pub(super) fn set_nodes(&mut self, nodes: BTreeSet<SocketAddrV4>) -> bool {
        let changed = self.nodes != nodes;
        self.nodes = nodes;
        changed
    }

    /// Registers a PHP gateway for a connection.
    pub(super) fn add(
        &mut self,
        connection: u64,
        address: SocketAddrV4,
    ) -> Result<(), RegisterError> {
        if self.php.len() >= GATEWAYS_MAX && !self.php.contains_key(&connection) {
            return Err(RegisterError::TooManyGateways);
        }
        self.php.insert(connection, address);
        self.advertise();
        Ok(())
    }

    /// Unregisters the gateway of a connection, and returns its address.
    pub(super) fn remove(&mut self, connection: u64) -> Option<SocketAddrV4> {
        let removed = self.php.remove(&connection)?;
        self.advertise();
        Some(removed)
    }

    fn advertise(&self) {
        let all: BTreeSet<SocketAddrV4> = self.php.values().copied().collect();
        self.advertised.send_replace(all.into_iter().collect());
    }

    /// Encodes the `broadcast_addresses` line with all addresses.
    pub(super) fn broadcast_line(&self) -> Vec<u8> {
        #[derive(Serialize)]
        struct Broadcast {
            event: &'static str,
            addresses: BTreeSet<SocketAddrV4>,
        }
        let addresses = self.nodes.iter().chain(self.php.values()).copied().collect();
        let broadcast = Broadcast { event: "broadcast_addresses", addresses };
        let mut line = serde_json::to_vec(&broadcast).expect("addresses always serialize");
        line.push(b'\n');
        line
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_from_php_are_parsed() {
        let read = |line: &str| RegisterLine::parse(line.as_bytes(), "s");
        let gateway = r#"{"event":"gateway_connect", "address":"10.0.0.1:2900", "secret_key":"s"}"#;
        let address = "10.0.0.1:2900".parse().expect("an address");
        assert_eq!(read(gateway), Ok(RegisterLine::Gateway(address)));
        assert_eq!(
            read(r#"{"event":"worker_connect","secret_key":"s"}"#),
            Ok(RegisterLine::Worker)
        );
        assert_eq!(read(r#"{"event":"ping"}"#), Ok(RegisterLine::Ping));
        for (line, error) in [
            (r#"{"event":"worker_connect","secret_key":""}"#, RegisterError::WrongSecret),
            (r#"{"event":"dance"}"#, RegisterError::UnknownEvent("dance".to_owned())),
            (
                r#"{"event":"gateway_connect","secret_key":"s","address":"a:1"}"#,
                RegisterError::InvalidAddress("a:1".to_owned()),
            ),
        ] {
            assert_eq!(read(line), Err(error));
        }
        assert!(matches!(read("GET / HTTP/1.1"), Err(RegisterError::Json(_))));
    }

    #[test]
    fn the_list_has_every_address_once() {
        let address = |text: &str| text.parse::<SocketAddrV4>().expect("an address");
        let (advertised, gossiped) = watch::channel(Vec::new());
        let mut addresses = GatewayAddresses::new(address("10.0.0.1:1236"), advertised);
        addresses.add(7, address("10.0.0.9:2900")).expect("below the limit");
        assert_eq!(*gossiped.borrow(), [address("10.0.0.9:2900")]);
        let nodes = ["10.0.0.1:1236", "10.0.0.2:1236"].map(address);
        assert!(addresses.set_nodes(nodes.into()) && !addresses.set_nodes(nodes.into()));
        let line = br#"{"event":"broadcast_addresses","addresses":["10.0.0.1:1236","10.0.0.2:1236","10.0.0.9:2900"]}"#;
        assert_eq!(addresses.broadcast_line(), [&line[..], b"\n"].concat());
        assert_eq!(addresses.remove(7), Some(address("10.0.0.9:2900")));
        assert_eq!(addresses.remove(7), None);
        assert!(gossiped.borrow().is_empty());
    }
}
