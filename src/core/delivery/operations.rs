//! The retransmission queues for operations of local clients. Each operation gets a sequence number and stays queued
//! until the owner responds. The router resends operations in order when the owner changes or doesn't have them.
use std::collections::VecDeque;

use smallvec::SmallVec;

use super::event::RequestId;
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::ids::{Epoch, Incarnation, Slot};
use orbweb_protocol::peer::{Operation, OperationBody};
use orbweb_protocol::queue_pool::QueuePool;
use orbweb_protocol::slot_set::SlotSet;
use orbweb_protocol::time::{Millis, OWNER_TIMEOUT_MS, extended_deadline};
use orbweb_replication::Backoff;

/// The maximum number of pending operations, over all slots.
pub const OPERATIONS_MAX: usize = 65_536;
/// The maximum number of pending operations per slot, so that a hot slot can't starve the others.
pub const SLOT_OPERATIONS_MAX: usize = 8_192;
/// The maximum payload bytes of all pending operations.
pub const OPERATION_BYTES_MAX: usize = 128 << 20;
/// How long an operation may stay pending, unless its slot is busy or its request asks for more.
pub const OPERATION_TIMEOUT_MS: u64 = OWNER_TIMEOUT_MS;
/// The delay before the first retry of an unanswered operation. It doubles with each retry.
pub const INITIAL_BACKOFF_MS: u64 = 250;

/// The minimum interval between two rewinds to the same number. A rewind resends from a missing number (go-back-N).
const REWIND_INTERVAL_MS: u64 = 100;

/// The channel that a request addresses at its owner.
#[derive(Clone, Debug)]
pub struct Destination {
    /// The request goes to the owner of this slot.
    pub slot: Slot,
    /// Ignored for values and exports, whose slot doesn't follow from a channel.
    pub channel: Channel,
    /// The channel's options on this node.
    pub options: ChannelOptions,
}

/// An operation that waits for the owner's response.
#[derive(Debug)]
pub struct PendingOperation {
    number: u64,
    /// The request to reply to.
    pub request: RequestId,
    to: Destination,
    body: OperationBody,
    started_at: Millis,
    /// It is never sent after this long, even if its deadline is extended.
    timeout_ms: u64,
    deadline: Millis,
    /// When it was last sent.
    sent_at: Option<Millis>,
    /// Whether it was sent to more than one node.
    pub was_rerouted: bool,
}

impl PendingOperation {
    /// After a stall of this process or a wait for a busy slot, owners may have forgotten that they applied it.
    fn is_too_old_to_send(&self, now: Millis) -> bool {
        now.since(self.started_at) >= self.timeout_ms
    }
}

/// The operations of one slot.
#[derive(Debug, Default)]
struct Queue {
    last_number: u64,
    pending: VecDeque<PendingOperation>,
    owner: Option<Incarnation>,
    /// The wait since the first pending operation was last sent, or became the first.
    retry: Backoff,
    /// Whether the last retry was a probe: only the first and the last operation were resent.
    probed: bool,
    /// Whether the owner has responded to an operation since the last retry.
    got_response: bool,
    /// The number and time of the last rewind. One lost frame causes many responses, which must trigger only one
    /// rewind.
    last_rewind: Option<(u64, Millis)>,
}

/// The queues of the slots that ever had an operation, by slot.
#[derive(Debug, Default)]
struct Queues(Vec<Option<Box<Queue>>>);

impl Queues {
    fn get(&self, slot: Slot) -> Option<&Queue> {
        self.0.get(slot.index())?.as_deref()
    }

    fn get_mut(&mut self, slot: Slot) -> Option<&mut Queue> {
        self.0.get_mut(slot.index())?.as_deref_mut()
    }

    /// The queue of a slot that has pending operations.
    fn of_pending_slot(&mut self, slot: Slot) -> &mut Queue {
        let queue = self.get_or_insert(slot);
        debug_assert!(!queue.pending.is_empty(), "{slot:?} is listed without pending operations");
        queue
    }

    /// Returns the queue of a slot, creating it if needed.
    fn get_or_insert(&mut self, slot: Slot) -> &mut Queue {
        self.0.resize_with(self.0.len().max(slot.index() + 1), || None);
        self.0[slot.index()].get_or_insert_default()
    }
}

/// Which of a slot's operations are sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OperationsToSend {
    /// All from this number on.
    From(u64),
    /// The one with this number.
    Only(u64),
    /// The first and the last, as a probe. An owner that misses any operation reports the gap. An owner that only waits
    /// for its followers isn't loaded with all the others.
    FirstAndLast,
}

