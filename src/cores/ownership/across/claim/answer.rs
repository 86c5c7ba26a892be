//! The answering side of a claim. A node that is asked promises the slots, unless it has promised higher
//! epochs. It says what it holds of them and what its clients want there, and ends its own part in them. The
//! answer leaves in parts.
use std::collections::BTreeSet;

use crate::mutant::{Rule, without};
use crate::ownership::owner::Ownership;
use crate::ownership::slot::audience::{self, Audience, in_parts};
use crate::ownership::slot::out::Out;
use crate::protocol::ids::{Epoch, Incarnation, Slot};
use crate::protocol::peer::{
    BriefAnswer, ChannelInterest, ClaimAnswer, Lane, PeerFrame, RangeTerm, SlotDigest, SlotEpoch,
    SlotInterest,
};
use crate::protocol::time::Millis;

/// Slots named in one part of an answer, which keeps parts under some 100 KiB.
const ANSWER_SLOTS: usize = 2_048;

/// A [`PeerFrame::Prepare`] as it arrived.
pub(crate) struct Asking<'a> {
    pub(crate) from: Incarnation,
    pub(crate) claim: u64,
    pub(crate) attempt: u32,
    pub(crate) ranges: &'a [RangeTerm],
    /// The hash of the nodes that the claimant sees, if it takes brief answers.
    pub(crate) their_live: Option<u64>,
}

/// The stake of this node's own clients in the slots of a claim.
pub(crate) struct Stake<F> {
    /// Returns what they want of a slot.
    pub(crate) interest: F,
    /// Whether a request waits for the owner of one of the slots.
    pub(crate) is_awaited: bool,
}

impl Ownership {
    /// Answers a claimant: promises slots, and says what is held and wanted of them here.
    pub(crate) fn handle_prepare(
        &mut self,
        Asking { from, claim, attempt, ranges, their_live }: Asking<'_>,
        Stake { interest, is_awaited }: Stake<impl Fn(Slot) -> Vec<ChannelInterest>>,
        now: Millis,
        out: &mut Out,
    ) {
        let sees_same = their_live.is_some_and(|hash| {
            hash == self.node.outlook.live_hash() || without(Rule::NameOtherNodes)
        });
        let mut rejected = Vec::new();
        let mut digests = Vec::new();
        let mut wanted = Vec::new();
        // The claimant must also ask the gateways that this owner serves. It may not know them yet.
        let mut live = BTreeSet::new();
        for RangeTerm { slots, term } in ranges.iter().copied() {
            for slot in slots.iter() {
                let Some(state) = self.slots.get(slot) else { continue };
                let epoch = Epoch { term, owner: from };
                live.extend(state.audience().into_iter().flat_map(Audience::all_gateways));
                if let Some(higher) = self.promise_to_claimant(slot, epoch, sees_same, now) {
                    rejected.push(SlotEpoch { slot, epoch: higher });
                    continue;
                }
                let state = self.slots.get_mut(slot).filter(|state| state.holds());
                if let Some((state, digest)) = state.and_then(|it| it.digest().map(|of| (it, of))) {
                    digests.push(SlotDigest { slot, digest });
                    state.coverage_mut().report(digest);
                }
                let interest = in_parts(interest(slot));
                let interest = interest.into_iter().filter(|(channels, _)| !channels.is_empty());
                wanted.extend(interest.map(|(channels, _)| SlotInterest { slot, channels }));
                if from != self.node.me {
                    // Requests may have waited for this node's own claim. Their senders are told of the new
                    // claimant.
                    let parked = self.node.parked.take(slot);
                    parked.into_iter().for_each(|it| it.bounce(Some(from), out));
                }
            }
        }
        let outlook = &self.node.outlook;
        let brief = their_live.map(|_| BriefAnswer {
            sees_same,
            is_unconcerned: !is_awaited
                && rejected.is_empty()
                && digests.is_empty()
                && wanted.is_empty(),
        });
        match sees_same {
            true => live.retain(|node| !outlook.lives(*node)),
            false => live.extend(&outlook.live),
        }
        let mut parts = parts((claim, attempt), rejected, digests, wanted);
        if let Some(end) = parts.last_mut() {
            (end.live, end.vanished) = (live.into_iter().collect(), self.node.departures.tell(now));
            (end.last, end.brief) = (true, brief);
            end.replica_sets = brief.map(|_| self.known_sets(ranges, now)).unwrap_or_default();
        }
        for part in parts {
            out.send(from, Lane::Data, PeerFrame::Promise(part));
        }
    }
}

/// Cuts the lists of an answer into parts, at least one.
fn parts(
    (claim, attempt): (u64, u32),
    rejected: Vec<SlotEpoch>,
    digests: Vec<SlotDigest>,
    wanted: Vec<SlotInterest>,
) -> Vec<ClaimAnswer> {
    let mut frames: Vec<ClaimAnswer> = Vec::new();
    let mut push = |rejected: &[SlotEpoch], digests: &[SlotDigest], interest: &[SlotInterest]| {
        frames.push(ClaimAnswer {
            claim,
            attempt,
            part: frames.len() as u32,
            rejected: rejected.to_vec(),
            digests: digests.to_vec(),
            interest: interest.to_vec(),
            live: vec![],
            vanished: vec![],
            last: false,
            brief: None,
            replica_sets: vec![],
        });
    };
    rejected.chunks(ANSWER_SLOTS).for_each(|chunk| push(chunk, &[], &[]));
    digests.chunks(ANSWER_SLOTS).for_each(|chunk| push(&[], chunk, &[]));
    let mut first = 0;
    let mut bytes = 0;
    for (at, slot) in wanted.iter().enumerate() {
        let more = audience::bytes(&slot.channels);
        if bytes + more > audience::PART_BYTES && at > first {
            push(&[], &[], &wanted[first..at]);
            (first, bytes) = (at, 0);
        }
        bytes += more;
    }
    push(&[], &[], &wanted[first..]);
    frames
}
