//! The numbered operations of this node's clients. The router keeps each until the owner has answered, and
//! sends them again in order when the owner changes or is silent.
use std::collections::{BTreeSet, VecDeque};

use super::event::RequestId;
use crate::mutant::{Rule, without};
use crate::protocol::channel::{Channel, ChannelOptions};
use crate::protocol::ids::{Epoch, Incarnation, Slot};
use crate::protocol::peer::{Body, Operation};
use crate::protocol::time::{GIVEN_UP_MS, Millis};

/// Operations of this node's clients that may wait for owners, over all slots.
pub const OPERATIONS_MAX: usize = 65_536;
/// Operations that may wait for the owner of one slot: a hot slot leaves room for others.
pub const SLOT_OPERATIONS_MAX: usize = 8_192;
/// Payload bytes that may wait for owners.
pub const OPERATION_BYTES_MAX: usize = 128 << 20;
/// How long an operation may wait.
pub const OPERATION_MS: u64 = GIVEN_UP_MS;
/// First pause before an unanswered operation is sent again; it doubles.
pub const RETRY_MS: u64 = 250;

/// Pause before the same rewind is made again.
const REWIND_MS: u64 = 100;

/// A channel, as a request names it to the owner.
#[derive(Clone, Debug)]
pub struct Destination {
    /// The channel's slot.
    pub slot: Slot,
    /// The channel.
    pub channel: Channel,
    /// The channel's configuration here.
    pub options: ChannelOptions,
}

/// An operation that waits for its answer.
#[derive(Debug)]
pub struct Pending {
    number: u64,
    /// The request to answer.
    pub request: RequestId,
    to: Destination,
    body: Body,
    since: Millis,
    was_sent: bool,
    /// Whether it was sent to more than one node.
    pub is_moved: bool,
}

/// The operations of one slot.
#[derive(Debug, Default)]
struct Queue {
    last: u64,
    pending: VecDeque<Pending>,
    owner: Option<Incarnation>,
    /// When the first one that waits was sent last, or became the first.
    sent: Millis,
    retry_ms: u64,
    /// After the last silence, only the first and the last operation were sent again.
    probed: bool,
    /// The owner has answered one since then.
    answered: bool,
    /// The last rewind: from which number, and when. One lost frame causes many answers, and they are to
    /// cause one rewind only.
    rewound: Option<(u64, Millis)>,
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

    /// The queue of a slot. It is made if there is none yet.
    fn of(&mut self, slot: Slot) -> &mut Queue {
        self.0.resize_with(self.0.len().max(slot.index() + 1), || None);
        self.0[slot.index()].get_or_insert_default()
    }
}

/// Which of a slot's operations are sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OperationsToSend {
    /// Those from this number on.
    From(u64),
    /// The first and the last. An owner that lacks any says so. An owner that only waits for its followers
    /// isn't kept busy by all the others.
    Ends,
}

/// See the module.
#[derive(Debug)]
pub struct Operations {
    queues: Queues,
    /// Slots with operations that wait.
    waiting: BTreeSet<Slot>,
    len: usize,
    bytes: usize,
    bytes_max: usize,
}

impl Default for Operations {
    fn default() -> Self {
        let (queues, waiting) = (Queues::default(), BTreeSet::new());
        Self { queues, waiting, len: 0, bytes: 0, bytes_max: OPERATION_BYTES_MAX }
    }
}

impl Operations {
    /// Numbers an operation and keeps it. `None` if there is no room.
    pub fn try_push(
        &mut self,
        request: RequestId,
        to: Destination,
        body: Body,
        now: Millis,
    ) -> Option<u64> {
        let (slot, bytes) = (to.slot, body.len());
        let queue = self.queues.of(slot);
        if self.len >= OPERATIONS_MAX
            || queue.pending.len() >= SLOT_OPERATIONS_MAX
            || self.bytes + bytes > self.bytes_max
        {
            return None;
        }
        (self.len, self.bytes) = (self.len + 1, self.bytes + bytes);
        if queue.pending.is_empty() {
            (queue.sent, queue.retry_ms, queue.owner) = (now, RETRY_MS, None);
            queue.pending.reserve_exact(1);
        }
        self.waiting.insert(slot);
        queue.last += 1;
        let number = queue.last;
        queue.pending.push_back(Pending {
            number,
            request,
            to,
            body,
            since: now,
            was_sent: false,
            is_moved: false,
        });
        Some(number)
    }