impl OperationsToSend {
    /// Whether it includes an operation of a queue with these first and last numbers.
    fn includes(self, number: u64, ends: [u64; 2]) -> bool {
        match self {
            Self::From(first) => number >= first,
            Self::Only(only) => number == only,
            Self::FirstAndLast => ends.contains(&number),
        }
    }
}

/// The pending operations of local clients, by slot.
#[derive(Debug)]
pub struct Operations {
    queues: Queues,
    /// The slots with pending operations.
    pending_slots: SlotSet,
    pool: QueuePool<PendingOperation>,
    len: usize,
    bytes: usize,
    bytes_max: usize,
}

impl Default for Operations {
    fn default() -> Self {
        let (queues, pending_slots, pool) = Default::default();
        Self { queues, pending_slots, pool, len: 0, bytes: 0, bytes_max: OPERATION_BYTES_MAX }
    }
}

impl Operations {
    /// Queues an operation and returns its sequence number, or `None` if a limit is reached.
    pub fn try_push(
        &mut self,
        request: RequestId,
        to: Destination,
        body: OperationBody,
        timeout_ms: u64,
        now: Millis,
    ) -> Option<u64> {
        let (slot, bytes) = (to.slot, body.len());
        let queue = self.queues.get_or_insert(slot);
        if self.len >= OPERATIONS_MAX
            || queue.pending.len() >= SLOT_OPERATIONS_MAX
            // A single operation may exceed the limit: retrying it would never help.
            || (self.len > 0 && self.bytes + bytes > self.bytes_max)
        {
            return None;
        }
        (self.len, self.bytes) = (self.len + 1, self.bytes + bytes);
        if queue.pending.is_empty() {
            (queue.retry, queue.owner) = (Backoff::start(now, INITIAL_BACKOFF_MS), None);
            self.pool.provide(&mut queue.pending);
        }
        self.pending_slots.insert(slot);
        queue.last_number += 1;
        let number = queue.last_number;
        queue.pending.push_back(PendingOperation {
            number,
            request,
            to,
            body,
            started_at: now,
            timeout_ms,
            deadline: now + timeout_ms,
            sent_at: None,
            was_rerouted: false,
        });
        Some(number)
    }

    /// Removes an operation that was answered. Only a response to the first one resets the retry timer: an owner may
    /// keep responding to later ones for as long as clients send more.
    pub fn complete(&mut self, slot: Slot, number: u64, now: Millis) -> Option<PendingOperation> {
        let queue = self.queues.get_mut(slot)?;
        let index = queue.pending.iter().position(|pending| pending.number == number)?;
        let pending = queue.pending.remove(index)?;
        queue.got_response = true;
        if index == 0 {
            queue.retry = Backoff::start(now, INITIAL_BACKOFF_MS);
        }
        if queue.pending.is_empty() {
            self.pool.reclaim(&mut queue.pending);
            self.pending_slots.remove(slot);
        }
        (self.len, self.bytes) = (self.len - 1, self.bytes - pending.body.len());
        Some(pending)
    }

    /// Whether an operation is pending, and was sent to more than one node.
    pub fn was_rerouted(&self, slot: Slot, number: u64) -> bool {
        let Some(Queue { pending, .. }) = self.queues.get(slot) else { return false };
        let index = pending.binary_search_by_key(&number, |pending| pending.number);
        index.is_ok_and(|index| pending[index].was_rerouted)
    }

    /// Replaces a write of values with its withdrawal. Returns its number, if it is still pending.
    pub fn withdraw(&mut self, request: RequestId, slot: Slot) -> Option<u64> {
        let queue = self.queues.get_mut(slot)?;
        let pending = queue.pending.iter_mut().find(|pending| pending.request == request)?;
        let OperationBody::Values(operation) = &pending.body else { return None };

        let body = OperationBody::Values(operation.request.withdrawal()?.into());
        self.bytes = self.bytes - pending.body.len() + body.len();
        pending.body = body;
        // Running it twice does no harm, so it may be sent until its deadline.
        pending.timeout_ms = u64::MAX;
        Some(pending.number)
    }

