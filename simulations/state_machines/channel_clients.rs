//! The publishers and subscribers of a state machine run: what they publish, what is acknowledged to them, and what they
//! receive.
use std::collections::{BTreeMap, BTreeSet};

use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::ids::{ClientId, Epoch, Incarnation, Position};
use orbweb_protocol::message::Recover;

/// The options of most channels of a run, the *retained* channels: their histories outlast the run.
pub(crate) const RETAINED: ChannelOptions = ChannelOptions {
    history_size: 100_000,
    history_ttl_ms: 600_000,
    presence: true,
    join_leave: true,
};

/// The options of *capped* channels: as busy as the others, but with a small history that drops old publications.
pub(crate) const CAPPED: ChannelOptions = ChannelOptions { history_size: 30, ..RETAINED };

/// The options of *expiring* channels: a tiny history that expires after a moment without publications.
pub(crate) const EXPIRING: ChannelOptions =
    ChannelOptions { history_size: 3, history_ttl_ms: 300, presence: false, join_leave: false };

/// Whether a publisher has sent a payload again. That is a new publication for a side that lacks its idempotency key.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Resent {
    No,
    /// A side that has lost the key has lost the first publication, too, and announces a gap.
    Maybe,
    /// The publisher has retried, and an owner has continued the channel without its replicas. Subscribers get no gap.
    WithUnknownKey,
}

/// The facts that decide on [`Resent`].
#[derive(Default)]
pub(crate) struct Resends {
    /// The payloads that their publishers have sent again.
    pub(crate) retried: BTreeSet<u64>,
    /// The channels that an owner has continued while all their replicas were missing.
    pub(crate) continued: BTreeSet<Channel>,
}

impl Resends {
    /// Whether a retry may have reached an owner that lacked the idempotency key, and so be a second publication.
    pub(crate) fn may_repeat(&self, channel: &Channel, payload: u64) -> bool {
        self.retried.contains(&payload) && self.continued.contains(channel)
    }

    /// `sent_by` is [`ChannelClients::sent_by`].
    pub(crate) fn of(
        &self,
        channel: &Channel,
        payload: u64,
        sent_by: &[Option<Incarnation>],
    ) -> Resent {
        if self.may_repeat(channel, payload) {
            return Resent::WithUnknownKey;
        }
        sent_by[payload as usize].map_or(Resent::Maybe, |_| Resent::No)
    }
}

/// A subscriber on one node. It tracks its position as SDKs do.
#[derive(Clone, Debug)]
pub(crate) struct Subscriber {
    pub(crate) node: Incarnation,
    pub(crate) channel: Channel,
    pub(crate) position: Option<Position>,
    /// When it reached this position.
    pub(crate) reached_at: u64,
    /// Whether all nodes have lost power since then, possibly before they synced the position to disk.
    pub(crate) maybe_unsynced: bool,
    pub(crate) subscribed: bool,
    /// The payloads received since the last subscription without recovery, in order.
    pub(crate) received: Vec<u64>,
    /// The payloads received since the client last reconnected, even before an announced gap.
    received_on_connection: BTreeSet<u64>,
    /// The payloads received since the last announced gap, in any kind of channel.
    pub(crate) received_since_gap: BTreeSet<u64>,
    /// When its last subscription without recovery started; `None` before it.
    pub(crate) subscribed_at: Option<u64>,
    /// While its last subscribe request is pending: the payload that it published right after that request, and the
    /// slot's epoch at that time.
    pub(crate) pending_publish: Option<(u64, Epoch)>,
    /// All payloads that it published this way. It must receive the acknowledged ones.
    pub(crate) own_payloads: BTreeSet<u64>,
}

impl Subscriber {
    pub(crate) fn new(node: Incarnation, channel: Channel) -> Self {
        let (received, subscribed_at, pending_publish, own_payloads) = <_>::default();
        let (position, reached_at, maybe_unsynced, subscribed) = (None, 0, false, false);
        Self {
            node,
            channel,
            position,
            reached_at,
            maybe_unsynced,
            subscribed,
            received,
            received_on_connection: BTreeSet::new(),
            received_since_gap: BTreeSet::new(),
            subscribed_at,
            pending_publish,
            own_payloads,
        }
    }

    /// Starts a new connection to a node.
    pub(crate) fn reconnect(&mut self, node: Incarnation) {
        self.node = node;
        self.received_on_connection.clear();
    }

