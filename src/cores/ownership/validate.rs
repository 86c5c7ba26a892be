//! Checks the frames of peers before the cores take them. Peers are authenticated, but may be faulty or of
//! another version: nothing that they send may cause unbounded work or an overflow.
mod values;

use thiserror::Error;

use crate::ownership::data::holding::{
    EVENT_EPOCHS_MAX, EVENTS_MAX, RANGES_MAX, REMOVED_NAMES_MAX,
};
use crate::ownership::data::stream::{LINEAGE_LEN_MAX, SIDE_NAMES_MAX, SIDES_MAX};
use crate::protocol::channel::{Channel, ChannelOptions};
use crate::protocol::ids::{Epoch, Position, Slot};
use crate::protocol::peer::{
    Body, Change, ChangeRange, ClaimAnswer, EntryCopy, EventsCopy, Operation, PastEvents,
    PeerFrame, Query, RangeTerm, RareCopy, RecordsPart, Removal, Side, SideEpoch, SideName,
    SidesCopy, SlotCopy, SlotEpoch, StreamCopy, TakenEpoch,
};
use crate::protocol::user::{Field, Stamp, Stamped, UserChange};

/// Terms, offsets and indices stay below this, so that adding to them never overflows.
const COUNT_MAX: u64 = u64::MAX / 4;
/// Longest time to live: ten years in milliseconds.
const TTL_MS_MAX: u64 = 10 * 366 * 24 * 3_600_000;

/// Most nodes that an answer to a claim may name.
pub const LIVE_MAX: usize = 4_096;

/// Why a frame was dropped.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum Invalid {
    /// A slot that the cluster doesn't have, or that isn't the slot of its channel.
    #[error("a slot is out of range or isn't its channel's")]
    Slot,
    /// Ranges that aren't in order, or overlap.
    #[error("slot ranges are not in order")]
    Ranges,
    /// An epoch, offset, number or time to live that is out of range.
    #[error("an epoch, offset or number is out of range")]
    Count,
    /// More nodes than a cluster can have.
    #[error("more than {LIVE_MAX} nodes are named")]
    Nodes,
    /// A user's record for a channel that isn't an inbox, or a part of a record over its limit.
    #[error("a user's record is out of bounds")]
    User,
    /// A value or a transaction over its limit.
    #[error("a value is out of bounds")]
    Value,
    /// Parts of a stream that contradict each other.
    #[error("a copy of a stream contradicts itself")]
    Copy,
}

/// Checks a frame in a cluster of `slots` slots.
pub fn check(frame: &PeerFrame, slots: u16) -> Result<(), Invalid> {
    let place = |slot: Slot, channel: &Channel| match channel.slot(slots) == slot {
        true => Ok(()),
        false => Err(Invalid::Slot),
    };
    match frame {
        PeerFrame::Operation(Operation {
            slot,
            epoch,
            lowest,
            number,
            channel,
            options,
            body,
            ..
        }) => {
            match body {
                Body::Values(operation) => values::request(&operation.request, *slot, slots)?,
                _ => place(*slot, channel)?,
            }
            if let Body::User(change) = body {
                of_user(channel, change)?;
                // Only the owner sets these, because it sees who is connected.
                let noted = matches!(change.field(), Field::Status | Field::Connection(_));
                ensure(!noted, Invalid::User)?;
            }
            ensure(*lowest <= *number && *number < COUNT_MAX, Invalid::Count)?;
            ensure(known(*epoch), Invalid::Count)?;
            sane(*options)
        }
        PeerFrame::Ask { slot, epoch, channel, options, query, .. } => {
            match query {
                Query::Values(query) => {
                    ensure(query.slot(slots) == *slot && slot.0 < slots, Invalid::Slot)?
                }
                _ => place(*slot, channel)?,
            }
            ensure(known(*epoch), Invalid::Count)?;
            sane(*options)
        }
        PeerFrame::Fanout { slot, channel, .. } | PeerFrame::Unsubscribe { slot, channel, .. } => {
            place(*slot, channel)
        }
        PeerFrame::Interest { interest, .. } => {
            interest.channels.iter().try_for_each(|c| place(interest.slot, &c.channel))
        }
        PeerFrame::Prepare { slots: ranges, .. } | PeerFrame::Owned { slots: ranges, .. } => {
            in_order(ranges, slots)
        }
        PeerFrame::Promise(ClaimAnswer {
            rejected: promised,
            live,
            vanished,
            replica_sets,
            ..
        }) => {
            values::known_sets(replica_sets, slots)?;
            ensure(live.len().max(vanished.len()) <= LIVE_MAX, Invalid::Nodes)?;
            // An epoch of the receiver itself is harmless: it has claimed again since it asked.
            each_promised(promised, slots)
        }
        PeerFrame::Fenced { slots: promised }
        | PeerFrame::Registered { rejected: promised, .. } => each_promised(promised, slots),
        PeerFrame::Register { sets, .. } => values::registrations(sets, slots),
        PeerFrame::Pulled { copies, .. } => copies.iter().try_for_each(|copy| whole(copy, slots)),
        PeerFrame::Replicate { tails } => tails.iter().try_for_each(|tail| {
            ensure(tail.slot.0 < slots, Invalid::Slot)?;
            let counts = [tail.term, tail.from, tail.after, tail.committed];
            ensure(tail.term > 0 && counts.iter().all(|n| *n < COUNT_MAX), Invalid::Count)?;
            tail.changes.iter().try_for_each(|change| sound(change, tail.slot, slots))
        }),
        PeerFrame::Follow { slots: followed } => followed.iter().try_for_each(|followed| {
            ensure(followed.slot.0 < slots, Invalid::Slot)?;
            ensure((1..COUNT_MAX).contains(&followed.term), Invalid::Count)
        }),
        _ => Ok(()),
    }
}

