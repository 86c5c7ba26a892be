//! The pub/sub workload: clients publish, subscribe, query, and move to other nodes. [`super::responses`] handles the
//! responses.
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use rand::Rng;

use orbweb_delivery::event::{HistoryQuery, Request, RequestId, RequestKind, ShardId};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{ClientId, Incarnation};
use orbweb_protocol::message::{ClientInfo, Message};
use orbweb_protocol::time::REQUEST_TIMEOUT_MS_MAX;
use orbweb_protocol::user::UserChange;

use super::backend::has_publication_webhook;
use super::clients::PendingRequest;
use super::{SimEvent, World, all_channels, channel_options, is_expiring, is_retained};
use crate::channel_clients::Subscriber;
use orbweb_protocol::peer::{OperationBody, Query};

/// One in this many publications goes to an expiring channel: few enough that such channels expire.
const EXPIRING_EVERY: u32 = 40;
/// One in this many publications has an idempotency key.
const KEYED_EVERY: u32 = 4;
/// How long before the end clients stop retrying publications.
const RETRY_CUTOFF_MS: u64 = 1_000;
/// The probability that a publication with a key is retried on a random node before its response, and the delay of that
/// retry.
const EARLY_RETRY_PROBABILITY: f64 = 0.3;
const EARLY_RETRY_DELAY_MS: Range<u64> = 10..1_500;
/// In one of this many subscriptions, the client also publishes right before and right after its request.
const PUBLISH_ON_SUBSCRIBE_EVERY: u32 = 3;
/// One in this many moving clients is replaced by a new client without a position.
const NEW_CLIENT_EVERY: u32 = 4;

/// Padding that all large publications share.
static PADDING: [u8; 4_096] = [b' '; 4_096];

/// The number of users whose records are changed, and of the fields of each kind in a record.
const USERS: u32 = 4;
pub(super) const FIELDS: u32 = 3;

impl World {
    pub(super) fn send_request(
        &mut self,
        node: Incarnation,
        channel: Channel,
        kind: RequestKind,
        pending: Option<PendingRequest>,
    ) -> anyhow::Result<()> {
        let id = RequestId { shard: ShardId(0), number: self.clients.next_id() };
        if let Some(pending) = pending {
            self.clients.pending.insert((node, id), pending);
        }
        let options = channel_options(&channel);
        // Some writes are retried through an outage, like those of Redis clients.
        let kind = match kind {
            RequestKind::Operation(body @ OperationBody::Values(_))
                if id.number.is_multiple_of(4) =>
            {
                RequestKind::OperationWithTimeout(body, REQUEST_TIMEOUT_MS_MAX)
            }
            kind => kind,
        };
        let request = Request { id, channel, options, kind };
        self.dispatch(node, orbweb_delivery::event::Event::Request(request))
    }

    pub(super) fn random_channel(&mut self) -> Channel {
        let expiring =
            self.config.expiring_channels > 0 && self.rng.random_range(0..EXPIRING_EVERY) == 0;
        let all = all_channels(&self.config).into_iter().filter(|c| is_expiring(c) == expiring);
        let all: Vec<Channel> = all.collect();
        all[self.rng.random_range(0..all.len())].clone()
    }

    pub(super) fn publish(&mut self) -> anyhow::Result<()> {
        let Some(node) = self.random_up_node() else { return Ok(()) };
        let channel = self.random_channel();
        self.publish_on(node, channel, true)
    }

    /// Publishes for a client. If `may_retry_early`, the client may retry on another node before it gets a response.
    pub(super) fn publish_on(
        &mut self,
        node: Incarnation,
        channel: Channel,
        may_retry_early: bool,
    ) -> anyhow::Result<()> {
        let payload = self.next_payload(node);
        let keyed = !is_expiring(&channel) && self.rng.random_range(0..KEYED_EVERY) == 0;
        if keyed && may_retry_early && self.rng.random_bool(EARLY_RETRY_PROBABILITY) {
            let delay_ms = self.rng.random_range(EARLY_RETRY_DELAY_MS);
            self.schedule(SimEvent::RetryPublish { channel: channel.clone(), payload }, delay_ms);
        }
        self.publish_payload(node, channel, payload, keyed)
    }

    /// Allocates the payload of the next publication, which is sent to `node`.
    pub(super) fn next_payload(&mut self, node: Incarnation) -> u64 {
        self.clients.channels.sent += 1;
        let payload = self.clients.channels.sent;
        self.clients.channels.sent_at.resize(payload as usize + 1, self.now);
        self.clients.channels.sent_by.resize(payload as usize, None);
        self.clients.channels.sent_by.push(Some(node));
        payload
    }

