//! Connects GatewayWorker clients with all other clients; see [`crate::bridge`].
use bytes::Bytes;

use super::last_receipts::LoginEnd;
use super::{EventLoop, EventLoopRef, run_turn};
use crate::bridge::text::to_message;
use crate::bridge::{PublishError, is_from_php};
use crate::framing::Outgoing;
use orbweb_client::mailbox::{ShardMessage, ShardReceiver};
use orbweb_config::Resume;
use orbweb_delivery::event::{Delivery, DeliveryBody, RemoteRequestId, Reply, RequestKind};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::Position;
use orbweb_protocol::message::Message;
use orbweb_protocol::peer::{ConnectionAction, ConnectionSelector};

/// Maximum number of messages from the state machines that are handled in one turn.
const BATCH_LEN: usize = 256;

/// Handles the replies and deliveries of the state machines.
pub(crate) async fn receive_from_state_machines(
    event_loop: EventLoopRef,
    mut mailbox: ShardReceiver,
) {
    let mut batch = Vec::with_capacity(BATCH_LEN);
    while mailbox.recv_many(&mut batch, BATCH_LEN).await > 0 {
        let overflowed = mailbox.take_overflowed();
        run_turn(&event_loop, |event_loop| {
            for message in batch.drain(..) {
                event_loop.handle_shard_message(message);
            }
            if overflowed && let Some(bridge) = &mut event_loop.bridge {
                bridge.resubscribe_all();
            }
        });
    }
}

impl EventLoop {
    /// Sends the state machines the changes of users and groups.
    pub(super) fn sync_subscriptions(&mut self) {
        if let Some(bridge) = &mut self.bridge {
            bridge.apply_changes(&mut self.directory);
        }
    }

    /// Retries the subscriptions that the state machines have rejected, and polls the inbox readers.
    pub(crate) fn retry_subscriptions(&mut self) {
        if let Some(bridge) = &mut self.bridge {
            bridge.retry_rejected(&self.directory);
        }
        self.poll_readers();
    }

    fn handle_shard_message(&mut self, message: ShardMessage) {
        let Some(bridge) = &mut self.bridge else { return };
        match message {
            ShardMessage::Reply { number: id, reply } => {
                if let Some(client) = bridge.take_reader_request(id, &reply) {
                    if let Some(reader) = bridge.readers.get_mut(&client) {
                        reader.handle_reply(id, &reply);
                    }
                    match reply {
                        // The next poll tries again.
                        Reply::Failed(_) => _ = bridge.active_readers.insert(client),
                        _ => self.advance_reader(client),
                    }
                } else if let Some(caller) = bridge.queries.remove(&id) {
                    let _timed_out = caller.send(reply);
                } else if let Some(code) = bridge.handle_reply(id, &reply) {
                    bridge.log_error(&PublishError::Rejected(code.message()));
                }
            }
            ShardMessage::Deliver(delivery) => self.deliver(&delivery),
            ShardMessage::Barrier { channel, remote_id } => {
                bridge.send_reply(channel, RequestKind::Barrier { remote_id })
            }
        }
    }

    fn deliver(&mut self, Delivery { channel, body }: &Delivery) {
        let Some(bridge) = &mut self.bridge else { return };
        let has_readers = self.settings.resume != Resume::Off && channel.inbox_user().is_some();
        match body {
            DeliveryBody::Publication {
                message,
                position: Some(position),
                new_epoch_after,
                ..
            } if has_readers => {
                self.deliver_to_readers(
                    channel,
                    Some(message),
                    *position,
                    new_epoch_after.is_none(),
                );
            }
            DeliveryBody::PositionAdvanced { position, .. } if has_readers => {
                self.deliver_to_readers(channel, None, *position, false);
            }
            DeliveryBody::Publication { message, .. } if !is_from_php(message) => {
                let text = to_message(&message.data);
                let mut message = Outgoing::new(&text);
                for client in bridge.subscribers(channel) {
                    self.send_in_order(client, &mut message, None);
                }
            }
            DeliveryBody::Control { remote_id: command_id, selection, action } => {
                self.execute_control_command(channel, *command_id, selection, action)
            }
            DeliveryBody::StreamLost => bridge.resubscribe(channel),
            // These clients have no positions, tokens or presence events, and no channels other than their groups.
            DeliveryBody::Publication { .. }
            | DeliveryBody::PositionAdvanced { .. }
            | DeliveryBody::Join(_)
            | DeliveryBody::Leave(_)
            | DeliveryBody::Record(_) => {}
        }
    }

    fn deliver_to_readers(
        &mut self,
        inbox: &Channel,
        message: Option<&Message>,
        position: Position,
        continues: bool,
    ) {
        let Some(bridge) = &self.bridge else { return };
        for client in bridge.subscribers(inbox) {
            if let Some(reader) = self.reader(client) {
                reader.handle_delivery(message, position, continues);
                self.advance_reader(client);
            }
        }
    }

    /// Executes a control command of the server API on the clients of a user.
    fn execute_control_command(
        &mut self,
        inbox: &Channel,
        command_id: RemoteRequestId,
        selection: &ConnectionSelector,
        action: &ConnectionAction,
    ) {
        let Some(bridge) = &mut self.bridge else { return };
        let mut clients = bridge.subscribers(inbox);
        clients.retain(|client| bridge.is_selected(*client, selection));
        let connections = match action {
            ConnectionAction::Count | ConnectionAction::Close { .. } => {
                vec![Bytes::new(); clients.len()]
            }
            ConnectionAction::Describe => {
                let describe = |id: &u32| {
                    let connected_for = self.clients.by_id.get(id)?.connected_at.elapsed();
                    Some(bridge.describe(*id, connected_for, &self.directory))
                };
                clients.iter().filter_map(describe).collect()
            }
            // These clients have no token, and only PHP manages their groups.
            ConnectionAction::Unsubscribe(_)
            | ConnectionAction::Subscribe(_)
            | ConnectionAction::Refresh(_)
            | ConnectionAction::Renew { .. } => Vec::new(),
        };
        bridge.send_reply(
            inbox.clone(),
            RequestKind::ControlDone { remote_id: command_id, connections },
        );
        if let ConnectionAction::Close { code, reason } = action {
            for client in clients {
                self.end_login(client, LoginEnd::Dismissed);
                self.close_with_reason(client, *code, reason);
            }
        }
    }
}