    /// Removes an operation that was answered. Only an answer to the first one shows that nothing must be sent again: an
    /// owner may answer later ones for as long as clients send more.
    pub fn take(&mut self, slot: Slot, number: u64, now: Millis) -> Option<Pending> {
        let queue = self.queues.get_mut(slot)?;
        let at = queue.pending.iter().position(|pending| pending.number == number)?;
        let pending = queue.pending.remove(at)?;
        queue.answered = true;
        if at == 0 {
            (queue.sent, queue.retry_ms) = (now, RETRY_MS);
        }
        if queue.pending.is_empty() {
            // Its room would be megabytes in all slots together, and nobody counts it.
            queue.pending = VecDeque::new();
            self.waiting.remove(&slot);
        }
        (self.len, self.bytes) = (self.len - 1, self.bytes - pending.body.len());
        Some(pending)
    }

    /// A part of the operations of a slot, to be sent to `owner`.
    pub fn send(
        &mut self,
        slot: Slot,
        part: OperationsToSend,
        epoch: Epoch,
        owner: Incarnation,
        now: Millis,
    ) -> Vec<Operation> {
        let Some(queue) = self.queues.get_mut(slot) else { return vec![] };
        let changed = queue.owner.replace(owner).is_some_and(|before| before != owner);
        if changed && without(Rule::RetryKeepsNumber) {
            for pending in &mut queue.pending {
                queue.last += 1;
                pending.number = queue.last;
            }
        }
        if changed {
            for pending in queue.pending.iter_mut().filter(|pending| pending.was_sent) {
                pending.is_moved = true;
            }
        }
        let lowest = queue.pending.front().map_or(queue.last + 1, |first| first.number);
        let highest = queue.pending.back().map_or(0, |last| last.number);
        if !matches!(part, OperationsToSend::From(number) if number > lowest) {
            queue.sent = now;
        }
        // After a pause of this process, owners may have forgotten that they ran an operation.
        let fresh = queue.pending.iter_mut().filter(|it| now.since(it.since) < OPERATION_MS);
        let due = fresh.filter(|pending| match part {
            OperationsToSend::From(number) => pending.number >= number,
            OperationsToSend::Ends => pending.number == lowest || pending.number == highest,
        });
        due.map(|pending| {
            pending.was_sent = true;
            Operation {
                slot,
                epoch,
                lowest,
                number: pending.number,
                channel: pending.to.channel.clone(),
                options: pending.to.options,
                body: pending.body.clone(),
            }
        })
        .collect()
    }

    /// Whether to send again from `number` because `owner` says that it lacks it. True only once, until some
    /// time has passed or the owner lacks another number.
    pub fn rewind(&mut self, slot: Slot, number: u64, owner: Incarnation, now: Millis) -> bool {
        let Some(queue) = self.queues.get_mut(slot) else { return false };
        let again =
            queue.rewound.is_some_and(|(from, at)| from == number && now.since(at) < REWIND_MS);
        if queue.owner != Some(owner) || again {
            return false;
        }
        queue.rewound = Some((number, now));
        true
    }

    /// The node to which a slot's operations were sent last; `None` if none wait.
    pub fn owner(&self, slot: Slot) -> Option<Incarnation> {
        self.queues.get(slot).filter(|queue| !queue.pending.is_empty())?.owner
    }

    /// Slots with operations that wait.
    pub fn slots(&self) -> Vec<Slot> {
        self.waiting.iter().copied().collect()
    }

