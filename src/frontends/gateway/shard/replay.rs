//! Sends new subscribers the earlier publications that don't fit into their reply. The shard reads them from the history
//! in pages, as fast as the client receives them. Meanwhile the subscriber gets all deliveries except those with a
//! position. It gets these, too, once a page reaches the position of the channel's other subscribers.
mod queue;

use orbweb_delivery::event::{HistoryQuery, Reply};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::codes::DisconnectCode;
use orbweb_protocol::ids::Position;
use orbweb_protocol::message::{Publication, READ_LEN_MAX};
use orbweb_protocol::peer::{Query, Response};

use super::Shard;
use crate::connection::ConnectionKey;
use crate::session::SubscriptionKind;
use crate::socket::Socket;
use queue::Replay;
pub(super) use queue::Replays;

/// The size of a page, unless its only publication is larger. A client with a larger backlog gets no further page.
const PAGE_BYTES: usize = 256 * 1024;

impl<S: Socket> Shard<S> {
    /// Requests the next pages for the clients that can receive one.
    pub(super) fn request_pages(&mut self) {
        while let Some(Replay { key, channel, position, .. }) = self.replays.next_ready() {
            let (key, limit, bytes) = (*key, READ_LEN_MAX as u32, PAGE_BYTES as u32);
            let query = Query::History(HistoryQuery {
                limit,
                since: Some(*position),
                reverse: false,
                bytes,
            });
            let can_receive = self
                .connections
                .get_open(key)
                .is_some_and(|it| it.session.is_connected() && it.backlog.bytes() <= PAGE_BYTES);
            let has_capacity = can_receive && self.rules.memory.has_unsent_capacity(PAGE_BYTES);
            let number = has_capacity
                .then(|| self.requests.try_query(channel, query, &self.rules))
                .flatten();
            self.replays.record_request(key.index, number);
        }
    }

    /// Handles a reply, if it is a page.
    pub(super) fn handle_page(&mut self, number: u64, reply: &Reply) {
        let Some((replay, up_to)) = self.replays.take_request(number) else { return };
        let page = match reply {
            Reply::Read(response) if let Response::History { publications, .. } = &**response => {
                continuation(publications, &replay, up_to)
            }
            Reply::Failed(code) if code.is_temporary() => {
                return self.replays.record_request(replay.key.index, None);
            }
            _ => None,
        };
        let Replay { key, channel, position, .. } = replay;
        let Some(page) = page else { return self.restart_subscription(key, &channel) };
        let position =
            Position { offset: page.last().map_or(up_to, |last| last.offset), ..position };
        if position.offset < up_to {
            self.replays.advance(key.index, position);
        } else {
            self.replays.remove(key.index, &channel);
        }
        let (page, content) =
            self.subscriptions.select_page(key.index, &channel, page, position.offset < up_to);
        self.with_session(key, |session, ctx, effects| {
            effects.push_all(&channel, &page, content);
            effects.inbox_position =
                Some(position).filter(|_| session.confirms_receipts(&channel, ctx.rules));
        });
        let connection = self.connections.get_open(key);
        if let Some(sse_cursor) = connection.and_then(|it| it.session.sse_cursor.as_mut()) {
            sse_cursor.advance(&channel, position);
        }
    }

    /// Ends the replays in a channel whose stream continues in another epoch. Their clients start again.
    pub(super) fn restart_replays(&mut self, channel: &Channel) {
        self.close_pending_members(channel, |it| it.subscription.replay.is_some());
        if self.replays.has_channel(channel) {
            let subscribers = self.subscriptions.hub.subscribers(channel).iter();
            let replaying = subscribers.filter(|(_, subscriber)| subscriber.is_replaying);
            let keys =
                replaying.filter_map(|(index, _)| Some(self.connections.slab.get(*index)?.key));
            for key in keys.collect::<Vec<_>>() {
                self.restart_subscription(key, channel);
            }
        }
    }

    /// Makes a client subscribe again from its position. It then learns whether it has missed anything.
    fn restart_subscription(&mut self, key: ConnectionKey, channel: &Channel) {
        match self.subscriptions.hub.get_mut(channel, key.index).map(|it| it.kind) {
            Some(SubscriptionKind::ServerSide) => {
                self.close(key, DisconnectCode::InsufficientState, "")
            }
            _ => self.invalidate_subscription(key, channel),
        }
    }
}

/// The publications of a page up to an offset; `None` if they don't continue the client's position.
fn continuation<'a>(
    page: &'a [Publication],
    replay: &Replay,
    up_to: u64,
) -> Option<&'a [Publication]> {
    let page = &page[..page.partition_point(|it| it.offset <= up_to)];
    let is_next = page.first().is_some_and(|first| first.offset == replay.position.offset + 1);
    let is_same_branch = page.iter().all(|it| it.epoch <= replay.position.epoch);
    (is_same_branch && (is_next || !replay.is_complete)).then_some(page)
}
