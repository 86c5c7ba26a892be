//! The claim: the only procedure by which a node becomes the owner of slots, after a start, a crash, a join or a leave.
//! The claimant promises the slots to itself, asks every live node to promise them and to report its data, pulls what
//! it is missing, and then serves. This file is the claimant's side. `claim/acceptor.rs` is the side of the *acceptors*,
//! the nodes that it asks.
mod acceptor;
mod announce;
mod backoff;
mod debounce;
mod preemptors;
mod prepare;
mod progress;
mod split;
mod stale_requests;
mod timeouts;
mod values;
mod win;

use std::collections::{BTreeMap, BTreeSet};

use rand::SeedableRng;
use rand::rngs::StdRng;

use super::pull::Pulls;
use super::slots::Slots;
use crate::mutant::{Rule, is_disabled};
use crate::owner::Ownership;
use crate::slot::node_state::NodeState;
use crate::slot::output::{ClaimStep, Output};
use crate::slot::state::{Role, SlotState};
pub use acceptor::{IncomingPrepare, LocalInterest};
use backoff::ClaimBackoff;
use debounce::Debounce;
use orbweb_members::departures::{MissingDataWindow, REJOIN_WINDOW_MS};
use orbweb_protocol::ids::{Epoch, Incarnation, Slot};
use orbweb_protocol::peer::{
    ClaimResponse, SlotDigest, SlotEpoch, SlotInterest, SlotPositions, ranges_by_term,
};
use orbweb_protocol::time::Millis;
use preemptors::Preemptors;
use prepare::PrepareRequest;
use progress::AcceptorProgress;
use values::ValueRecovery;

/// After a lost claim, a node backs off before it claims the slot again. If it then keeps the slot for this long, the
/// backoff is reset.
const BACKOFF_RESET_MS: u64 = 20_000;
/// The maximum number of streams and slots in one `Pull`. That keeps the frame under about 3 MB.
const PULL_ENTRIES_MAX: usize = 10_000;

/// One claim of many slots.
#[derive(Debug)]
pub(crate) struct Claim {
    /// The claimed slots, except those that were lost in the meantime.
    slots: BTreeSet<Slot>,
    request: PrepareRequest,
    acceptors: BTreeMap<Incarnation, AcceptorProgress>,
    /// Members that weren't asked because this node saw them become unreachable, although responses list them as live.
    skipped: BTreeSet<Incarnation>,
    started_at: Millis,
    /// When it started, or was last split; see `claim/split.rs`.
    split_at: Millis,
    /// How many requests this node had received when the claim started. The responses of requesters are newer than these.
    requests_received: u64,
    /// When the slots were won. The claim then stays open for late responses.
    won_at: Option<Millis>,
    values: ValueRecovery,
}

impl Claim {
    /// Adds a node as an acceptor, and sends it the `Prepare`.
    fn prepare(&mut self, node: Incarnation, now: Millis, out: &mut Output) {
        self.acceptors.insert(node, AcceptorProgress::new(now));
        self.skipped.remove(&node);
        self.request.send(node, 0, out);
    }

    /// Sends the request to the nodes in `live` that haven't got it yet, except those that this node saw become
    /// unreachable. A claim that is won does so only while a slot may lack its latest values.
    fn add_acceptors(
        &mut self,
        live: &[Incarnation],
        node_state: &NodeState,
        now: Millis,
        out: &mut Output,
    ) {
        if self.won_at.is_some() && self.values.undecided.is_empty() {
            return;
        }
        for node in live.iter().copied() {
            if node_state.departures.has_member(node) {
                self.skipped.insert(node);
            }
            if !self.acceptors.contains_key(&node) && !node_state.departures.has(node) {
                self.prepare(node, now, out);
            }
        }
    }

    /// How many nodes have promised, including this one.
    fn promise_count(&self) -> usize {
        self.acceptors.values().filter(|acceptor| acceptor.promised).count()
    }

    /// Whether as many nodes have promised as must store an acknowledged change. With fewer promises, this node could
    /// acknowledge nothing. It would only take slots from an owner that serves, without knowing all their subscribers.
    fn may_win(&self, required: usize) -> bool {
        let serves = required > 0 || is_disabled(Rule::ClaimWhenServing);
        serves && self.promise_count() >= required
    }
}

/// The claims of this node, and when the next ones are due.
#[derive(Debug)]
pub(crate) struct Claims {
    /// The open claims, by number.
    open: BTreeMap<u64, Claim>,
    /// How many claims were started.
    started: u64,
    /// The highest number of a claim.
    last_number: u64,
    /// When to scan for slots to claim; `None` = after the next change.
    due: Option<Millis>,
    backoffs: BTreeMap<Slot, ClaimBackoff>,
    view_debounce: Debounce,
    pub(crate) preemptors: Preemptors,
    /// When this node last announced its slots to their preferred owners.
    announced_at: Millis,
    rng: StdRng,
}

