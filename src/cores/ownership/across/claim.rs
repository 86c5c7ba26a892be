//! The claim: the only procedure by which a node becomes the owner of slots, after a start, a crash, a join
//! or a leave. The claimant promises the slots to itself, asks every live node to promise them and to say
//! what it holds, pulls what it lacks, and then serves. This file is the claimant's side; `answer` is the
//! side of the nodes that it asks.
mod announce;
mod answer;
mod asked;
mod backoff;
mod outdated;
mod question;
mod quiet;
mod silence;
mod takers;
mod values;
mod won;

use std::collections::{BTreeMap, BTreeSet};

use rand::SeedableRng;
use rand::rngs::StdRng;

use super::pull::Pulls;
use super::slots::Slots;
use crate::mutant::{Rule, without};
use crate::ownership::cluster::departures::{INCOMPLETE_MS, Missing};
use crate::ownership::cluster::ranges::ranges_by_term;
use crate::ownership::owner::Ownership;
use crate::ownership::slot::host::SlotHost;
use crate::ownership::slot::out::Out;
use crate::ownership::slot::state::{Role, SlotState};
use crate::protocol::ids::{Epoch, Incarnation, Slot};
use crate::protocol::peer::{ClaimAnswer, SlotDigest, SlotEpoch, SlotInterest, SlotTops};
use crate::protocol::time::Millis;
pub(crate) use answer::{Asking, Stake};
use asked::AskedNode;
use backoff::Backoff;
use question::ClaimQuestion;
use quiet::Quiet;
use takers::Takers;
pub use values::MissingValues;
use values::ValueEvidence;

/// After a lost claim, a node pauses before it claims the slot again. If it then keeps the slot for this long, its next
/// pause is short again.
const FORGIVEN_MS: u64 = 20_000;
/// Stands for the claim's number in a pull that belongs to no claim.
pub(crate) const NO_CLAIM: u64 = 0;
/// Most streams and slots named in one `Pull`. That keeps it under some 3 MB.
const PULL_NAMES: usize = 10_000;

/// One claim of many slots.
#[derive(Debug)]
pub(crate) struct Claim {
    /// The claimed slots, without those that were lost meanwhile.
    slots: BTreeSet<Slot>,
    question: ClaimQuestion,
    asked: BTreeMap<Incarnation, AskedNode>,
    /// Members that this node saw vanish, and so didn't ask, although answers name them as living.
    passed_over: BTreeSet<Incarnation>,
    begun: Millis,
    /// How many requests this node had received when the claim began. The answers of gateways are newer than these.
    received: u64,
    /// When the slots were won. The claim then stays open for answers that come later.
    won: Option<Millis>,
    values: ValueEvidence,
}

impl Claim {
    fn ask(&mut self, node: Incarnation, now: Millis, out: &mut Out) {
        self.asked.insert(node, AskedNode::new(now));
        self.passed_over.remove(&node);
        self.question.send(node, 0, out);
    }

    /// Also asks the nodes of `live` that weren't asked yet, except those that this node saw vanish. A claim that is
    /// won asks them only while it waits for values.
    fn learn_of(&mut self, live: &[Incarnation], host: &SlotHost, now: Millis, out: &mut Out) {
        if self.won.is_some() && self.values.open.is_empty() {
            return;
        }
        for node in live.iter().copied() {
            if host.departures.has_member(node) {
                self.passed_over.insert(node);
            }
            if !self.asked.contains_key(&node) && !host.departures.has(node) {
                self.ask(node, now, out);
            }
        }
    }

    /// How many nodes have promised, this one included.
    fn promised(&self) -> usize {
        self.asked.values().filter(|asked| asked.promised).count()
    }

    /// Whether as many nodes have promised as must hold what is acknowledged. With fewer promises, this node
    /// could acknowledge nothing. It would only take slots from an owner that serves, without knowing their
    /// whole audience.
    fn may_win(&self, required: usize) -> bool {
        let serves = required > 0 || without(Rule::ClaimWhenServing);
        serves && self.promised() >= required
    }
}

