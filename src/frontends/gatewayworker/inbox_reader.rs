//! Gives one client the messages that wait in its user's inbox, and tracks how far it has received them. This module does
//! no I/O and reads no clock.
//!
//! A message of `sendToUid` has two copies. The *direct* one reaches the connected clients in the order of PHP's commands,
//! and needs no owner. The *stored* one goes through the inbox. PHP gives messages no ids, and may send each to several
//! nodes, so the copies are matched by their content.
//!
//! After `bindUid`, only the inbox has all messages, so its order applies, and PHP's output is *held* until the inbox has
//! reached it. Later the client gets the direct copies, and the stored ones only advance its receipt.
use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use crate::bridge::is_from_php;
use crate::bridge::text::to_exact_message;
use crate::event_loop::CLIENT_BACKLOG_MAX;
use crate::framing::{Framing, Outgoing};
use crate::roster::FAILURE_TIMEOUT;
use orbweb_delivery::event::{HistoryQuery, Recover, Reply};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::Position;
use orbweb_protocol::message::{Message, Publication, READ_LEN_MAX};
use orbweb_protocol::peer::{Query, Response, Subscribed};

mod multiset;
mod receipt;
mod received;
#[cfg(test)]
mod tests;

use multiset::Multiset;
use receipt::Receipt;
pub(crate) use received::Received;

/// For this long after `bindUid`, earlier messages may still wait for the failover of the inbox's owner.
const CATCH_UP_TIME: Duration = FAILURE_TIMEOUT;
/// For this long after `bindUid`, a message for the uid waits for earlier ones, and later output waits behind it. A client
/// that may have a gap waits for [`CATCH_UP_TIME`] instead, because its return coincides with a failover.
const HOLD_TIME: Duration = Duration::from_secs(2);
/// The same for other output, such as the answer to the login.
const LOGIN_HOLD_TIME: Duration = Duration::from_millis(250);
/// The size of a page, and the limit of held output. Both fit into a client's backlog beside another page.
pub(crate) const PAGE_BYTES: usize = CLIENT_BACKLOG_MAX / 4;

/// The first message that a client gets from its inbox.
#[derive(Debug)]
pub(crate) enum Start {
    /// None that PHP has sent before `bindUid`.
    Now,
    /// The first that no device has received. `is_stale`: that may have changed since `bindUid`.
    Unread { is_stale: bool },
    /// The first after a lost client's position, except for those with the hashes in `seen`.
    Gap { position: Position, seen: Vec<u64> },
}

/// The inbox of one client.
#[derive(Debug)]
pub(crate) struct InboxReader {
    pub(crate) user: Bytes,
    pub(crate) inbox: Channel,
    /// Whether messages wait for offline users, so that the owner needs receipts.
    pub(crate) messages_wait: bool,
    framing: Framing,
    /// The frames that the caller must send, in order.
    pub(crate) output: Vec<Bytes>,
    pub(crate) receipt: Receipt,
    /// Whether the client has missed a frame, so that it must confirm no later one.
    pub(crate) has_gap: bool,

    /// Up to here, the inbox was read. `None` until the owner has said where to start.
    position: Option<Position>,
    progress: Progress,
    /// Whether it knows its [`Start`]. It reads nothing before that.
    has_start: bool,
    /// Whether the client gets the stored copies that have no direct copy.
    replays: bool,

    /// Set while the client gets stored copies: whether a message has arrived since the last poll.
    catching_up: Option<bool>,
    bound_at: Instant,
    hold: Hold,
    hold_time: Duration,
    /// PHP's output, with the hash of each message that has a stored copy.
    held: VecDeque<(Bytes, Option<u64>)>,
    held_bytes: usize,

    /// Direct copies that were sent before their stored copy was read.
    sent_direct: Multiset,
    /// Messages that were sent and read, but that the receipt can't pass yet.
    sent_ahead: Multiset,
    /// Stored copies that were sent. Their direct copies are skipped, if they come at all.
    sent_stored: Multiset,
    /// Stored copies that weren't sent. No receipt may pass them until their direct copies were.
    skipped: VecDeque<SkippedCopy>,
    skipped_bytes: usize,
}

/// The output of PHP that waits for the inbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Hold {
    All,
    /// From the first message on that has a stored copy.
    Stored,
    None,
}

