//! One claim of many slots. It stays open after it is won: for late responses, and until it has decided for each slot
//! whether the winner has the latest registered data.
use std::collections::{BTreeMap, BTreeSet};

use super::acceptor::AcceptorProgress;
use super::evidence::Evidence;
use crate::message::Message;
use crate::mutant::{Rule, is_disabled};
use crate::node::{Context, Node};
use crate::pulls::Pulls;
use crate::replicated::Replicated;
use crate::timeouts::SPLIT_INTERVAL_MS;
use orbweb_members::departures::{MissingDataWindow, REJOIN_WINDOW_MS};
use orbweb_members::state::ClusterState;
use orbweb_primitives::frames::{ClaimResponse, Lane, RangeTerm};
use orbweb_primitives::ids::{Incarnation, Slot};
use orbweb_primitives::time::Millis;

/// One claim of many slots.
#[derive(Debug)]
pub(crate) struct Claim {
    number: u64,
    /// The claimed slots, except those that were lost in the meantime.
    slots: BTreeSet<Slot>,
    /// The slots that every acceptor is asked to promise, with their terms.
    terms: Vec<RangeTerm>,
    /// The live nodes when the claim started. An acceptor that sees the same nodes omits them from its response.
    live: Vec<Incarnation>,
    live_hash: u64,
    acceptors: BTreeMap<Incarnation, AcceptorProgress>,
    /// Members that weren't asked because this node saw them become unreachable, although responses list them as live.
    skipped: BTreeSet<Incarnation>,
    started_at: Millis,
    /// When it started, or was last split.
    split_at: Millis,
    won_at: Option<Millis>,
    evidence: Evidence,
    /// The slots for which it is still unknown whether the winner has their latest registered data.
    undecided: BTreeSet<Slot>,
    /// Whether the claim was won so recently that those may only wait for late responses, or for returning nodes.
    is_recent: bool,
}

/// What a claim must do next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum NextStep {
    Wait,
    /// `is_complete`: every acceptor has promised, and its data is pulled.
    Win {
        is_complete: bool,
    },
    /// It was won, and expects no more responses.
    Finish {
        is_complete: bool,
    },
}

/// What the claimant keeps of one part of a response.
pub(crate) struct ResponsePart {
    pub(crate) attempt: u32,
    pub(crate) number: u32,
    pub(crate) is_last: bool,
    /// The pulls that it has caused.
    pub(crate) pulls: Vec<u64>,
    pub(crate) skips_announcement: bool,
    /// If it lists replica sets that wait for a disk: whether none of them counts as a vote yet.
    pub(crate) lacks_vote: Option<bool>,
}

/// What the new owner starts with.
pub(crate) struct Victory {
    pub(crate) slots: BTreeSet<Slot>,
    pub(crate) elapsed_ms: u64,
    pub(crate) missing: MissingDataWindow,
    /// The acceptors that have promised, and so have sent their reports.
    pub(crate) promised: BTreeSet<Incarnation>,
    /// The nodes that may have something to report, and haven't.
    pub(crate) unreported: Vec<Incarnation>,
    /// The nodes that must learn of the new owner.
    pub(crate) recipients: Vec<Incarnation>,
}

// Asking.
impl Claim {
    /// Starts a claim, and asks every live node, including this one.
    pub(crate) fn start<A: Replicated>(
        number: u64,
        slots: BTreeSet<Slot>,
        terms: Vec<RangeTerm>,
        cx: &mut Context<'_, A>,
    ) -> Self {
        let mut claim = Self::new(number, slots, terms, &cx.node.cluster, cx.now);
        for node in claim.live.clone() {
            claim.add_acceptor(node, cx);
        }
        claim
    }

    fn new(
        number: u64,
        slots: BTreeSet<Slot>,
        terms: Vec<RangeTerm>,
        cluster: &ClusterState,
        now: Millis,
    ) -> Self {
        assert!(!slots.is_empty(), "claim {number} has no slots");
        Self {
            number,
            slots,
            terms,
            live: cluster.live.iter().copied().collect(),
            live_hash: cluster.live_hash(),
            acceptors: BTreeMap::new(),
            skipped: BTreeSet::new(),
            started_at: now,
            split_at: now,
            won_at: None,
            evidence: Evidence::default(),
            undecided: BTreeSet::new(),
            is_recent: false,
        }
    }

