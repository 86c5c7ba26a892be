//! Filtered subscribers, which don't receive every publication unchanged: they use either a tags filter or delta
//! compression.
use std::collections::HashMap;
use std::num::NonZeroU32;
use std::sync::Arc;

use bytes::Bytes;
use slab::Slab;

use super::outgoing::OutgoingPush;
use crate::backlog::DropPolicy;
use crate::session::{DeliveryOptions, TrackedFilter};
use crate::wire::WireFormat;
use orbweb_centrifuge::Content;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::message::{Message, Publication};
use orbweb_runtime::memory::{MemoryBudget, MemoryCategory, MemoryTracker, allocated_bytes};

/// Identifies a filtered subscriber within a shard.
pub(super) type FilterId = NonZeroU32;

/// The filter and delta state of a shard's subscribers.
#[derive(Debug)]
pub(super) struct FilteredSubscribers {
    subscribers: Slab<FilteredSubscriber>,
    /// The last publication of each channel that has delta subscribers.
    delta_bases: HashMap<Channel, DeltaBase>,
    /// The sequence number of the latest delta base, across all channels.
    last_base_number: u64,
    memory: MemoryBudget,
    /// Accounts for the memory of the delta bases.
    memory_tracker: MemoryTracker,
}

#[derive(Debug)]
struct FilteredSubscriber {
    /// The tags filter; `None` = the subscriber uses delta compression.
    filter: Option<Arc<TrackedFilter>>,
    /// The sequence number of the client's delta base; 0 = none.
    base_number: u64,
}

/// A channel's last publication, against which the next delta is computed.
#[derive(Debug, Default)]
struct DeltaBase {
    message: Option<Arc<Message>>,
    number: u64,
    subscribers: usize,
}

impl DeltaBase {
    fn bytes(&self) -> usize {
        self.message.as_ref().map_or(0, |message| allocated_bytes(message.size_bytes()))
    }
}

impl FilteredSubscribers {
    pub(super) fn new(memory: &MemoryBudget) -> Self {
        Self {
            subscribers: Slab::new(),
            delta_bases: HashMap::new(),
            last_base_number: 0,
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

    /// Removes a subscriber of the channel, if it is a filtered one.
    pub(super) fn remove(&mut self, channel: &Channel, filter_id: Option<FilterId>) {
        let Some(filter_id) = filter_id else { return };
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

    /// The frame of a push for a filtered subscriber, and whether it may be dropped; `None` if the filter rejects the
    /// publication.
    pub(super) fn frame<'p>(
        &mut self,
        filter_id: FilterId,
        channel: &Channel,
        push: &'p OutgoingPush<'_>,
        drop_policy: DropPolicy,
        wire: WireFormat,
    ) -> Option<(&'p Bytes, DropPolicy)> {
        let Some(message) = push.message() else { return Some((push.frame(wire), drop_policy)) };
        let subscriber = &mut self.subscribers[slab_index(filter_id)];
        if let Some(filter) = &subscriber.filter {
            return filter.filter.matches(&message.tags).then(|| (push.frame(wire), drop_policy));
        }
        let base = self.delta_bases.get(channel);
        let client_base = base.filter(|base| base.number == subscriber.base_number);
        subscriber.base_number = self.last_base_number + 1;
        // The next publication may be a delta against this one. So this one must not be dropped, even if the channel
        // was reconfigured to allow drops after the client subscribed.
        Some((
            push.delta_frame(client_base.and_then(|base| base.message.as_ref()), wire),
            DropPolicy::KEEP,
        ))
    }

    /// Returns the publications of a page of the history that a subscriber gets, and their form.
    pub(super) fn select_page(
        &mut self,
        filter_id: FilterId,
        page: &[Publication],
    ) -> (Vec<Publication>, Content<'static>) {
        let subscriber = &mut self.subscribers[slab_index(filter_id)];
        let Some(filter) = &subscriber.filter else {
            // The page replaces the client's base.
            subscriber.base_number = 0;
            return (page.to_vec(), Content::DeltaBase);
        };
        let matching = page.iter().filter(|it| filter.filter.matches(&it.message.tags));
        (matching.cloned().collect(), Content::Full)
    }

    /// Makes a publication the channel's delta base, after it was queued for all subscribers.
    pub(super) fn update_delta_base(&mut self, channel: &Channel, message: &Arc<Message>) {
        if self.delta_bases.is_empty() {
            return;
        }
        if let Some(base) = self.delta_bases.get_mut(channel) {
            self.last_base_number += 1;
            base.number = self.last_base_number;
            self.memory_tracker.sub(base.bytes());
            // Without a base, the subscribers get the next publication in full.
            let fits = self.memory.has_client_cache_capacity(allocated_bytes(message.size_bytes()));
            base.message = fits.then(|| message.clone());
            self.memory_tracker.add(base.bytes());
        }
    }
}

fn slab_index(filter_id: FilterId) -> usize {
    filter_id.get() as usize - 1
}