/// The claims of this node, and when the next ones are due.
#[derive(Debug)]
pub(crate) struct Claims {
    /// By their numbers.
    open: BTreeMap<u64, Claim>,
    begun: u64,
    /// When to look through the slots for those to claim; `None` = after the next change.
    due: Option<Millis>,
    backoffs: BTreeMap<Slot, Backoff>,
    quiet: Quiet,
    pub(crate) takers: Takers,
    /// When this node last told others that it still owns slots of theirs.
    announced: Millis,
    random: StdRng,
}

impl Claims {
    /// `seed` is for the random part of pauses.
    pub(crate) fn new(seed: u64) -> Self {
        let (open, backoffs, quiet) = (BTreeMap::new(), BTreeMap::new(), Quiet::default());
        let random = StdRng::seed_from_u64(seed);
        let takers = Takers::default();
        Self { open, begun: 0, due: None, backoffs, quiet, takers, announced: Millis(0), random }
    }

    /// How many claims were begun so far.
    pub(crate) fn begun(&self) -> u64 {
        self.begun
    }

    /// Plans to look for slots to claim at `at`, unless an earlier look is already planned.
    pub(crate) fn look_at(&mut self, at: Millis) {
        self.due = Some(self.due.map_or(at, |due| due.min(at)));
    }

    /// Call this when the view has changed, and has so many nodes now.
    pub(crate) fn note_view(&mut self, nodes: usize, now: Millis) {
        self.quiet.disturb(nodes, now);
    }

    /// Call this when the outlook has changed. This node then looks for slots to claim at the next chance. If a
    /// slot's owner is dead, the slot's pause ends; `owner_lives` says whether the owner lives. If this node owns
    /// slots that belong to other nodes, it tells those nodes again.
    pub(crate) fn look_again(&mut self, now: Millis, owner_lives: impl Fn(Slot) -> bool) {
        self.announced = Millis(0);
        self.backoffs.retain(|slot, _| owner_lives(*slot));
        self.due = Some(now);
    }

    /// Gives up a slot of a claim.
    pub(crate) fn leave(&mut self, number: u64, slot: Slot) {
        if let Some(claim) = self.open.get_mut(&number) {
            claim.slots.remove(&slot);
        }
    }

    /// Compares a node's slots with those here. Returns those that differ, each with the last positions of the
    /// streams here. Slots that are already being pulled for an earlier answer are left out.
    fn lacking(
        &self,
        from: Incarnation,
        number: u64,
        digests: &[SlotDigest],
        (slots, pulls): (&Slots, &Pulls),
    ) -> Vec<SlotTops> {
        let Some(claim) = self.open.get(&number) else { return vec![] };
        if without(Rule::PullBeforeServing) {
            return vec![];
        }
        let begun = claim.asked.get(&from).into_iter().flat_map(|asked| &asked.pulls);
        let coming = pulls.strays(begun);
        let differs = |theirs: &&SlotDigest| {
            let ours = slots.holding(theirs.slot).map(|holding| holding.digest());
            let known = ours == Some(theirs.digest) || coming.contains(*theirs);
            claim.slots.contains(&theirs.slot) && !known
        };
        let tops = |theirs: &SlotDigest| pulls.tops(slots, theirs.slot);
        digests.iter().filter(differs).map(tops).collect()
    }

    /// Notes that a pull from a node is complete.
    pub(crate) fn end_pull(&mut self, number: u64, from: Incarnation, pull: u64) {
        let asked = self.open.get_mut(&number).and_then(|claim| claim.asked.get_mut(&from));
        if let Some(asked) = asked {
            asked.pulls.remove(&pull);
        }
    }

    /// Ends a claim that was won, except for the slots that wait for their values. `missing`: which nodes are missing now,
    /// if all have answered.
    fn end(&mut self, number: u64, missing: Option<Missing>, slots: &mut Slots) {
        let Some(claim) = self.open.get_mut(&number) else { return };
        for slot in claim.slots.extract_if(.., |slot| !claim.values.open.contains(slot)) {
            let Some(owned) = slots.get_mut(slot).and_then(SlotState::owner_mut) else {
                continue;
            };
            // If the slot was lost since and won again, the later claim still waits for nodes.
            if claim.won == Some(owned.won) {
                owned.unheard = vec![];
            }
            owned.missing = missing.unwrap_or(owned.missing);
        }
        if claim.slots.is_empty() {
            self.open.remove(&number);
        }
    }
}