impl Claims {
    /// `seed` seeds the backoff jitter.
    pub(crate) fn new(seed: u64) -> Self {
        let (open, backoffs, debounce) = (BTreeMap::new(), BTreeMap::new(), Debounce::default());
        let rng = StdRng::seed_from_u64(seed);
        let preemptors = Preemptors::default();
        Self {
            open,
            started: 0,
            last_number: 0,
            due: None,
            backoffs,
            view_debounce: debounce,
            preemptors,
            announced_at: Millis(0),
            rng,
        }
    }

    /// How many claims were started so far.
    pub(crate) fn started(&self) -> u64 {
        self.started
    }

    /// Schedules a scan for slots to claim at `at`, unless an earlier one is scheduled.
    pub(crate) fn schedule(&mut self, at: Millis) {
        self.due = Some(self.due.map_or(at, |due| due.min(at)));
    }

    /// Call this when the view has changed. `nodes` is its new size.
    pub(crate) fn handle_view_change(&mut self, nodes: usize, now: Millis) {
        self.view_debounce.record_change(nodes, now);
    }

    /// Call this when the cluster state has changed. This node then scans for slots to claim as soon as possible. The
    /// backoff of a slot ends if its owner is dead, which `is_owner_live` decides. If this node owns slots whose
    /// preferred owners are other nodes, it announces them again.
    pub(crate) fn handle_cluster_change(
        &mut self,
        now: Millis,
        is_owner_live: impl Fn(Slot) -> bool,
    ) {
        self.announced_at = Millis(0);
        self.backoffs.retain(|slot, _| is_owner_live(*slot));
        self.due = Some(now);
    }

    /// Removes a slot from a claim.
    pub(crate) fn remove_slot(&mut self, number: u64, slot: Slot) {
        if let Some(claim) = self.open.get_mut(&number) {
            claim.slots.remove(&slot);
        }
    }

    /// Compares a node's digests (fingerprints of slot data) with the local data. Returns the slots that differ, each
    /// with the last positions of the local streams. Omits slots that are already being pulled for an earlier response.
    fn slots_to_pull(
        &self,
        from: Incarnation,
        number: u64,
        digests: &[SlotDigest],
        slots: &Slots,
        pulls: &Pulls,
    ) -> Vec<SlotPositions> {
        let Some(claim) = self.open.get(&number) else { return vec![] };
        if is_disabled(Rule::PullBeforeServing) {
            return vec![];
        }
        let open_pulls =
            claim.acceptors.get(&from).into_iter().flat_map(|acceptor| &acceptor.pulls);
        let in_flight = pulls.orphans(open_pulls);
        let differs = |remote: &&SlotDigest| {
            let local = slots.data(remote.slot).map(|data| data.digest());
            let known = local == Some(remote.digest) || in_flight.contains(*remote);
            claim.slots.contains(&remote.slot) && !known
        };
        let positions = |remote: &SlotDigest| pulls.stream_positions(slots, remote.slot);
        digests.iter().filter(differs).map(positions).collect()
    }

    /// Records that a pull from a node is complete.
    pub(crate) fn finish_pull(&mut self, number: u64, from: Incarnation, pull: u64) {
        let acceptor = self.open.get_mut(&number).and_then(|claim| claim.acceptors.get_mut(&from));
        if let Some(acceptor) = acceptor {
            acceptor.pulls.remove(&pull);
        }
    }

    /// Finishes a claim that was won, except for the slots that wait for their values. `missing`: until when
    /// unreachable nodes may have data that this node lacks, if all acceptors have responded.
    fn finish(&mut self, number: u64, missing: Option<MissingDataWindow>, slots: &mut Slots) {
        let claim = self.open.get_mut(&number).expect("only an open claim is finished");
        for &slot in &claim.slots {
            let Some(owned) = slots.get_mut(slot).and_then(SlotState::owner_mut) else {
                continue;
            };
            if let Some(missing) = missing
                && !claim.values.undecided.contains(&slot)
            {
                owned.missing = missing;
            }
        }

        claim.slots.retain(|slot| claim.values.undecided.contains(slot));
        if claim.slots.is_empty() {
            self.open.remove(&number);
        }
    }
}

