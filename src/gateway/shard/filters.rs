//! Subscribers that don't take each publication as it is: some want only those with certain tags, others keep
//! the last payload and want only what changed.
use std::collections::HashMap;
use std::num::NonZeroU32;
use std::sync::Arc;

use bytes::Bytes;
use slab::Slab;

use super::outgoing::OutgoingPush;
use super::subscriptions;
use crate::gateway::backlog::DropPolicy;
use crate::gateway::session::{DeliveryOptions, TrackedFilter};
use crate::gateway::wire::WireFormat;
use crate::memory::{MemoryBudget, MemoryCategory, MemoryTracker};
use crate::protocol::channel::Channel;
use crate::protocol::message::Message;

/// Names a choosy subscriber of a shard.
pub(super) type FilterId = NonZeroU32;

/// See the module.
#[derive(Debug)]
pub(super) struct FilteredSubscribers {
    subscribers: Slab<FilteredSubscriber>,
    /// The last publication of each channel that has subscribers who keep it.
    delta_bases: HashMap<Channel, DeltaBase>,
    /// Counts the publications that were kept, over all channels.
    last_number: u64,
    memory: MemoryBudget,
    /// The bytes of the publications that are kept.
    memory_tracker: MemoryTracker,
}

#[derive(Debug)]
struct FilteredSubscriber {
    filter: Option<Arc<TrackedFilter>>,
    /// The number of the publication that the client keeps; 0 = none.
    base_number: u64,
}

#[derive(Debug, Default)]
struct DeltaBase {
    message: Option<Arc<Message>>,
    number: u64,
    subscribers: usize,
}

impl DeltaBase {
    fn bytes(&self) -> usize {
        self.message.as_ref().map_or(0, |message| message.size_bytes())
    }
}

impl FilteredSubscribers {
    pub(super) fn new(memory: &MemoryBudget) -> Self {
        Self {
            subscribers: Slab::new(),
            delta_bases: HashMap::new(),
            last_number: 0,
            memory: memory.clone(),
            memory_tracker: memory.tracker(MemoryCategory::Clients),
        }
    }

    pub(super) fn add(&mut self, channel: &Channel, delivery_options: DeliveryOptions) -> FilterId {
        if delivery_options.delta {
            self.delta_bases.entry(channel.clone()).or_default().subscribers += 1;
        }
        let index = self
            .subscribers
            .insert(FilteredSubscriber { filter: delivery_options.filter, base_number: 0 });
        let number = u32::try_from(index + 1).ok().and_then(FilterId::new);
        number.expect("a shard has fewer subscriptions than 2^32")
    }

    /// Forgets a subscriber of the channel, if it was a choosy one.
    pub(super) fn remove(
        &mut self,
        channel: &Channel,
        previous: Option<subscriptions::HubSubscriber>,
    ) {
        let Some(filter_id) = previous.and_then(|subscriber| subscriber.filter_id) else { return };
        let FilteredSubscriber { filter, .. } = self.subscribers.remove(slab_index(filter_id));
        if filter.is_none()
            && let Some(base) = self.delta_bases.get_mut(channel)
        {
            base.subscribers -= 1;
            if base.subscribers == 0 {
                self.memory_tracker.sub(base.bytes());
                self.delta_bases.remove(channel);
            }
        }
    }

    /// The frame of a push for a choosy subscriber, and whether it may be dropped; `None` if the subscriber
    /// doesn't want the publication.
    pub(super) fn frame<'p>(
        &mut self,
        filter_id: FilterId,
        channel: &Channel,
        (push, mark): (&'p OutgoingPush<'_>, DropPolicy),
        wire: WireFormat,
    ) -> Option<(&'p Bytes, DropPolicy)> {
        let Some(message) = push.message() else { return Some((push.frame(wire), mark)) };
        let subscriber = &mut self.subscribers[slab_index(filter_id)];
        if let Some(filter) = &subscriber.filter {
            return filter.filter.matches(&message.tags).then(|| (push.frame(wire), mark));
        }
        let base = self.delta_bases.get(channel);
        let client_base = base.filter(|base| base.number == subscriber.base_number);
        subscriber.base_number = self.last_number + 1;
        // The next one may tell only what has changed since this one, so this one can't be left out, even if
        // the channel has come to allow that since the client subscribed.
        Some((
            push.delta_frame(client_base.and_then(|base| base.message.as_ref()), wire),
            DropPolicy::KEEP,
        ))
    }

    /// Notes that a publication has been handed to all subscribers.
    pub(super) fn update_delta_base(&mut self, channel: &Channel, message: &Arc<Message>) {
        if self.delta_bases.is_empty() {
            return;
        }
        if let Some(base) = self.delta_bases.get_mut(channel) {
            self.last_number += 1;
            base.number = self.last_number;
            self.memory_tracker.sub(base.bytes());
            // Without it, the subscribers get the next publication as it is.
            base.message =
                self.memory.has_client_capacity(message.size_bytes()).then(|| message.clone());
            self.memory_tracker.add(base.bytes());
        }
    }
}

fn slab_index(filter_id: FilterId) -> usize {
    filter_id.get() as usize - 1
}
