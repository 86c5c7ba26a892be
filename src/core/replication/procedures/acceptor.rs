//! The acceptor's side of a claim. An acceptor promises the slots, unless it has promised higher epochs. That ends its
//! own role in them. It reports its replicas, its replica sets and what its application adds, in one or more parts.
use super::epochs;
use crate::application::{Application, LocalClients, NodeEvent};
use crate::disk::Vote;
use crate::message::{ForSlot, Measured, Message, SLOTS_PER_MESSAGE};
use crate::mutant::{Rule, is_disabled};
use crate::node::Context;
use crate::replication::Replication;
use orbweb_primitives::frames::{
    ClaimOmissions, ClaimResponse, Lane, RangeTerm, SlotDigest, SlotEpoch,
};
use orbweb_primitives::ids::{Incarnation, Slot};

/// The approximate size of the reports in one part. Parts are small, so that other messages can pass between them.
pub const REPORT_PART_BYTES: usize = 256 * 1024;

/// A `Message::Prepare` that has arrived.
#[derive(Clone, Copy, Debug)]
pub(super) struct IncomingPrepare<'a> {
    /// The claimant, which owns the epochs of the terms in `ranges`.
    pub from: Incarnation,
    /// The claimant's number for the claim.
    pub claim: u64,
    /// The number of this attempt of the claim.
    pub attempt: u32,
    /// The claimed slots, with their terms.
    pub ranges: &'a [RangeTerm],
    /// The hash of the claimant's live nodes.
    pub live_hash: u64,
}

/// The lists of a response.
struct Findings<R> {
    rejected: Vec<SlotEpoch>,
    digests: Vec<SlotDigest>,
    reports: Vec<Measured<ForSlot<R>>>,
}

impl<A: Application> Replication<A> {
    /// Handles `Message::Prepare`.
    pub(super) fn handle_prepare(
        &mut self,
        prepare: IncomingPrepare<'_>,
        clients: &impl LocalClients<A>,
        cx: &mut Context<'_, A>,
    ) {
        let same_live_nodes =
            prepare.live_hash == cx.node.cluster.live_hash() || is_disabled(Rule::ListLiveNodes);
        let findings = self.promise_all(prepare, same_live_nodes, |slot| clients.reports(slot), cx);
        let is_unaffected = !clients.has_waiters() && findings.is_empty();

        let mut live = clients.dependents();
        match same_live_nodes {
            true => live.retain(|node| !cx.node.cluster.is_live(*node)),
            false => live.extend(&cx.node.cluster.live),
        }

        let mut parts = findings.into_parts(prepare);
        let last = parts.last_mut().expect("a response has a part");
        last.last = true;
        last.live = live.into_iter().collect();
        last.failed = cx.node.departures.recent_failures(cx.now);
        last.omissions = Some(ClaimOmissions { same_live_nodes, is_unaffected });
        let claimed = prepare.ranges.iter().flat_map(|range| range.slots.iter());
        last.replica_sets = self.known_sets(claimed, cx.now, cx.node);
        if !last.replica_sets.is_empty() {
            last.predecessors.clone_from(&cx.node.disk.predecessors);
        }

        // A promise that a restart forgets would let the old owner commit with this node again.
        let vote =
            if cx.node.disk.votes.must_sync() { split_off_vote(last, prepare) } else { None };
        for part in parts {
            cx.send(prepare.from, Lane::Data, Message::Promise(part));
        }
        match vote {
            Some(vote) => cx.node.disk.votes.send::<A>(prepare.from, vote, cx.out),
            None => cx.node.disk.votes.record_change(),
        }
    }

    fn promise_all(
        &mut self,
        prepare: IncomingPrepare<'_>,
        prepares_all: bool,
        reports: impl Fn(Slot) -> Vec<Measured<A::Report>>,
        cx: &mut Context<'_, A>,
    ) -> Findings<A::Report> {
        let mut findings =
            Findings { rejected: Vec::new(), digests: Vec::new(), reports: Vec::new() };
        for SlotEpoch { slot, epoch } in epochs(prepare.ranges, prepare.from) {
            // The promise comes before the digest. Otherwise the old owner could commit changes that the digest lacks.
            if let Some(higher) = self.promise_to_claimant(slot, epoch, prepares_all, cx) {
                findings.rejected.push(SlotEpoch { slot, epoch: higher });
                continue;
            }

            let state = &mut self.slots[slot];
            if state.has_data()
                && let Some(digest) = state.digest()
            {
                findings.digests.push(SlotDigest { slot, digest });
                state.report(digest);
            }
            for Measured { value, size } in reports(slot) {
                findings.reports.push(Measured { value: ForSlot { slot, value }, size });
            }

            if prepare.from != cx.node.me {
                A::on_node(NodeEvent::Promised(slot, prepare.from), cx);
            }
        }
        findings
    }
}

impl<R> Findings<R> {
    fn is_empty(&self) -> bool {
        self.rejected.is_empty() && self.digests.is_empty() && self.reports.is_empty()
    }

    /// Divides the lists into one or more parts.
    fn into_parts(self, prepare: IncomingPrepare<'_>) -> Vec<ClaimResponse<ForSlot<R>>> {
        let mut parts = Vec::new();
        for chunk in self.rejected.chunks(SLOTS_PER_MESSAGE) {
            parts.push(ClaimResponse {
                rejected: chunk.to_vec(),
                ..empty_part(prepare, parts.len())
            });
        }
        for chunk in self.digests.chunks(SLOTS_PER_MESSAGE) {
            parts.push(ClaimResponse {
                digests: chunk.to_vec(),
                ..empty_part(prepare, parts.len())
            });
        }

        let mut reports = Vec::new();
        let mut bytes = 0;
        for Measured { value, size } in self.reports {
            if bytes + size > REPORT_PART_BYTES && !reports.is_empty() {
                parts.push(ClaimResponse {
                    reports: std::mem::take(&mut reports),
                    ..empty_part(prepare, parts.len())
                });
                bytes = 0;
            }
            reports.push(value);
            bytes += size;
        }
        parts.push(ClaimResponse { reports, ..empty_part(prepare, parts.len()) });
        parts
    }
}

/// Takes from the last part of a response what counts towards a majority, and returns it as an extra part. Only that
/// waits for the disk, so a slow disk delays no claim.
fn split_off_vote<R>(last: &mut ClaimResponse<R>, prepare: IncomingPrepare<'_>) -> Option<Vote> {
    let replica_sets: Vec<_> =
        last.replica_sets.iter().filter(|known| known.is_from_owner).cloned().collect();
    if replica_sets.is_empty() {
        return None;
    }

    for known in &mut last.replica_sets {
        known.is_from_owner = false;
    }
    let part = ClaimResponse {
        omissions: last.omissions,
        replica_sets,
        ..empty_part(prepare, last.part as usize + 1)
    };
    Some(Vote::Promise(Box::new(part)))
}

fn empty_part<R>(prepare: IncomingPrepare<'_>, part: usize) -> ClaimResponse<R> {
    ClaimResponse {
        claim: prepare.claim,
        attempt: prepare.attempt,
        part: part as u32,
        rejected: Vec::new(),
        digests: Vec::new(),
        reports: Vec::new(),
        live: Vec::new(),
        failed: Vec::new(),
        last: false,
        omissions: None,
        replica_sets: Vec::new(),
        predecessors: Vec::new(),
    }
}
