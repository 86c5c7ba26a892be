//! Parked requests: they wait in order of arrival until this node serves their slot. Their number, size and age are
//! bounded. If the queue is full, the sender is notified and retries.
use std::collections::{BTreeMap, VecDeque};

use super::output::Output;
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::ids::{Incarnation, Slot};
use orbweb_protocol::peer::{Lane, Operation, OperationBody, Outcome, PeerFrame, Query};
pub use orbweb_protocol::time::PARKED_TIMEOUT_MS;
use orbweb_protocol::time::{Millis, extended_deadline};

/// The maximum number of parked frames in all slots together.
pub const PARKED_MAX: usize = 65_536;
/// The maximum payload bytes of the parked frames in all slots together.
pub const PARKED_BYTES_MAX: usize = 64 << 20;

/// A frame for a slot's owner. It comes from a requester, or from a node that assumed that this node is the owner.
#[derive(Clone, PartialEq, Debug)]
pub struct OwnerRequest {
    /// Its sequence number among all requests to this node. The requests of one sender are served in this order,
    /// wherever they have to wait.
    pub sequence: u64,
    /// The node that gets the response or the redirect.
    pub from: Incarnation,
    /// An operation, a query, an ephemeral publication, or a change of interest.
    pub frame: PeerFrame,
    /// When it was received.
    pub received_at: Millis,
    /// It is dropped if it is still parked after this time.
    pub deadline: Millis,
    /// Whether it was parked already when this node last started to claim its slot.
    pub precedes_claim: bool,
}

impl OwnerRequest {
    fn is_for_values(&self) -> bool {
        match &self.frame {
            PeerFrame::Operation(it) => matches!(it.body, OperationBody::Values(_)),
            PeerFrame::Query { query, .. } => query.reads_values(),
            _ => false,
        }
    }

    fn is_for_channel(&self) -> bool {
        !self.is_for_values()
            && !matches!(self.frame, PeerFrame::Query { query: Query::Values(_), .. })
    }

    /// Redirects the sender to `owner`, or asks it to retry if that is `None`.
    pub(crate) fn redirect(self, owner: Option<Incarnation>, out: &mut Output) {
        let frame = match self.frame {
            PeerFrame::Operation(Operation { slot, number, .. }) => {
                PeerFrame::Result { slot, number, outcome: Outcome::NotOwner(owner) }
            }
            PeerFrame::Query { number, .. } => PeerFrame::NotOwner { number, owner },
            // Other requests need no response: the comparison of fingerprints repairs a requester's interest, and
            // ephemeral publications are sent at most once.
            _ => return,
        };
        out.send(self.from, Lane::Data, frame);
    }
}

/// The queues of parked requests, by slot.
#[derive(Debug, Default)]
pub struct Parked {
    /// The number of requests received so far, parked or not.
    requests: u64,
    slots: BTreeMap<Slot, VecDeque<OwnerRequest>>,
    len: usize,
    bytes: usize,
}

impl Parked {
    /// Assigns the next sequence number to a request that has just arrived.
    pub(crate) fn receive(
        &mut self,
        from: Incarnation,
        frame: PeerFrame,
        now: Millis,
    ) -> OwnerRequest {
        self.requests += 1;
        let deadline = now + PARKED_TIMEOUT_MS;
        OwnerRequest {
            sequence: self.requests,
            from,
            frame,
            received_at: now,
            deadline,
            precedes_claim: false,
        }
    }

    /// The number of requests received so far. Each later one has a higher [`OwnerRequest::sequence`].
    pub(crate) fn received(&self) -> u64 {
        self.requests
    }

    /// Parks a request until this node serves the slot. If the queue is full, asks the sender to retry.
    pub(crate) fn park(&mut self, slot: Slot, request: OwnerRequest, out: &mut Output) {
        if let PeerFrame::Operation(operation) = &request.frame
            && matches!(&operation.body, OperationBody::Values(values) if values.request.is_withdrawal())
        {
            self.withdraw(request.from, operation);
        }
        if let Err(request) = self.try_push(slot, request) {
            request.redirect(None, out);
        }
    }

    /// Empties the parked copies of an operation. They keep their places, because later operations wait for the number.
    fn withdraw(&mut self, requester: Incarnation, withdrawal: &Operation) {
        for request in self.slots.get_mut(&withdrawal.slot).into_iter().flatten() {
            if let PeerFrame::Operation(parked) = &mut request.frame
                && request.from == requester
                && parked.number == withdrawal.number
            {
                self.bytes = self.bytes - parked.body.len() + withdrawal.body.len();
                parked.body = withdrawal.body.clone();
            }
        }
    }