    fn add_acceptor<A: Replicated>(&mut self, node: Incarnation, cx: &mut Context<'_, A>) {
        self.acceptors.insert(node, AcceptorProgress::new(cx.now));
        self.skipped.remove(&node);
        self.send_prepare(node, 0, cx);
    }

    fn send_prepare<A: Replicated>(
        &self,
        node: Incarnation,
        attempt: u32,
        cx: &mut Context<'_, A>,
    ) {
        let prepare = Message::Prepare {
            claim: self.number,
            attempt,
            slots: self.terms.clone(),
            live_hash: self.live_hash,
        };
        cx.send(node, Lane::Control, prepare);
    }

    /// Asks the nodes in `live` that haven't been asked yet, because a previous owner may commit with any of them. It
    /// omits those that this node saw become unreachable. A claim that is won asks only while a slot is undecided.
    pub(crate) fn add_acceptors<A: Replicated>(
        &mut self,
        live: &[Incarnation],
        cx: &mut Context<'_, A>,
    ) {
        if self.won_at.is_some() && self.undecided.is_empty() {
            return;
        }

        for &node in live {
            if cx.node.departures.has_member(node) {
                self.skipped.insert(node);
            }
            if !self.acceptors.contains_key(&node) && !cx.node.departures.has(node) {
                self.add_acceptor(node, cx);
            }
        }
    }

    /// Asks unresponsive nodes again, because the request, the response or a part of a snapshot may be lost. Those that
    /// have timed out count as missing.
    pub(crate) fn check_timeouts<A: Replicated>(
        &mut self,
        pulls: &Pulls<A>,
        cx: &mut Context<'_, A>,
    ) {
        let mut retries = Vec::new();
        for (&node, acceptor) in &mut self.acceptors {
            let mut attempt = acceptor.check_timeouts(
                node,
                |pull| pulls.is_open(pull),
                &mut cx.node.transit,
                cx.now,
            );
            if attempt.is_none() && !self.undecided.is_empty() {
                attempt = acceptor.check_vote(cx.now);
            }
            retries.extend(attempt.map(|attempt| (node, attempt)));
        }

        for (node, attempt) in retries {
            self.send_prepare(node, attempt, cx);
        }
    }

    /// Stops waiting for nodes that have departed. If too few have promised, returns the slots that have another
    /// preferred owner by now, and releases them: that node may own them already.
    pub(crate) fn handle_cluster_change<A: Replicated>(&mut self, node: &Node<A>) -> Vec<Slot> {
        self.acceptors.retain(|acceptor, _| !node.departures.has(*acceptor));

        if self.won_at.is_some() || self.promise_count() >= node.cluster.required_replicas().max(1)
        {
            return Vec::new();
        }
        self.slots.extract_if(.., |slot| !node.is_preferred_owner(*slot)).collect()
    }
}

// Responses.
impl Claim {
    /// Records what a response says about other nodes and about replica sets.
    pub(crate) fn record_knowledge<A: Replicated, R>(
        &mut self,
        from: Incarnation,
        response: &ClaimResponse<R>,
        cx: &mut Context<'_, A>,
    ) {
        // A node that only this acceptor sees may have data, so it is asked, too.
        let sees_the_same = response.omissions.is_some_and(|it| it.same_live_nodes);
        let omitted = if sees_the_same { &self.live[..] } else { &[] };
        self.add_acceptors(&[omitted, &response.live].concat(), cx);

        self.evidence.record_sets(from, &response.replica_sets, &mut cx.node.registry, cx.now);
        self.evidence.record_predecessors(from, &response.predecessors);
    }

    /// The open pulls that earlier responses of a node have caused.
    pub(crate) fn pulls_from(&self, node: Incarnation) -> impl Iterator<Item = u64> {
        self.acceptors.get(&node).into_iter().flat_map(|acceptor| acceptor.pulls.iter().copied())
    }