fn each_promised(promised: &[SlotEpoch], slots: u16) -> Result<(), Invalid> {
    promised.iter().try_for_each(|SlotEpoch { slot, epoch }| {
        ensure(slot.0 < slots, Invalid::Slot)?;
        ensure(known(*epoch), Invalid::Count)
    })
}

fn ensure(holds: bool, invalid: Invalid) -> Result<(), Invalid> {
    if holds { Ok(()) } else { Err(invalid) }
}

fn known(epoch: Epoch) -> bool {
    epoch.term < COUNT_MAX
}

fn sane(options: ChannelOptions) -> Result<(), Invalid> {
    ensure(options.history_ttl_ms <= TTL_MS_MAX, Invalid::Count)
}

/// Checks ranges of one term each. All must be in range, and together no longer than the cluster's slots.
fn in_order(ranges: &[RangeTerm], slots: u16) -> Result<(), Invalid> {
    let mut total = 0_usize;
    for RangeTerm { slots: range, term } in ranges {
        ensure(range.first <= range.last, Invalid::Ranges)?;
        ensure(range.last.0 < slots, Invalid::Slot)?;
        ensure((1..COUNT_MAX).contains(term), Invalid::Count)?;
        total += usize::from(range.last.0 - range.first.0) + 1;
        ensure(total <= usize::from(slots), Invalid::Ranges)?;
    }
    Ok(())
}

fn whole(copy: &SlotCopy, slots: u16) -> Result<(), Invalid> {
    ensure(copy.applied.iter().all(|last| last.number < COUNT_MAX), Invalid::Count)?;
    copy.loose.iter().try_for_each(|loose| {
        ensure(loose.channel.slot(slots) == copy.slot, Invalid::Slot)?;
        sane(loose.publication.options)?;
        placed(Some(loose.publication.follows), &loose.publication.entry)
    })?;
    copy.keys.iter().try_for_each(|key| {
        ensure(key.channel.slot(slots) == copy.slot, Invalid::Slot)?;
        ensure(key.ttl_ms <= TTL_MS_MAX, Invalid::Count)
    })?;
    copy.users.iter().try_for_each(|copy_of| {
        ensure(copy_of.user.slot(slots) == copy.slot, Invalid::Slot)?;
        ensure(copy_of.ttl_ms <= TTL_MS_MAX, Invalid::Count)?;
        copy_of.fields.iter().try_for_each(|field| stamped(&copy_of.user, &field.stamped))
    })?;
    copy.streams.iter().try_for_each(|stream| {
        ensure(stream.channel.slot(slots) == copy.slot, Invalid::Slot)?;
        consistent(stream)
    })?;
    let Some(RareCopy { removed, events, values, table_part, records_part }) = copy.rare.as_deref()
    else {
        return Ok(());
    };
    if let Some(RecordsPart::Last(ranges)) = records_part {
        ensure(ranges.len() <= RANGES_MAX, Invalid::Copy)?;
        ranges.iter().try_for_each(ordered)?;
    }
    table_part.iter().try_for_each(values::table_part)?;
    values.iter().try_for_each(|values| values::copy(values, copy.slot, slots))?;
    if let Some(EventsCopy { waiting, past }) = events {
        ensure(waiting.len() <= EVENTS_MAX, Invalid::Copy)?;
        waiting.iter().try_for_each(|event| {
            ensure(event.subject.slot(slots) == copy.slot, Invalid::Slot)?;
            made(&event.stamp)
        })?;
        few(past)?;
    }
    removed.iter().try_for_each(|removed| {
        ensure(removed.channel.slot(slots) == copy.slot, Invalid::Slot)?;
        bounded(&removed.removal)
    })
}