    /// Parks a request, or returns it if the queue is full.
    #[expect(clippy::result_large_err, reason = "the error is the request itself")]
    pub fn try_push(&mut self, slot: Slot, request: OwnerRequest) -> Result<(), OwnerRequest> {
        let bytes = payload_bytes(&request.frame);
        if self.len >= PARKED_MAX || self.bytes + bytes > PARKED_BYTES_MAX {
            return Err(request);
        }
        (self.len, self.bytes) = (self.len + 1, self.bytes + bytes);
        let queue = self.slots.entry(slot).or_default();
        let at = queue.partition_point(|other| other.sequence < request.sequence);
        queue.insert(at, request);
        Ok(())
    }

    /// Removes all parked requests of a slot, and returns them in order.
    pub fn take(&mut self, slot: Slot) -> VecDeque<OwnerRequest> {
        let taken = self.slots.remove(&slot).unwrap_or_default();
        self.len -= taken.len();
        self.bytes -= taken.iter().map(|waiting| payload_bytes(&waiting.frame)).sum::<usize>();
        taken
    }

    /// Drops the parked requests of a slot for which `should_drop` returns true.
    pub(crate) fn drop_if(&mut self, slot: Slot, should_drop: impl Fn(&OwnerRequest) -> bool) {
        let Some(queue) = self.slots.get_mut(&slot) else { return };
        let (len, bytes) = (&mut self.len, &mut self.bytes);
        queue.retain(|request| {
            let keep = !should_drop(request);
            if !keep {
                (*len, *bytes) = (*len - 1, *bytes - payload_bytes(&request.frame));
            }
            keep
        });
        if queue.is_empty() {
            self.slots.remove(&slot);
        }
    }

    /// The parked requests of a slot, in order.
    pub(crate) fn iter(&self, slot: Slot) -> impl Iterator<Item = &OwnerRequest> {
        self.slots.get(&slot).into_iter().flatten()
    }

    /// The numbers of a requester's parked operations on values, in order of arrival.
    pub(crate) fn value_operations(
        &self,
        slot: Slot,
        requester: Incarnation,
    ) -> impl Iterator<Item = u64> {
        self.iter(slot).filter_map(move |request| match &request.frame {
            PeerFrame::Operation(operation)
                if request.from == requester && request.is_for_values() =>
            {
                Some(operation.number)
            }
            _ => None,
        })
    }

    /// Records that this node starts to claim a slot.
    pub(crate) fn mark_before_claim(&mut self, slot: Slot) {
        for request in self.slots.get_mut(&slot).into_iter().flatten() {
            request.precedes_claim = true;
        }
    }

    /// Whether a slot has parked requests.
    pub fn has_requests(&self, slot: Slot) -> bool {
        self.slots.contains_key(&slot)
    }

    /// Whether an earlier request of the same sender is parked for a slot. A request must not overtake it.
    pub fn has_earlier_request(&self, slot: Slot, request: &OwnerRequest) -> bool {
        // Values may wait for a script, and no channel depends on them.
        let concerns = |other: &OwnerRequest| {
            !request.is_for_channel()
                || other.is_for_channel()
                || is_disabled(Rule::ChannelsOvertakeValues)
        };
        let before = |other: &OwnerRequest| {
            other.sequence < request.sequence && other.from == request.from && concerns(other)
        };
        self.slots.get(&slot).is_some_and(|queue| queue.iter().any(before))
    }

    /// The slots with parked requests.
    pub fn slots(&self) -> Vec<Slot> {
        self.slots.keys().copied().collect()
    }

    /// Lets the requests for the values of a busy slot wait longer.
    pub(crate) fn extend_deadlines(&mut self, slot: Slot, now: Millis) {
        for request in self.slots.get_mut(&slot).into_iter().flatten() {
            if request.is_for_values() {
                request.deadline = extended_deadline(request.received_at, now);
            }
        }
    }

