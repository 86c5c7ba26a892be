//! All slots of a node, and the work that is due for many of them at once.
use std::cell::RefCell;
use std::sync::Arc;

use crate::ownership::cluster::departures::Missing;
use crate::ownership::cluster::ranges::{ranges, ranges_by_term};
use crate::ownership::data::holding::Holding;
use crate::ownership::slot::audience::Audience;
use crate::ownership::slot::headroom::HeldBytes;
use crate::ownership::slot::host::{SlotContext, SlotHost};
use crate::ownership::slot::log::Log;
use crate::ownership::slot::out::Out;
use crate::ownership::slot::owned::OwnedSlot;
use crate::ownership::slot::state::{GatewayInterest, Promised, Role, SlotState};
use crate::protocol::ids::{Epoch, Incarnation, Slot};
use crate::protocol::peer::{Lane, PeerFrame, SlotDigest, SlotRange};
use crate::protocol::time::Millis;

/// How often the memory in use is counted. Changes of data in between are added at once.
const COUNT_MS: u64 = 500;
/// While half of the memory is free, one count of the data is skipped for every so many slots that have data.
const SLOTS_PER_PAUSE: usize = 2_048;
/// Most slots with data in which one tick looks for what has expired.
const EXPIRED_PER_TICK: usize = 160;
/// So many ticks together look at all of them, unless there are too many.
const EXPIRY_TICKS: usize = 20;

/// The slots that a node owns, and how many it claims.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Roles {
    /// Slots that it owns.
    pub owned: u32,
    /// Slots that it claims, or has yet to claim.
    pub claiming: u32,
    /// The slots that it owns, in order.
    pub ranges: Arc<[SlotRange]>,
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Slots {
    states: Vec<SlotState>,
    /// The roles as they were last counted, if none has changed since.
    counted: RefCell<Option<Roles>>,
    /// The slot at which the next look for expired data begins.
    expire_from: Slot,
    /// How many counts of the data were skipped in a row.
    pauses: usize,
    /// When users were last looked at of whom not everything could be noted.
    pub(super) looked_at_unsure: Millis,
}

impl Slots {
    /// So many slots without promises.
    pub(crate) fn new(slots: u16) -> Self {
        let states = (0..slots).map(|slot| SlotState::new(Slot(slot))).collect();
        let (expire_from, looked_at_unsure) = (Slot(0), Millis(0));
        Self { states, counted: RefCell::default(), expire_from, pauses: 0, looked_at_unsure }
    }

    /// A slot, if this cluster has it.
    pub(crate) fn get(&self, slot: Slot) -> Option<&SlotState> {
        self.states.get(slot.index())
    }

    pub(crate) fn get_mut(&mut self, slot: Slot) -> Option<&mut SlotState> {
        self.states.get_mut(slot.index())
    }

    /// All slots, in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &SlotState> {
        self.states.iter()
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut SlotState> {
        self.states.iter_mut()
    }

    /// A slot as its owner sees it, if this node owns it.
    pub(crate) fn owned(&mut self, slot: Slot) -> Option<OwnedSlot<'_>> {
        self.get_mut(slot)?.owned()
    }

    /// The same, if this node owns it in this term.
    pub(crate) fn owned_in(&mut self, slot: Slot, term: u64) -> Option<OwnedSlot<'_>> {
        self.owned(slot).filter(|owned| owned.epoch.term == term)
    }

    /// All slots that this node owns, in order.
    pub(crate) fn all_owned(&mut self) -> impl Iterator<Item = OwnedSlot<'_>> {
        self.states.iter_mut().filter_map(SlotState::owned)
    }

    /// The logs of all slots, in order.
    pub(crate) fn logs(&self, node: &SlotHost) -> impl Iterator<Item = (Slot, &Log)> {
        node.held.iter().filter_map(|slot| Some((*slot, self.get(*slot)?.log()?)))
    }

    /// The highest epoch that was promised for a slot.
    pub(crate) fn promised(&self, slot: Slot) -> Epoch {
        self.get(slot).map_or(Epoch::NONE, SlotState::promised)
    }

    /// Whether this node owns a slot.
    pub(crate) fn owns(&self, slot: Slot) -> bool {
        self.get(slot).is_some_and(|slot| slot.owner().is_some())
    }

    /// This node's data of a slot.
    pub(crate) fn holding(&self, slot: Slot) -> Option<&Holding> {
        self.get(slot)?.holding()
    }
}