    fn publish_payload(
        &mut self,
        node: Incarnation,
        channel: Channel,
        payload: u64,
        keyed: bool,
    ) -> anyhow::Result<()> {
        if has_publication_webhook(&channel) {
            self.clients.publication_events.send(&channel, payload);
        }
        let data = Bytes::from(payload.to_string());
        let info = self.padding();
        let message = Arc::new(Message { data, info, time_ms: self.now, ..Message::default() });
        let pending = PendingRequest::Publish { channel: channel.clone(), payload, keyed };
        let key = keyed.then(|| payload.to_string().into());
        self.send_request(
            node,
            channel,
            RequestKind::Operation(OperationBody::Publish { message, key }),
            Some(pending),
        )
    }

    /// Retries a publication that has an idempotency key, on a random node.
    pub(super) fn retry_publish(&mut self, channel: Channel, payload: u64) -> anyhow::Result<()> {
        // Nothing may be pending at the end, so nothing new starts right before it.
        if self.now + RETRY_CUTOFF_MS > self.ends_at() {
            return Ok(());
        }
        let Some(node) = self.random_up_node() else { return Ok(()) };
        self.clients.channels.sent_by[payload as usize] = None;
        self.clients.channels.resends.retried.insert(payload);
        self.publish_payload(node, channel, payload, true)
    }

    /// Makes publications large, so that the snapshot of a stream needs more than one chunk.
    fn padding(&mut self) -> Option<ClientInfo> {
        let max = self.config.padding_bytes.min(PADDING.len());
        let (user, client, chan_info) = ("".into(), ClientId(0), Bytes::new());
        let conn_info = Bytes::from_static(&PADDING[..max]);
        (max > 0).then_some(ClientInfo { user, client, conn_info, chan_info })
    }

    /// Changes a user's record. There are only a few users with a few fields, so that changes conflict.
    pub(super) fn change_user(&mut self) -> anyhow::Result<()> {
        let Some(node) = self.random_up_node() else { return Ok(()) };
        let user = Channel::inbox(&format!("u{}", self.rng.random_range(0..USERS)))?;
        let name = format!("f{}", self.rng.random_range(0..FIELDS));
        self.clients.channels.sent += 1;
        let value = Bytes::from(self.clients.channels.sent.to_string());
        let change = match self.rng.random_range(0..6) {
            0 => UserChange::Subscribe(Channel::parse(&name)?),
            1 => UserChange::Unsubscribe(Channel::parse(&name)?),
            2 => UserChange::Delete { key: name.into() },
            _ => UserChange::Set { key: name.into(), value },
        };
        let number = self.clients.writes.begin(&user, change.clone(), self.now);
        let pending =
            PendingRequest::ChangeUser { user: user.clone(), change: change.clone(), number };
        self.send_request(
            node,
            user,
            RequestKind::Operation(OperationBody::User(change)),
            Some(pending),
        )
    }

    fn read_user(&mut self, node: Incarnation) -> anyhow::Result<()> {
        let user = Channel::inbox(&format!("u{}", self.rng.random_range(0..USERS)))?;
        let pending = PendingRequest::Attributes { user: user.clone(), requested_at: self.now };
        self.send_request(node, user, RequestKind::Read(Query::Attributes(None)), Some(pending))
    }

    pub(super) fn read(&mut self) -> anyhow::Result<()> {
        let Some(node) = self.random_up_node() else { return Ok(()) };
        if self.config.scenario.is_strict() {
            self.read_user(node)?;
        }
        let channel = self.random_channel();
        if !is_retained(&channel) {
            return Ok(());
        }
        let acknowledged = self.clients.channels.acknowledged.get(&channel).map_or(0, Vec::len);
        let pending = PendingRequest::History {
            channel: channel.clone(),
            acknowledged,
            requested_at: self.now,
        };
        let history = HistoryQuery { limit: 300, since: None, reverse: true, bytes: u32::MAX };
        self.send_request(node, channel, RequestKind::Read(Query::History(history)), Some(pending))
    }

    pub(super) fn query_presence(&mut self) -> anyhow::Result<()> {
        for channel in all_channels(&self.config).into_iter().filter(is_retained) {
            let Some(node) = self.random_up_node() else { return Ok(()) };
            let pending = PendingRequest::Presence { channel: channel.clone() };
            self.send_request(node, channel, RequestKind::Read(Query::Presence), Some(pending))?;
        }
        Ok(())
    }

    pub(super) fn add_subscriber(&mut self, channel: &Channel) -> anyhow::Result<()> {
        let nodes: Vec<Incarnation> = self.nodes.keys().copied().collect();
        let node = nodes[self.rng.random_range(0..nodes.len())];
        let client = ClientId(self.rng.random());
        let subscriber = Subscriber::new(node, channel.clone());
        self.clients.channels.subscribers.insert(client, subscriber);
        self.schedule(SimEvent::Resubscribe(client), 50);
        Ok(())
    }