    /// Slots whose owner has been silent, and which of their operations to send again: first the ends, then
    /// all if the owner has answered the ends but not the others.
    pub fn silent(&mut self, now: Millis) -> Vec<(Slot, OperationsToSend)> {
        let mut silent = Vec::new();
        for slot in &self.waiting {
            let Some(queue) = self.queues.get_mut(*slot) else { continue };
            if now.since(queue.sent) >= queue.retry_ms {
                let all = queue.retry_ms < RETRY_MS || (queue.probed && queue.answered);
                (queue.probed, queue.answered) = (!all, false);
                queue.retry_ms = (queue.retry_ms * 2).min(OPERATION_MS);
                queue.sent = now;
                silent.push((
                    *slot,
                    if all { OperationsToSend::From(0) } else { OperationsToSend::Ends },
                ));
            }
        }
        silent
    }

    /// Makes a slot's operations due again after `ms`.
    pub fn retry_in(&mut self, slot: Slot, ms: u64, now: Millis) {
        if let Some(queue) = self.queues.get_mut(slot) {
            (queue.sent, queue.retry_ms) = (now, ms);
        }
    }

    /// Removes the operations that have waited too long, and returns them.
    pub fn expire(&mut self, now: Millis) -> Vec<Pending> {
        let mut expired = Vec::new();
        let queues = &mut self.queues;
        self.waiting.retain(|slot| {
            let Some(queue) = queues.get_mut(*slot) else { return false };
            let before = expired.len();
            while queue.pending.front().is_some_and(|p| now.since(p.since) >= OPERATION_MS) {
                expired.extend(queue.pending.pop_front());
            }
            if expired.len() > before {
                // The owner may have waited for one of them, and have taken none of the others.
                (queue.sent, queue.retry_ms) = (now, RETRY_MS);
            }
            !queue.pending.is_empty()
        });
        self.len -= expired.len();
        self.bytes -= expired.iter().map(|pending| pending.body.len()).sum::<usize>();
        expired
    }

    /// Payload bytes that wait.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Takes the number of bytes that the node may use for all that must be kept. An eighth of them may wait
    /// here.
    pub fn set_room(&mut self, bytes: u64) {
        self.bytes_max = OPERATION_BYTES_MAX.min(usize::try_from(bytes / 8).unwrap_or(usize::MAX));
    }

