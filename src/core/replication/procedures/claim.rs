//! The claim: the only procedure by which a node becomes the owner of slots, after a start, a crash, a join or a leave.
//! The claimant promises the slots to itself, asks every live node to promise them and to report its data, pulls what
//! it lacks, and then serves. This file is the claimant's side, and `acceptor.rs` is that of the nodes that it asks.
use std::collections::{BTreeSet, HashSet};

use crate::application::{Application, ClaimEvent, ClaimStep, NodeEvent, OwnerEvent};
use crate::claims::{Claim, NextStep, ResponsePart, Victory};
use crate::message::{ForSlot, Measured};
use crate::mutant::{Rule, is_disabled};
use crate::node::{Context, Node};
use crate::replication::Replication;
use crate::slot::SlotState;
use orbweb_primitives::frames::{ClaimResponse, Lane, SlotDigest, SlotEpoch};
use orbweb_primitives::ids::{Epoch, Incarnation, Slot};
use orbweb_primitives::time::Millis;

/// The maximum number of entries in the summaries of one `Pull`. That keeps the message under about 3 MB.
const PULL_ENTRIES_MAX: usize = 10_000;

// Starting.
impl<A: Application> Replication<A> {
    /// Claims the slots whose preferred owner is this node, unless something makes them wait. Also claims those that
    /// this node has released, if their preferred owner is late.
    pub(super) fn claim_due_slots(&mut self, cx: &mut Context<'_, A>) {
        let (now, node) = (cx.now, &*cx.node);

        // A node that can acknowledge nothing would only take slots from an owner that serves.
        if node.cluster.required_replicas() == 0 && !is_disabled(Rule::ClaimWhenServing) {
            return;
        }
        let Some(waits) = self.schedule.start_round(&node.cluster, now) else { return };

        let wanted = self.slots.iter().filter(|slot| {
            let is_due = node.is_preferred_owner(slot.id)
                && self.schedule.allows(slot.id, slot.promised(), waits, &node.cluster, now);
            let is_overdue = self.schedule.is_overdue(slot.id, slot.promised(), now)
                && node.cluster.view.contains(node.me);
            slot.may_claim() && (is_due || is_overdue)
        });
        let (held, due): (BTreeSet<Slot>, BTreeSet<Slot>) = wanted
            .map(|slot| slot.id)
            .partition(|slot| self.handovers.must_wait(*slot, &self.slots, now, node));

        let deadlines = self.handovers.deadlines();
        self.schedule.finish_round(waits, if held.is_empty() { &[] } else { &deadlines }, now);
        if !due.is_empty() {
            self.start_claim(due, cx);
        }
    }

    fn start_claim(&mut self, slots: BTreeSet<Slot>, cx: &mut Context<'_, A>) {
        let number = self.claims.next_number();
        for &slot in &slots {
            let previous = self.slots.promised(slot);
            let epoch = self.slots.start_claim(slot, number, cx.node.me);
            assert!(epoch > previous, "{slot:?} is claimed with {epoch:?} after {previous:?}");
            A::on_node(NodeEvent::Claiming(slot), cx);

            // The previous owner may be dead, and this node would retry to pull its snapshot for ever.
            self.snapshots.cancel(slot);

            // An owner that seems dead isn't asked to promise. If it is alive, it must learn that its epoch is over.
            if previous != Epoch::NONE && !cx.node.cluster.is_live(previous.owner) {
                cx.node.fence(previous.owner, slot, epoch);
            }
        }

        cx.node.counters.claims_started += 1;
        log_step(number, ClaimStep::Started, slots.len(), cx);
        let terms = self.slots.terms(slots.iter().copied());
        self.claims.insert(Claim::start(number, slots, terms, cx));
    }
}

// Responses.
impl<A: Application> Replication<A> {
    /// Handles `Message::Promise`: one part of a node's response to a claim.
    pub(super) fn handle_promise(
        &mut self,
        from: Incarnation,
        response: ClaimResponse<ForSlot<A::Report>>,
        cx: &mut Context<'_, A>,
    ) {
        let number = response.claim;
        if self.claims.get_mut(number).is_none() {
            return;
        }

        // A higher promise means that another node may own the slot, and commit with this acceptor.
        if !response.rejected.is_empty() {
            log_step(number, ClaimStep::RejectedBy(from), response.rejected.len(), cx);
        }
        for &SlotEpoch { slot, epoch } in &response.rejected {
            self.lose(number, slot, epoch, cx);
        }

        self.open_claim(number).record_knowledge(from, &response, cx);
        let Node { me, departures, cluster, .. } = &mut *cx.node;
        departures.merge_reported(&response.failed, *me, cluster, cx.now);

        let has_stored_sets = !response.replica_sets.is_empty() && cx.node.disk.votes.must_sync();
        let part = ResponsePart {
            attempt: response.attempt,
            number: response.part,
            is_last: response.last,
            pulls: self.pull_missing_data(number, from, &response.digests, cx),
            skips_announcement: response.omissions.is_some_and(|it| it.is_unaffected),
            lacks_vote: has_stored_sets
                .then(|| response.replica_sets.iter().all(|known| !known.is_from_owner)),
        };
        let Some(has_promised) = self.open_claim(number).record_part(from, part, cx.now) else {
            return;
        };

        self.record_reports(number, from, response.reports, has_promised, cx);
        self.check_claim(number, cx);
    }