    /// Returns the selected operations of a slot, and marks them as sent to `owner`.
    pub fn prepare_send(
        &mut self,
        slot: Slot,
        range: OperationsToSend,
        epoch: Epoch,
        owner: Incarnation,
        now: Millis,
    ) -> SmallVec<[Operation; 1]> {
        let Some(queue) = self.queues.get_mut(slot) else { return SmallVec::new() };
        let owner_changed = queue.owner.replace(owner).is_some_and(|previous| previous != owner);
        if owner_changed && is_disabled(Rule::RetryKeepsNumber) {
            for pending in &mut queue.pending {
                queue.last_number += 1;
                pending.number = queue.last_number;
            }
        }
        if owner_changed {
            for pending in queue.pending.iter_mut().filter(|pending| pending.sent_at.is_some()) {
                pending.was_rerouted = true;
            }
        }
        let lowest = queue.pending.front().map_or(queue.last_number + 1, |first| first.number);
        let highest = queue.pending.back().map_or(0, |last| last.number);
        if !matches!(range, OperationsToSend::From(number) | OperationsToSend::Only(number) if number > lowest)
        {
            queue.retry.restart(now);
        }
        let skipped = match range {
            OperationsToSend::From(first) | OperationsToSend::Only(first) => {
                queue.pending.partition_point(|it| it.number < first)
            }
            OperationsToSend::FirstAndLast => 0,
        };
        let selected = queue.pending.range_mut(skipped..);
        let due = selected.filter(|pending| range.includes(pending.number, [lowest, highest]));
        due.filter_map(|pending| {
            if pending.is_too_old_to_send(now) {
                // The owner accepts no later operation while this one is pending.
                pending.deadline = now;
                return None;
            }
            pending.sent_at = Some(now);
            Some(Operation {
                slot,
                epoch,
                lowest_pending: lowest,
                number: pending.number,
                channel: pending.to.channel.clone(),
                options: pending.to.options,
                body: pending.body.clone(),
            })
        })
        .collect()
    }

    /// The numbers of the selected operations of a slot.
    pub fn numbers(&self, slot: Slot, range: OperationsToSend) -> Vec<u64> {
        let Some(Queue { pending, .. }) = self.queues.get(slot) else { return vec![] };
        let ends = [pending.front(), pending.back()].map(|end| end.map_or(0, |it| it.number));
        let numbers = pending.iter().map(|pending| pending.number);
        numbers.filter(|number| range.includes(*number, ends)).collect()
    }

    /// The first of these operations that is still pending, and wasn't sent again after `inquired_at`.
    pub fn first_lost(&self, slot: Slot, numbers: &[u64], inquired_at: Millis) -> Option<u64> {
        let pending = &self.queues.get(slot)?.pending;
        numbers.iter().copied().find(|number| {
            let index = pending.binary_search_by_key(number, |pending| pending.number);
            index.is_ok_and(|index| pending[index].sent_at <= Some(inquired_at))
        })
    }

    /// Whether to resend from `number`, which `owner` reports as missing. Returns true only once, until `REWIND_INTERVAL_MS` has
    /// passed or the owner reports another number.
    pub fn rewind(&mut self, slot: Slot, number: u64, owner: Incarnation, now: Millis) -> bool {
        let Some(queue) = self.queues.get_mut(slot) else { return false };
        let is_duplicate = queue
            .last_rewind
            .is_some_and(|(from, at)| from == number && now.since(at) < REWIND_INTERVAL_MS);
        if queue.owner != Some(owner) || is_duplicate {
            return false;
        }
        queue.last_rewind = Some((number, now));
        true
    }

    /// The node to which a slot's operations were last sent; `None` if none are pending.
    pub fn owner(&self, slot: Slot) -> Option<Incarnation> {
        self.queues.get(slot).filter(|queue| !queue.pending.is_empty())?.owner
    }

    /// The slots with pending operations.
    pub fn slots(&self) -> Vec<Slot> {
        self.pending_slots.iter().collect()
    }

    /// The slots whose retry timer has fired, and which operations to resend: initially the first and the last, then
    /// all if the owner has answered those but not the others.
    pub fn due_retries(&mut self, now: Millis) -> Vec<(Slot, OperationsToSend)> {
        let mut retries = Vec::new();
        for slot in self.pending_slots.iter() {
            let queue = self.queues.of_pending_slot(slot);
            if queue.retry.is_due(now) {
                let all = queue.retry.delay_ms() < INITIAL_BACKOFF_MS
                    || (queue.probed && queue.got_response);
                (queue.probed, queue.got_response) = (!all, false);
                queue.retry.double(now, 0..=OPERATION_TIMEOUT_MS);
                retries.push((
                    slot,
                    if all { OperationsToSend::From(0) } else { OperationsToSend::FirstAndLast },
                ));
            }
        }
        retries
    }

    /// Schedules a retry of a slot's operations in `ms` milliseconds.
    pub fn retry_in(&mut self, slot: Slot, ms: u64, now: Millis) {
        if let Some(queue) = self.queues.get_mut(slot) {
            queue.retry = Backoff::start(now, ms);
        }
    }

