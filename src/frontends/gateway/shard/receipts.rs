//! Reports to the owners of inboxes how far clients have received them, for `session.offline_messages`. A message counts
//! as received when the client has answered a later ping. A client that answers no pings has received it once it is
//! written to the socket.
//!
//! Without `session.offline_messages`, no message waits for its receipt, so the regular pings suffice.
use crate::mutant::{Rule, is_disabled};
use orbweb_delivery::event::{Reply, RequestKind};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::Position;
use orbweb_protocol::peer::Query;

use super::Shard;
use crate::connection::{Connection, ConnectionKey};
use crate::socket::Socket;

impl<S: Socket> Shard<S> {
    /// Records that a delivery has brought the subscribers of a channel to a position, if the channel is an inbox.
    pub(super) fn await_receipts(&mut self, channel: &Channel, position: Option<Position>) {
        let Some(position) =
            position.filter(|_| self.rules.tracks_receipts() && channel.inbox_user().is_some())
        else {
            return;
        };
        let subscribers = self.subscriptions.hub.subscribers(channel).iter();
        let live = subscribers.filter(|(_, subscriber)| !subscriber.is_replaying);
        let connections = live.filter_map(|(index, _)| self.connections.slab.get(*index));
        let confirming =
            connections.filter(|it| it.session.confirms_receipts(channel, &self.rules));
        for key in confirming.map(|connection| connection.key).collect::<Vec<_>>() {
            self.await_receipt(key, position);
        }
    }

    /// Records that a client's inbox is queued for it up to a position.
    pub(super) fn await_receipt(&mut self, key: ConnectionKey, position: Position) {
        let Some(connection) = self.connections.get_open(key) else { return };
        let receipt = connection.receipt.get_or_insert_default();
        receipt.record_sent(position);
        if is_disabled(Rule::ReceiptNeedsPong) {
            receipt.record_ping();
            receipt.record_pong();
        }
        self.request_receipt(key);
    }

    /// Pings a client that has unconfirmed messages, at most once per tick.
    pub(super) fn request_receipt(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connections.get_open(key) else { return };
        if !self.rules.offline_messages && connection.wire.sends_pongs() {
            return;
        }

        let is_connected = connection.session.is_connected() && connection.pre_connect.is_none();
        let receipt = connection.receipt.as_mut().filter(|it| is_connected && it.timer.is_none());
        let Some(receipt) = receipt else { return };
        receipt.timer = Some(self.wheel.now() + 1);
        if receipt.needs_ping() && connection.wire.sends_pongs() {
            self.send_ping(key);
        }
        if let Some(connection) = self.connections.get_open(key) {
            connection.arm_timer(&mut self.wheel, &self.rules);
        }
    }

    /// Continues whatever a receipt still needs: a ping, a write, or another attempt to report it.
    pub(super) fn handle_receipt_timer(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connections.get_open(key) else { return };
        connection.receipt.take_if(|receipt| receipt.is_complete());
        let Some(receipt) = &mut connection.receipt else { return };
        receipt.timer = None;
        if !connection.wire.sends_pongs() && connection.backlog.is_empty() {
            receipt.record_ping();
            receipt.record_pong();
        }
        self.report_receipt(key);
        self.request_receipt(key);
    }

    /// Handles a pong. An unsolicited one has no effect.
    pub(super) fn handle_pong(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connections.get_open(key) else { return };
        if std::mem::take(&mut connection.deadlines.pong) != 0
            && let Some(receipt) = &mut connection.receipt
        {
            receipt.record_pong();
            self.report_receipt(key);
        }
    }

    fn report_receipt(&mut self, key: ConnectionKey) {
        let Some(Connection { receipt: Some(receipt), session, .. }) =
            self.connections.get_open(key)
        else {
            return;
        };
        let inbox = || Channel::inbox(&session.info.user).ok();
        if let Some(position) = receipt.unreported()
            && let Some(inbox) = inbox()
            && let Some(number) =
                self.requests.try_query(&inbox, Query::Received(position), &self.rules)
        {
            receipt.record_report();
            self.pending_receipts.insert(number, key);
        }
    }

    /// Handles a reply, if it is the one to a receipt.
    pub(super) fn handle_receipt_reply(&mut self, number: u64, reply: &Reply) {
        let Some(key) = self.pending_receipts.remove(&number) else { return };
        let Some(connection) = self.connections.get_mut(key) else { return };
        if let Some(receipt) = &mut connection.receipt {
            receipt.record_reply(!matches!(reply, Reply::Failed(_)));
        }
    }

    /// Reports the last receipt of a connection that is closing.
    pub(super) fn report_last_receipt(&mut self, key: ConnectionKey) {
        let Some(Connection { receipt, session, .. }) = self.connections.get_mut(key) else {
            return;
        };
        if let Some(receipt) = receipt
            && !self.rules.offline_messages
        {
            // The client was never asked to confirm its last messages.
            receipt.record_ping();
            receipt.record_pong();
        }

        if let Some(position) = receipt.take().and_then(|receipt| receipt.into_received())
            && let Ok(inbox) = Channel::inbox(&session.info.user)
        {
            let options = self.rules.channels.inbox.options();
            self.requests.notify(inbox, options, RequestKind::Read(Query::Received(position)));
        }
    }
}
