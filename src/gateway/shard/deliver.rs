//! Fan-out: hands a delivery to all local subscribers of its channel.
use crate::delivery::event::{Ask, DeliveryBody};
use crate::gateway::backlog::FrameMark;
use crate::mailbox::Handed;
use crate::mutant::{Rule, without};
use crate::protocol::channel::{Channel, ChannelOptions};
use crate::protocol::client::{Content, PublicationFields, Push, SubscribeResult};
use crate::protocol::codes::Disconnect;
use crate::protocol::ids::{Incarnation, Position};
use crate::protocol::message::Message;
use crate::protocol::peer::{Act, Selection};
use crate::traces::SpanKind;

use super::outgoing::Outgoing;
use super::subscriptions::{HubSubscriber, ShardSubscriptions};
use super::underway::Sent;
use super::{Shard, crowds};
use crate::gateway::connection::{Connection, WriteOutcome};
use crate::gateway::session::Kind;
use crate::gateway::socket::Socket;
use crate::gateway::wire::Wire;

impl<S: Socket> Shard<S> {
    pub(super) fn deliver(&mut self, delivery: &Handed) {
        let (channel, frames) = (&delivery.channel, delivery.frames());
        match &delivery.body {
            DeliveryBody::Publication { message, position, new_epoch_after, tells_epoch } => {
                let span = self.rules.tracer.follow(message, SpanKind::Deliver, channel);
                let subscribers = if new_epoch_after.is_some() && !without(Rule::EpochIsTold) {
                    self.deliver_turn(channel, message, *position)
                } else {
                    let mark = self.subscriptions.mark(channel, &self.rules);
                    let plain = publication(channel, message, *position, false).shared(frames);
                    let tells = *tells_epoch && !without(Rule::EpochIsTold);
                    let with_epoch = tells.then(|| publication(channel, message, *position, true));
                    self.fan_out(channel, *position, |it| match &with_epoch {
                        Some(push) if it.kind == Kind::EpochAware => Some((push, FrameMark::KEPT)),
                        _ => Some((&plain, mark)),
                    })
                };
                self.members.note_event(channel, message, position.is_some());
                if subscribers > 0 {
                    self.subscriptions.choosy.published(channel, message);
                    let sent = Sent { taken_ms: message.time_ms, span };
                    let size = crowds::size(subscribers);
                    self.queue.underway.note(sent, size, &self.queue.crowds);
                }
            }
            DeliveryBody::Reached(position) => {
                let push = reached(channel, Some(*position));
                self.fan_out(channel, Some(*position), |it| {
                    (it.kind == Kind::ServerSide).then_some((&push, FrameMark::KEPT))
                });
                self.lapse(channel, |kind| kind == Kind::Resubscribing);
            }
            DeliveryBody::Join(info) | DeliveryBody::Leave(info) => {
                let name = channel.as_str();
                let push = match &delivery.body {
                    DeliveryBody::Join(_) => Push::Join { channel: name, info },
                    _ => Push::Leave { channel: name, info },
                };
                let push = Outgoing::new(push, 0).shared(frames);
                let is_join = matches!(delivery.body, DeliveryBody::Join(_));
                let is_user = self.members.hear(channel, info, is_join);
                self.fan_out(channel, None, |it| {
                    (is_user || it.wire != Wire::Foreign).then_some((&push, FrameMark::KEPT))
                });
            }
            // Subscriptions of the user's connections begin and end, so that they match the user's record.
            DeliveryBody::Subscriptions(channels) => {
                for key in
                    self.connections.keys_of(self.subscriptions.hub.subscribers(channel), |_| true)
                {
                    self.session(key, |it, scene, effects| {
                        it.follow_record(channels, scene, effects);
                    });
                }
            }
            // Closes the user's connections whose tokens are revoked.
            DeliveryBody::Revoked(revoked) => {
                for key in
                    self.connections.keys_of(self.subscriptions.hub.subscribers(channel), |_| true)
                {
                    self.session(key, |it, scene, effects| it.heed(revoked, scene, effects));
                }
            }
            // The cores wait for the answer to an order, even if the connections have just gone.
            DeliveryBody::Order { of, selection, act } => self.obey(channel, *of, selection, act),
            DeliveryBody::Lost => {
                for key in
                    self.connections.keys_of(self.subscriptions.hub.subscribers(channel), |kind| {
                        kind == Kind::ServerSide
                    })
                {
                    self.close(key, Disconnect::InsufficientState, "");
                }
                self.lapse(channel, |kind| kind != Kind::ServerSide);
            }
        }
    }

    /// Delivers the first publication of a new epoch. Each client learns the epoch in the way that its SDK
    /// understands. Clients that must subscribe again to learn it get nothing until then. Returns how many subscribers
    /// there are, of all kinds.
    fn deliver_turn(
        &mut self,
        channel: &Channel,
        message: &Message,
        position: Option<Position>,
    ) -> usize {
        let plain = publication(channel, message, position, false);
        let with_epoch = publication(channel, message, position, true);
        // Not the offset that the clients have: if their line has parted, it may stand for publications that
        // they lack.
        let before = position
            .map(|position| Position { offset: position.offset.saturating_sub(1), ..position });
        let subscribe = reached(channel, before);
        self.fan_out(channel, None, |it| {
            (it.kind == Kind::ServerSide).then_some((&subscribe, FrameMark::KEPT))
        });
        let mark = self.subscriptions.mark(channel, &self.rules);
        let subscribers = self.fan_out(channel, position, |it| match it.kind {
            Kind::Plain | Kind::ServerSide => Some((&plain, mark)),
            // Without the epoch, the client would count the next publications to the old one.
            Kind::EpochAware => Some((&with_epoch, FrameMark::KEPT)),
            Kind::Resubscribing => None,
        });
        self.lapse(channel, |kind| kind == Kind::Resubscribing);
        subscribers
    }