impl Ownership {
    /// Claims all slots whose preferred owner is this node, except those that it already owns or claims, those in
    /// backoff and those that their owner holds.
    /// While the view is unstable, it claims only the slots of dead owners.
    pub(crate) fn claim_due_slots(&mut self, now: Millis, out: &mut Output) {
        let NodeState { me, cluster, .. } = &self.node;
        if (cluster.required_replicas() == 0 && !is_disabled(Rule::ClaimWhenServing))
            || self.claims.due.is_none_or(|due| now < due)
        {
            return;
        }

        let debounce = &mut self.claims.view_debounce;
        let deadlines = [debounce.stable_at(now), debounce.settled_at(cluster.has_newcomer(), now)];
        let [stable_at, settled_at] =
            deadlines.map(|from| from.filter(|_| !is_disabled(Rule::ClaimWhenStable)));
        let reclaim_at = self.claims.preemptors.reclaim_at(now);
        let may_claim = |before: Epoch| match before {
            Epoch::NONE => stable_at.is_none(),
            before if self.claims.preemptors.defers_to(before.owner, now) => false,
            before => settled_at.is_none() || !cluster.is_live(before.owner),
        };

        let due = self.slots.iter().filter(|slot| {
            matches!(slot.role(), Role::Idle | Role::Follower(_))
                && cluster.placement.preferred_owner(slot.id) == Some(*me)
                && may_claim(slot.promised())
                && self.claims.backoffs.get(&slot.id).is_none_or(|backoff| backoff.until <= now)
        });
        let (held, due): (BTreeSet<Slot>, BTreeSet<Slot>) =
            due.map(|slot| slot.id).partition(|slot| self.awaits_handover(*slot, now));

        let handover_deadlines =
            self.handovers.deadlines().into_iter().filter(|_| !held.is_empty());
        self.claims.backoffs.retain(|_, backoff| now < backoff.until + BACKOFF_RESET_MS);
        let backoff_deadlines = self.claims.backoffs.values().map(|backoff| backoff.until);
        let deadlines = [stable_at, settled_at, reclaim_at].into_iter().flatten();
        let later = backoff_deadlines.chain(handover_deadlines).filter(|until| *until > now);
        self.claims.due = later.chain(deadlines).min();
        if due.is_empty() {
            return;
        }

        self.claims.started += 1;
        self.claims.last_number += 1;
        let number = self.claims.last_number;
        let mut claimed = Vec::new();
        for slot in &due {
            let [before, epoch] = self.slots.start_claim(*slot, number, self.node.me);
            // The previous owner may be dead, and this node would retry the snapshot pull forever.
            self.pending_snapshots.cancel(*slot);
            claimed.push((*slot, epoch.term));
            if before != Epoch::NONE && !self.node.cluster.is_live(before.owner) {
                // The previous owner isn't asked to promise, because it seems dead. If it is alive, it must learn that
                // its epoch is over.
                self.node.replies.fence(before.owner, *slot, epoch);
            }
        }

        out.log_claim(number, ClaimStep::Started, due.len());
        let cluster = &self.node.cluster;
        let mut claim = Claim {
            slots: due,
            request: PrepareRequest::new(number, ranges_by_term(claimed), cluster),
            acceptors: BTreeMap::new(),
            skipped: BTreeSet::new(),
            started_at: now,
            split_at: now,
            requests_received: self.node.parked.received(),
            won_at: None,
            values: ValueRecovery::default(),
        };
        for node in &cluster.live {
            claim.prepare(*node, now, out);
        }
        self.claims.open.insert(number, claim);
    }