// Each change of a role goes through here, because the roles are counted.
impl Slots {
    /// Promises an epoch unless a higher one was promised. A promise to another node than this one, `me`, ends this
    /// node's role.
    pub(crate) fn promise(&mut self, slot: Slot, epoch: Epoch, me: Incarnation) -> Promised {
        let Some(state) = self.states.get_mut(slot.index()) else {
            return Promised::Refused(Epoch::NONE);
        };
        let promised = state.promise(epoch, me);
        if matches!(promised, Promised::Given { .. }) {
            self.count_again();
        }
        promised
    }

    /// Takes the next epoch for a claim and promises it to this node, `me`. Returns the promise before, and this one.
    pub(crate) fn begin_claim(&mut self, slot: Slot, claim: u64, me: Incarnation) -> [Epoch; 2] {
        self.count_again();
        let Some(state) = self.get_mut(slot) else { return [Epoch::NONE; 2] };
        [state.promised(), state.begin_claim(claim, me)]
    }

    /// Makes this node the owner of a slot that it has claimed. Returns what gateways want of the slot.
    pub(crate) fn win(
        &mut self,
        slot: Slot,
        now: Millis,
        missing: Missing,
    ) -> Vec<GatewayInterest> {
        self.count_again();
        self.get_mut(slot).map(|state| state.win(now, missing)).unwrap_or_default()
    }

    /// Ends this node's claim of a slot, without a promise to another node.
    pub(crate) fn give_up(&mut self, slot: Slot) {
        self.count_again();
        self.get_mut(slot).into_iter().for_each(SlotState::give_up);
    }

    /// Counts this node's roles. `home`: whether a slot belongs to this node.
    pub(crate) fn count(&self, home: impl Fn(Slot) -> bool) -> Roles {
        let mut counted = self.counted.borrow_mut();
        counted.get_or_insert_with(|| self.count_all(home)).clone()
    }

    /// Counts the roles anew next time, because slots may belong to other nodes now.
    pub(crate) fn count_again(&mut self) {
        *self.counted.get_mut() = None;
    }

    fn count_all(&self, home: impl Fn(Slot) -> bool) -> Roles {
        let (mut owned, mut claiming) = (Vec::new(), 0);
        for state in &self.states {
            match state.role() {
                Role::Owner(_) => owned.push(state.id),
                Role::Claimant(_) => claiming += 1,
                // A slot that belongs here is claimed when its pause is over, or when this node may serve.
                Role::Idle | Role::Follower(_) => claiming += u32::from(home(state.id)),
            }
        }
        Roles { owned: owned.len() as u32, claiming, ranges: ranges(owned).into() }
    }
}

// Work on many slots.
impl Slots {
    /// Tells nodes which slots this one owns. `yours`: the slots belong to these nodes.
    pub(crate) fn announce(
        &self,
        lane: Lane,
        to: &[Incarnation],
        (slots, yours): (impl Iterator<Item = Slot>, bool),
        out: &mut Out,
    ) {
        if to.is_empty() {
            return;
        }
        let slots = ranges_by_term(slots.map(|slot| (slot, self.promised(slot).term)));
        if !slots.is_empty() {
            out.send_all(to, lane, PeerFrame::Owned { slots, yours });
        }
    }

    /// Compares a gateway's interest, by fingerprints, with what owners have noted here.
    pub(crate) fn compare_interest(
        &mut self,
        gateway: Incarnation,
        slots: &[SlotDigest],
        cx: &mut SlotContext<'_>,
    ) {
        let compared = slots.iter().filter_map(|theirs| {
            Some(self.owned(theirs.slot)?.compare_interest(gateway, theirs.digest, cx.now))
        });
        let slots: Vec<_> = compared.collect();
        if !slots.is_empty() {
            cx.out.send(gateway, Lane::Data, PeerFrame::DigestAnswer { slots });
        }
    }

