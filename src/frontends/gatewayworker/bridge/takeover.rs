//! Keeps inboxes complete when their publisher changes. With per-node addresses, PHP sends a message to all nodes, and
//! one of them stores it. That node may have died unnoticed, or may be so new that PHP doesn't send to it yet.
//!
//! So the publishers overlap: the new one also stores its last messages, and the old one its next. PHP gives messages no
//! ids, so the nodes derive idempotency keys from the content and the time. If they differ, a message comes twice.
use std::collections::{HashMap, VecDeque};
use std::net::SocketAddrV4;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::backup::Cluster;
use crate::roster::FAILURE_TIMEOUT;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::message::Message;

const OVERLAP: Duration = FAILURE_TIMEOUT;
/// The limit of the messages that other nodes should have stored. Beyond it, the overlap is shorter.
const RECENT_BYTES_MAX: usize = 16 << 20;

/// A message for an inbox, with its idempotency key.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct KeyedMessage {
    pub(super) inbox: Channel,
    pub(super) message: Arc<Message>,
    pub(super) key: Arc<str>,
}

impl KeyedMessage {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.inbox.as_str().len() + self.message.size_bytes() + self.key.len()
    }
}

#[derive(Debug, Default)]
pub(super) struct Takeover {
    /// The messages of other publishers, each with its expiry.
    recent: VecDeque<(KeyedMessage, Instant)>,
    recent_bytes: usize,
    /// The earlier memberships, each with its expiry.
    previous: VecDeque<(Cluster, Instant)>,
    /// The period of the wall clock, and how often each message has occurred in it. A new node has counted the same as
    /// the others when the overlap ends.
    period: u64,
    counts: HashMap<u64, u32>,
}

impl Takeover {
    /// Returns the message if the node at `address` must store it now.
    pub(super) fn handle_message(
        &mut self,
        inbox: Channel,
        message: Arc<Message>,
        cluster: &Cluster,
        address: SocketAddrV4,
        now: Instant,
    ) -> Option<KeyedMessage> {
        self.expire(now);
        let keyed = KeyedMessage { key: self.next_key(&inbox, &message), inbox, message };
        let mut memberships = self.previous.iter().map(|(previous, _)| previous).chain([cluster]);
        if memberships.any(|membership| membership.publisher(&keyed.inbox) == Some(address)) {
            return Some(keyed);
        }

        self.recent_bytes += keyed.bytes();
        self.recent.push_back((keyed, now + OVERLAP));
        None
    }

    /// Returns the recent messages of the inboxes that the node at `address` has taken over.
    pub(super) fn handle_change(
        &mut self,
        previous: Cluster,
        cluster: &Cluster,
        address: SocketAddrV4,
        now: Instant,
    ) -> Vec<KeyedMessage> {
        self.expire(now);
        self.previous.push_back((previous, now + OVERLAP));

        let mut taken = Vec::new();
        for (keyed, expires_at) in std::mem::take(&mut self.recent) {
            if cluster.publisher(&keyed.inbox) == Some(address) {
                self.recent_bytes -= keyed.bytes();
                taken.push(keyed);
            } else {
                self.recent.push_back((keyed, expires_at));
            }
        }
        taken
    }

    pub(super) fn expire(&mut self, now: Instant) {
        self.previous.retain(|(_, expires_at)| now < *expires_at);
        while let Some((keyed, expires_at)) = self.recent.front()
            && (*expires_at <= now || self.recent_bytes > RECENT_BYTES_MAX)
        {
            self.recent_bytes -= keyed.bytes();
            self.recent.pop_front();
        }
    }

    fn next_key(&mut self, inbox: &Channel, message: &Message) -> Arc<str> {
        // A clock that is set back must repeat no key.
        let period = message.time_ms / 1_000 / OVERLAP.as_secs();
        if period > self.period {
            self.period = period;
            self.counts = HashMap::new();
        }

        let hash = xxh3_64_with_seed(&message.data, xxh3_64(inbox.as_str().as_bytes()));
        let count = self.counts.entry(hash).or_default();
        *count += 1;
        format!("{:x}.{hash:x}.{count}", self.period).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::ServingNode;
    use orbweb_protocol::ids::Incarnation;

    fn address(node: u8) -> SocketAddrV4 {
        SocketAddrV4::new([10, 0, 0, node].into(), 1236)
    }

    fn published_by(node: u8) -> Cluster {
        let serving = ServingNode { address: address(node), is_draining: false };
        Cluster { nodes: [(Incarnation(node.into()), serving)].into(), ..Cluster::default() }
    }

    #[test]
    fn both_publishers_store_the_messages_around_a_change_with_the_same_keys() {
        let send = |takeover: &mut Takeover, node, publisher, now| {
            let inbox = Channel::inbox("ann").expect("a name");
            takeover.handle_message(
                inbox,
                Arc::default(),
                &published_by(publisher),
                address(node),
                now,
            )
        };
        let [mut old, mut new] = <[Takeover; 2]>::default();
        let start = Instant::now();
        let change = start + OVERLAP;

        let mut stored = Vec::new();
        for now in [start, change, change] {
            stored.extend(send(&mut old, 1, 1, now));
            assert_eq!(send(&mut new, 2, 1, now), None);
        }
        assert_ne!(stored[1].key, stored[2].key, "equal messages are both stored");

        assert_eq!(old.handle_change(published_by(1), &published_by(2), address(1), change), []);
        assert_eq!(
            new.handle_change(published_by(1), &published_by(2), address(2), change),
            stored[1..]
        );
        assert_eq!(new.recent_bytes, 0);

        assert_eq!(send(&mut old, 1, 2, change), send(&mut new, 2, 2, change));
        assert_eq!(send(&mut old, 1, 2, change + OVERLAP), None);
    }
}
