//! Winning a claim. Nodes that were missing may still answer later.
use super::outdated::Outdated;
use crate::mutant::{Rule, without};
use crate::ownership::cluster::departures::{INCOMPLETE_MS, Missing};
use crate::ownership::owner::Ownership;
use crate::ownership::slot::out::Out;
use crate::ownership::slot::state::SlotState;
use crate::protocol::ids::Incarnation;
use crate::protocol::peer::Lane;
use crate::protocol::time::Millis;

impl Ownership {
    pub(super) fn win(&mut self, number: u64, complete: bool, now: Millis, out: &mut Out) {
        let Some(claim) = self.claims.open.get_mut(&number) else { return };
        let slots = claim.slots.clone();
        claim.won = Some(now);
        let counts = &mut self.node.counts;
        counts.claims.note(now.since(claim.begun) * 1_000);
        counts.won += slots.len() as u64;
        counts.incomplete += if complete { 0 } else { slots.len() as u64 };
        // A silent node that lives may hold something that was acknowledged with fewer copies: count it as
        // missing from now on. A node known only from others may be dead: count it as missing from the moment
        // we first asked it.
        let outlook = self.node.outlook.clone();
        let silent = claim.asked.iter().filter(|(_, asked)| !asked.done());
        let gone = silent.map(|(node, asked)| if outlook.lives(*node) { now } else { asked.since });
        let until = gone.max().map(|at| at + INCOMPLETE_MS).unwrap_or_default();
        let unheard = claim.asked.iter().filter(|(_, asked)| !asked.promised);
        let unheard: Vec<Incarnation> = unheard.map(|(node, _)| *node).collect();
        // A claim that isn't complete has taken long, so its answers are old.
        let is_spared = |node: &Incarnation| {
            complete
                && claim.asked.get(node).is_some_and(|asked| asked.is_unconcerned)
                && !without(Rule::FewOwned)
        };
        let told: Vec<Incarnation> =
            outlook.live.iter().copied().filter(|it| !is_spared(it)).collect();
        let outdated = Outdated::by(claim);
        let copies = outlook.copies_wanted();
        let mut missing = self.node.departures.missing(copies, &claim.passed_over, now);
        claim.values.open.clone_from(&slots);
        let Missing { incomplete_until, lacking_until } = &mut missing;
        (*incomplete_until, *lacking_until) =
            (until.max(*incomplete_until), until.max(*lacking_until));
        for slot in &slots {
            let mut wanted = self.slots.win(*slot, now, missing);
            // The interest of a gateway counts even if this node doesn't know the gateway yet, but not if
            // this node saw it vanish.
            wanted.retain(|(gateway, _)| !self.node.departures.has(*gateway));
            if let Some(mut owned) = self.slots.owned(*slot) {
                owned.notes.unheard.clone_from(&unheard);
                owned.begin(wanted, &mut self.node.context(now, out));
            }
        }
        self.decide_values(number, false, now);
        if let Some(claim) = self.claims.open.get_mut(&number) {
            // Nodes that start meanwhile learn from this owner whom these slots wait for.
            claim.values.open.iter().for_each(|slot| self.node.registry.publish(*slot));
            self.node.agenda.unreviewed.extend(&claim.values.open);
            if complete {
                claim.slots.clone_from(&claim.values.open);
            }
            if claim.slots.is_empty() {
                self.claims.open.remove(&number);
            }
        }
        self.slots.announce(Lane::Data, &told, (slots.iter().copied(), false), out);
        for slot in slots {
            let audience = self.slots.get(slot).and_then(SlotState::audience);
            self.node.parked.drop_some(slot, |request| outdated.covers(request, audience));
            self.serve_parked(slot, now, out);
        }
    }
}