    /// Lets the operations on values wait longer for an owner whose slot is busy.
    pub fn extend_deadlines(&mut self, slot: Slot, owner: Incarnation, now: Millis) {
        let queue = self.queues.get_mut(slot).filter(|queue| queue.owner == Some(owner));
        for pending in queue.into_iter().flat_map(|queue| &mut queue.pending) {
            if matches!(pending.body, OperationBody::Values(_)) && now < pending.deadline {
                pending.deadline = extended_deadline(pending.started_at, now).max(pending.deadline);
            }
        }
    }

    /// Removes and returns the operations that have timed out.
    pub fn expire(&mut self, now: Millis) -> Vec<PendingOperation> {
        let mut expired = Vec::new();
        for slot in self.pending_slots.take() {
            let queue = self.queues.of_pending_slot(slot);
            let before = expired.len();
            let is_late = |it: &PendingOperation| now >= it.deadline;
            let is_old = |it: &&PendingOperation| now.since(it.started_at) >= OPERATION_TIMEOUT_MS;
            if queue.pending.iter().take_while(is_old).any(is_late) {
                let (late, waiting): (VecDeque<_>, _) = queue.pending.drain(..).partition(is_late);
                queue.pending.extend(waiting);
                expired.extend(late);
            }
            if expired.len() > before {
                // The owner may have been waiting for one of them, and so have accepted none of the later ones.
                queue.retry = Backoff::start(now, INITIAL_BACKOFF_MS);
            }
            match queue.pending.is_empty() {
                true => self.pool.reclaim(&mut queue.pending),
                false => self.pending_slots.insert(slot),
            }
        }
        self.len -= expired.len();
        self.bytes -= expired.iter().map(|pending| pending.body.len()).sum::<usize>();
        self.assert_accounting();
        expired
    }

    /// Checks the totals against the queues. This takes one step for each slot with pending operations.
    fn assert_accounting(&self) {
        let queues = self.pending_slots.iter().filter_map(|slot| self.queues.get(slot));
        debug_assert_eq!(self.len, queues.map(|queue| queue.pending.len()).sum::<usize>());
        debug_assert!(self.len > 0 || self.bytes == 0, "no operation has {} bytes", self.bytes);
    }

    /// The payload bytes of all pending operations.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Sets the node's memory limit for retained data. Pending operations may use an eighth of it.
    pub fn set_memory_limit(&mut self, bytes: u64) {
        self.bytes_max = OPERATION_BYTES_MAX.min(usize::try_from(bytes / 8).unwrap_or(usize::MAX));
    }

