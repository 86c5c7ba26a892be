//! The acceptor's side of a claim. An acceptor promises the slots, unless it has promised higher epochs. It reports its
//! data and its clients' interest for them, and ends its own role in them. The response is sent in parts.
use std::collections::BTreeSet;

use crate::mutant::{Rule, is_disabled};
use crate::owner::Ownership;
use crate::slot::output::Output;
use orbweb_protocol::ids::{Epoch, Incarnation, Slot};
use orbweb_protocol::peer::{
    ChannelInterest, ClaimOmissions, ClaimResponse, Lane, PeerFrame, RangeTerm, SlotDigest,
    SlotEpoch, SlotInterest,
};
use orbweb_protocol::time::Millis;
use orbweb_users::subscribers::{PART_BYTES, Subscribers, interest_bytes, split_interest};

/// The maximum number of slots in one part of a response. That keeps a part under about 100 KiB.
const SLOTS_PER_PART: usize = 2_048;

/// A received [`PeerFrame::Prepare`].
pub struct IncomingPrepare<'a> {
    /// The claimant, which owns the epochs of the terms in `ranges`.
    pub from: Incarnation,
    /// The claimant's number for the claim.
    pub claim: u64,
    /// The number of this attempt of the claim.
    pub attempt: u32,
    /// The claimed slots, with their terms.
    pub ranges: &'a [RangeTerm],
    /// The hash of the claimant's live nodes, if it accepts responses with omissions.
    pub live_hash: Option<u64>,
}

/// The interest of this node's own clients in the slots of a claim.
pub struct LocalInterest<F> {
    /// Returns their interest in a slot.
    pub interest: F,
    /// Whether a request waits for the owner of one of the slots.
    pub has_waiters: bool,
}

impl Ownership {
    /// Responds to a claimant: promises the slots, and reports this node's data and interest for them.
    pub fn handle_prepare(
        &mut self,
        IncomingPrepare { from, claim, attempt, ranges, live_hash }: IncomingPrepare<'_>,
        LocalInterest { interest, has_waiters }: LocalInterest<
            impl Fn(Slot) -> Vec<ChannelInterest>,
        >,
        now: Millis,
        out: &mut Output,
    ) {
        let same_live_nodes = live_hash.is_some_and(|hash| {
            hash == self.node.cluster.live_hash() || is_disabled(Rule::ListLiveNodes)
        });

        let mut rejected = Vec::new();
        let mut digests = Vec::new();
        let mut interests = Vec::new();
        // The claimant must also ask the requesters that this owner serves. It may not know them yet.
        let mut live = BTreeSet::new();
        for RangeTerm { slots, term } in ranges.iter().copied() {
            for slot in slots.iter() {
                let epoch = Epoch { term, owner: from };
                live.extend(
                    self.slots[slot]
                        .subscribers()
                        .into_iter()
                        .flat_map(Subscribers::all_requesters),
                );

                // The promise comes before the report. Otherwise the old owner could commit changes that the report lacks.
                if let Some(higher) = self.promise_to_claimant(slot, epoch, same_live_nodes, now) {
                    rejected.push(SlotEpoch { slot, epoch: higher });
                    continue;
                }

                let state = &mut self.slots[slot];
                if state.has_data()
                    && let Some(digest) = state.digest()
                {
                    digests.push(SlotDigest { slot, digest });
                    state.handoff_mut().report(digest);
                }

                let interest = split_interest(interest(slot));
                let interest = interest.into_iter().filter(|(channels, _)| !channels.is_empty());
                interests.extend(interest.map(|(channels, _)| SlotInterest { slot, channels }));

                if from != self.node.me {
                    // Requests may have been parked for this node's own claim. Their senders are redirected to the new
                    // claimant.
                    let parked = self.node.parked.take(slot);
                    for it in parked {
                        it.redirect(Some(from), out);
                    }
                }
            }
        }

        let cluster = &self.node.cluster;
        let omissions = live_hash.map(|_| ClaimOmissions {
            same_live_nodes,
            is_unaffected: !has_waiters
                && rejected.is_empty()
                && digests.is_empty()
                && interests.is_empty(),
        });
        match same_live_nodes {
            true => live.retain(|node| !cluster.is_live(*node)),
            false => live.extend(&cluster.live),
        }

        let mut parts = split_response(claim, attempt, rejected, digests, interests);
        if let Some(last_part) = parts.last_mut() {
            last_part.live = live.into_iter().collect();
            last_part.failed = self.node.departures.recent_failures(now);
            last_part.last = true;
            last_part.omissions = omissions;
            if omissions.is_some() {
                last_part.replica_sets = self.known_sets(ranges, now);
            }
            if !last_part.replica_sets.is_empty() {
                last_part.predecessors.clone_from(&self.node.votes.predecessors);
            }
        }

        // A promise that a restart forgets would let the old owner commit values again.
        let stored = match parts.last_mut() {
            Some(last_part) if self.node.votes.must_sync() => split_off_vote(last_part),
            _ => None,
        };
        for part in parts {
            out.send(from, Lane::Data, PeerFrame::Promise(part));
        }
        match stored {
            Some(vote) => self.node.votes.send(from, PeerFrame::Promise(vote), out),
            None => self.node.votes.record_change(),
        }
    }
}

/// Takes from the last part of a response what counts towards a majority for values, and returns it as an extra part.
/// Only that waits for the disk, so a slow disk delays no claim.
fn split_off_vote(last: &mut ClaimResponse) -> Option<ClaimResponse> {
    let sets = last.replica_sets.iter().filter(|known| known.is_from_owner);
    let vote = ClaimResponse {
        omissions: last.omissions,
        replica_sets: sets.cloned().collect(),
        ..empty_part(last.claim, last.attempt, last.part as usize + 1)
    };
    for known in &mut last.replica_sets {
        known.is_from_owner = false;
    }
    Some(vote).filter(|vote| !vote.replica_sets.is_empty())
}

/// Splits the lists of a response into one or more parts.
fn split_response(
    claim: u64,
    attempt: u32,
    rejected: Vec<SlotEpoch>,
    digests: Vec<SlotDigest>,
    interests: Vec<SlotInterest>,
) -> Vec<ClaimResponse> {
    let mut frames: Vec<ClaimResponse> = Vec::new();
    let mut push = |rejected: &[SlotEpoch], digests: &[SlotDigest], interest: &[SlotInterest]| {
        frames.push(ClaimResponse {
            rejected: rejected.to_vec(),
            digests: digests.to_vec(),
            reports: interest.to_vec(),
            ..empty_part(claim, attempt, frames.len())
        });
    };
    rejected.chunks(SLOTS_PER_PART).for_each(|chunk| push(chunk, &[], &[]));
    digests.chunks(SLOTS_PER_PART).for_each(|chunk| push(&[], chunk, &[]));
    let mut first = 0;
    let mut bytes = 0;
    for (at, slot) in interests.iter().enumerate() {
        let added_bytes = interest_bytes(&slot.channels);
        if bytes + added_bytes > PART_BYTES && at > first {
            push(&[], &[], &interests[first..at]);
            (first, bytes) = (at, 0);
        }
        bytes += added_bytes;
    }
    push(&[], &[], &interests[first..]);
    frames
}

fn empty_part(claim: u64, attempt: u32, part: usize) -> ClaimResponse {
    ClaimResponse {
        claim,
        attempt,
        part: part as u32,
        rejected: vec![],
        digests: vec![],
        reports: vec![],
        live: vec![],
        failed: vec![],
        last: false,
        omissions: None,
        replica_sets: vec![],
        predecessors: vec![],
    }
}