    /// The recovery that the gateway requests when the client subscribes.
    pub(crate) fn recover(&self) -> Recover {
        let recover = self.position.map_or(Recover::No, Recover::From);
        if self.received_on_connection.is_empty() { recover } else { recover.again() }
    }

    /// Records a publication. I9: whatever the faults, a connection receives it once, unless its publisher has `resent` it.
    pub(crate) fn receive(
        &mut self,
        client: ClientId,
        payload: u64,
        resent: Resent,
    ) -> anyhow::Result<()> {
        let is_first = self.received_on_connection.insert(payload);
        let is_new = match resent {
            Resent::No => is_first,
            Resent::Maybe => is_first || !self.received_since_gap.contains(&payload),
            Resent::WithUnknownKey => true,
        };
        self.received_since_gap.insert(payload);
        self.received.push(payload);
        anyhow::ensure!(
            is_new,
            "I9: {client:?} stayed on {:?}, and saw {payload} of {} twice",
            self.node,
            self.channel
        );
        Ok(())
    }

    /// Sets the position, and returns the previous one.
    pub(crate) fn set_position(
        &mut self,
        position: Option<Position>,
        now: u64,
    ) -> Option<Position> {
        if self.position != position {
            (self.reached_at, self.maybe_unsynced) = (now, false);
        }
        std::mem::replace(&mut self.position, position)
    }

    /// Clears what it has received, because it restarts at the channel's current position.
    pub(crate) fn reset(&mut self) {
        self.received.clear();
        self.subscribed_at = None;
        self.own_payloads.clear();
    }
}

/// The observations of all publishers and subscribers.
#[derive(Default)]
pub(crate) struct ChannelClients {
    pub(crate) subscribers: BTreeMap<ClientId, Subscriber>,
    /// The acknowledged payloads of retained channels, in acknowledgement order.
    pub(crate) acknowledged: BTreeMap<Channel, Vec<u64>>,
    /// The same for capped channels.
    pub(crate) acknowledged_capped: BTreeMap<Channel, Vec<u64>>,
    pub(crate) sent: u64,
    /// When each payload was first sent.
    pub(crate) sent_at: Vec<u64>,
    /// The node that received each payload. `None` if it was retried or the request failed: then it may be applied at
    /// any time.
    pub(crate) sent_by: Vec<Option<Incarnation>>,
    pub(crate) resends: Resends,
    /// When each payload was first acknowledged.
    pub(crate) acknowledged_at: BTreeMap<u64, u64>,
    /// The epoch in which each payload was first acknowledged.
    pub(crate) acknowledged_epoch: BTreeMap<u64, Epoch>,
    /// The clients that presence listed in each channel at the end.
    pub(crate) presence: BTreeMap<Channel, BTreeSet<ClientId>>,
}

impl ChannelClients {
    pub(crate) fn acknowledged_count(&self) -> u64 {
        self.acknowledged.values().map(|payloads| payloads.len() as u64).sum()
    }

    pub(crate) fn own_payload_count(&self) -> u64 {
        self.subscribers.values().map(|subscriber| subscriber.own_payloads.len() as u64).sum()
    }

    /// Subscribers of retained channels.
    pub(crate) fn retained_subscribers(&self) -> impl Iterator<Item = (&ClientId, &Subscriber)> {
        let is_retained = |s: &Subscriber| s.channel.as_str().starts_with('c');
        self.subscribers.iter().filter(move |(_, s)| s.subscribed && is_retained(s))
    }

    /// Subscribers of capped channels.
    pub(crate) fn capped_subscribers(&self) -> impl Iterator<Item = (&ClientId, &Subscriber)> {
        let is_capped = |s: &Subscriber| s.channel.as_str().starts_with('b');
        self.subscribers.iter().filter(move |(_, s)| s.subscribed && is_capped(s))
    }

    /// Publications acknowledged since this time become unknown, and positions reached since then may be lost.
    pub(crate) fn unacknowledge_since(&mut self, at: u64) {
        let is_unsynced =
            |payload: &u64| self.acknowledged_at.get(payload).is_some_and(|it| *it >= at);
        let lists = self.acknowledged.values_mut().chain(self.acknowledged_capped.values_mut());
        for payloads in lists {
            payloads.retain(|payload| !is_unsynced(payload));
        }
    }

    /// Records that a power loss may take what subscribers have received since this time.
    pub(crate) fn record_unsynced_since(&mut self, at: u64) {
        for it in self.subscribers.values_mut() {
            it.maybe_unsynced |= it.reached_at >= at;
        }
    }
}
