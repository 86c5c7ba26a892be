//! Subscribers that don't take each publication as it is: some want only those with certain tags, others keep
//! the last payload and want only what changed.
use std::collections::HashMap;
use std::num::NonZeroU32;
use std::sync::Arc;

use bytes::Bytes;
use slab::Slab;

use super::outgoing::Outgoing;
use super::subscriptions;
use crate::gateway::backlog::FrameMark;
use crate::gateway::session::{Sieve, Wishes};
use crate::gateway::wire::Wire;
use crate::memory::{Memory, MemoryPart, Meter};
use crate::protocol::channel::Channel;
use crate::protocol::message::Message;

/// Names a choosy subscriber of a shard.
pub(super) type Choice = NonZeroU32;

/// See the module.
#[derive(Debug)]
pub(super) struct Choosy {
    subscribers: Slab<ChoosySubscriber>,
    /// The last publication of each channel that has subscribers who keep it.
    kept: HashMap<Channel, KeptPublication>,
    /// Counts the publications that were kept, over all channels.
    number: u64,
    memory: Memory,
    /// The bytes of the publications that are kept.
    meter: Meter,
}

#[derive(Debug)]
struct ChoosySubscriber {
    filter: Option<Arc<Sieve>>,
    /// The number of the publication that the client keeps; 0 = none.
    keeps: u64,
}

#[derive(Debug, Default)]
struct KeptPublication {
    message: Option<Arc<Message>>,
    number: u64,
    subscribers: usize,
}

impl KeptPublication {
    fn bytes(&self) -> usize {
        self.message.as_ref().map_or(0, |message| message.bytes())
    }
}

impl Choosy {
    pub(super) fn new(memory: &Memory) -> Self {
        Self {
            subscribers: Slab::new(),
            kept: HashMap::new(),
            number: 0,
            memory: memory.clone(),
            meter: memory.meter(MemoryPart::Clients),
        }
    }

    pub(super) fn add(&mut self, channel: &Channel, wishes: Wishes) -> Choice {
        if wishes.delta {
            self.kept.entry(channel.clone()).or_default().subscribers += 1;
        }
        let place = self.subscribers.insert(ChoosySubscriber { filter: wishes.filter, keeps: 0 });
        let number = u32::try_from(place + 1).ok().and_then(Choice::new);
        number.expect("a shard has fewer subscriptions than 2^32")
    }

    /// Forgets a subscriber of the channel, if it was a choosy one.
    pub(super) fn forget(
        &mut self,
        channel: &Channel,
        before: Option<subscriptions::HubSubscriber>,
    ) {
        let Some(choice) = before.and_then(|subscriber| subscriber.choice) else { return };
        let ChoosySubscriber { filter, .. } = self.subscribers.remove(place(choice));
        if filter.is_none()
            && let Some(kept) = self.kept.get_mut(channel)
        {
            kept.subscribers -= 1;
            if kept.subscribers == 0 {
                self.meter.sub(kept.bytes());
                self.kept.remove(channel);
            }
        }
    }

    /// The frame of a push for a choosy subscriber, and whether it may be dropped; `None` if the subscriber
    /// doesn't want the publication.
    pub(super) fn frame<'p>(
        &mut self,
        choice: Choice,
        channel: &Channel,
        (push, mark): (&'p Outgoing<'_>, FrameMark),
        wire: Wire,
    ) -> Option<(&'p Bytes, FrameMark)> {
        let Some(message) = push.message() else { return Some((push.on(wire), mark)) };
        let subscriber = &mut self.subscribers[place(choice)];
        if let Some(filter) = &subscriber.filter {
            return filter.filter.matches(&message.tags).then(|| (push.on(wire), mark));
        }
        let kept = self.kept.get(channel);
        let last = kept.filter(|kept| kept.number == subscriber.keeps);
        subscriber.keeps = self.number + 1;
        // The next one may tell only what has changed since this one, so this one can't be left out, even if
        // the channel has come to allow that since the client subscribed.
        Some((push.on_top_of(last.and_then(|kept| kept.message.as_ref()), wire), FrameMark::KEPT))
    }

    /// Notes that a publication has been handed to all subscribers.
    pub(super) fn published(&mut self, channel: &Channel, message: &Arc<Message>) {
        if self.kept.is_empty() {
            return;
        }
        if let Some(kept) = self.kept.get_mut(channel) {
            self.number += 1;
            kept.number = self.number;
            self.meter.sub(kept.bytes());
            // Without it, the subscribers get the next publication as it is.
            kept.message =
                self.memory.has_room_for_client(message.bytes()).then(|| message.clone());
            self.meter.add(kept.bytes());
        }
    }
}

fn place(choice: Choice) -> usize {
    choice.get() as usize - 1
}