#[derive(Debug)]
struct SkippedCopy {
    frame: Bytes,
    hash: u64,
    /// When its direct copy counts as lost. The next poll sets it.
    deadline: Option<Instant>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Progress {
    /// The reader must subscribe again, because its pages no longer lead to the deliveries.
    Interrupted,
    /// It waits for the reply to the request with this number, or for that request to be sent.
    Subscribing(Option<u64>),
    /// It reads pages, until it reaches the offset of the latest delivery.
    Paging { up_to: u64, request: Option<u64> },
    /// Deliveries continue its position.
    Live,
}

/// The kinds of a reader's requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReaderRequest {
    Subscribe,
    Page,
    Receipt,
}

impl InboxReader {
    pub(crate) fn new(
        user: Bytes,
        inbox: Channel,
        framing: Framing,
        messages_wait: bool,
        now: Instant,
    ) -> Self {
        Self {
            user,
            inbox,
            messages_wait,
            framing,
            output: Vec::new(),
            receipt: Receipt::default(),
            has_gap: false,
            position: None,
            progress: Progress::Subscribing(None),
            has_start: false,
            replays: true,
            catching_up: Some(true),
            bound_at: now,
            hold: Hold::All,
            hold_time: CATCH_UP_TIME,
            held: VecDeque::new(),
            held_bytes: 0,
            sent_direct: Multiset::default(),
            sent_ahead: Multiset::default(),
            sent_stored: Multiset::default(),
            skipped: VecDeque::new(),
            skipped_bytes: 0,
        }
    }

    /// Lets it read. Call this once.
    pub(crate) fn start_at(&mut self, start: Start) {
        self.has_start = true;
        match start {
            Start::Now => {
                self.replays = false;
                self.catching_up = None;
                self.hold = Hold::None;
            }
            Start::Unread { is_stale } => {
                self.hold_time = HOLD_TIME;
                if is_stale {
                    self.restart_at(None);
                }
            }
            Start::Gap { position, seen } => {
                self.restart_at(Some(position));
                for hash in seen {
                    self.sent_direct.insert(hash);
                }
            }
        }
        self.finish_paging();
        self.release_ready();
    }

    fn restart_at(&mut self, position: Option<Position>) {
        self.position = position;
        self.progress = Progress::Interrupted;
        self.receipt.start_at(position, false);
    }

    fn finish_paging(&mut self) {
        if let Progress::Paging { up_to, .. } = self.progress
            && self.has_start
            && self.position.is_none_or(|position| position.offset >= up_to)
        {
            self.progress = Progress::Live;
        }
    }

    /// Whether it would pass on a message without a stored copy at once.
    pub(crate) fn is_transparent(&self) -> bool {
        self.hold == Hold::None
    }

    /// Handles a message from PHP. `stored_text` is its content, if it has a stored copy.
    pub(crate) fn handle_direct(&mut self, frame: Bytes, stored_text: Option<&[u8]>) {
        let hash = stored_text.map(xxh3_64);
        if let Some(hash) = hash {
            self.record_activity();
            if self.sent_stored.remove(hash) {
                return;
            }
        }

        self.held_bytes += frame.len();
        self.held.push_back((frame, hash));
        if self.held_bytes > PAGE_BYTES {
            self.hold = Hold::None;
        }
        self.release_ready();
    }

    /// Handles a delivery of the inbox. `continues`: its offsets follow those of the earlier deliveries.
    pub(crate) fn handle_delivery(
        &mut self,
        message: Option<&Message>,
        position: Position,
        continues: bool,
    ) {
        match &mut self.progress {
            Progress::Live => self.read(message, position),
            Progress::Paging { up_to, .. } if continues => *up_to = position.offset,
            Progress::Paging { .. } => self.progress = Progress::Interrupted,
            // The reply to the subscription will cover it.
            Progress::Interrupted | Progress::Subscribing(_) => {}
        }
        self.release_ready();
    }

    /// Handles the reply to a request, unless that is outdated.
    pub(crate) fn handle_reply(&mut self, number: u64, reply: &Reply) {
        self.receipt.record_reply(number, !matches!(reply, Reply::Failed(_)));
        match (self.progress, reply) {
            (Progress::Subscribing(request), Reply::Subscribed(subscribed))
                if request == Some(number) =>
            {
                self.handle_subscribed(subscribed)
            }
            (Progress::Paging { up_to, request }, _) if request == Some(number) => match reply {
                Reply::Read(response)
                    if let Response::History { publications, .. } = &**response =>
                {
                    self.read_page(publications, up_to)
                }
                _ => self.progress = Progress::Interrupted,
            },
            _ => {}
        }
        self.release_ready();
    }