impl Ownership {
    /// Claims all slots that belong to this node, except those that it owns or claims already and those in a
    /// pause. While the view changes, it claims only those of dead owners.
    pub(crate) fn claim_due_slots(&mut self, now: Millis, out: &mut Out) {
        let SlotHost { me, outlook, .. } = &self.node;
        if (outlook.required() == 0 && !without(Rule::ClaimWhenServing))
            || self.claims.due.is_none_or(|due| now < due)
        {
            return;
        }
        let quiet = &mut self.claims.quiet;
        let waits = [quiet.rests(now), quiet.begins(!outlook.joining.is_empty(), now)];
        let [rests_from, quiet_from] =
            waits.map(|from| from.filter(|_| !without(Rule::ClaimWhenQuiet)));
        let spared_until = self.claims.takers.until(now);
        let may_claim = |before: Epoch| match before {
            Epoch::NONE => rests_from.is_none(),
            before if self.claims.takers.spares(before.owner, now) => false,
            before => quiet_from.is_none() || !outlook.lives(before.owner),
        };
        let due = self.slots.iter().filter(|slot| {
            matches!(slot.role(), Role::Idle | Role::Follower(_))
                && outlook.placement.home(slot.id) == Some(*me)
                && may_claim(slot.promised())
                && self.claims.backoffs.get(&slot.id).is_none_or(|backoff| backoff.until <= now)
        });
        let due: BTreeSet<Slot> = due.map(|slot| slot.id).collect();
        self.claims.backoffs.retain(|_, backoff| now < backoff.until + FORGIVEN_MS);
        let waiting = self.claims.backoffs.values().map(|backoff| backoff.until);
        let waits = [rests_from, quiet_from, spared_until].into_iter().flatten();
        self.claims.due = waiting.filter(|until| *until > now).chain(waits).min();
        if due.is_empty() {
            return;
        }
        self.claims.begun += 1;
        let number = self.claims.begun;
        let mut claimed = Vec::new();
        for slot in &due {
            let [before, epoch] = self.slots.begin_claim(*slot, number, self.node.me);
            // The owner before this claim may be dead, and would be asked for the copy for ever.
            self.pulls.copying.unwant(*slot);
            claimed.push((*slot, epoch.term));
            if before != Epoch::NONE && !self.node.outlook.lives(before.owner) {
                // The former owner isn't asked to promise, because it seems dead. If it lives, it must hear
                // that its epoch is over.
                self.node.owed.fence(before.owner, *slot, epoch);
            }
        }
        let outlook = &self.node.outlook;
        let mut claim = Claim {
            slots: due,
            question: ClaimQuestion::new(number, ranges_by_term(claimed), outlook),
            asked: BTreeMap::new(),
            passed_over: BTreeSet::new(),
            begun: now,
            received: self.node.parked.received(),
            won: None,
            values: ValueEvidence::default(),
        };
        outlook.live.iter().for_each(|node| claim.ask(*node, now, out));
        self.claims.open.insert(number, claim);
    }