    /// Handles one part of a node's response to a claim.
    pub(crate) fn handle_promise(
        &mut self,
        from: Incarnation,
        response: ClaimResponse,
        now: Millis,
        out: &mut Output,
    ) {
        let number = response.claim;
        if !self.claims.open.contains_key(&number) {
            return;
        }

        // A higher promise means that another node may own the slot, and commit with this acceptor.
        if !response.rejected.is_empty() {
            out.log_claim(number, ClaimStep::RejectedBy(from), response.rejected.len());
        }
        for SlotEpoch { slot, epoch } in response.rejected {
            self.lose(number, slot, epoch, now, out);
        }

        // A node that only this acceptor sees may have data or subscribers, so it is asked, too.
        let omissions = response.omissions.unwrap_or_default();
        if let Some(claim) = self.claims.open.get_mut(&number) {
            let same = if omissions.same_live_nodes { &claim.request.live[..] } else { &[] };
            claim.add_acceptors(&[same, &response.live].concat(), &self.node, now, out);
            claim.values.record_sets(from, &response.replica_sets, &mut self.node.registry, now);
            claim.values.record_predecessors(from, &response.predecessors);
        }
        let NodeState { me, departures, cluster, .. } = &mut self.node;
        departures.merge_reported(&response.failed, *me, cluster, now);

        // Without these pulls, the owner would lack acknowledged data.
        let digests: BTreeMap<Slot, SlotDigest> =
            response.digests.iter().map(|digest| (digest.slot, *digest)).collect();
        let mut pulls = Vec::new();
        let missing = match from == self.node.me {
            true => vec![],
            false => {
                self.claims.slots_to_pull(from, number, &response.digests, &self.slots, &self.pulls)
            }
        };
        for missing in split_into_pulls(missing) {
            let unknown =
                missing.iter().filter_map(|positions| digests.get(&positions.slot).copied());
            let unknown = unknown.collect();
            let pull = self.pulls.start(from, number, missing, now, out);
            self.pulls.set_orphans(pull, unknown);
            pulls.push(pull);
        }
        if from != self.node.me {
            let digest = |slot: Slot| self.slots.get(slot)?.digest();
            let equal = |it: &SlotDigest| digest(it.slot) == Some(it.digest);
            let equal: Vec<SlotDigest> = response.digests.into_iter().filter(equal).collect();
            self.orphans.record_merged(&self.slots, from, &equal);
        }

        let Some(claim) = self.claims.open.get_mut(&number) else { return };
        let Some(acceptor) = claim.acceptors.get_mut(&from) else { return };
        acceptor.record_frame(now);
        acceptor.record_part(response.attempt, response.part, response.last);
        acceptor.pulls.extend(pulls);
        acceptor.skips_announcement = omissions.is_unaffected;
        if !response.replica_sets.is_empty() && self.node.votes.must_sync() {
            acceptor.lacks_vote = response.replica_sets.iter().all(|known| !known.is_from_owner);
        }

        let won = claim.won_at.is_some();
        let promised = acceptor.promised;
        for SlotInterest { slot, channels } in response.reports {
            let Some(state) = self.slots.get_mut(slot) else { continue };
            if let Some(claimed) = state.claimant_mut(number) {
                claimed.interest.push((from, channels));
            } else if let Some(mut owned) = state.owned().filter(|_| won) {
                owned.add_late_interest(from, channels, &mut self.node.context(now, out));
            }
        }
        if won && promised {
            for slot in &claim.slots {
                // If the slot was lost and won again since, the node has yet to respond to the later claim.
                let owned =
                    self.slots.owned(*slot).filter(|it| claim.won_at == Some(it.state.won_at));
                if let Some(it) = owned {
                    it.state.unreported_requesters.retain(|node| *node != from);
                }
            }
        }
        self.check_claim(number, now, out);
    }

    /// Stops claiming a slot for which a node has promised a higher epoch.
    fn lose(&mut self, number: u64, slot: Slot, higher: Epoch, now: Millis, out: &mut Output) {
        if higher <= self.slots.promised(slot) || higher.owner == self.node.me {
            return;
        }
        self.node.counters.slots_rejected += 1;
        self.claims.remove_slot(number, slot);
        let role = self.slots.get(slot).map(SlotState::role);
        let claimed = matches!(role, Some(Role::Claimant(_)));
        self.promise_to(slot, higher, now);
        if !claimed {
            self.claims.back_off(slot, now);
        }
        self.serve_parked(slot, now, out);
    }

    /// Wins the claim once each acceptor has responded or counts as missing. Finishes the claim once all have
    /// responded, or some time after it was won.
    pub(crate) fn check_claim(&mut self, number: u64, now: Millis, out: &mut Output) {
        self.decide_values(number, false, now);
        let Some(claim) = self.claims.open.get(&number) else { return };

        // A claim that is won without a responsive acceptor would miss its data, and leave its role in place.
        let complete = claim.acceptors.values().all(AcceptorProgress::is_done);
        let ready = claim.acceptors.values().all(|acceptor| acceptor.is_done() || acceptor.missing);
        match claim.won_at {
            _ if claim.slots.is_empty() => drop(self.claims.open.remove(&number)),
            None if ready && claim.may_win(self.node.cluster.required_replicas()) => {
                self.win(number, complete, now, out);
            }
            Some(_) if complete => {
                // No acceptor has any data that this node doesn't have.
                let replication_factor = self.node.cluster.replication_factor();
                let missing = self.node.departures.missing_data_window(
                    replication_factor,
                    &claim.skipped,
                    now,
                );
                self.claims.finish(number, Some(missing), &mut self.slots);
            }
            Some(won) if now.since(won) > REJOIN_WINDOW_MS => {
                self.claims.finish(number, None, &mut self.slots);
            }
            _ => {}
        }
    }
}

/// Splits the slots to pull into chunks that fit into one `Pull` each.
fn split_into_pulls(missing: Vec<SlotPositions>) -> Vec<Vec<SlotPositions>> {
    let mut pulls: Vec<Vec<SlotPositions>> = Vec::new();
    let mut entries = 0;
    for mut positions in missing {
        // If a slot has more streams, the sender sends the remaining ones in full.
        positions.streams.truncate(PULL_ENTRIES_MAX);
        let added = positions.streams.len() + 1;
        entries += added;
        match pulls.last_mut().filter(|_| entries <= PULL_ENTRIES_MAX) {
            Some(pull) => pull.push(positions),
            None => {
                entries = added;
                pulls.push(vec![positions]);
            }
        }
    }
    pulls
}