fn ordered(range: &ChangeRange) -> Result<(), Invalid> {
    ensure(range.after < range.last && range.last < COUNT_MAX, Invalid::Count)
}

fn few(past: &[PastEvents]) -> Result<(), Invalid> {
    ensure(past.len() <= EVENT_EPOCHS_MAX, Invalid::Copy)?;
    let counts = |it: &PastEvents| known(it.epoch) && it.upto.max(it.dropped) < COUNT_MAX;
    ensure(past.iter().all(counts), Invalid::Count)
}

fn bounded(Removal { names, ttl_ms }: &Removal) -> Result<(), Invalid> {
    ensure(names.len() <= REMOVED_NAMES_MAX, Invalid::Copy)?;
    let counts = |name: &Position| known(name.epoch.epoch) && name.offset < COUNT_MAX;
    ensure(names.iter().all(counts) && *ttl_ms <= TTL_MS_MAX, Invalid::Count)
}

fn sound(change: &Change, slot: Slot, slots: u16) -> Result<(), Invalid> {
    let channel = match change {
        Change::Publish { channel, options, follows, entry, event, .. } => {
            sane(*options)?;
            placed(*follows, entry)?;
            event.as_deref().map_or(Ok(()), made)?;
            channel
        }
        Change::Begin { channel, options, epoch } => {
            sane(*options)?;
            ensure(known(epoch.epoch), Invalid::Count)?;
            channel
        }
        Change::Forget { channel, .. } => channel,
        Change::User { user, ttl_ms, operation, stamped: change, range } => {
            range.iter().try_for_each(ordered)?;
            ensure(*ttl_ms <= TTL_MS_MAX, Invalid::Count)?;
            ensure(operation.is_none_or(|id| id.number < COUNT_MAX), Invalid::Count)?;
            stamped(user, change)?;
            user
        }
        Change::ForgetUser { user, .. } => user,
        Change::Remove { channel, removal, operation } => {
            ensure(operation.number < COUNT_MAX, Invalid::Count)?;
            bounded(removal)?;
            channel
        }
        Change::Told { subject, past } => {
            few(past)?;
            subject
        }
        Change::ForgetGateways { .. } => return Ok(()),
        Change::TakeOverValues { epoch, .. } => return ensure(known(*epoch), Invalid::Count),
        Change::Values { change, .. } => return values::copy(change, slot, slots),
        Change::ForgetValues { keys } => {
            return ensure(keys.iter().all(|it| it.key.slot(slots) == slot), Invalid::Slot);
        }
        Change::Key { channel, operation, range, .. } => {
            range.iter().try_for_each(ordered)?;
            ensure(operation.number < COUNT_MAX, Invalid::Count)?;
            channel
        }
    };
    ensure(channel.slot(slots) == slot, Invalid::Slot)
}

fn of_user(user: &Channel, change: &UserChange) -> Result<(), Invalid> {
    // A channel has only a status: whether it has subscribers.
    let has_it = match user.inbox_user() {
        Some(_) => true,
        None => user.status_user().is_none() && change.field() == Field::Status,
    };
    ensure(has_it && change.fits().is_ok(), Invalid::User)
}

