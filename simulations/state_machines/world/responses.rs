//! Handles what clients receive: responses to their requests, and deliveries. Each is checked on arrival.
use std::collections::BTreeMap;

use rand::Rng;

use orbweb_delivery::event::{Delivery, DeliveryBody, Reply, RequestId};
use orbweb_members::serving::Serving;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{ClientId, Epoch, Incarnation, Position, Slot};
use orbweb_protocol::message::Publication;
use orbweb_streams::stream::READ_LEN_MAX;

use super::backend::has_publication_webhook;
use super::clients::PendingRequest;
use super::traffic::FIELDS;
use super::{Node, SimEvent, World, is_capped, is_retained};
use crate::checkers::replication::AckedWrite;
use crate::checkers::{durability, lost_positions, reads};
use crate::scenario::Scenario;
use orbweb_protocol::peer::{Response, Subscribed};
use orbweb_protocol::user::UserState;

impl World {
    /// Handles the acknowledgement of a publication.
    fn handle_published(
        &mut self,
        channel: Channel,
        payload: u64,
        keyed: bool,
        position: Option<Position>,
        copies: u8,
        node: Incarnation,
    ) -> anyhow::Result<()> {
        if let Some(position) = position {
            self.positions.check(&channel, position, payload)?;
            self.clients.channels.acknowledged_epoch.entry(payload).or_insert(position.epoch.epoch);
        }
        if let Some(position) = position.filter(|_| is_retained(&channel)) {
            let data = payload.to_string();
            let write = AckedWrite::Publication(&channel, position, data.as_bytes());
            self.check_client_ack(node, write, copies)?;
        }
        let is_retry = keyed && !self.clients.keyed.insert(payload);
        self.clients.retried += u64::from(is_retry);
        if keyed && !is_retry && self.rng.random_bool(0.5) {
            let delay_ms = self.rng.random_range(1..3_000);
            self.schedule(SimEvent::RetryPublish { channel: channel.clone(), payload }, delay_ms);
        }
        self.clients.removals.acknowledge_publish(&channel, payload, self.now);
        if has_publication_webhook(&channel) {
            self.clients.publication_events.acknowledge(payload, self.now);
        }
        self.clients.channels.acknowledged_at.entry(payload).or_insert(self.now);
        if is_retained(&channel) && !is_retry {
            self.clients.channels.acknowledged.entry(channel).or_default().push(payload);
        } else if is_capped(&channel) && !is_retry {
            self.clients.channels.acknowledged_capped.entry(channel).or_default().push(payload);
        }
        Ok(())
    }

    /// The highest epoch that any node has promised for a channel's slot, if this node considers that epoch's node the
    /// owner.
    pub(super) fn owner_epoch(&self, node: Incarnation, channel: &Channel) -> Option<Epoch> {
        let slot = channel.slot(self.config.slots);
        let promised = self.nodes.values().map(|node| node.machine.ownership().promised(slot));
        let cluster = self.nodes.get(&node)?.machine.ownership().cluster_state();
        promised.max().filter(|epoch| cluster.placement.preferred_owner(slot) == Some(epoch.owner))
    }

    /// Checks an owner's response to a query.
    fn check_query_response(
        &mut self,
        node: Incarnation,
        pending: PendingRequest,
        response: &Response,
    ) -> anyhow::Result<()> {
        match (pending, response) {
            (
                PendingRequest::Attributes { user, requested_at: at },
                Response::Attributes(attributes),
            ) => {
                for key in (0..FIELDS).map(|n| format!("f{n}")) {
                    let read = attributes.iter().find(|attribute| *attribute.key == *key);
                    let read = read.map(|attribute| &attribute.value[..]);
                    self.clients.writes.check_read(&user, &key, read, at)?;
                }
                self.outcome.mark("attributes read", 1);
            }
            (PendingRequest::Status { user_index }, Response::User(UserState::Status(status))) => {
                self.check_status(user_index, *status)?;
            }
            (PendingRequest::Presence { channel }, Response::Presence(present)) => {
                let clients = present.iter().map(|info| info.client).collect();
                self.clients.channels.presence.insert(channel, clients);
            }
            (
                PendingRequest::History { channel, acknowledged, requested_at: at },
                Response::History { publications, .. },
            ) => {
                self.outcome.mark("read checked", 1);
                let response: anyhow::Result<Vec<u64>> = publications
                    .iter()
                    .map(|p| durability::parse_payload(&p.message.data))
                    .collect();
                self.check_read(node, &channel, acknowledged, at, &response?)?;
            }
            _ => {}
        }
        Ok(())
    }