    /// Takes a part of a node's answer to a claim.
    pub(crate) fn handle_promise(
        &mut self,
        from: Incarnation,
        answer: ClaimAnswer,
        now: Millis,
        out: &mut Out,
    ) {
        let number = answer.claim;
        if !self.claims.open.contains_key(&number) {
            return;
        }
        for SlotEpoch { slot, epoch } in answer.rejected {
            self.lose(number, slot, epoch, now, out);
        }
        let brief = answer.brief.unwrap_or_default();
        if let Some(claim) = self.claims.open.get_mut(&number) {
            let same = if brief.sees_same { &claim.question.live[..] } else { &[] };
            claim.learn_of(&[same, &answer.live].concat(), &self.node, now, out);
            claim.values.note(from, &answer.replica_sets, &mut self.node.registry, now);
        }
        let SlotHost { me, departures, outlook, .. } = &mut self.node;
        departures.hear(&answer.vanished, (*me, outlook), now);
        let digests: BTreeMap<Slot, SlotDigest> =
            answer.digests.iter().map(|digest| (digest.slot, *digest)).collect();
        let mut pulls = Vec::new();
        let lacking = match from == self.node.me {
            true => vec![],
            false => {
                let held = (&self.slots, &self.pulls);
                self.claims.lacking(from, number, &answer.digests, held)
            }
        };
        for lacking in in_pulls(lacking) {
            let unknown = lacking.iter().filter_map(|tops| digests.get(&tops.slot).copied());
            let unknown = unknown.collect();
            let pull = self.pulls.begin(from, number, lacking, now, out);
            self.pulls.note_strays(pull, unknown);
            pulls.push(pull);
        }
        if from != self.node.me {
            let digest = |slot: Slot| self.slots.get(slot)?.digest();
            let equal = |it: &SlotDigest| digest(it.slot) == Some(it.digest);
            let equal: Vec<SlotDigest> = answer.digests.into_iter().filter(equal).collect();
            self.strays.take_in(&self.slots, from, &equal);
        }
        let Some(claim) = self.claims.open.get_mut(&number) else { return };
        let Some(asked) = claim.asked.get_mut(&from) else { return };
        (asked.heard, asked.tries) = (now, 0);
        asked.note_part(answer.attempt, answer.part, answer.last);
        asked.pulls.extend(pulls);
        asked.is_unconcerned = brief.is_unconcerned;
        let (won, promised) = (claim.won.is_some(), asked.promised);
        for SlotInterest { slot, channels } in answer.interest {
            let Some(state) = self.slots.get_mut(slot) else { continue };
            if let Some(claimed) = state.claimed_mut(number) {
                claimed.interest.push((from, channels));
            } else if let Some(mut owned) = state.owned().filter(|_| won) {
                owned.adopt_interest(from, channels, &mut self.node.context(now, out));
            }
        }
        if won && promised {
            for slot in &claim.slots {
                // If the slot was lost since and won again, the node has yet to answer the later claim.
                let owned = self.slots.owned(*slot).filter(|it| claim.won == Some(it.notes.won));
                owned.into_iter().for_each(|it| it.notes.unheard.retain(|node| *node != from));
            }
        }
        self.check_claim(number, now, out);
    }

    /// Gives up a slot for which a node has promised a higher epoch.
    fn lose(&mut self, number: u64, slot: Slot, higher: Epoch, now: Millis, out: &mut Out) {
        if higher <= self.slots.promised(slot) || higher.owner == self.node.me {
            return;
        }
        self.node.counts.rejected += 1;
        self.claims.leave(number, slot);
        let role = self.slots.get(slot).map(SlotState::role);
        let claimed = matches!(role, Some(Role::Claimant(_)));
        self.promise_to(slot, higher, now);
        if !claimed {
            self.claims.back_off(slot, now);
        }
        self.serve_parked(slot, now, out);
    }

    /// Wins the claim once each node that was asked has answered or counts as missing. Ends the claim once
    /// all have answered, or some time after it was won.
    pub(crate) fn check_claim(&mut self, number: u64, now: Millis, out: &mut Out) {
        self.decide_values(number, false, now);
        let Some(claim) = self.claims.open.get(&number) else { return };
        let complete = claim.asked.values().all(AskedNode::done);
        let ready = claim.asked.values().all(|asked| asked.done() || asked.missing);
        match claim.won {
            _ if claim.slots.is_empty() => drop(self.claims.open.remove(&number)),
            None if ready && claim.may_win(self.node.outlook.required()) => {
                self.win(number, complete, now, out);
            }
            Some(_) if complete => {
                // None of the nodes that were asked holds anything that isn't known here.
                let copies = self.node.outlook.copies_wanted();
                let missing = self.node.departures.missing(copies, &claim.passed_over, now);
                self.claims.end(number, Some(missing), &mut self.slots);
            }
            Some(won) if now.since(won) > INCOMPLETE_MS => {
                self.claims.end(number, None, &mut self.slots);
            }
            _ => {}
        }
    }
}

/// Cuts a list of lacking slots into pieces that are short enough for one `Pull` each.
fn in_pulls(lacking: Vec<SlotTops>) -> Vec<Vec<SlotTops>> {
    let mut pulls: Vec<Vec<SlotTops>> = Vec::new();
    let mut names = 0;
    for mut tops in lacking {
        // If one slot has more streams, the holder sends the others whole.
        tops.streams.truncate(PULL_NAMES);
        let more = tops.streams.len() + 1;
        names += more;
        match pulls.last_mut().filter(|_| names <= PULL_NAMES) {
            Some(pull) => pull.push(tops),
            None => {
                names = more;
                pulls.push(vec![tops]);
            }
        }
    }
    pulls
}