fn made(Stamp { epoch, index }: &Stamp) -> Result<(), Invalid> {
    ensure(known(*epoch) && *index < COUNT_MAX, Invalid::Count)
}

fn stamped(user: &Channel, stamped: &Stamped) -> Result<(), Invalid> {
    made(&stamped.stamp)?;
    let ago_ms = match stamped.change {
        UserChange::Offline { ago_ms } => ago_ms,
        _ => 0,
    };
    ensure(ago_ms <= TTL_MS_MAX, Invalid::Count)?;
    of_user(user, &stamped.change)
}

/// Checks an entry, and that it follows the offset before its own.
fn placed(follows: Option<Position>, entry: &EntryCopy) -> Result<(), Invalid> {
    let Position { epoch, offset } = entry.publication.position();
    ensure(known(epoch.epoch) && (1..COUNT_MAX).contains(&offset), Invalid::Count)?;
    ensure(entry.ttl_ms <= TTL_MS_MAX && entry.operation.number < COUNT_MAX, Invalid::Count)?;
    ensure(follows.is_none_or(|follows| follows.offset == offset - 1), Invalid::Copy)
}

fn consistent(stream: &StreamCopy) -> Result<(), Invalid> {
    let StreamCopy { options, lineage, top, low, after, entries, sides, gap, .. } = stream;
    sane(*options)?;
    ensure(*top < COUNT_MAX, Invalid::Count)?;
    parted(sides, *top)?;
    ensure(lineage.len() <= LINEAGE_LEN_MAX, Invalid::Copy)?;
    ensure(lineage.iter().all(|start| known(start.epoch.epoch)), Invalid::Count)?;
    ensure(entries.iter().all(|entry| entry.ttl_ms <= TTL_MS_MAX), Invalid::Count)?;
    ensure(entries.iter().all(|entry| entry.operation.number < COUNT_MAX), Invalid::Count)?;
    // `top` is small enough to add to it; the other numbers may be any.
    let firsts = lineage.windows(2).all(|pair| pair[0].first <= pair[1].first);
    let begins = lineage.first().is_some_and(|start| start.first >= 1);
    let ends = lineage.last().is_some_and(|start| start.first <= *top + 1);
    ensure(firsts && begins && ends, Invalid::Copy)?;
    let offsets = entries.iter().map(|entry| entry.publication.offset);
    ensure(offsets.clone().all(|offset| offset > *after && offset <= *top), Invalid::Copy)?;
    let steps = offsets.clone().zip(offsets.skip(1)).all(|(one, next)| next == one + 1);
    let bounds = *low <= *top && *after <= *top && *gap <= *top + 1;
    ensure(steps && bounds, Invalid::Copy)
}