    /// The number of pending operations.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Whether no operation is pending that had started at this time.
    pub fn has_finished(&self, started_by: Millis) -> bool {
        let queues = self.pending_slots.iter().filter_map(|slot| self.queues.get(slot));
        queues.flat_map(|queue| &queue.pending).all(|it| it.started_at > started_by)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::event::ShardId;
    use orbweb_protocol::message::Message;

    const OWNER: Incarnation = Incarnation(5);

    fn push(operations: &mut Operations, now: Millis) -> Option<u64> {
        push_to(operations, Slot(1), &Arc::default(), now)
    }

    fn push_to(
        operations: &mut Operations,
        slot: Slot,
        message: &Arc<Message>,
        now: Millis,
    ) -> Option<u64> {
        let request = RequestId { shard: ShardId(0), number: 1 };
        let channel = Channel::parse("c").expect("a valid name");
        let to = Destination { slot, channel, options: ChannelOptions::default() };
        let body = OperationBody::Publish { message: message.clone(), key: None };
        operations.try_push(request, to, body, OPERATION_TIMEOUT_MS, now)
    }

    fn sent(operations: &mut Operations, from: u64) -> Vec<(u64, u64)> {
        let sent = operations.prepare_send(
            Slot(1),
            OperationsToSend::From(from),
            Epoch::NONE,
            OWNER,
            Millis(0),
        );
        sent.iter().map(|operation| (operation.number, operation.lowest_pending)).collect()
    }

    #[test]
    fn unanswered_operations_are_resent_in_order() {
        let mut operations = Operations::default();
        for number in 1..=3 {
            assert_eq!(push(&mut operations, Millis(0)), Some(number));
        }
        assert!(operations.complete(Slot(1), 1, Millis(0)).is_some());
        assert!(operations.complete(Slot(1), 1, Millis(0)).is_none());
        assert_eq!(sent(&mut operations, 0), [(2, 2), (3, 2)]);
        assert_eq!(operations.owner(Slot(1)), Some(OWNER));
        assert!(operations.due_retries(Millis(INITIAL_BACKOFF_MS - 1)).is_empty());
        assert_eq!(
            operations.due_retries(Millis(INITIAL_BACKOFF_MS)),
            [(Slot(1), OperationsToSend::FirstAndLast)]
        );
        assert!(operations.due_retries(Millis(2 * INITIAL_BACKOFF_MS)).is_empty());
    }

    #[test]
    fn a_retry_sends_the_first_and_last_then_all_if_only_those_are_answered() {
        let mut operations = Operations::default();
        assert!((0..5).all(|_| push(&mut operations, Millis(0)).is_some()));
        let (mut now, mut sent) = (Millis(0), Vec::new());
        for answered in [false, true, false] {
            now = now + 4 * INITIAL_BACKOFF_MS;
            for (slot, range) in operations.due_retries(now) {
                let due = operations.prepare_send(slot, range, Epoch::NONE, OWNER, now);
                sent.push(due.iter().map(|operation| operation.number).collect::<Vec<_>>());
            }
            if answered {
                assert!(operations.complete(Slot(1), 1, now).is_some());
            }
        }
        assert_eq!(sent, [vec![1, 5], vec![1, 5], vec![2, 3, 4, 5]]);
    }

    #[test]
    fn the_first_operation_is_resent_even_if_later_ones_are_answered() {
        let mut operations = Operations::default();
        push(&mut operations, Millis(0));
        let retries = (1..=INITIAL_BACKOFF_MS).map(|ms| {
            let now = Millis(ms);
            let number = push(&mut operations, now).expect("the queue isn't full");
            operations.prepare_send(
                Slot(1),
                OperationsToSend::From(number),
                Epoch::NONE,
                OWNER,
                now,
            );
            assert!(operations.complete(Slot(1), number, now).is_some());
            operations.due_retries(now)
        });
        assert_eq!(retries.last(), Some(vec![(Slot(1), OperationsToSend::FirstAndLast)]));
    }

    #[test]
    fn a_timed_out_operation_is_removed_and_never_resent() {
        let mut operations = Operations::default();
        push(&mut operations, Millis(0));
        push(&mut operations, Millis(1));
        for ms in 0..OPERATION_TIMEOUT_MS {
            operations.due_retries(Millis(ms));
        }
        assert_eq!(operations.expire(Millis(OPERATION_TIMEOUT_MS)).len(), 1);
        assert_eq!(sent(&mut operations, 0), [(2, 2)]);
        let retries = operations.due_retries(Millis(OPERATION_TIMEOUT_MS + INITIAL_BACKOFF_MS));
        assert_eq!(
            retries,
            [(Slot(1), OperationsToSend::FirstAndLast)],
            "the remaining operation is retried soon"
        );
    }

    #[test]
    fn one_slot_cannot_use_up_the_capacity_of_others() {
        let mut operations = Operations::default();
        while push(&mut operations, Millis(0)).is_some() {}
        assert_eq!(operations.len(), SLOT_OPERATIONS_MAX);
        assert!(push_to(&mut operations, Slot(2), &Arc::default(), Millis(0)).is_some());
    }

    #[test]
    fn the_total_count_is_limited_and_responses_free_capacity() {
        let mut operations = Operations::default();
        let empty = Arc::default();
        let mut slots = (0..OPERATIONS_MAX).map(|n| Slot((n % 1024) as u16));
        assert!(slots.all(|slot| push_to(&mut operations, slot, &empty, Millis(0)).is_some()));
        assert_eq!(push_to(&mut operations, Slot(1024), &empty, Millis(0)), None);
        assert!(operations.complete(Slot(1), 1, Millis(0)).is_some());
        assert_eq!(push_to(&mut operations, Slot(1024), &empty, Millis(0)), Some(1));
    }

    #[test]
    fn total_payload_bytes_are_limited_and_freed_on_completion_or_timeout() {
        let mut operations = Operations::default();
        let data = vec![b' '; OPERATION_BYTES_MAX / 4].into();
        let quarter = Arc::new(Message { data, ..Message::default() });
        for n in 1..=4 {
            assert_eq!(push_to(&mut operations, Slot(n), &quarter, Millis(0)), Some(1));
        }
        let one = Arc::new(Message { data: vec![b' '].into(), ..Message::default() });
        assert_eq!(push_to(&mut operations, Slot(5), &one, Millis(0)), None);
        assert!(operations.complete(Slot(1), 1, Millis(0)).is_some());
        assert!(push_to(&mut operations, Slot(5), &one, Millis(0)).is_some());
        assert_eq!(operations.expire(Millis(OPERATION_TIMEOUT_MS)).len(), 4);
        for n in 1..=4 {
            assert!(push_to(&mut operations, Slot(n), &quarter, Millis(0)).is_some());
        }
    }
}