    /// A claim that is known to be open.
    pub(super) fn open_claim(&mut self, number: u64) -> &mut Claim {
        self.claims.get_mut(number).expect("only its own check closes a claim")
    }

    /// Stops claiming a slot for which a node has promised a higher epoch.
    fn lose(&mut self, number: u64, slot: Slot, higher: Epoch, cx: &mut Context<'_, A>) {
        if higher <= self.slots.promised(slot) || higher.owner == cx.node.me {
            return;
        }
        cx.node.counters.slots_rejected += 1;
        self.claims.remove_slot(number, slot);

        // The end of a claimant's role starts the backoff by itself.
        let was_claimant = self.slots.get(slot).is_some_and(SlotState::is_claimant);
        self.promise_to(slot, higher, cx);
        if !was_claimant {
            self.schedule.back_off(slot, 0, cx.now);
        }
        self.resume(slot, cx);
    }

    /// Pulls the claimed slots in which an acceptor's replica differs from this node's. The owner would otherwise lack
    /// acknowledged changes. Returns the numbers of the pulls.
    fn pull_missing_data(
        &mut self,
        number: u64,
        from: Incarnation,
        digests: &[SlotDigest],
        cx: &mut Context<'_, A>,
    ) -> Vec<u64> {
        if from == cx.node.me {
            return Vec::new();
        }
        let is_equal = |theirs: &SlotDigest| {
            self.slots.data(theirs.slot).map(A::digest) == Some(theirs.digest)
        };
        let (equal, mut missing): (Vec<_>, Vec<_>) = digests.iter().copied().partition(is_equal);
        self.orphans.record(from, &equal, &self.slots);

        // An earlier response may have had the same digests.
        let claim = self.claims.get_mut(number).expect("only an open claim pulls");
        let in_flight: HashSet<&SlotDigest> =
            claim.pulls_from(from).flat_map(|pull| self.pulls.orphans(pull)).collect();
        missing
            .retain(|theirs| claim.slots().contains(&theirs.slot) && !in_flight.contains(theirs));
        if is_disabled(Rule::PullBeforeServing) {
            missing.clear();
        }

        let mut batches: Vec<(Vec<_>, Vec<_>)> = Vec::new();
        let mut entries = 0;
        for theirs in missing {
            let Measured { value: summary, size } =
                self.pulls.summary(&self.slots, theirs.slot, PULL_ENTRIES_MAX);
            entries += size + 1;
            if batches.is_empty() || entries > PULL_ENTRIES_MAX {
                batches.push(Default::default());
                entries = size + 1;
            }
            let (summaries, orphans) = batches.last_mut().expect("one was just added");
            summaries.push(summary);
            orphans.push(theirs);
        }
        batches
            .into_iter()
            .map(|(summaries, orphans)| self.pulls.start(from, number, summaries, orphans, cx))
            .collect()
    }

    /// Keeps an acceptor's reports until their slots are won, or passes them on if they are.
    fn record_reports(
        &mut self,
        number: u64,
        from: Incarnation,
        reports: Vec<ForSlot<A::Report>>,
        has_promised: bool,
        cx: &mut Context<'_, A>,
    ) {
        let claim = self.claims.get_mut(number).expect("only an open claim gets reports");
        for ForSlot { slot, value: report } in reports {
            let Some(state) = self.slots.get_mut(slot) else { continue };
            if let Some(claimant) = state.claimant_mut(number) {
                claimant.reports.push((from, report));
            } else if claim.won_at().is_some()
                && let Some(mut owned) = state.owned()
            {
                owned.notify(OwnerEvent::LateReport(from, report), cx);
            }
        }

        let Some(won_at) = claim.won_at().filter(|_| has_promised) else { return };
        for &slot in claim.slots() {
            // If the slot was lost and won again since, the node has yet to respond to the later claim.
            if let Some(mut owned) = self.slots.owned(slot).filter(|it| it.owner.won_at() == won_at)
            {
                owned.notify(OwnerEvent::LatePromise(from), cx);
            }
        }
    }
}

// Winning.
impl<A: Application> Replication<A> {
    /// Wins a claim once each acceptor has responded or counts as missing. Finishes it once all have responded, or some
    /// time after it was won.
    pub(super) fn check_claim(&mut self, number: u64, cx: &mut Context<'_, A>) {
        if self.claims.get_mut(number).is_none() {
            return;
        }
        self.decide_recovery(number, false, cx.now, cx.node);

        match self.open_claim(number).next_step(cx.node.cluster.required_replicas(), cx.now) {
            NextStep::Wait => {}
            NextStep::Win { is_complete } => self.win(number, is_complete, cx),
            NextStep::Finish { is_complete } => self.finish(number, is_complete, cx.now, cx.node),
        }
        self.claims.close_if_empty(number);
    }

