//! How far a client has received its inbox. A client handles its frames in order, so a pong confirms every message
//! before its ping.
use orbweb_protocol::ids::Position;

/// The positions in an inbox that are on their way to the client, or from here to the inbox's owner.
#[derive(Debug, Default)]
pub(crate) struct Receipt {
    /// Queued for the client, with no ping after it.
    sent: Option<Position>,
    /// Followed by the outstanding ping.
    pinged: Option<Position>,
    /// Received by the client, and not acknowledged by the owner.
    received: Option<Position>,
    /// The position in the request that waits for the owner.
    reported: Option<Position>,
    /// The tick of the next step. No ping is sent before it.
    pub(crate) timer: Option<u64>,
}

impl Receipt {
    /// Records that the messages up to a position are queued for the client.
    pub(crate) fn record_sent(&mut self, position: Position) {
        self.sent = Some(position);
    }

    /// Whether there are messages that no ping follows.
    pub(crate) fn needs_ping(&self) -> bool {
        self.sent.is_some()
    }

    /// Records that a ping follows all messages so far.
    pub(crate) fn record_ping(&mut self) {
        self.pinged = self.sent.take().or(self.pinged);
    }

    /// Records that the client has received the last ping.
    pub(crate) fn record_pong(&mut self) {
        self.received = self.pinged.take().or(self.received);
    }

    /// The position to report to the owner. One request is pending at a time.
    pub(crate) fn unreported(&self) -> Option<Position> {
        self.received.filter(|_| self.reported.is_none())
    }

    /// Records that the received position was sent to the owner.
    pub(crate) fn record_report(&mut self) {
        self.reported = self.received;
    }

    /// Records the owner's reply. A position that it hasn't stored is reported again.
    pub(crate) fn record_reply(&mut self, is_stored: bool) {
        let reported = self.reported.take();
        self.received.take_if(|received| is_stored && Some(*received) == reported);
    }

    /// The latest position that the client has received, unless it is being reported.
    pub(crate) fn into_received(self) -> Option<Position> {
        self.received.filter(|received| Some(*received) != self.reported)
    }

    /// Whether the owner knows of all messages that were sent.
    pub(crate) fn is_complete(&self) -> bool {
        self.sent.or(self.pinged).or(self.received).is_none()
    }
}
