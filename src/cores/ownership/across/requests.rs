//! Requests of gateways. The owner of a slot serves them. Other nodes name the owner, or keep a request while they claim
//! the slot.
use crate::ownership::owner::Ownership;
use crate::ownership::slot::host::SlotHost;
use crate::ownership::slot::out::Out;
use crate::ownership::slot::parked::OwnerRequest;
use crate::ownership::slot::state::Role;
use crate::protocol::ids::{Epoch, Incarnation, Slot};
use crate::protocol::peer::{Lane, PeerFrame};
use crate::protocol::time::Millis;
use crate::protocol::value::{ValueKey, ValueState};

/// Where a request can be served.
enum Gate {
    /// Here and now.
    Serve,
    /// Probably here, but not yet.
    Park,
    /// At this other node, if one is known.
    Elsewhere(Option<Incarnation>),
}

impl Ownership {
    /// Takes a request that has just come. If its sender has promised a higher epoch than all that this node knows, this
    /// node's ownership is over.
    pub(crate) fn handle_request(
        &mut self,
        from: Incarnation,
        frame: PeerFrame,
        now: Millis,
        out: &mut Out,
    ) {
        let Some((slot, epoch)) = slot_and_epoch(&frame) else { return };
        if epoch > self.slots.promised(slot) {
            self.promise_to(slot, epoch, now);
        }
        let request = self.node.parked.receive(from, frame, now);
        self.take_request(slot, request, now, out);
    }

    /// The answer to a request of this node to read a key of the slot, if this node would give it at once.
    pub fn value(&self, slot: Slot, key: &ValueKey, now: Millis) -> Option<ValueState> {
        let SlotHost { me, outlook, parked, .. } = &self.node;
        let is_asked = outlook.placement.home(slot) == Some(*me);
        let waits = parked.waits(slot) || self.leases.was_held_up(now);
        let serves = is_asked && !waits && matches!(self.gate(slot, now), Gate::Serve);
        self.slots.get(slot).filter(|_| serves)?.current_value(key, &self.node, now)
    }

    /// Serves the requests that have waited for a slot, in order, or sends them on.
    pub(crate) fn serve_parked(&mut self, slot: Slot, now: Millis, out: &mut Out) {
        for request in self.node.take_parked(slot) {
            self.take_request(slot, request, now, out);
        }
    }

    fn take_request(&mut self, slot: Slot, request: OwnerRequest, now: Millis, out: &mut Out) {
        match self.gate(slot, now) {
            Gate::Serve => {
                if let Some(mut owned) = self.slots.owned(slot) {
                    owned.take(request, &mut self.node.context(now, out));
                }
            }
            Gate::Park => self.node.parked.park(slot, request, out),
            Gate::Elsewhere(owner) => match request.frame {
                PeerFrame::Fanout { slot, channel, message, forwarded: false } => {
                    if let Some(owner) = owner {
                        let frame = PeerFrame::Fanout { slot, channel, message, forwarded: true };
                        out.send(owner, Lane::Data, frame);
                    }
                }
                _ => request.bounce(owner, out),
            },
        }
    }

    /// Decides where a request for a slot can be served. That depends on who owns the slot, never on what the request
    /// asks for.
    fn gate(&self, slot: Slot, now: Millis) -> Gate {
        let (me, outlook) = (self.node.me, &self.node.outlook);
        let home = outlook.placement.home(slot);
        let Some(state) = self.slots.get(slot) else { return Gate::Elsewhere(home) };
        match state.role() {
            Role::Owner(_) if outlook.required() > 0 => Gate::Serve,
            Role::Owner(_) | Role::Claimant(_) => Gate::Park,
            Role::Idle | Role::Follower(_) if home == Some(me) => {
                // The living node to which this one leaves the slot for now.
                let claimant = Some(state.promised().owner).filter(|claimant| {
                    let waits = self.claims.backs_off(slot, now)
                        || self.claims.takers.spares(*claimant, now);
                    waits && *claimant != me && outlook.lives(*claimant)
                });
                claimant.map_or(Gate::Park, |claimant| Gate::Elsewhere(Some(claimant)))
            }
            Role::Idle | Role::Follower(_) => Gate::Elsewhere(home),
        }
    }
}

/// The slot that a request is about, and the highest epoch that its sender promised for it.
fn slot_and_epoch(request: &PeerFrame) -> Option<(Slot, Epoch)> {
    match request {
        PeerFrame::Operation(operation) => Some((operation.slot, operation.epoch)),
        PeerFrame::Ask { slot, epoch, .. } => Some((*slot, *epoch)),
        PeerFrame::Fanout { slot, .. } | PeerFrame::Unsubscribe { slot, .. } => {
            Some((*slot, Epoch::NONE))
        }
        PeerFrame::Interest { interest, .. } => Some((interest.slot, Epoch::NONE)),
        _ => None,
    }
}