    pub(super) fn handle_reply(
        &mut self,
        node: Incarnation,
        to: RequestId,
        reply: Reply,
    ) -> anyhow::Result<()> {
        match (self.clients.pending.remove(&(node, to)), reply) {
            (Some(PendingRequest::Value(pending)), reply) => {
                self.handle_value_reply(node, pending, reply)?
            }
            (Some(PendingRequest::Collection(group, call)), reply) => {
                self.handle_collection_reply(node, group, call, reply)?
            }
            (Some(PendingRequest::Canary { key, sent_at }), reply) => {
                self.handle_canary_reply(node, key, sent_at, &reply)?
            }
            (Some(PendingRequest::Recorded { history, call }), reply) => {
                self.record_reply(node, history, call, reply)?
            }
            (
                Some(PendingRequest::Publish { channel, payload, keyed }),
                Reply::Published { position, copies },
            ) => self.handle_published(channel, payload, keyed, position, copies, node)?,
            (Some(PendingRequest::Publish { channel, payload, keyed: true }), _) => {
                self.clients.failed += 1;
                self.schedule(SimEvent::RetryPublish { channel, payload }, 300);
            }
            (
                Some(PendingRequest::ChangeUser { user, change, number }),
                Reply::Changed { copies },
            ) => {
                anyhow::ensure!(
                    copies > 0,
                    "I4: a change of {user} was acknowledged with no replica"
                );
                let stamp = self.write_stamps.stamp(self.responder.unwrap_or(node), &user, &change);
                self.check_client_ack(node, AckedWrite::Change(&user, &change, stamp), copies)?;
                self.outcome.mark("user changed", 1);
                self.clients.writes.acknowledge(&user, change.field(), number, self.now);
            }
            // The publication may have been applied, or may be later: a client can't know.
            (Some(PendingRequest::Publish { channel, payload, .. }), _) => {
                self.log(format_args!("{node:?}: publication {payload} to {channel} failed"));
                self.clients.failed += 1;
                self.clients.channels.sent_by[payload as usize] = None;
            }
            (
                Some(PendingRequest::RemoveHistory { channel, number }),
                Reply::Changed { copies },
            ) => {
                anyhow::ensure!(
                    copies > 0,
                    "I4: the history removal of {channel} was acknowledged with no replica"
                );
                self.outcome.mark("history removed", 1);
                self.clients.removals.acknowledge_removal(&channel, number, self.now);
            }
            // An owner whose data may be incomplete refuses, and the caller retries.
            (Some(PendingRequest::RemoveHistory { .. }), _) => {}
            (
                Some(PendingRequest::PublishSkipHistory { channel, payload }),
                Reply::Published { copies, .. },
            ) => {
                anyhow::ensure!(
                    copies > 0,
                    "I4: the idempotency key of {payload} was acknowledged with no replica"
                );
                self.outcome.mark("published without history", 1);
                self.clients.removals.acknowledge_skip_history(&channel, payload, self.now);
                // Retry with the same key, as a publication that would be stored.
                let delay_ms = self.rng.random_range(1..3_000);
                self.schedule(SimEvent::RetryPublish { channel, payload }, delay_ms);
            }
            (Some(PendingRequest::PublishSkipHistory { .. }), _) => {}
            (Some(PendingRequest::ChangeUser { .. }), _) => self.clients.failed += 1,
            (
                Some(PendingRequest::Subscribe { client }),
                Reply::Subscribed(Subscribed { position, recovered, publications, .. }),
            ) => self.handle_subscribed(client, position, recovered, &publications)?,
            (Some(PendingRequest::Subscribe { client }), _) => {
                if let Some(subscriber) = self.clients.channels.subscribers.get_mut(&client) {
                    subscriber.pending_publish = None;
                }
                self.schedule(SimEvent::Resubscribe(client), 200);
            }
            (Some(PendingRequest::Connect { user_index, client }), reply) => {
                self.handle_connect_reply(
                    user_index,
                    client,
                    matches!(reply, Reply::Subscribed(_)),
                );
            }
            (Some(PendingRequest::Watch { user_index, client }), reply) => {
                let user = match reply {
                    Reply::Subscribed(Subscribed { user, .. }) => Some(user),
                    _ => None,
                };
                self.handle_watch_reply(user_index, client, user)?;
            }
            (Some(pending), Reply::Read(response)) => {
                self.check_query_response(node, pending, &response)?
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks the response to a history query of a client on `node`.
    fn check_read(
        &mut self,
        node: Incarnation,
        channel: &Channel,
        acknowledged: usize,
        requested_at: u64,
        response: &[u64],
    ) -> anyhow::Result<()> {
        let Some(missing) =
            reads::find_missing(&self.clients.channels, channel, acknowledged, response)
        else {
            return Ok(());
        };
        let owner = self.responder.unwrap_or(node);
        if !self.config.scenario.is_strict()
            && self.may_be_stale(owner, channel, missing, requested_at)
        {
            self.outcome.mark("stale read during a partition", 1);
            return Ok(());
        }
        anyhow::bail!(
            "I1: stale read from {owner:?}, requested at {requested_at}: publication {missing} to {channel} was \
             acknowledged before and isn't in {response:?}"
        )
    }

    /// Whether an owner's response to a query sent at `requested_at` may miss a publication that was acknowledged
    /// before.
    fn may_be_stale(
        &self,
        owner: Incarnation,
        channel: &Channel,
        missing: u64,
        requested_at: u64,
    ) -> bool {
        let slot = channel.slot(self.config.slots);
        let Some(owner_node) =
            self.nodes.get(&owner).filter(|node| node.serving == Some(Serving::Full))
        else {
            return true;
        };
        let data = missing.to_string();
        let stored = owner_node.machine.ownership().slot_data(slot).into_iter();
        let mut stored = stored.flat_map(|slot_data| slot_data.publications());
        // The owner has it. After a merge of branches, old publications may be late in a stream and push it out of a
        // response.
        if stored.any(|(other, _, message)| other == channel && *message.data == *data.as_bytes()) {
            return true;
        }
        let acknowledged_epoch = self.clients.channels.acknowledged_epoch.get(&missing).copied();
        let own_epoch = self.promises.last_owned_epoch(slot, owner);
        let (Some(acknowledged_epoch), Some(own_epoch)) = (acknowledged_epoch, own_epoch) else {
            return true;
        };
        let alive = self.nodes.keys().copied();
        let dead = self.dead.iter().filter(|(at, ..)| at + reads::LEASE_MS >= requested_at);
        let others = alive.chain(dead.map(|(_, node, _)| *node)).filter(|node| *node != owner);
        reads::may_be_stale(
            &self.promises,
            reads::StaleRead { slot, own_epoch, acknowledged_epoch },
            others,
            requested_at,
        )
    }

    fn handle_subscribed(
        &mut self,
        client: ClientId,
        position: Option<Position>,
        recovered: bool,
        publications: &[Publication],
    ) -> anyhow::Result<()> {
        let subscription =
            self.clients.channels.subscribers.get(&client).map(|s| (s.node, s.channel.clone()));
        let current_epoch =
            subscription.and_then(|(node, channel)| self.owner_epoch(node, &channel));
        let Some(subscriber) = self.clients.channels.subscribers.get_mut(&client) else {
            return Ok(());
        };
        if !recovered {
            subscriber.received_since_gap.clear();
        }
        let retained = is_retained(&subscriber.channel);
        match (subscriber.position, recovered) {
            (Some(_), false) if is_capped(&subscriber.channel) => {
                subscriber.subscribed_at = None;
                self.outcome.mark("gap in a capped channel", 1);
            }
            _ if !retained => {}
            (Some(_), true) => self.clients.recovered += 1,
            (Some(before), false) => {
                let missed =
                    position.map_or(0, |latest| latest.offset.saturating_sub(before.offset));
                // A client that missed more than fits into one response is never recovered.
                match missed > READ_LEN_MAX as u64 {
                    true => self.outcome.mark("gap larger than one response", 1),
                    false => self.clients.unrecovered += 1,
                }
                subscriber.reset();
            }
            (None, _) => {}
        }
        for publication in publications {
            let payload = durability::parse_payload(&publication.message.data)?;
            self.positions.check(&subscriber.channel, publication.position(), payload)?;
            let resent = self.clients.channels.resends.of(
                &subscriber.channel,
                payload,
                &self.clients.channels.sent_by,
            );
            subscriber.receive(client, payload, resent)?;
        }
        let maybe_unsynced = subscriber.maybe_unsynced;
        let before = subscriber.set_position(position, self.now);
        subscriber.subscribed = true;
        subscriber.subscribed_at.get_or_insert(self.now);
        // If the request was retried with another owner, the subscription may take effect after the publication that
        // followed it.
        let pending_publish =
            subscriber.pending_publish.take().filter(|(_, epoch)| Some(*epoch) == current_epoch);
        subscriber.own_payloads.extend(pending_publish.map(|(payload, _)| payload));
        let node = subscriber.node;
        if let Some(before) = before.filter(|_| !recovered && retained) {
            let slot = subscriber.channel.slot(self.config.slots);
            // The last moment before a blackout may be on no disk.
            if self.config.scenario != Scenario::Chaos && !maybe_unsynced {
                let machines = self.nodes.values().map(|node| &node.machine);
                lost_positions::check_known(machines, &subscriber.channel, before, slot)?;
            }
            if let Some(local) = self.nodes.get(&node) {
                lost_positions::check(
                    node,
                    &local.machine,
                    &subscriber.channel,
                    before,
                    slot,
                    self.now,
                )?;
            }
            self.log(format_args!(
                "{client:?} on {node:?} isn't recovered from {before:?}, is at {position:?}"
            ));
        }
        Ok(())
    }

    pub(super) fn handle_delivery(
        &mut self,
        node: Incarnation,
        delivery: &Delivery,
    ) -> anyhow::Result<()> {
        self.handle_user_delivery(node, &delivery.channel, &delivery.body)?;
        let slot = delivery.channel.slot(self.config.slots);
        let local = self.clients.channels.subscribers.iter_mut().filter(|(_, subscriber)| {
            subscriber.node == node
                && subscriber.channel == delivery.channel
                && subscriber.subscribed
        });
        let mut lost = Vec::new();
        for (client, subscriber) in local {
            match &delivery.body {
                DeliveryBody::Publication { message, position, .. } => {
                    let payload = durability::parse_payload(&message.data)?;
                    let resent = self.clients.channels.resends.of(
                        &subscriber.channel,
                        payload,
                        &self.clients.channels.sent_by,
                    );
                    subscriber.receive(*client, payload, resent)?;
                    let before = subscriber.set_position(*position, self.now);
                    let Some(position) = *position else { continue };
                    self.positions.check(&subscriber.channel, position, payload)?;
                    let continues = before.is_none_or(|before| {
                        // After a partition, a client may skip what it saw on another branch, and what was published
                        // there before it subscribed.
                        before.epoch != position.epoch
                            || (before.offset + 1..position.offset).all(|offset| {
                                let at = Position { offset, ..position };
                                let skipped =
                                    payload_at(&self.nodes, &subscriber.channel, slot, at);
                                skipped.is_some_and(|payload| {
                                    let sent_at = self.clients.channels.sent_at[payload as usize];
                                    subscriber
                                        .subscribed_at
                                        .is_some_and(|subscribed_at| sent_at <= subscribed_at)
                                        || subscriber.received.contains(&payload)
                                })
                            })
                    });
                    anyhow::ensure!(
                        continues,
                        "I3: {client:?} got {position:?} of {} after {before:?}",
                        subscriber.channel
                    );
                }
                DeliveryBody::StreamLost => {
                    subscriber.subscribed = false;
                    lost.push(*client);
                }
                // SDKs receive this only for server-side subscriptions. Here every second client has one.
                DeliveryBody::PositionAdvanced { position, .. } if client.0.is_multiple_of(2) => {
                    subscriber.set_position(Some(*position), self.now);
                }
                DeliveryBody::PositionAdvanced { .. }
                | DeliveryBody::Join(_)
                | DeliveryBody::Leave(_)
                | DeliveryBody::Record(_)
                | DeliveryBody::Control { .. } => {}
            }
        }
        for client in lost {
            self.schedule(SimEvent::Resubscribe(client), 30);
        }
        Ok(())
    }
}

/// The payload at a position, if a node stores it.
fn payload_at(
    nodes: &BTreeMap<Incarnation, Node>,
    channel: &Channel,
    slot: Slot,
    at: Position,
) -> Option<u64> {
    nodes.values().find_map(|node| {
        let stream = node.machine.ownership().slot_data(slot)?.stream(channel)?;
        let (_, entry) = stream.entry(at.offset)?;
        let is_match = entry.publication.position() == at;
        is_match.then(|| durability::parse_payload(&entry.publication.message.data).ok())?
    })
}