    /// Makes this node the owner of the slots of a claim.
    fn win(&mut self, number: u64, is_complete: bool, cx: &mut Context<'_, A>) {
        let Victory { slots, elapsed_ms, missing, promised, unreported, recipients } =
            self.open_claim(number).win(is_complete, cx.now, cx.node);

        log_step(number, ClaimStep::Won { elapsed_ms, is_complete }, slots.len(), cx);
        let counters = &mut cx.node.counters;
        counters.claim_durations.record(elapsed_ms * 1_000);
        counters.slots_won += slots.len() as u64;
        counters.slots_won_incomplete += if is_complete { 0 } else { slots.len() as u64 };

        for &slot in &slots {
            // Other owners may have chosen sets since this node last sent one.
            cx.node.registry.dequeue(slot);

            // A report counts even if this node doesn't know its sender yet, but not if it saw that node depart.
            let mut reports = self.slots.win(slot, cx.now, missing);
            reports.retain(|(sender, _)| !cx.node.departures.has(*sender));
            self.slots.owned(slot).expect("the slot was just won").start(reports, &unreported, cx);
        }

        // Nodes that start in the meantime learn from this owner which replicas the undecided slots wait for.
        self.decide_recovery(number, false, cx.now, cx.node);
        let claim = self.open_claim(number);
        for &slot in claim.undecided() {
            cx.node.registry.enqueue(slot);
            cx.node.pending.to_reconcile.insert(slot);
        }
        if is_complete {
            claim.release_decided();
        }

        self.announce(Lane::Data, &recipients, slots.iter().copied(), cx);
        for slot in slots {
            let mut owned = self.slots.owned(slot).expect("no request takes a slot away");
            owned.notify(OwnerEvent::Announced { reported: &promised }, cx);
            self.resume(slot, cx);
        }
    }

    /// Finishes a claim that was won, except for the slots that wait for their registered data.
    fn finish(&mut self, number: u64, is_complete: bool, now: Millis, node: &Node<A>) {
        let claim = self.claims.get_mut(number).expect("only an open claim is finished");

        // If all acceptors have responded after all, none of them has data that this node lacks.
        if is_complete {
            let missing = claim.missing_data_window(now, node);
            for &slot in claim.slots() {
                // The slot may have been lost, or won again by a later claim.
                let Some(owned) = self.slots.owned(slot) else { continue };
                if Some(owned.owner.won_at()) != claim.won_at() {
                    continue;
                }

                // An undecided slot gets here on each tick, and its wait must end.
                match claim.undecided().contains(&slot) {
                    true => owned.owner.shorten_missing(missing),
                    false => owned.owner.set_missing(missing),
                }
            }
        }
        claim.release_decided();
    }
}

// Time, and changes of the cluster.
impl<A: Application> Replication<A> {
    pub(super) fn check_claim_timeouts(&mut self, cx: &mut Context<'_, A>) {
        for number in self.claims.numbers() {
            let claim = self.claims.get_mut(number).expect("a claim closes no other claim");
            claim.check_timeouts(&self.pulls, cx);
            self.win_pulled_slots(number, cx);
            self.check_claim(number, cx);
        }
    }

    /// Wins the slots that no pull has yet to transfer, as a claim of their own. So one large slot delays no other.
    fn win_pulled_slots(&mut self, number: u64, cx: &mut Context<'_, A>) {
        let claim = self.claims.get_mut(number).expect("only an open claim is split");
        let slots =
            claim.take_pulled_slots(&self.pulls, cx.node.cluster.required_replicas(), cx.now);
        if slots.is_empty() {
            return;
        }

        let new_number = self.claims.next_number();
        let terms = self.slots.terms(slots.iter().copied());
        let new =
            self.open_claim(number).for_pulled_slots(new_number, slots, terms, &cx.node.cluster);
        self.claims.insert(new);
        self.check_claim(new_number, cx);
    }

    /// Adapts the open claims to a new cluster state.
    pub(super) fn update_claims(&mut self, cx: &mut Context<'_, A>) {
        let live = Vec::from_iter(cx.node.cluster.live.iter().copied());
        for number in self.claims.numbers() {
            let claim = self.claims.get_mut(number).expect("a claim closes no other claim");
            for slot in claim.handle_cluster_change(cx.node) {
                self.slots.abandon_claim(slot);
            }
            if !claim.slots().is_empty() {
                claim.add_acceptors(&live, cx);
            }
            self.check_claim(number, cx);
        }
    }
}

fn log_step<A: Application>(claim: u64, step: ClaimStep, slots: usize, cx: &mut Context<'_, A>) {
    A::on_node(NodeEvent::Claim(ClaimEvent { claim, step, slots }), cx);
}
