//! The shards of a node. Each is a mailbox for what the cores answer and deliver, and they know it by its id.
use crate::delivery::event::ShardId;
use crate::gateway;
use crate::mailbox::{ShardReceiver, ShardSender};

/// The mailboxes, at the places that their ids name.
pub(super) struct ShardMailboxes(Vec<ShardSender>);

impl ShardMailboxes {
    /// The shards that serve clients have the first ids, from 0 on.
    pub(super) fn for_clients(n: u16) -> (Self, Vec<ShardReceiver>) {
        let (senders, mailboxes) = gateway::shards(usize::from(n));
        (Self(senders), mailboxes)
    }

    /// Opens one more, and returns its id. No part may rely on the number.
    pub(super) fn add(&mut self) -> (ShardId, ShardReceiver) {
        let id = ShardId(self.0.len() as u16);
        let (sender, mailbox) = ShardSender::channel();
        self.0.push(sender);
        (id, mailbox)
    }

    /// For the engine, which looks them up by their ids.
    pub(super) fn into_senders(self) -> Vec<ShardSender> {
        self.0
    }
}