    /// How many wait.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether none waits.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::delivery::event::ShardId;
    use crate::protocol::message::Message;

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
        let channel = Channel::parse("c").expect("a name");
        let to = Destination { slot, channel, options: ChannelOptions::default() };
        let body = Body::Publish { message: message.clone(), key: None };
        operations.try_push(request, to, body, now)
    }

    fn sent(operations: &mut Operations, from: u64) -> Vec<(u64, u64)> {
        let sent =
            operations.send(Slot(1), OperationsToSend::From(from), Epoch::NONE, OWNER, Millis(0));
        sent.iter().map(|operation| (operation.number, operation.lowest)).collect()
    }

    #[test]
    fn what_is_not_answered_is_sent_again_in_order() {
        let mut operations = Operations::default();
        for number in 1..=3 {
            assert_eq!(push(&mut operations, Millis(0)), Some(number));
        }
        assert!(operations.take(Slot(1), 1, Millis(0)).is_some());
        assert!(operations.take(Slot(1), 1, Millis(0)).is_none());
        assert_eq!(sent(&mut operations, 0), [(2, 2), (3, 2)]);
        assert_eq!(operations.owner(Slot(1)), Some(OWNER));
        assert!(operations.silent(Millis(RETRY_MS - 1)).is_empty());
        assert_eq!(operations.silent(Millis(RETRY_MS)), [(Slot(1), OperationsToSend::Ends)]);
        assert!(operations.silent(Millis(2 * RETRY_MS)).is_empty());
    }

    #[test]
    fn after_silence_the_ends_are_sent_and_all_if_only_those_are_answered() {
        let mut operations = Operations::default();
        assert!((0..5).all(|_| push(&mut operations, Millis(0)).is_some()));
        let (mut now, mut sent) = (Millis(0), Vec::new());
        for answered in [false, true, false] {
            now = now + 4 * RETRY_MS;
            for (slot, part) in operations.silent(now) {
                let due = operations.send(slot, part, Epoch::NONE, OWNER, now);
                sent.push(due.iter().map(|operation| operation.number).collect::<Vec<_>>());
            }
            if answered {
                assert!(operations.take(Slot(1), 1, now).is_some());
            }
        }
        assert_eq!(sent, [vec![1, 5], vec![1, 5], vec![2, 3, 4, 5]]);
    }

    #[test]
    fn the_first_is_sent_again_though_later_ones_are_answered() {
        let mut operations = Operations::default();
        push(&mut operations, Millis(0));
        let silent = (1..=RETRY_MS).map(|ms| {
            let now = Millis(ms);
            let number = push(&mut operations, now).expect("there is room");
            operations.send(Slot(1), OperationsToSend::From(number), Epoch::NONE, OWNER, now);
            assert!(operations.take(Slot(1), number, now).is_some());
            operations.silent(now)
        });
        assert_eq!(silent.last(), Some(vec![(Slot(1), OperationsToSend::Ends)]));
    }

    #[test]
    fn what_waits_too_long_is_given_up_and_never_sent_again() {
        let mut operations = Operations::default();
        push(&mut operations, Millis(0));
        push(&mut operations, Millis(1));
        (0..OPERATION_MS).for_each(|ms| drop(operations.silent(Millis(ms))));
        assert_eq!(operations.expire(Millis(OPERATION_MS)).len(), 1);
        assert_eq!(sent(&mut operations, 0), [(2, 2)]);
        let soon = operations.silent(Millis(OPERATION_MS + RETRY_MS));
        assert_eq!(soon, [(Slot(1), OperationsToSend::Ends)], "the rest is sent again soon");
    }

    #[test]
    fn one_slot_leaves_room_for_others() {
        let mut operations = Operations::default();
        while push(&mut operations, Millis(0)).is_some() {}
        assert_eq!(operations.len(), SLOT_OPERATIONS_MAX);
        assert!(push_to(&mut operations, Slot(2), &Arc::default(), Millis(0)).is_some());
    }

    #[test]
    fn all_slots_together_have_a_limit_and_answers_make_room() {
        let mut operations = Operations::default();
        let empty = Arc::default();
        let mut slots = (0..OPERATIONS_MAX).map(|n| Slot((n % 1024) as u16));
        assert!(slots.all(|slot| push_to(&mut operations, slot, &empty, Millis(0)).is_some()));
        assert_eq!(push_to(&mut operations, Slot(1024), &empty, Millis(0)), None);
        assert!(operations.take(Slot(1), 1, Millis(0)).is_some());
        assert_eq!(push_to(&mut operations, Slot(1024), &empty, Millis(0)), Some(1));
    }

    #[test]
    fn payloads_together_have_a_limit_and_room_comes_back() {
        let mut operations = Operations::default();
        let data = vec![b' '; OPERATION_BYTES_MAX / 4].into();
        let quarter = Arc::new(Message { data, ..Message::default() });
        for n in 1..=4 {
            assert_eq!(push_to(&mut operations, Slot(n), &quarter, Millis(0)), Some(1));
        }
        let one = Arc::new(Message { data: vec![b' '].into(), ..Message::default() });
        assert_eq!(push_to(&mut operations, Slot(5), &one, Millis(0)), None);
        assert!(operations.take(Slot(1), 1, Millis(0)).is_some());
        assert!(push_to(&mut operations, Slot(5), &one, Millis(0)).is_some());
        assert_eq!(operations.expire(Millis(OPERATION_MS)).len(), 4);
        for n in 1..=4 {
            assert!(push_to(&mut operations, Slot(n), &quarter, Millis(0)).is_some());
        }
    }
}