    /// Drops requests that have waited too long. Returns their slots, where other requests may have waited only for them.
    pub fn expire(&mut self, now: Millis) -> Vec<Slot> {
        let has_expired = |it: &OwnerRequest| now > it.deadline;
        let is_old = |it: &&OwnerRequest| now.since(it.received_at) > PARKED_TIMEOUT_MS;
        let mut slots = self.slots();
        slots.retain(|slot| self.iter(*slot).take_while(is_old).any(has_expired));
        for slot in &slots {
            self.drop_if(*slot, has_expired);
        }
        let all = || self.slots.values().flatten();
        debug_assert_eq!(self.len, all().count(), "parked requests");
        debug_assert_eq!(self.bytes, all().map(|it| payload_bytes(&it.frame)).sum::<usize>());
        slots
    }

    /// The payload bytes of the parked requests.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The number of parked requests.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether no request is parked.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }
}

fn payload_bytes(frame: &PeerFrame) -> usize {
    match frame {
        PeerFrame::Operation(operation) => operation.body.len(),
        PeerFrame::Query { query, .. } => query.size_bytes(),
        PeerFrame::Interest { interest, .. } => interest.size_bytes(),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use orbweb_protocol::channel::{Channel, ChannelOptions};
    use orbweb_protocol::ids::Epoch;
    use orbweb_protocol::message::Message;
    use orbweb_protocol::peer::Query;

    fn request(sequence: u64, since: u64) -> OwnerRequest {
        let frame = PeerFrame::Inspect { number: 1 };
        OwnerRequest {
            precedes_claim: false,
            sequence,
            from: Incarnation(1),
            frame,
            received_at: Millis(since),
            deadline: Millis(since) + PARKED_TIMEOUT_MS,
        }
    }

    #[test]
    fn a_request_that_does_not_fit_is_returned() {
        let mut parked = Parked::default();
        for sequence in 0..PARKED_MAX as u64 {
            assert!(parked.try_push(Slot(1), request(sequence, 0)).is_ok());
        }
        assert!(parked.try_push(Slot(2), request(0, 0)).is_err());
        assert_eq!(parked.take(Slot(1)).len(), PARKED_MAX);
        assert!(parked.is_empty() && parked.slots().is_empty());
    }

    #[test]
    fn payload_bytes_are_limited_and_capacity_is_released() {
        let data = vec![b' '; PARKED_BYTES_MAX / 2].into();
        let message = Arc::new(Message { data, ..Message::default() });
        let half = |sequence, since| OwnerRequest {
            frame: PeerFrame::Query {
                number: sequence,
                slot: Slot(1),
                channel: Channel::parse("c").expect("a name"),
                epoch: Epoch::NONE,
                options: ChannelOptions::default(),
                query: Query::Fanout(message.clone()),
            },
            ..request(sequence, since)
        };
        let mut parked = Parked::default();
        assert!(parked.try_push(Slot(1), half(1, 0)).is_ok());
        assert!(parked.try_push(Slot(2), half(2, 1)).is_ok());
        assert!(parked.try_push(Slot(3), half(3, 1)).is_err());
        parked.expire(Millis(PARKED_TIMEOUT_MS + 1));
        assert!(parked.try_push(Slot(3), half(3, 1)).is_ok());
        assert!(parked.try_push(Slot(1), half(4, 1)).is_err());
        assert_eq!(parked.take(Slot(2)).len(), 1);
        assert!(parked.try_push(Slot(1), half(4, 1)).is_ok());
    }

    #[test]
    fn requests_are_served_in_order_of_arrival() {
        let mut parked = Parked::default();
        for sequence in [3, 1, 2] {
            assert!(parked.try_push(Slot(1), request(sequence, 0)).is_ok());
        }
        assert!(parked.has_earlier_request(Slot(1), &request(2, 0)));
        assert!(!parked.has_earlier_request(Slot(1), &request(1, 0)));
        let other = OwnerRequest { from: Incarnation(2), ..request(9, 0) };
        assert!(!parked.has_earlier_request(Slot(1), &other));
        let taken: Vec<u64> = parked.take(Slot(1)).iter().map(|request| request.sequence).collect();
        assert_eq!(taken, [1, 2, 3]);
    }

    #[test]
    fn parked_requests_expire() {
        let mut parked = Parked::default();
        assert!(parked.try_push(Slot(1), request(1, 0)).is_ok());
        assert!(parked.try_push(Slot(1), request(2, 4_000)).is_ok());
        parked.expire(Millis(PARKED_TIMEOUT_MS + 1));
        assert_eq!(parked.len(), 1);
    }
}
