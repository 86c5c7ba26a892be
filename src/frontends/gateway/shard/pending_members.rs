//! Activates subscriptions that wait for a channel's member list, and notifies subscribers when users join or leave.
use std::borrow::Cow;

use super::Shard;
use super::deliver::publication_push;
use super::members::{PendingMember, PendingMembers};
use super::outgoing::OutgoingPush;
use super::subscriptions::HubSubscriber;
use crate::backlog::DropPolicy;
use crate::socket::Socket;
use crate::wire::WireFormat;
use crate::ws;
use orbweb_centrifuge::Push;
use orbweb_delivery::event::Reply;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::codes::DisconnectCode;
use orbweb_protocol::message::ClientInfo;

impl<S: Socket> Shard<S> {
    /// Handles a reply, if it is a member list.
    pub(super) fn handle_member_reply(&mut self, request_number: u64, reply: &Reply) {
        if let Some(channel) = self.members.handle_reply(request_number, reply) {
            self.activate_members(&channel);
        }
    }

    /// Notifies the subscribers that use a dialect of a join or a leave that the state machines haven't delivered.
    pub(super) fn announce_member(&mut self, channel: &Channel, info: &ClientInfo, is_join: bool) {
        let push = match is_join {
            true => Push::Join { channel: channel.as_str(), info },
            false => Push::Leave { channel: channel.as_str(), info },
        };
        let push = OutgoingPush::new(push, 0);
        self.fan_out(channel, None, |it: &HubSubscriber| {
            (it.wire == WireFormat::Dialect).then_some((&push, DropPolicy::KEEP))
        });
    }

    /// Closes the connections of the matching clients that wait for a channel's list, so that they subscribe again.
    pub(super) fn close_pending_members(
        &mut self,
        channel: &Channel,
        predicate: impl Fn(&PendingMember) -> bool,
    ) {
        let pending = self.members.pending(channel).iter().filter(|it| predicate(it));
        for key in pending.map(|it| it.key).collect::<Vec<_>>() {
            self.close(key, DisconnectCode::InsufficientState, "");
        }
    }

    /// Activates the pending members of a channel. Existing subscribers are notified of the new users.
    /// The new subscribers get the full list.
    pub(super) fn activate_members(&mut self, channel: &Channel) {
        let PendingMembers { waiting, last_event } = self.members.activate_pending(channel);
        for pending_member in &waiting {
            let Some(connection) = self.connections.get_open(pending_member.key) else { continue };
            let info = connection.session.subscriptions.info_in(channel, &connection.session.info);
            if self.members.add_subscriber(channel, &info) {
                self.announce_member(channel, &info, true);
            }
        }
        let last_event =
            last_event.as_ref().map(|message| publication_push(channel, message, None, false));
        let mut list = None;
        for PendingMember { key, mut subscription, trailing } in waiting {
            let Some(connection) = self.connections.get_open(key) else { continue };
            let (wire, session) = (connection.wire, &connection.session);
            let Some(dialect) = &session.dialect else { continue };
            let encode =
                || ws::text(&dialect.encode_members(channel, &mut self.members.users(channel)));
            let list = list.get_or_insert_with(encode).clone();
            let trailing = match &last_event {
                _ if trailing.is_empty() => None,
                Some(last_event) if !dialect.resumes() => {
                    last_event.translated(session).map(Cow::into_owned)
                }
                _ => Some(wire.frames(&trailing)),
            };

            subscription.replay.take_if(|replay| replay.is_empty());
            self.replays.replace(key, channel, subscription.replay);
            self.subscriptions.insert(key.index, wire, subscription);
            for frame in std::iter::once(list).chain(trailing) {
                self.push_reply(key, frame);
            }
        }
    }
}
