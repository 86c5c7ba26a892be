//! The subscriptions of a shard's clients: who gets the publications of a channel, in which form, and which of them may
//! be dropped while they wait for a client that reads too slowly.
use xxhash_rust::xxh3::xxh3_64;

use super::choosy::{Choice, Choosy};
use crate::config::channels::{Channels, SlowReader};
use crate::gateway::backlog::FrameMark;
use crate::gateway::bookmark::PLACE_BYTES;
use crate::gateway::hub::Hub;
use crate::gateway::rules::Rules;
use crate::gateway::session::{Joined, Kind};
use crate::gateway::wire::Wire;
use crate::memory::{MemoryPart, Meter};
use crate::protocol::channel::Channel;

/// Bytes that a subscription takes beside the name of its channel: in its session, in the hub and in the cores.
const SUBSCRIPTION_BYTES: usize = 512;

/// See the module. Subscribers are named by the places of their connections.
#[derive(Debug)]
pub(super) struct ShardSubscriptions {
    pub(super) hub: Hub<Channel, usize, HubSubscriber>,
    pub(super) choosy: Choosy,
    /// The bytes of memory that they take.
    meter: Meter,
    /// Whether any namespace drops publications for clients that read too slowly.
    drops: bool,
}

/// The facts that decide which frame of a delivery a subscriber gets.
#[derive(Debug, Clone, Copy)]
pub(super) struct HubSubscriber {
    pub(super) kind: Kind,
    pub(super) wire: Wire,
    /// Set if the subscriber doesn't take each publication as it is.
    pub(super) choice: Option<Choice>,
}

impl ShardSubscriptions {
    pub(super) fn new(rules: &Rules) -> Self {
        Self {
            hub: Hub::default(),
            choosy: Choosy::new(&rules.memory),
            meter: rules.memory.meter(MemoryPart::Clients),
            drops: drops(&rules.channels),
        }
    }

    /// Goes by other rules for channels.
    pub(super) fn follow(&mut self, channels: &Channels) {
        self.drops = drops(channels);
    }

    /// Begins a subscription, or changes it.
    pub(super) fn begin(&mut self, place: usize, wire: Wire, joined: Joined) {
        let Joined { channel, kind, wishes } = joined;
        let choice = wishes.map(|wishes| self.choosy.add(&channel, *wishes));
        let subscriber = HubSubscriber { kind, wire, choice };
        let before = self.hub.subscribe(channel.clone(), place, subscriber);
        if before.is_none() {
            self.meter.add(weight(&channel, wire));
        }
        self.choosy.forget(&channel, before);
    }

    pub(super) fn end(&mut self, place: usize, channel: &Channel) {
        let before = self.hub.unsubscribe(channel, place);
        if let Some(subscriber) = before {
            self.meter.sub(weight(channel, subscriber.wire));
        }
        self.choosy.forget(channel, before);
    }

    /// Whether and how a publication of this channel may be dropped while it waits for a client.
    pub(super) fn mark(&self, channel: &Channel, rules: &Rules) -> FrameMark {
        if !self.drops {
            return FrameMark::KEPT;
        }
        match rules.channels.of(channel).map(|namespace| namespace.slow_reader) {
            Some(SlowReader::DropOldest) => FrameMark::OLDEST,
            Some(SlowReader::Latest) => FrameMark::latest(xxh3_64(channel.as_str().as_bytes())),
            Some(SlowReader::Disconnect) | None => FrameMark::KEPT,
        }
    }
}

/// Bytes that a subscription to this channel takes.
fn weight(channel: &Channel, wire: Wire) -> usize {
    let place = if wire == Wire::OneWayEvents { PLACE_BYTES } else { 0 };
    SUBSCRIPTION_BYTES + channel.as_str().len() + place
}

/// Whether any namespace drops publications for slow clients.
fn drops(channels: &Channels) -> bool {
    let Channels { plain, inbox, status, namespaces, .. } = channels;
    let mut all = [plain, inbox, status].into_iter().chain(namespaces.values());
    all.any(|namespace| namespace.slow_reader != SlowReader::Disconnect)
}
