//! Lets newcomers into channels whose subscribers know who is there, and tells subscribers of users who come and leave.
use super::Shard;
use super::deliver::publication;
use super::members::{MemberChange, Newcomer, Newcomers, RenewedList};
use super::outgoing::Outgoing;
use super::subscriptions::HubSubscriber;
use crate::delivery::event::Reply;
use crate::gateway::backlog::FrameMark;
use crate::gateway::socket::Socket;
use crate::gateway::wire::Wire;
use crate::gateway::ws;
use crate::protocol::channel::Channel;
use crate::protocol::client::Push;

impl<S: Socket> Shard<S> {
    /// Takes the answer to a question about members.
    pub(super) fn handle_members(&mut self, question: u64, reply: &Reply) {
        let renewed = self.members.handle_answer(question, reply, self.wheel.now());
        self.members.ask(&mut self.requests, &self.rules);
        if let Some(RenewedList { channel, missed }) = renewed {
            self.admit(&channel, missed);
        }
    }

    /// Lets the newcomers of a channel in. The others are told of `changes` and of the new users, and the newcomers get the
    /// whole list.
    pub(super) fn admit(&mut self, channel: &Channel, mut changes: Vec<MemberChange>) {
        let Newcomers { all, last } = self.members.admit(channel);
        for newcomer in &all {
            let Some(connection) = self.connections.open(newcomer.key) else { continue };
            let info = connection.session.subscriptions.info_in(channel, &connection.session.info);
            if self.members.hear(channel, &info, true) {
                changes.push(MemberChange { info, is_here: true });
            }
        }
        for MemberChange { info, is_here } in &changes {
            let push = match is_here {
                true => Push::Join { channel: channel.as_str(), info },
                false => Push::Leave { channel: channel.as_str(), info },
            };
            let push = Outgoing::new(push, 0);
            self.fan_out(channel, None, |it: &HubSubscriber| {
                (it.wire == Wire::Foreign).then_some((&push, FrameMark::KEPT))
            });
        }
        let last = last.as_ref().map(|message| publication(channel, message, None, false));
        let mut list = None;
        for Newcomer { key, joined, behind } in all {
            let Some(connection) = self.connections.open(key) else { continue };
            let (wire, session) = (connection.wire, &connection.session);
            let Some(dialect) = &session.dialect else { continue };
            let write = || ws::text(&dialect.members(channel, &mut self.members.users(channel)));
            let list = list.get_or_insert_with(write).clone();
            let behind = match &last {
                _ if behind.is_empty() => None,
                None => Some(wire.frames(&behind)),
                Some(last) => last.translated(session).cloned(),
            };
            self.subscriptions.begin(key.index, wire, joined);
            std::iter::once(list).chain(behind).for_each(|frame| self.push_reply(key, frame));
        }
    }
}
