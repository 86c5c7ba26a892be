//! How far a client has received its inbox. A ping follows a message at once, so its pong may arrive before the
//! message has a position.
use orbweb_protocol::ids::Position;

/// The stages of a position, from the client's backlog to the inbox's owner.
#[derive(Debug, Default)]
pub(crate) struct Receipt {
    /// All messages up to here are queued for the client.
    pub(super) sent: Option<Position>,
    /// A ping follows them.
    pinged: Option<Position>,
    /// The client has answered it.
    confirmed: Option<Position>,
    /// The owner knows that.
    stored: Option<Position>,
    /// The number and the position of the pending report to the owner.
    report: Option<(u64, Position)>,
    needs_ping: bool,
    awaits_pong: bool,
    has_advanced: bool,
}

impl Receipt {
    /// Starts at a position up to which the client needs nothing.
    pub(super) fn start_at(&mut self, position: Option<Position>, is_stored: bool) {
        self.sent = position;
        self.pinged = position;
        self.confirmed = position;
        self.stored = if is_stored { position } else { None };
        self.has_advanced = true;
    }

    /// Records that either copy of a message is queued for the client.
    pub(super) fn record_message(&mut self) {
        self.needs_ping = true;
    }

    /// Records that the messages so far include all up to a position.
    pub(super) fn record_position(&mut self, position: Position) {
        self.sent = Some(position);
        if !self.needs_ping {
            self.pinged = self.sent;
        }
        if !self.awaits_pong {
            self.record_pong();
        }
    }

    pub(crate) fn needs_ping(&self) -> bool {
        self.needs_ping
    }

    pub(crate) fn awaits_pong(&self) -> bool {
        self.awaits_pong
    }

    pub(crate) fn record_ping(&mut self) {
        self.needs_ping = false;
        self.awaits_pong = true;
        self.pinged = self.sent;
    }

    pub(crate) fn record_pong(&mut self) {
        self.awaits_pong = false;
        self.has_advanced |= self.confirmed != self.pinged;
        self.confirmed = self.pinged;
    }

    pub(crate) fn confirmed(&self) -> Option<Position> {
        self.confirmed
    }

    /// Whether the confirmed position has changed since the last call.
    pub(crate) fn take_has_advanced(&mut self) -> bool {
        std::mem::take(&mut self.has_advanced)
    }

    pub(crate) fn is_stored(&self, position: Position) -> bool {
        self.stored == Some(position)
    }

    /// The position to report to the owner. One report is pending at a time.
    pub(crate) fn unreported(&self) -> Option<Position> {
        self.confirmed.filter(|it| self.report.is_none() && !self.is_stored(*it))
    }

    pub(super) fn record_report(&mut self, number: u64) {
        self.report = self.confirmed.map(|position| (number, position));
    }

    /// Handles a reply, if it is the one to the report.
    pub(super) fn record_reply(&mut self, number: u64, is_stored: bool) {
        if let Some((_, position)) = self.report.take_if(|(request, _)| *request == number)
            && is_stored
        {
            self.stored = Some(position);
        }
    }

    pub(super) fn forget_report(&mut self) {
        self.report = None;
    }
}