    fn handle_subscribed(&mut self, Subscribed { position, replay, .. }: &Subscribed) {
        let up_to = position.map_or(0, |end| end.offset);
        let offset = replay.map_or(up_to, |replay| replay.after);
        let start = position.map(|end| Position { offset, ..end });
        if std::mem::replace(&mut self.position, start).is_none() {
            self.receipt.start_at(start, true);
        }

        self.progress = Progress::Paging { up_to, request: None };
        self.finish_paging();
    }

    fn read_page(&mut self, page: &[Publication], up_to: u64) {
        let start = self.position.expect("a page follows a position");
        let page = &page[..page.partition_point(|it| it.offset <= up_to)];
        if page.iter().any(|it| it.epoch > start.epoch) {
            self.progress = Progress::Interrupted;
            return;
        }

        for publication in page {
            self.read(Some(&publication.message), publication.position());
        }

        // The rest has expired if the page is empty.
        let offset = page.last().map_or(up_to, |last| last.offset);
        self.position = Some(Position { offset, ..start });
        self.progress = Progress::Paging { up_to, request: None };
        self.finish_paging();
    }

    /// Advances to the next position of the inbox.
    fn read(&mut self, message: Option<&Message>, position: Position) {
        if let Some(message) = message {
            let text = to_exact_message(message);
            let framing = self.framing;
            let frame = || Outgoing::new(&text).encode(framing);
            if is_from_php(message) {
                self.match_stored_copy(xxh3_64(&text), frame);
            } else {
                self.output.push(frame());
                self.receipt.record_message();
            }
        }
        self.position = Some(position);
        self.advance_receipt();
    }

    /// Matches a stored copy with its direct copy, so that the client gets one of them.
    fn match_stored_copy(&mut self, hash: u64, frame: impl FnOnce() -> Bytes) {
        self.record_activity();
        if !self.sent_direct.contains(hash)
            && let Some(index) = self.held.iter().position(|(_, held)| *held == Some(hash))
        {
            // It overtakes the held messages that the inbox hasn't reached, but no other output before those.
            let ready = self.held.iter().take_while(|(_, held)| held.is_none()).count();
            let matching = self.held.remove(index).expect("it was just found");
            self.held.insert(ready, matching);
            self.release(ready + 1);
        }

        if self.sent_direct.remove(hash) {
            if !self.skipped.is_empty() {
                self.sent_ahead.insert(hash);
            }
            return;
        }

        let frame = frame();
        self.skipped_bytes += frame.len() + size_of::<SkippedCopy>();
        self.skipped.push_back(SkippedCopy { frame, hash, deadline: None });
        if self.catching_up.is_some() || self.skipped_bytes > PAGE_BYTES {
            self.send_skipped();
        }
    }

    /// Stops waiting for direct copies. One never comes if it preceded `bindUid`, or if its node has died.
    fn send_skipped(&mut self) {
        self.skipped_bytes = 0;
        if !self.replays {
            return self.skipped.clear();
        }

        self.catching_up = Some(true);
        self.receipt.record_message();
        for SkippedCopy { frame, hash, .. } in std::mem::take(&mut self.skipped) {
            self.sent_stored.insert(hash);
            self.output.push(frame);
        }
    }

    fn advance_receipt(&mut self) {
        if let Some(position) = self.position
            && self.skipped.is_empty()
        {
            self.receipt.record_position(position);
            self.sent_ahead = Multiset::default();
        }
    }

    /// Sends the held output that can overtake no earlier message.
    fn release_ready(&mut self) {
        let count = match self.hold {
            Hold::None => self.held.len(),
            Hold::All if self.progress != Progress::Live => 0,
            Hold::All | Hold::Stored => {
                self.held.iter().take_while(|(_, hash)| hash.is_none()).count()
            }
        };
        self.release(count);
    }

    fn release(&mut self, count: usize) {
        for _ in 0..count {
            let (frame, hash) = self.held.pop_front().expect("the caller has counted");
            self.held_bytes -= frame.len();
            self.output.push(frame);

            let Some(hash) = hash else { continue };
            let lacks_gap = self.catching_up.is_some() && self.progress != Progress::Live;
            if lacks_gap && self.hold == Hold::None && !self.messages_wait {
                // GatewayWorker would lose the overtaken messages, but never reorder them.
                self.replays = false;
            }

            self.receipt.record_message();
            let index = self.skipped.iter().position(|copy| copy.hash == hash);
            match index.and_then(|index| self.skipped.remove(index)) {
                Some(copy) => {
                    self.skipped_bytes -= copy.frame.len() + size_of::<SkippedCopy>();
                    self.sent_ahead.insert(hash);
                    self.advance_receipt();
                }
                None => self.sent_direct.insert(hash),
            }
        }
    }

