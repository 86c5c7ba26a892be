//! Routes forwarded commands to their connection. HTTP streaming clients send their commands in separate requests.
use std::collections::HashMap;

use rand::random;

use super::Shard;
use crate::connection::ConnectionKey;
use crate::forwarding::{AckCallback, BODY_BYTES_MAX, EmulationAddress, ForwardedCommands};
use crate::refusals::Cause;
use crate::socket::Socket;
use orbweb_delivery::event::ShardId;
use orbweb_protocol::codes::DisconnectCode;
use orbweb_protocol::ids::{ClientId, Incarnation, NodeName};

/// The connections that accept forwarded commands.
#[derive(Debug)]
pub(super) struct ForwardingTable {
    shard: ShardId,
    incarnation: Incarnation,
    /// The connection key and the session secret of each client.
    pub(super) keys: HashMap<ClientId, (ConnectionKey, ClientId)>,
}

impl ForwardingTable {
    pub(super) fn new(shard: ShardId, incarnation: Incarnation) -> Self {
        Self { shard, incarnation, keys: HashMap::new() }
    }

    /// Registers a connection and returns its forwarding address. `name` is this node's name.
    pub(super) fn add(
        &mut self,
        key: ConnectionKey,
        client: ClientId,
        name: &NodeName,
    ) -> EmulationAddress {
        // The low bits identify the shard, so that the gateway doesn't have to query every shard.
        let session = ClientId(random::<u128>() << 16 | u128::from(self.shard.0));
        self.keys.insert(client, (key, session));
        EmulationAddress::new(name, self.incarnation, client, session)
    }

    /// The target connection of forwarded commands, if their secret matches.
    fn lookup(&self, forwarded: &ForwardedCommands) -> Option<ConnectionKey> {
        let (key, session) = self.keys.get(&forwarded.client)?;
        (*session == forwarded.session).then_some(*key)
    }
}

impl<S: Socket> Shard<S> {
    /// Passes forwarded commands to their connection. A draining connection accepts none, as with commands from a
    /// socket.
    /// Empty `commands` mean that the request was too large, which closes the connection.
    pub(super) fn handle_forwarded(&mut self, forwarded: &ForwardedCommands, ack: AckCallback) {
        let now = self.wheel.now();
        let connection =
            self.forwarding.lookup(forwarded).and_then(|key| self.connections.get_open(key));
        let key = connection.filter(|it| it.accepts_commands(now)).map(|connection| connection.key);
        let accepted = key.is_some_and(|key| match forwarded.commands.is_empty() {
            false => {
                let accepted = self.handle_commands(key, &forwarded.commands);
                self.track_partial_message(key, 0, true);
                accepted
            }
            true => {
                let reason = format!("a request may have at most {BODY_BYTES_MAX} bytes");
                self.refuse(key, DisconnectCode::MessageTooBig, Cause::Framing, &reason);
                true
            }
        });
        self.write_batch();
        ack(accepted);
    }
}
