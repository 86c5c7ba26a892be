//! Commands that reach a connection by post, because its client receives by a feed.
use std::collections::HashMap;

use rand::random;

use super::Shard;
use crate::delivery::event::ShardId;
use crate::gateway::connection::ConnectionKey;
use crate::gateway::feeds::BODY_BYTES_MAX;
use crate::gateway::post::{Address, PostedCommands, Receipt};
use crate::gateway::refusals::Cause;
use crate::gateway::socket::Socket;
use crate::protocol::codes::Disconnect;
use crate::protocol::ids::{ClientId, Incarnation, NodeName};

/// The connections that get post.
#[derive(Debug)]
pub(super) struct Addressees {
    shard: ShardId,
    here: Incarnation,
    /// Each with its secret.
    pub(super) keys: HashMap<ClientId, (ConnectionKey, ClientId)>,
}

impl Addressees {
    pub(super) fn new(shard: ShardId, here: Incarnation) -> Self {
        Self { shard, here, keys: HashMap::new() }
    }

    /// Gives a connection an address for post. `name` is that of this node.
    pub(super) fn add(&mut self, key: ConnectionKey, client: ClientId, name: &NodeName) -> Address {
        // The last bits name the shard, so that the gateway needn't ask all of them.
        let session = ClientId(random::<u128>() << 16 | u128::from(self.shard.0));
        self.keys.insert(client, (key, session));
        Address::new((name, self.here), client, session)
    }

    /// The connection to which a letter goes.
    fn of(&self, letter: &PostedCommands) -> Option<ConnectionKey> {
        let (key, session) = self.keys.get(&letter.client)?;
        (*session == letter.session).then_some(*key)
    }
}

impl<S: Socket> Shard<S> {
    /// Hands commands to their connection. One that is about to leave takes none, as over a socket.
    pub(super) fn take_letter(&mut self, letter: &PostedCommands, receipt: Receipt) {
        let now = self.wheel.now();
        let connection = self.addressees.of(letter).and_then(|key| self.connections.open(key));
        let key = connection.filter(|it| it.may_begin(now)).map(|connection| connection.key);
        let taken = key.is_some_and(|key| match letter.commands.is_empty() {
            false => {
                let taken = self.handle_commands(key, &letter.commands);
                self.count_unfinished(key, 0, true);
                taken
            }
            true => {
                let why = format!("a request may have at most {BODY_BYTES_MAX} bytes");
                self.refuse(key, Disconnect::MessageTooBig, Cause::Framing, &why);
                true
            }
        });
        self.write_batch();
        receipt(taken);
    }
}
