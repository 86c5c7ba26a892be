//! The simulated application backend. It receives webhook events about users, connections, channels and publications.
//! Some requests to it are lost, and so are some of its responses.
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use anyhow::{Context as _, bail};
use rand::Rng;

use orbweb_delivery::event::Event;
use orbweb_protocol::backend::{EventBatch, EventFilter, EventKind};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{ClientId, Incarnation, Slot};

use super::{SimEvent, World};
use crate::checkers::connection_events::Suspicions;
use crate::checkers::online_status::TrackedUser;
use crate::checkers::{durability, publication_events};

/// The probability that a batch is lost, and that its response is lost.
const REQUEST_LOSS: f64 = 0.2;
const RESPONSE_LOSS: f64 = 0.1;
/// The prefix of the channels that have publication webhooks.
const WEBHOOK_PREFIX: &str = "reported:";
/// The response time of the backend.
const RESPONSE_MS: Range<u64> = 1..300;

/// The events that the backend subscribes to in runs with tracked users.
pub(super) fn event_filter() -> EventFilter {
    let only = |name: &str| Some(Arc::new(BTreeSet::from([name.to_owned()])));
    EventFilter {
        users: true,
        connections: true,
        namespaces: only("visited"),
        publications: only("reported"),
        members: None,
        undelivered_after_ms: None,
    }
}

/// A user's channel with publication webhooks.
pub(super) fn webhook_channel(user_index: usize) -> Channel {
    Channel::parse(&format!("{WEBHOOK_PREFIX}{user_index}")).expect("a valid channel name")
}

pub(super) fn has_publication_webhook(channel: &Channel) -> bool {
    channel.as_str().starts_with(WEBHOOK_PREFIX)
}

impl World {
    pub(super) fn send_webhook_batch(
        &mut self,
        node: Incarnation,
        batch: EventBatch,
    ) -> anyhow::Result<()> {
        let EventBatch { slot, number, events } = batch;
        if !self.quiet && self.rng.random_bool(REQUEST_LOSS) {
            self.outcome.mark("webhook event lost", events.len() as u64);
            return Ok(());
        }
        let strict = self.config.scenario.is_strict();
        for event in events {
            self.log(format_args!("{node:?} sends the backend {event:?}"));
            self.outcome.mark("webhook event delivered", 1);
            self.clients.event_ids.check(&event)?;
            let at = self.now - event.ago_ms;
            let (subject, present) = match event.kind {
                EventKind::Online { user } => (user, true),
                EventKind::Offline { user } => (user, false),
                EventKind::Connected { user, client } => {
                    self.check_connection_event(&user, client, &event.id, true, at)?;
                    continue;
                }
                EventKind::Disconnected { user, client } => {
                    self.check_connection_event(&user, client, &event.id, false, at)?;
                    continue;
                }
                EventKind::Published { channel, message, .. } => {
                    self.outcome.mark("publication event delivered", 1);
                    let payload = durability::parse_payload(&message.data)?;
                    self.clients
                        .publication_events
                        .check_event(&event.id, &channel, payload, strict)?;
                    continue;
                }
                EventKind::Occupied { channel } => (channel.to_string(), true),
                EventKind::Vacated { channel } => (channel.to_string(), false),
                EventKind::Joined { .. }
                | EventKind::Left { .. }
                | EventKind::Undelivered { .. } => {
                    bail!("I9: the backend did not subscribe to events like {event:?}")
                }
                EventKind::Dropped { count } => {
                    self.outcome.mark("event dropped", 1);
                    self.clients.publication_events.record_dropped(&event.id, count);
                    for tracked in &mut self.clients.tracked_users {
                        tracked.webhook_events.record_gap();
                        tracked.connections.record_gap();
                    }
                    continue;
                }
            };
            let now = self.now;
            self.tracked_user(&subject)?.check_event(&event.id, present, at, now, strict)?;
        }
        if self.quiet || !self.rng.random_bool(RESPONSE_LOSS) {
            let delay_ms = self.rng.random_range(RESPONSE_MS);
            self.schedule(SimEvent::AckWebhook(node, slot, number), delay_ms);
        }
        Ok(())
    }

    /// The user that an event is about, or whose channel it is about.
    fn tracked_user(&mut self, subject: &str) -> anyhow::Result<&mut TrackedUser> {
        let digits = subject.trim_start_matches(|character: char| !character.is_ascii_digit());
        // Users whose records are changed never connect.
        let tracked = self.clients.tracked_users.get_mut(digits.parse::<usize>()?);
        tracked.with_context(|| format!("I9: unexpected event about {subject}"))
    }

    fn check_connection_event(
        &mut self,
        user: &str,
        client: ClientId,
        id: &str,
        connected: bool,
        at: u64,
    ) -> anyhow::Result<()> {
        self.outcome.mark("connection event delivered", 1);
        let strict = self.config.scenario.is_strict();
        let node = self.tracked_user(user)?.connection.filter(|(_, at)| *at == client);
        let dead = node.is_some_and(|(node, _)| !self.nodes.contains_key(&node));
        let tracked = self.tracked_user(user)?;
        let node_suspected = dead || tracked.was_paused(at);
        tracked.connections.check_event(
            client,
            id,
            connected,
            at,
            Suspicions { node_suspected, strict },
        )
    }

    /// Publishes to a channel with publication webhooks.
    pub(super) fn publish_with_webhook(&mut self, user_index: usize) -> anyhow::Result<()> {
        let Some(node) = self.random_up_node() else { return Ok(()) };
        self.publish_on(node, webhook_channel(user_index), true)
    }

    /// At the end, the backend must have received all acknowledged publications, in order.
    pub(super) fn check_publication_events(&self) -> anyhow::Result<()> {
        self.clients.publication_events.check_all_received(self.now)?;
        if self.config.scenario.is_strict() {
            for (channel, received) in self.clients.publication_events.received() {
                let stream = durability::stream_payloads(
                    &self.reachable_nodes(),
                    channel,
                    self.config.slots,
                )?;
                publication_events::check_order(channel, received, &stream)?;
            }
        }
        Ok(())
    }

    pub(super) fn ack_webhook_batch(
        &mut self,
        node: Incarnation,
        slot: Slot,
        number: u64,
    ) -> anyhow::Result<()> {
        self.dispatch(node, Event::WebhooksAcked { slot, number })
    }
}