    /// Carries out an order of the server API at the user's connections, and tells the cores which of them it concerned.
    fn obey(&mut self, inbox: &Channel, of: (Incarnation, u64), selection: &Selection, act: &Act) {
        let mut connections = Vec::new();
        let keys = match inbox.is_of_anonymous() {
            true => self.connections.keys(|connection| connection.session.is_anonymous()),
            false => self.connections.keys_of(self.subscriptions.hub.subscribers(inbox), |_| true),
        };
        for key in keys {
            let Some(connection) = self.connections.get_mut(key) else { continue };
            let (mut found, unread) = (None, connection.backlog.bytes());
            self.session(key, |session, scene, effects| {
                found = session.obey((selection, act), unread, scene, effects);
                let ends_anew = matches!(act, Act::Refresh(_) | Act::Renew { .. });
                effects.ends_anew |= found.is_some() && ends_anew;
            });
            if let (Some(_), Act::Close { code, reason }) = (&found, act) {
                self.close_with(key, *code, reason);
            }
            connections.extend(found);
        }
        let ask = Ask::Obeyed { of, connections };
        self.requests.tell(inbox.clone(), ChannelOptions::default(), ask);
    }

    /// Ends the subscriptions of these kinds, so that their clients subscribe again.
    fn lapse(&mut self, channel: &Channel, wanted: impl Fn(Kind) -> bool) {
        for key in self.connections.keys_of(self.subscriptions.hub.subscribers(channel), wanted) {
            self.session(key, |session, scene, effects| {
                session.subscriptions.lapse(channel, session.info.client, scene, effects);
            });
            self.lapses.push(key, channel.clone());
        }
    }

    /// Hands each subscriber the push that is for it, in the frame for its wire. The shard writes them at the end
    /// of the batch, or in turns if there are very many. `position`: where the subscribers are then, if that is another
    /// place than before. Returns how many subscribers there are, of all kinds.
    pub(super) fn fan_out<'p>(
        &mut self,
        channel: &Channel,
        position: Option<Position>,
        push: impl Fn(&HubSubscriber) -> Option<(&'p Outgoing<'p>, FrameMark)>,
    ) -> usize {
        let (mut delivered, mut replaced) = (0, 0);
        let mut full = Vec::new();
        let ShardSubscriptions { hub, choosy, .. } = &mut self.subscriptions;
        let subscribers = hub.subscribers(channel);
        let (count, size) = (subscribers.len(), crowds::size(subscribers.len()));
        for (index, subscriber) in subscribers {
            let Some((push, mark)) = push(subscriber) else { continue };
            let Some(connection) = self.connections.places.get_mut(*index) else { continue };
            let HubSubscriber { wire, choice, .. } = *subscriber;
            let (frame, mark) = match choice {
                None if wire == Wire::Foreign => match push.translated(&connection.session) {
                    Some(frame) => (frame, mark),
                    None => continue,
                },
                None => (push.on(wire), mark),
                Some(choice) => match choosy.frame(choice, channel, (push, mark), wire) {
                    Some(chosen) => chosen,
                    None => continue,
                },
            };
            delivered += 1;
            let behind = connection.writer.is_some();
            if behind || connection.held.is_some() {
                self.unsent.hold(frame);
            }
            if behind && mark.is_latest() {
                replaced += connection.backlog.drop_replaced(mark);
            }
            if connection.frames().try_push(frame.clone(), mark).is_err() {
                full.push((connection.key, frame.clone(), mark));
                continue;
            }
            if wire == Wire::OneWayEvents {
                reach(connection, channel, position);
            }
            self.queue.push_subscriber(connection, size);
        }
        self.stats.deliveries.add(delivered);
        if replaced > 0 {
            self.stats.dropped_replaced.add(replaced as u64);
        }
        for (key, frame, mark) in full {
            // One batch can bring more than may wait for a client, even for one that reads fast.
            while self.write(key) == WriteOutcome::Part {}
            self.push(key, frame, mark);
            if let Some(connection) = self.connections.open(key) {
                reach(connection, channel, position);
            }
        }
        count
    }
}

/// Notes how far an `EventSource` comes with what waits for it. Only for a push that is in its backlog: the client may be
/// told its place at any time, and would never get what comes behind that.
fn reach<S>(connection: &mut Connection<S>, channel: &Channel, position: Option<Position>) {
    if let Some((bookmark, position)) = connection.session.bookmark.as_mut().zip(position) {
        bookmark.reach(channel, position);
    }
}

pub(super) fn publication<'a>(
    channel: &'a Channel,
    message: &'a Message,
    position: Option<Position>,
    tells_epoch: bool,
) -> Outgoing<'a> {
    let publication = PublicationFields {
        message,
        offset: position.map_or(0, |position| position.offset),
        epoch: position.filter(|_| tells_epoch).map(|position| position.epoch),
        content: Content::Plain,
    };
    let channel = channel.as_str();
    Outgoing::new(Push::Publication { channel, publication }, channel.len() + message.data.len())
}

/// Tells a client its position in a server-side subscription.
fn reached(channel: &Channel, position: Option<Position>) -> Outgoing<'_> {
    let result = SubscribeResult { position, ..SubscribeResult::default() };
    Outgoing::new(Push::Subscribe { channel: channel.as_str(), result }, 0)
}
