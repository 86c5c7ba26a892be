//! A namespace whose channels processes and the clients of SDKs share.
//!
//! - The node of a publishing process also publishes the message to the channel of its name, with a tag.
//! - A node subscribes to each channel whose name a process of its own has subscribed to. It hands the publications to
//!   these processes alone, and leaves out those that the tag shows to have come by the bus.
//!
//! So each message comes once, and none goes round. This file has what waits for the task in [`worker`].
mod worker;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use super::{Bus, BusMessage, BusSpace, BusTopic, TopicKind};
use crate::delivery::event::ShardId;
use crate::mailbox::{EngineSender, ShardReceiver};
use crate::protocol::channel::{Channel, ChannelOptions};
use crate::protocol::time::WallClock;

/// With more bytes waiting to be published to channels, publishers wait.
const QUEUED_BYTES_MAX: usize = 1 << 20;
/// What a message that waits takes beside its bytes.
const ENTRY_OVERHEAD_BYTES: usize = 128;
/// How long a subscription waits for the owner of its channel. The cores give up a little earlier.
const OWNER_TIMEOUT: Duration = Duration::from_secs(5);

/// How the messages of a space become publications, and the other way round.
#[derive(Clone, Copy, Debug)]
pub struct SharedSpace {
    /// The space.
    pub space: BusSpace,
    /// The value of the tag `via` in its publications.
    pub via: &'static str,
    /// The data for clients in a payload, if it has any.
    pub extract_data: fn(payload: &[u8]) -> Option<&[u8]>,
    /// The payload for a publication.
    pub build_payload: fn(name: &[u8], data: &[u8]) -> Option<Vec<u8>>,
}

impl SharedSpace {
    /// A space whose payloads are the data itself.
    pub const fn passthrough(space: BusSpace, via: &'static str) -> Self {
        Self {
            space,
            via,
            extract_data: |payload| Some(payload),
            build_payload: |_, data| Some(data.to_vec()),
        }
    }
}

/// The present options of a channel, and the bytes that a publication may have; `None` if there is no such channel.
pub type ChannelOptionsLookup =
    Box<dyn Fn(&Channel) -> Option<(ChannelOptions, usize)> + Send + Sync>;

/// What the bus needs to share a namespace.
pub struct SharedNamespace {
    /// Its name.
    pub name: String,
    /// The spaces that share it.
    pub spaces: &'static [SharedSpace],
    /// The rules of its channels.
    pub channel_options: ChannelOptionsLookup,
    /// Takes requests.
    pub engine: EngineSender,
    /// The shard in whose name they are made.
    pub shard: ShardId,
    /// The mailbox of that shard.
    pub mailbox: ShardReceiver,
    /// For the times of publications.
    pub wall_clock: WallClock,
}

/// What waits for the clerk.
pub(super) struct BridgeQueue {
    /// `NAMESPACE:`
    prefix: String,
    spaces: &'static [SharedSpace],
    outgoing: VecDeque<BusMessage>,
    bytes: usize,
    /// The names whose subscribers have changed.
    changed_names: BTreeSet<Bytes>,
    /// Counts these changes.
    change_count: u64,
    /// How many of them the subscriptions to channels have followed.
    applied_changes: watch::Sender<u64>,
    wake: Arc<Notify>,
    /// How many messages didn't become publications.
    pub(super) unshared: u64,
}

impl BridgeQueue {
    pub(super) fn push_message(&mut self, message: &BusMessage) {
        if self.is_shared(BusTopic::name(message.space(), message.name())) {
            self.bytes += ENTRY_OVERHEAD_BYTES + message.size_bytes();
            self.outgoing.push_back(message.clone());
            self.wake.notify_one();
        }
    }

    pub(super) fn mark_subscribers_changed(&mut self, topic: BusTopic<'_>) {
        if self.is_shared(topic) {
            self.changed_names.insert(Bytes::copy_from_slice(topic.name));
            self.change_count += 1;
            self.wake.notify_one();
        }
    }

    pub(super) fn has_capacity(&self) -> bool {
        self.bytes <= QUEUED_BYTES_MAX
    }

    /// Waits until the node gets the publications for all subscribers so far; `None` if it does already.
    pub(super) fn wait_until_applied(&self) -> Option<impl Future<Output = ()> + use<>> {
        let change_count = self.change_count;
        let mut applied_changes = (*self.applied_changes.borrow() < change_count)
            .then(|| self.applied_changes.subscribe())?;
        Some(async move {
            _ = timeout(
                OWNER_TIMEOUT,
                applied_changes.wait_for(|applied_changes| *applied_changes >= change_count),
            )
            .await;
        })
    }

    fn pop_message(&mut self) -> Option<BusMessage> {
        self.outgoing
            .pop_front()
            .inspect(|message| self.bytes -= ENTRY_OVERHEAD_BYTES + message.size_bytes())
    }

    fn is_shared(&self, topic: BusTopic<'_>) -> bool {
        topic.kind == TopicKind::Name
            && topic.name.starts_with(self.prefix.as_bytes())
            && self.spaces.iter().any(|shared| shared.space == topic.space)
    }
}

impl Bus {
    /// Shares a namespace from now on, and returns the task that does the work. Call it once, before the ports open.
    pub fn share_namespace(&self, namespace: SharedNamespace) -> impl Future<Output = ()> + use<> {
        let wake = Arc::new(Notify::new());
        self.state().bridge = Some(BridgeQueue {
            prefix: format!("{}:", namespace.name),
            spaces: namespace.spaces,
            outgoing: VecDeque::new(),
            bytes: 0,
            changed_names: BTreeSet::new(),
            change_count: 0,
            applied_changes: watch::Sender::new(0),
            wake: wake.clone(),
            unshared: 0,
        });
        worker::BridgeWorker::new(self.clone(), namespace).run(wake)
    }
}