    /// Records a part of a response. Returns whether that node has now promised; `None` if it isn't an acceptor.
    pub(crate) fn record_part(
        &mut self,
        from: Incarnation,
        part: ResponsePart,
        now: Millis,
    ) -> Option<bool> {
        let acceptor = self.acceptors.get_mut(&from)?;
        acceptor.record_frame(now);
        acceptor.record_part(part.attempt, part.number, part.is_last);

        acceptor.pulls.extend(part.pulls);
        acceptor.skips_announcement = part.skips_announcement;
        acceptor.lacks_vote = part.lacks_vote.unwrap_or(acceptor.lacks_vote);
        Some(acceptor.promised)
    }

    pub(super) fn record_transfer(&mut self, from: Incarnation, now: Millis) {
        if let Some(acceptor) = self.acceptors.get_mut(&from).filter(|it| it.promised) {
            acceptor.record_frame(now);
        }
    }

    /// Records that a pull from a node is complete.
    pub(crate) fn finish_pull(&mut self, from: Incarnation, pull: u64) {
        if let Some(acceptor) = self.acceptors.get_mut(&from) {
            acceptor.pulls.remove(&pull);
        }
    }

    pub(super) fn remove_slot(&mut self, slot: Slot) {
        self.slots.remove(&slot);
    }
}

// Winning.
impl Claim {
    pub(crate) fn number(&self) -> u64 {
        self.number
    }

    pub(crate) fn slots(&self) -> &BTreeSet<Slot> {
        &self.slots
    }

    pub(crate) fn won_at(&self) -> Option<Millis> {
        self.won_at
    }

    /// How many nodes have promised, including this one.
    fn promise_count(&self) -> usize {
        self.acceptors.values().filter(|acceptor| acceptor.promised).count()
    }

    /// Whether as many nodes have promised as must store an acknowledged change. With fewer promises, this node could
    /// acknowledge nothing. It would only take slots from an owner that serves.
    fn has_enough_promises(&self, required: usize) -> bool {
        let serves = required > 0 || is_disabled(Rule::ClaimWhenServing);
        serves && self.promise_count() >= required
    }

    /// Decides what to do, if `required` nodes must store a change.
    pub(crate) fn next_step(&self, required: usize, now: Millis) -> NextStep {
        let is_complete = self.acceptors.values().all(AcceptorProgress::is_done);

        // A claim that is won without a responsive acceptor would miss its data, and leave its role in place.
        let has_waited_for_all = self.acceptors.values().all(|it| it.is_done() || it.missing);

        match self.won_at {
            _ if self.slots.is_empty() => NextStep::Wait,
            None if has_waited_for_all && self.has_enough_promises(required) => {
                NextStep::Win { is_complete }
            }
            Some(won_at) if is_complete || now.since(won_at) > REJOIN_WINDOW_MS => {
                NextStep::Finish { is_complete }
            }
            _ => NextStep::Wait,
        }
    }

    /// If all acceptors have promised but pulls take long, removes the slots that need none of them, and returns them.
    pub(crate) fn take_pulled_slots<A: Replicated>(
        &mut self,
        pulls: &Pulls<A>,
        required: usize,
        now: Millis,
    ) -> BTreeSet<Slot> {
        let is_due = self.won_at.is_none()
            && now.since(self.split_at) >= SPLIT_INTERVAL_MS
            && self.acceptors.values().all(|acceptor| acceptor.promised)
            && self.has_enough_promises(required);
        if !is_due || is_disabled(Rule::WinPulledSlots) {
            return BTreeSet::new();
        }

        // A slot that is won before its pull has ended would lack acknowledged data.
        let mut unpulled: BTreeSet<Slot> = BTreeSet::new();
        for pull in self.acceptors.values().flat_map(|acceptor| &acceptor.pulls) {
            let Some(slots) = pulls.remaining_slots(*pull) else { return BTreeSet::new() };
            unpulled.extend(slots);
        }

        self.split_at = now;
        self.slots.extract_if(.., |slot| !unpulled.contains(slot)).collect()
    }

    /// A claim of such slots, with the same responses and nothing left to pull.
    pub(crate) fn for_pulled_slots(
        &self,
        number: u64,
        slots: BTreeSet<Slot>,
        terms: Vec<RangeTerm>,
        cluster: &ClusterState,
    ) -> Self {
        let mut acceptors = self.acceptors.clone();
        for acceptor in acceptors.values_mut() {
            acceptor.pulls.clear();
        }

        Self {
            acceptors,
            skipped: self.skipped.clone(),
            started_at: self.started_at,
            evidence: self.evidence.clone(),
            ..Self::new(number, slots, terms, cluster, self.split_at)
        }
    }

