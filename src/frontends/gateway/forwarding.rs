//! Commands that reach a connection through the emulation endpoint, possibly by way of another node, and the address
//! by which they find it.
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;

use super::ws::MESSAGE_BYTES_MAX;
use orbweb_protocol::ids::{ClientId, Incarnation, NodeName};

/// Maximum size of a request body. An emulation request has the commands in a JSON string, where each quote and
/// backslash takes two bytes. The rest is for the connection's address.
pub(super) const BODY_BYTES_MAX: usize = 2 * MESSAGE_BYTES_MAX + 1024;

/// Commands on their way to a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForwardedCommands {
    /// The connection that runs the commands.
    pub client: ClientId,
    /// The secret session id that the client received in its connect reply. Its low 16 bits identify the shard.
    pub session: ClientId,
    /// The commands, as the client sent them. Empty if they were too long: the connection is then closed, as a
    /// WebSocket would be.
    pub commands: Bytes,
}

/// Called with whether the connection has accepted the commands.
pub type AckCallback = Box<dyn FnOnce(bool) + Send>;

/// Receives forwarded commands for the connections of a node.
pub type CommandSink = Arc<dyn Fn(ForwardedCommands, AckCallback) + Send + Sync>;

/// Forwards commands to other nodes.
#[async_trait]
pub trait CommandForwarder: Send + Sync {
    /// This node. Connect replies include it, so that commands can be routed back.
    fn local_node(&self) -> Incarnation;
    /// Returns whether the connection accepted the commands; `None` if the node didn't respond in time.
    async fn forward(&self, to: Incarnation, forwarded: ForwardedCommands) -> Option<bool>;
}

/// The address of a connection for emulation requests. The client receives it in the connect reply, and repeats it in
/// each request.
#[derive(Debug)]
pub(super) struct EmulationAddress {
    /// Identifies the node and the connection.
    pub(super) node: String,
    /// See [`ForwardedCommands::session`].
    pub(super) session: ClientId,
}

impl EmulationAddress {
    pub(super) fn new(
        name: &NodeName,
        incarnation: Incarnation,
        client: ClientId,
        session: ClientId,
    ) -> Self {
        // The name is only for human readers.
        Self { node: format!("{name}:{incarnation}:{client}"), session }
    }
}

/// Parses the `node` of an [`EmulationAddress`].
pub(super) fn parse_node(node: &str) -> Option<(Incarnation, ClientId)> {
    let mut parts = node.rsplitn(3, ':');
    let client = parts.next()?.parse().ok()?;
    Some((parts.next()?.parse().ok()?, client))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_round_trips() {
        let (incarnation, client, session) = (Incarnation(7), ClientId(8), ClientId(9));
        let name = "eu.n-1".parse().expect("a name");
        let address = EmulationAddress::new(&name, incarnation, client, session);
        assert_eq!(parse_node(&address.node), Some((incarnation, client)));
        assert!(address.node.starts_with("eu.n-1:"));
        for other in ["", "n1", "n1:7:8", &address.node[..60]] {
            assert_eq!(parse_node(other), None, "{other}");
        }
    }
}