    /// A subscriber loses its connection and resumes from its position on another node, or a new client replaces it.
    pub(super) fn move_subscriber(&mut self) -> anyhow::Result<()> {
        let clients: Vec<ClientId> = self.clients.channels.subscribers.keys().copied().collect();
        let Some(to) = self.random_up_node().filter(|_| !clients.is_empty()) else { return Ok(()) };
        let client = clients[self.rng.random_range(0..clients.len())];
        let Some(subscriber) = self.clients.channels.subscribers.get_mut(&client) else {
            return Ok(());
        };
        if !subscriber.subscribed {
            // The client cancels before the response, and retries after it. This is skipped on a paused node: its
            // response may already be in flight, and the client would count as subscribed after it had unsubscribed.
            let (at, channel) = (subscriber.node, subscriber.channel.clone());
            let is_running = self.nodes.get(&at).is_some_and(|node| node.paused.is_none());
            return match is_running {
                true => self.send_request(at, channel, RequestKind::Unsubscribe { client }, None),
                false => Ok(()),
            };
        }
        subscriber.subscribed = false;
        let (from, channel) = (subscriber.node, subscriber.channel.clone());
        subscriber.reconnect(to);
        if self.rng.random_range(0..NEW_CLIENT_EVERY) == 0 {
            subscriber.position = None;
            subscriber.reset();
        }
        self.send_request(from, channel, RequestKind::Unsubscribe { client }, None)?;
        // The client must not miss more publications than fit into one response.
        let offline_ms =
            (self.config.publish_interval_ms * self.config.channels as u64 * 60).min(2_000);
        let delay_ms = self.rng.random_range(1..offline_ms.max(2));
        self.schedule(SimEvent::Resubscribe(client), delay_ms);
        Ok(())
    }

    /// Whether a client's subscribe is pending on a paused node. A second one could come after the queued response, and
    /// recover the same publications. A gateway lets both commands share one reply.
    fn awaits_paused_node(&self, client: ClientId, node: Incarnation) -> bool {
        let is_paused = self.nodes.get(&node).is_some_and(|it| it.paused.is_some());
        let is_its_subscribe = |request: &PendingRequest| match request {
            PendingRequest::Subscribe { client: sender } => *sender == client,
            _ => false,
        };
        is_paused && self.clients.pending.values().any(is_its_subscribe)
    }

    pub(super) fn subscribe(&mut self, client: ClientId) -> anyhow::Result<()> {
        let Some(subscriber) = self.clients.channels.subscribers.get(&client) else {
            return Ok(());
        };
        if subscriber.subscribed || self.awaits_paused_node(client, subscriber.node) {
            return Ok(());
        }
        // Choose a reachable node, as SDKs do.
        let mut node = subscriber.node;
        let gone = !self.nodes.contains_key(&node) || self.blocked.contains(&node);
        if gone {
            match self.random_up_node() {
                Some(up) => node = up,
                None => {
                    self.schedule(SimEvent::Resubscribe(client), 200);
                    return Ok(());
                }
            }
        }
        let Some(subscriber) = self.clients.channels.subscribers.get_mut(&client) else {
            return Ok(());
        };
        if node != subscriber.node {
            subscriber.reconnect(node);
        }
        let channel = subscriber.channel.clone();
        let recover = subscriber.recover();
        let (conn_info, chan_info) = (Bytes::new(), Bytes::new());
        let info = Some(ClientInfo { user: "u".into(), client, conn_info, chan_info });
        let info = info.filter(|_| is_retained(&channel));
        let pending = PendingRequest::Subscribe { client };
        let kind = RequestKind::Subscribe { client, info, recover };
        let publishes =
            !is_expiring(&channel) && self.rng.random_range(0..PUBLISH_ON_SUBSCRIBE_EVERY) == 0;
        let current_epoch = self.owner_epoch(node, &channel).filter(|_| publishes);
        if publishes {
            // This publication is still being replicated when the subscription arrives.
            self.publish_on(node, channel.clone(), false)?;
        }
        // Recorded before the request, because the response may come at once.
        let pending_publish = current_epoch.map(|epoch| (self.clients.channels.sent + 1, epoch));
        self.clients
            .channels
            .subscribers
            .entry(client)
            .and_modify(|entry| entry.pending_publish = pending_publish);
        self.send_request(node, channel.clone(), kind, Some(pending))?;
        if publishes { self.publish_on(node, channel, false) } else { Ok(()) }
    }
}
