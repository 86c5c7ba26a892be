//! The shards of a node. Each shard has a mailbox for replies and deliveries, which the state machines address by shard
//! id.
use orbweb_client::mailbox::{ShardReceiver, ShardSender};
use orbweb_delivery::event::ShardId;
use orbweb_gateway as gateway;

/// The receiving end of a shard.
pub(super) struct Shard {
    /// No component may rely on its value.
    pub(super) id: ShardId,
    pub(super) mailbox: ShardReceiver,
}

/// The mailbox senders, indexed by shard id.
pub(super) struct ShardMailboxes(Vec<ShardSender>);

impl ShardMailboxes {
    /// Creates the shards that serve clients. They get the first ids, starting at 0.
    pub(super) fn for_clients(n: u16) -> (Self, Vec<ShardReceiver>) {
        let (senders, mailboxes) = gateway::shards(usize::from(n));
        (Self(senders), mailboxes)
    }

    /// Adds a shard for a component other than the gateway.
    pub(super) fn add(&mut self) -> Shard {
        let id = ShardId(self.0.len() as u16);
        let (sender, mailbox) = ShardSender::channel();
        self.0.push(sender);
        Shard { id, mailbox }
    }

    /// Returns the senders for the engine, which indexes them by shard id.
    pub(super) fn into_senders(self) -> Vec<ShardSender> {
        self.0
    }
}
