//! Connects each client that has a user with its [inbox reader](crate::inbox_reader).
use bytes::Bytes;
use tokio::time::Instant;

use super::{Endpoint, EventLoop};
use crate::bridge::inbox;
use crate::framing::Outgoing;
use crate::inbox_reader::{InboxReader, PAGE_BYTES, Start};
use orbweb_config::Resume;
use orbweb_gateway::ws;

impl EventLoop {
    pub(super) fn reader(&mut self, id: u32) -> Option<&mut InboxReader> {
        self.bridge.as_mut()?.readers.get_mut(&id)
    }

    /// Creates the reader of a client that has got a user.
    pub(super) fn open_reader(&mut self, id: u32, user: Bytes) {
        if let Some(inbox) = inbox(&user)
            && let Some((bridge, client)) = self.bridge.as_mut().zip(self.clients.by_id.get(&id))
        {
            let messages_wait = self.settings.resume >= Resume::Messages;
            let mut reader = InboxReader::new(
                user,
                inbox,
                client.listener.framing,
                messages_wait,
                Instant::now(),
            );
            if !self.rpc.transport.is_serving() {
                reader.stop_holding();
            }
            bridge.readers.insert(id, reader);
            bridge.active_readers.insert(id);
        }

        // The subscription precedes PHP's next message. Otherwise another device could confirm that first.
        self.sync_subscriptions();
    }

    pub(super) fn start_reader(&mut self, id: u32, start: Start) {
        if let Some(reader) = self.reader(id) {
            reader.start_at(start);
            self.advance_reader(id);
        }
    }

    /// Queues a message from PHP for a client. `stored_text` is its content, if it also goes to the client's inbox.
    pub(super) fn send_in_order(
        &mut self,
        id: u32,
        message: &mut Outgoing<'_>,
        stored_text: Option<&[u8]>,
    ) {
        let reader = self.bridge.as_mut().and_then(|bridge| bridge.readers.get_mut(&id));
        match reader.filter(|reader| stored_text.is_some() || !reader.is_transparent()) {
            Some(reader) => {
                let framing = self.clients.by_id[&id].listener.framing;
                reader.handle_direct(message.encode(framing), stored_text);
                self.advance_reader(id);
            }
            None => self.clients.send(id, message, &mut self.writes),
        }
    }

    /// Handles a WebSocket pong, which confirms the messages before its ping.
    pub(super) fn handle_pong(&mut self, id: u32) {
        if let Some(pong) = self.clients.by_id.get_mut(&id).and_then(|it| it.last_pongs.pop_front())
        {
            let _timed_out = pong.send(());
        } else if let Some(reader) = self.reader(id) {
            reader.receipt.record_pong();
            self.advance_reader(id);
        }
    }

    /// Sends what a reader has for its client and for the inbox's owner.
    pub(super) fn advance_reader(&mut self, id: u32) {
        let Self { bridge: Some(bridge), clients, writes, backup_updates, .. } = self else {
            return;
        };
        let Some(reader) = bridge.readers.get_mut(&id) else { return };
        for frame in reader.output.drain(..) {
            reader.has_gap |= !clients.send_frame(id, frame, writes);
        }

        let client = &clients.by_id[&id];
        let backlog = client.output.bytes();
        if reader.receipt.needs_ping() && !reader.receipt.awaits_pong() && !reader.has_gap {
            if client.listener.framing.is_websocket() {
                if clients.send_frame(id, ws::EMPTY_PING.into(), writes) {
                    reader.receipt.record_ping();
                }
            } else if backlog == 0 {
                // Other protocols have no pong.
                reader.receipt.record_ping();
                reader.receipt.record_pong();
            }
        }

        if reader.receipt.take_has_advanced() {
            backup_updates.mark_checkpoint(id);
        }

        // The flush accounts for the memory.
        let client = clients.by_id.get_mut(&id).expect("a reader ends with its client");
        if std::mem::replace(&mut client.reader_bytes, reader.bytes()) != client.reader_bytes {
            writes.schedule(Endpoint::Client(id), &mut client.output);
        }

        if !reader.is_idle() {
            bridge.active_readers.insert(id);
        }
        bridge.send_reader_requests(id, backlog <= PAGE_BYTES && !writes.is_low_on_memory());
    }

    /// Runs the timeouts of readers, and repeats their failed requests.
    pub(super) fn poll_readers(&mut self) {
        let Some(bridge) = &mut self.bridge else { return };
        let now = Instant::now();
        for id in std::mem::take(&mut bridge.active_readers) {
            if let Some(reader) = self.reader(id) {
                reader.poll(now);
                self.advance_reader(id);
            }
        }
    }
}
