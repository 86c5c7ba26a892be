//! The subscriptions of a shard's clients: who receives a channel's publications, in which encoding, and which queued
//! publications may be dropped for a slow consumer.
use xxhash_rust::xxh3::xxh3_64;

use super::filters::{FilterId, FilteredSubscribers};
use crate::backlog::DropPolicy;
use crate::hub::Hub;
use crate::rules::Rules;
use crate::session::{NewSubscription, SubscriptionKind};
use crate::sse_cursor::POSITION_BYTES;
use crate::wire::WireFormat;
use orbweb_centrifuge::Content;
use orbweb_config::channels::{Channels, SlowConsumerPolicy};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::message::Publication;
use orbweb_runtime::memory::{MemoryCategory, MemoryTracker};

/// The memory of one subscription in its session, the hub and the state machines, without the channel name.
const SUBSCRIPTION_BYTES: usize = 512;

/// The subscriptions of one shard. A subscriber is identified by the slab index of its connection.
#[derive(Debug)]
pub(super) struct ShardSubscriptions {
    pub(super) hub: Hub<Channel, usize, HubSubscriber>,
    pub(super) filters: FilteredSubscribers,
    /// Accounts for the memory of the subscriptions.
    memory_tracker: MemoryTracker,
    /// Whether any namespace drops publications for slow consumers.
    has_dropping_namespace: bool,
}

/// Determines which frame of a delivery a subscriber gets.
#[derive(Debug, Clone, Copy)]
pub(super) struct HubSubscriber {
    pub(super) kind: SubscriptionKind,
    pub(super) wire: WireFormat,
    /// Set if the subscriber uses a tags filter or delta compression.
    pub(super) filter_id: Option<FilterId>,
    /// Whether it gets publications with a position only from [its replay](super::replay).
    pub(super) is_replaying: bool,
    pub(super) mutes_join_leave: bool,
}

impl ShardSubscriptions {
    pub(super) fn new(rules: &Rules) -> Self {
        Self {
            hub: Hub::default(),
            filters: FilteredSubscribers::new(&rules.memory),
            memory_tracker: rules.memory.tracker(MemoryCategory::Clients),
            has_dropping_namespace: any_namespace_drops(&rules.channels),
        }
    }

    /// Applies a reloaded channel configuration.
    pub(super) fn apply_config(&mut self, channels: &Channels) {
        self.has_dropping_namespace = any_namespace_drops(channels);
    }

    /// Adds or replaces a subscription.
    pub(super) fn insert(&mut self, index: usize, wire: WireFormat, subscription: NewSubscription) {
        let NewSubscription { channel, kind, delivery_options, replay } = subscription;
        let mutes_join_leave = delivery_options.as_ref().is_some_and(|it| it.mutes_join_leave);
        let filtered = delivery_options.filter(|it| it.delta || it.filter.is_some());
        let filter_id =
            filtered.map(|delivery_options| self.filters.add(&channel, *delivery_options));
        let subscriber = HubSubscriber {
            kind,
            wire,
            filter_id,
            is_replaying: replay.is_some(),
            mutes_join_leave,
        };
        let previous = self.hub.subscribe(channel.clone(), index, subscriber);
        if previous.is_none() {
            self.memory_tracker.add(subscription_bytes(&channel, wire));
        }
        self.filters.remove(&channel, previous.and_then(|subscriber| subscriber.filter_id));
    }

    pub(super) fn remove(&mut self, index: usize, channel: &Channel) {
        let previous = self.hub.unsubscribe(channel, index);
        if let Some(subscriber) = previous {
            self.memory_tracker.sub(subscription_bytes(channel, subscriber.wire));
        }
        self.filters.remove(channel, previous.and_then(|subscriber| subscriber.filter_id));
    }

    /// Returns the publications of a page that a replaying subscriber gets, and their form. Unless the replay
    /// `continues`, the subscriber gets all deliveries from now on.
    pub(super) fn select_page(
        &mut self,
        index: usize,
        channel: &Channel,
        page: &[Publication],
        continues: bool,
    ) -> (Vec<Publication>, Content<'static>) {
        let subscriber =
            self.hub.get_mut(channel, index).expect("a replay ends with its subscription");
        subscriber.is_replaying = continues;
        match subscriber.filter_id {
            Some(filter_id) => self.filters.select_page(filter_id, page),
            None => (page.to_vec(), Content::Full),
        }
    }

    /// Whether and how a queued publication of this channel may be dropped.
    pub(super) fn drop_policy(&self, channel: &Channel, rules: &Rules) -> DropPolicy {
        if !self.has_dropping_namespace {
            return DropPolicy::KEEP;
        }
        match rules.channels.of(channel).map(|namespace| namespace.slow_reader) {
            Some(SlowConsumerPolicy::DropOldest) => DropPolicy::DROP_OLDEST,
            Some(SlowConsumerPolicy::Latest) => {
                DropPolicy::keep_latest(xxh3_64(channel.as_str().as_bytes()))
            }
            Some(SlowConsumerPolicy::Disconnect) | None => DropPolicy::KEEP,
        }
    }
}

/// The memory of a subscription to this channel, in bytes.
fn subscription_bytes(channel: &Channel, wire: WireFormat) -> usize {
    let position_bytes = if wire == WireFormat::UniSse { POSITION_BYTES } else { 0 };
    SUBSCRIPTION_BYTES + channel.as_str().len() + position_bytes
}

/// Whether any namespace drops publications for slow consumers.
fn any_namespace_drops(channels: &Channels) -> bool {
    let Channels { without_namespace: plain, inbox, status, namespaces, .. } = channels;
    let mut all = [plain, inbox, status].into_iter().chain(namespaces.values());
    all.any(|namespace| namespace.slow_reader != SlowConsumerPolicy::Disconnect)
}
