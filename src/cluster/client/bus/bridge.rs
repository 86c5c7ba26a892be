//! Bridges the bus to the shared namespace, whose channels both application processes and SDK clients use.
//!
//! - When a process publishes a message, its node also publishes it, with a tag, to the channel of the same name.
//! - A node subscribes to each channel whose name a local process has subscribed to. It delivers the publications only
//!   to local processes, and skips those whose tag shows that the bus has delivered them.
//!
//! So each message arrives once, and none loops. This file has the queue of work for the task in [`worker`].
mod worker;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use super::{Bus, BusMessage, BusSpace, BusTopic, TopicKind};
use crate::mailbox::{EngineSender, ShardReceiver};
use orbweb_delivery::event::ShardId;
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::time::WallClock;

/// Publishers wait while more bytes than this are queued for channels.
const QUEUED_BYTES_MAX: usize = 1 << 20;
/// Memory overhead per queued message.
const ENTRY_OVERHEAD_BYTES: usize = 128;
/// How long a subscription waits for the owner of its channel. The state machines time out slightly earlier.
const OWNER_TIMEOUT: Duration = Duration::from_secs(5);

/// The conversion between the messages of a topic space and publications.
#[derive(Clone, Copy, Debug)]
pub struct BridgedSpace {
    /// The topic space.
    pub space: BusSpace,
    /// The value of the `via` tag on its publications, which names the publisher's protocol.
    pub via: &'static str,
    /// Extracts the data for clients from a bus payload, if it has any.
    pub extract_data: fn(payload: &[u8]) -> Option<&[u8]>,
    /// Builds the bus payload for a publication.
    pub build_payload: fn(name: &[u8], data: &[u8]) -> Option<Vec<u8>>,
}

impl BridgedSpace {
    /// A topic space whose payloads are the data itself.
    pub const fn passthrough(space: BusSpace, via: &'static str) -> Self {
        Self {
            space,
            via,
            extract_data: |payload| Some(payload),
            build_payload: |_, data| Some(data.to_vec()),
        }
    }
}

/// Returns a channel's current options and maximum publication size in bytes, or `None` if there is no such channel.
pub type ChannelOptionsLookup =
    Box<dyn Fn(&Channel) -> Option<(ChannelOptions, usize)> + Send + Sync>;

/// The dependencies that the bus needs to share a namespace.
pub struct BridgedNamespace {
    /// The name of the namespace.
    pub name: String,
    /// The topic spaces that share it.
    pub spaces: &'static [BridgedSpace],
    /// Looks up the options of its channels.
    pub channel_options: ChannelOptionsLookup,
    /// Sends requests to the state machines.
    pub engine: EngineSender,
    /// The shard id that these requests carry.
    pub shard: ShardId,
    /// The mailbox of that shard.
    pub mailbox: ShardReceiver,
    /// The clock for publication timestamps.
    pub wall_clock: WallClock,
}

/// The work queued for the bridge's worker task.
pub(super) struct BridgeQueue {
    /// The prefix of the namespace's channels: its name and a colon.
    prefix: String,
    spaces: &'static [BridgedSpace],
    outgoing: VecDeque<BusMessage>,
    bytes: usize,
    /// The names whose subscribers have changed.
    changed_names: BTreeSet<Bytes>,
    /// The total number of subscriber changes.
    change_count: u64,
    /// How many of these changes are reflected in the channel subscriptions.
    applied_changes: watch::Sender<u64>,
    wake: Arc<Notify>,
    /// The number of messages that could not be published to a channel.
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

    /// Returns a future that waits until the node receives the publications for all current subscribers, or `None` if
    /// it already does.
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

    /// Whether the topic is an exact name in the shared namespace, in a bridged topic space.
    fn is_shared(&self, topic: BusTopic<'_>) -> bool {
        topic.kind == TopicKind::Name
            && topic.name.starts_with(self.prefix.as_bytes())
            && self.spaces.iter().any(|shared| shared.space == topic.space)
    }
}

impl Bus {
    /// Starts sharing a namespace, and returns the worker task. Call it once, before the ports open.
    pub fn share_namespace(&self, namespace: BridgedNamespace) -> impl Future<Output = ()> + use<> {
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