fn parted(sides: &SidesCopy, top: u64) -> Result<(), Invalid> {
    let SidesCopy { epochs, names, gone, taken } = sides;
    ensure(epochs.len() <= SIDES_MAX && names.len() <= SIDE_NAMES_MAX, Invalid::Copy)?;
    ensure(gone.len() <= SIDES_MAX && taken.len() <= SIDES_MAX, Invalid::Copy)?;
    ensure(gone.iter().all(|gone| gone.before <= top + 1), Invalid::Copy)?;
    let counts = |at: &Position| known(at.epoch.epoch) && at.offset < COUNT_MAX;
    let named = |name: &SideName| counts(&name.position) && name.operation.number < COUNT_MAX;
    ensure(names.iter().all(named), Invalid::Count)?;
    ensure(gone.iter().all(|gone| counts(&gone.last)), Invalid::Count)?;
    let known_upto = |taken: &TakenEpoch| known(taken.epoch.epoch) && taken.upto < COUNT_MAX;
    ensure(taken.iter().all(known_upto), Invalid::Count)?;
    epochs.iter().try_for_each(|SideEpoch { epoch, side: Side { first, follows } }| {
        ensure(known(epoch.epoch) && (1..COUNT_MAX).contains(first), Invalid::Count)?;
        ensure(follows.as_ref().is_none_or(counts), Invalid::Count)?;
        ensure(*first - 1 == follows.map_or(0, |follows| follows.offset), Invalid::Copy)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    use crate::protocol::ids::{Incarnation, StreamEpoch};
    use crate::protocol::message::{OperationId, Publication};
    use crate::protocol::peer::{EpochStart, SlotRange, Vanished};

    fn range(first: u16, last: u16) -> RangeTerm {
        RangeTerm { slots: SlotRange { first: Slot(first), last: Slot(last) }, term: 1 }
    }

    #[test]
    fn ranges_cost_no_more_than_the_slots_there_are() {
        let prepare =
            |slots| check(&PeerFrame::Prepare { claim: 1, attempt: 0, slots, live: None }, 64);
        assert_eq!(prepare(vec![range(0, 63)]), Ok(()));
        assert_eq!(prepare(vec![range(0, 64)]), Err(Invalid::Slot));
        assert_eq!(prepare(vec![range(5, 4)]), Err(Invalid::Ranges));
        assert_eq!(prepare(vec![range(0, 63); 2]), Err(Invalid::Ranges));
        let term = vec![RangeTerm { term: u64::MAX, ..range(0, 1) }];
        assert_eq!(prepare(term), Err(Invalid::Count));
    }

    #[test]
    fn an_answer_names_no_more_nodes_than_there_can_be() {
        let promise = |living: usize, gone: usize| {
            let live = vec![Incarnation(1); living];
            let vanished = vec![Vanished { node: Incarnation(2), ago_ms: 1 }; gone];
            let (claim, attempt, part, last) = (1, 0, 0, true);
            let (rejected, digests, interest) = (vec![], vec![], vec![]);
            let promise = ClaimAnswer {
                claim,
                attempt,
                part,
                rejected,
                digests,
                interest,
                live,
                vanished,
                last,
                brief: None,
                replica_sets: vec![],
            };
            check(&PeerFrame::Promise(promise), 64)
        };
        assert_eq!(promise(LIVE_MAX, LIVE_MAX), Ok(()));
        assert_eq!(promise(LIVE_MAX + 1, 0), Err(Invalid::Nodes));
        assert_eq!(promise(0, LIVE_MAX + 1), Err(Invalid::Nodes));
    }

    #[test]
    fn a_copy_that_contradicts_itself_is_dropped() {
        let channel = Channel::parse("c").expect("a name");
        let slot = channel.slot(64);
        let stream = StreamCopy {
            channel,
            options: ChannelOptions::default(),
            lineage: vec![],
            top: 3,
            low: 0,
            committed: 0,
            idle_ms: 0,
            after: 0,
            entries: vec![],
            goes_on: false,
            sides: SidesCopy::default(),
            gap: 0,
        };
        let copy = |stream| {
            let (applied, streams, loose) = (vec![], vec![stream], vec![]);
            let (keys, users) = (vec![], vec![]);
            let copies = vec![SlotCopy { slot, applied, streams, loose, keys, users, rare: None }];
            let (claim, pull, number, last) = (0, 1, 1, true);
            check(&PeerFrame::Pulled { claim, pull, number, copies, last }, 64)
        };
        assert_eq!(copy(stream.clone()), Err(Invalid::Copy));
        assert_eq!(copy(StreamCopy { top: u64::MAX, ..stream.clone() }), Err(Invalid::Count));

        let start = |first| EpochStart { epoch: StreamEpoch::NONE, first };
        let begun = StreamCopy { lineage: vec![start(1)], ..stream };
        assert_eq!(copy(begun.clone()), Ok(()));
        for first in [0, 5, u64::MAX] {
            let lineage = vec![start(first)];
            assert_eq!(copy(StreamCopy { lineage, ..begun.clone() }), Err(Invalid::Copy));
        }
        let entry = |offset| EntryCopy {
            publication: Publication { epoch: StreamEpoch::NONE, offset, message: Arc::default() },
            operation: OperationId { gateway: Incarnation(1), number: 1 },
            ttl_ms: 1,
        };
        assert_eq!(copy(StreamCopy { entries: vec![entry(2), entry(3)], ..begun.clone() }), Ok(()));
        for offsets in [[1, 3], [3, 4], [u64::MAX, 1]] {
            let entries = offsets.map(entry).into();
            assert_eq!(copy(StreamCopy { entries, ..begun.clone() }), Err(Invalid::Copy));
        }
    }
}