    /// Sends all held output, and holds no more.
    pub(crate) fn stop_holding(&mut self) {
        self.hold = Hold::None;
        self.release_ready();
    }

    fn record_activity(&mut self) {
        if let Some(is_busy) = &mut self.catching_up {
            *is_busy = true;
        }
    }

    /// Runs the timeouts. Call it several times a second, until the reader [is idle](Self::is_idle).
    pub(crate) fn poll(&mut self, now: Instant) {
        let age = now - self.bound_at;
        if age >= self.hold_time {
            self.hold = Hold::None;
        } else if age >= LOGIN_HOLD_TIME && self.hold == Hold::All {
            self.hold = Hold::Stored;
        }
        self.release_ready();

        if self
            .skipped
            .front_mut()
            .is_some_and(|oldest| now >= *oldest.deadline.get_or_insert(now + CATCH_UP_TIME))
        {
            self.send_skipped();
            self.advance_receipt();
        }

        // A message whose other copy is still on its way would come twice, so this waits for a quiet moment.
        let was_busy = self.catching_up.as_mut().is_some_and(std::mem::take);
        if !was_busy && age >= CATCH_UP_TIME && self.progress == Progress::Live {
            self.catching_up = None;
            self.sent_stored = Multiset::default();
        }
    }

    /// Whether only a message or a pong can give it work.
    pub(crate) fn is_idle(&self) -> bool {
        let needs_ping = self.receipt.needs_ping() && !self.receipt.awaits_pong() && !self.has_gap;
        self.catching_up.is_none()
            && self.progress == Progress::Live
            && self.skipped.is_empty()
            && !needs_ping
            && self.next_receipt().is_none()
    }

    /// The memory that it uses.
    pub(crate) fn bytes(&self) -> usize {
        let hashes = [&self.sent_direct, &self.sent_ahead, &self.sent_stored].map(Multiset::bytes);
        let entries = self.held.capacity() * size_of::<(Bytes, Option<u64>)>();
        size_of::<Self>()
            + self.held_bytes
            + self.skipped_bytes
            + entries
            + hashes.iter().sum::<usize>()
    }
}

// Requests.
impl InboxReader {
    /// Where a subscription must start.
    pub(crate) fn recover(&self) -> Recover {
        let first = if self.messages_wait { Recover::Unread(None) } else { Recover::No };
        self.position.map_or(first, Recover::Since)
    }

    /// Returns true once if the reader must subscribe again.
    pub(crate) fn take_needs_subscription(&mut self) -> bool {
        let is_interrupted = self.progress == Progress::Interrupted;
        if is_interrupted {
            self.progress = Progress::Subscribing(None);
        }
        is_interrupted
    }

    /// The query for the next page, if one is due.
    pub(crate) fn next_page(&self) -> Option<Query> {
        let is_due =
            self.has_start && matches!(self.progress, Progress::Paging { request: None, .. });
        if is_due { self.position.map(page_after) } else { None }
    }

    /// The report to the owner, if one is due.
    pub(crate) fn next_receipt(&self) -> Option<Query> {
        if self.messages_wait { self.receipt.unreported().map(Query::Received) } else { None }
    }

    pub(crate) fn record_request(&mut self, kind: ReaderRequest, number: u64) {
        match (kind, &mut self.progress) {
            (ReaderRequest::Subscribe, progress) => *progress = Progress::Subscribing(Some(number)),
            (ReaderRequest::Page, Progress::Paging { request, .. }) => *request = Some(number),
            (ReaderRequest::Page, other) => unreachable!("no page is due while {other:?}"),
            (ReaderRequest::Receipt, _) => self.receipt.record_report(number),
        }
    }

    /// Call this when replies and deliveries were lost. The caller subscribes again.
    pub(crate) fn forget_requests(&mut self) {
        self.progress = Progress::Subscribing(None);
        self.receipt.forget_report();
    }
}

pub(crate) fn page_after(position: Position) -> Query {
    Query::History(HistoryQuery {
        limit: READ_LEN_MAX as u32,
        since: Some(position),
        reverse: false,
        bytes: PAGE_BYTES as u32,
    })
}