    /// Drops what has expired in some slots.
    pub(crate) fn expire_some(&mut self, cx: &mut SlotContext<'_>) {
        let most = cx.node.held.len().div_ceil(EXPIRY_TICKS).min(EXPIRED_PER_TICK);
        // After the last slot, the first one is next.
        let mut rest = cx.node.held.range(self.expire_from..).copied();
        let slots: Vec<Slot> = rest.by_ref().take(most).collect();
        self.expire_from = rest.next().unwrap_or(Slot(0));
        for slot in slots {
            self.get_mut(slot).into_iter().for_each(|slot| slot.expire(cx));
        }
    }

    /// Forgets a dead gateway.
    pub(crate) fn forget_gateway(&mut self, gateway: Incarnation, cx: &mut SlotContext<'_>) {
        self.all_owned().for_each(|mut slot| slot.forget_gateway(gateway, cx));
    }

    /// Forgets dead gateways that were missed. A late frame can bring a dead gateway back into an audience.
    pub(crate) fn sweep_audiences(&mut self, cx: &mut SlotContext<'_>) {
        let SlotHost { me, departures, outlook, agenda, .. } = cx.node;
        let audiences = agenda.heard.iter().filter_map(|slot| self.get(*slot)?.audience());
        let gateways = audiences.flat_map(Audience::all_gateways).filter(|it| it != me);
        for gateway in departures.sweep(gateways, outlook, cx.now) {
            self.forget_gateway(gateway, cx);
        }
    }

    /// Counts the memory in use from time to time, and finds out whether there is room for more.
    pub(crate) fn weigh(&mut self, now: Millis, node: &mut SlotHost) {
        let usage = &mut node.memory.usage;
        if now.since(usage.counted) >= COUNT_MS {
            usage.counted = now;
            let mut presence = 0;
            node.agenda.heard.retain(|slot| {
                let audience = self.get(*slot).and_then(SlotState::audience);
                presence += audience.map_or(0, Audience::bytes) as u64;
                audience.is_some()
            });
            usage.held = usage.held.saturating_sub(usage.parts.presence) + presence;
            usage.parts.presence = presence;
            let logs = node.agenda.unheld.iter().filter_map(|slot| self.get(*slot)?.log());
            usage.waiting = (logs.map(Log::bytes).sum::<usize>() + node.parked.bytes()) as u64;
            let is_roomy = usage.held + usage.waiting < usage.max / 2;
            if is_roomy && self.pauses < node.held.len() / SLOTS_PER_PAUSE {
                self.pauses += 1;
            } else {
                self.pauses = 0;
                self.weigh_data(node);
            }
        }
        node.memory.usage.judge(&node.outlook);
    }

    fn weigh_data(&self, node: &mut SlotHost) {
        let usage = &mut node.memory.usage;
        let mut parts = HeldBytes { presence: usage.parts.presence, ..HeldBytes::default() };
        usage.streams = 0;
        let held = node.held.iter().filter_map(|slot| self.holding(*slot)).map(|holding| {
            usage.streams += holding.streams_len() as u64;
            let [streams, users] = holding.largest_parts();
            parts.streams += streams as u64;
            parts.users += users as u64;
            parts.values += holding.values.bytes() as u64;
            holding.bytes() as u64
        });
        let held: u64 = held.sum();
        usage.held = held + parts.presence;
        usage.parts = parts;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ownership::slot::attendance::Sessions;

    #[test]
    fn looks_at_the_data_go_round() {
        let (mut slots, mut out) = (Slots::new(8), Out::default());
        let mut node = SlotHost::new(Incarnation(1), Sessions::default());
        let held = [1, 3, 6].map(Slot);
        let mut looked_at = Vec::new();
        for _ in 0..4 {
            for slot in held {
                slots.states[slot.index()].hold(&mut node.held);
            }
            slots.expire_some(&mut node.context(Millis(1), &mut out));
            looked_at.extend(held.into_iter().filter(|slot| !node.held.contains(slot)));
        }
        assert_eq!(looked_at, [1, 3, 6, 1].map(Slot), "a look drops what is empty");
    }
}