    /// Records that the claim is won.
    pub(crate) fn win<A: Replicated>(
        &mut self,
        is_complete: bool,
        now: Millis,
        node: &Node<A>,
    ) -> Victory {
        assert!(self.won_at.is_none(), "claim {} is won twice", self.number);
        self.won_at = Some(now);
        self.undecided.clone_from(&self.slots);

        // A node that has departed may only be stalled, and still have something to report.
        let (promised, silent): (Vec<_>, Vec<_>) =
            self.acceptors.keys().partition(|it| self.acceptors[it].promised);
        let unreported = silent.into_iter().chain(node.departures.nodes()).collect();

        // An incomplete claim has taken long, so its responses are stale.
        let skips_announcement = |other: &Incarnation| {
            is_complete
                && self.acceptors.get(other).is_some_and(|acceptor| acceptor.skips_announcement)
                && !is_disabled(Rule::TargetedOwnerAnnouncement)
        };

        Victory {
            slots: self.slots.clone(),
            elapsed_ms: now.since(self.started_at),
            missing: self.missing_data_window(now, node),
            promised: promised.into_iter().collect(),
            unreported,
            recipients: node
                .cluster
                .live
                .iter()
                .copied()
                .filter(|it| !skips_announcement(it))
                .collect(),
        }
    }

    /// Until when nodes that haven't responded may bring data that the winner lacks.
    pub(crate) fn missing_data_window<A: Replicated>(
        &self,
        now: Millis,
        node: &Node<A>,
    ) -> MissingDataWindow {
        let departed = node.departures.missing_data_window(
            node.cluster.replication_factor(),
            &self.skipped,
            now,
        );

        // An unresponsive live node may have data that was acknowledged with fewer replicas, so it counts as missing
        // from this moment. A node that is known only from other nodes may be dead, so it counts from the first request.
        let unresponsive = self.acceptors.iter().filter(|(_, acceptor)| !acceptor.is_done());
        let missing_since = unresponsive
            .map(|(other, it)| if node.cluster.is_live(*other) { now } else { it.first_asked_at });
        let until = missing_since.max().map(|at| at + REJOIN_WINDOW_MS).unwrap_or_default();

        MissingDataWindow {
            incomplete_until: departed.incomplete_until.max(until),
            committed_missing_until: departed.committed_missing_until.max(until),
        }
    }

    /// Releases the slots that need nothing more from this claim.
    pub(crate) fn release_decided(&mut self) {
        assert!(self.won_at.is_some(), "claim {} releases slots that it hasn't won", self.number);
        self.slots.retain(|slot| self.undecided.contains(slot));
    }
}

// The registered data.
impl Claim {
    pub(crate) fn evidence(&self) -> &Evidence {
        &self.evidence
    }

    pub(crate) fn undecided(&self) -> &BTreeSet<Slot> {
        &self.undecided
    }

    /// The number of undecided slots that may be decided within seconds. The others wait for lost replicas.
    pub(crate) fn recently_undecided(&self) -> usize {
        if self.is_recent { self.undecided.len() } else { 0 }
    }

    /// Brings the evidence up to date. Only a claim that is won counts responses: until then, a retry may start over.
    pub(crate) fn update_evidence(&mut self, cluster: &ClusterState, now: Millis) {
        if let Some(won_at) = self.won_at {
            self.is_recent = now.since(won_at) <= REJOIN_WINDOW_MS;
            self.evidence.record_responders(
                self.acceptors.iter().filter(|(_, it)| it.is_done()).map(|(node, _)| *node),
            );
        }
        self.evidence.record_members(cluster);
    }

    /// Passes each undecided slot to `decide`, which returns whether it is decided now.
    pub(crate) fn decide(&mut self, mut decide: impl FnMut(Slot, &Evidence) -> bool) {
        self.undecided.retain(|slot| !decide(*slot, &self.evidence));
    }
}
