//! `Core`: the two cores of a node as one machine. The engine and the simulator drive it: an event in,
//! actions out. It handles frames from this node to itself at once.
use std::collections::VecDeque;

use super::event::{Action, CoreStatus, Event, Request};
use super::router::{Context, Router};
use super::survey::{SURVEYED_AT_ONCE, Survey, Tally};
use crate::ownership::attendance::Sessions;
use crate::ownership::copies::CopyReport;
use crate::ownership::disk::Disk;
use crate::ownership::headroom::Usage;
use crate::ownership::out::Out;
use crate::ownership::owner::Ownership;
use crate::ownership::validate::check;
use crate::ownership::{Asking, Stake};
use crate::protocol::backend::Wanted;
use crate::protocol::channel::Channel;
use crate::protocol::ids::{Incarnation, Slot};
use crate::protocol::peer::PeerFrame;
use crate::protocol::time::Millis;
use crate::protocol::value::{ValueKey, ValueState};

/// Frames for which room is kept between two events.
const FRAMES_ROOM: usize = 256;

/// See the module.
#[derive(Debug)]
pub struct Core {
    me: Incarnation,
    slots: u16,
    ownership: Ownership,
    router: Router,
    leaving: bool,
    drained: bool,
    /// Counts publications while somebody looks.
    tally: Option<Box<Tally>>,
    /// Both are empty between two events. Their room serves the next one.
    out: Out,
    own_frames: VecDeque<PeerFrame>,
}

/// Settings that are the same on all nodes of a cluster.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// How many slots the cluster has.
    pub slots: u16,
    /// How many nodes hold everything, 1 to 5.
    pub copies: u8,
    /// When users count as gone.
    pub sessions: Sessions,
}

impl Core {
    /// The cores of a node that has just started. `seed` is the source of all their randomness.
    pub fn new(me: Incarnation, settings: Settings, seed: u64) -> Self {
        let Settings { slots, copies, sessions } = settings;
        Self {
            me,
            slots,
            ownership: Ownership::new(me, slots, copies, sessions, seed),
            router: Router::default(),
            leaving: false,
            drained: false,
            tally: None,
            out: Out::default(),
            own_frames: VecDeque::new(),
        }
    }

    /// Handles one event and appends what is to be done to `actions`, in order.
    pub fn handle(&mut self, event: Event, now: Millis, actions: &mut Vec<Action>) {
        let (slots, mut out) = (self.slots, std::mem::take(&mut self.out));
        let ticked = matches!(event, Event::Tick);
        match event {
            Event::Request(request) => {
                let mut context = context(slots, &self.ownership, now, &mut out, actions);
                self.router.handle_request(request, &mut context);
            }
            Event::Frames { from, frames } => {
                for frame in frames {
                    if let Err(invalid) = check(&frame, self.slots) {
                        tracing::debug!(target: "orbweb::delivery::core", ?from, %invalid, "frame.invalid");
                        continue;
                    }
                    self.handle_frame(from, frame, now, &mut out, actions);
                }
            }
            Event::LinkUp(node) => {
                self.ownership.renew_link(node, now, &mut out);
                let mut context = context(slots, &self.ownership, now, &mut out, actions);
                self.router.reroute(Some(node), &mut context);
            }
            Event::LinkDown(node) => self.router.questions.lose_link(node),
            Event::Outlook(outlook) => {
                self.ownership.set_outlook(outlook, now, &mut out);
                let mut context = context(slots, &self.ownership, now, &mut out, actions);
                self.router.reroute(None, &mut context);
            }
            Event::Told { slot, number } => self.ownership.handle_told(slot, number, now, &mut out),
            Event::Rooms(rooms) => self.ownership.set_rooms(rooms),
            Event::Stored(number) => self.ownership.handle_stored(number, now, &mut out),
            Event::Leave => {
                self.leaving = true;
                self.ownership.leave();
            }
            Event::GiveUpValues => self.ownership.give_up_values(now),
            Event::GoOn => {
                self.router.search(&mut context(slots, &self.ownership, now, &mut out, actions));
            }
            Event::Tick => {
                self.ownership.tick(now, &mut out);
                self.router.tick(&mut context(slots, &self.ownership, now, &mut out, actions));
            }
        }
        loop {
            self.flush(&mut out, now, actions);
            self.ownership.send_gathered(now, &mut out);
            if out.sends.is_empty() && !self.ownership.has_gathered() {
                break;
            }
        }
        out.sends.shrink_to(FRAMES_ROOM);
        self.own_frames.shrink_to(FRAMES_ROOM);
        self.out = out;
        if self.ownership.needs_disk() {
            actions.push(Action::Store);
        }
        if ticked {
            self.check_drained(now, actions);
        }
    }

    /// Handles a request that another event follows at once. What is gathered for other nodes, such as changes for
    /// followers, leaves with that event: so one frame serves many requests.
    pub fn handle_ahead(&mut self, request: Request, now: Millis, actions: &mut Vec<Action>) {
        let mut out = std::mem::take(&mut self.out);
        let mut context = context(self.slots, &self.ownership, now, &mut out, actions);
        self.router.handle_request(request, &mut context);
        self.flush(&mut out, now, actions);
        self.out = out;
    }

    /// The answer that a request to read this key would get, if that takes neither another node nor any waiting.
    pub fn value(&self, key: &ValueKey, now: Millis) -> Option<ValueState> {
        self.ownership.value(key.slot(self.slots), key, now)
    }

    fn handle_frame(
        &mut self,
        from: Incarnation,
        frame: PeerFrame,
        now: Millis,
        out: &mut Out,
        actions: &mut Vec<Action>,
    ) {
        if let Some(tally) = &mut self.tally {
            tally.note(&frame);
        }
        let frame = match frame {
            PeerFrame::Prepare { claim, attempt, slots, live } => {
                let interests = self.router.interests();
                let interest = |slot: Slot| interests.of(slot);
                let stake = Stake { interest, is_awaited: self.router.awaits_owner(&slots) };
                let asking = Asking { from, claim, attempt, ranges: &slots, their_live: live };
                return self.ownership.handle_prepare(asking, stake, now, out);
            }
            PeerFrame::Replicate { tails } => {
                let interests = self.router.interests();
                let asks = |slot: Slot, channel: &Channel| interests.asks(slot, channel);
                return self.ownership.handle_replicate(from, tails, asks, now, out);
            }
            PeerFrame::Owned { slots, yours } => {
                self.ownership.handle_owned(from, (&slots, yours), now, out);
                let mut context = context(self.slots, &self.ownership, now, out, actions);
                return self.router.handle_owned(from, &slots, &mut context);
            }
            frame => frame,
        };
        let Some(frame) = self.ownership.handle(from, frame, now, out) else { return };
        // The rest is for the router: every frame has exactly one reader.
        let mut context = context(self.slots, &self.ownership, now, out, actions);
        let unread = self.router.handle(from, frame, &mut context);
        let for_shells = unread.as_ref().is_none_or(PeerFrame::is_for_shells);
        debug_assert!(for_shells, "nobody reads {unread:?}");
    }

    /// Turns frames for other nodes into actions, and handles those for this node in their turn.
    fn flush(&mut self, out: &mut Out, now: Millis, actions: &mut Vec<Action>) {
        loop {
            if std::mem::take(&mut out.caught_up) {
                actions.push(Action::CaughtUp);
            }
            actions.extend(out.tellings.drain(..).map(Action::Tell));
            for mut sending in out.sends.drain(..) {
                if self.ownership.outlook().has_older_nodes {
                    sending.frame.downgrade();
                }
                let len = sending.to.len();
                sending.to.retain(|node| *node != self.me);
                let to_me = sending.to.len() < len;
                if !sending.to.is_empty() {
                    if to_me {
                        self.own_frames.push_back(sending.frame.clone());
                    }
                    actions.push(Action::Send(sending));
                } else if to_me {
                    self.own_frames.push_back(sending.frame);
                }
            }
            let Some(frame) = self.own_frames.pop_front() else { return };
            self.handle_frame(self.me, frame, now, out, actions);
        }
    }

    /// A leaving node may go when it owns nothing and its clients wait for nothing.
    fn check_drained(&mut self, now: Millis, actions: &mut Vec<Action>) {
        if !self.leaving || self.drained {
            return;
        }
        let outlook = self.ownership.outlook();
        // Without another member, up or joining, there is nobody to hand over to. But members that vanished a
        // moment ago may only hang, or this node did.
        let hope = self.ownership.misses_members(now);
        let mut members = outlook.view.members().iter().chain(&outlook.joining);
        let others = hope || members.any(|member| member.id.incarnation != self.me);
        let roles = self.ownership.roles();
        let handed_over = roles.owned + roles.claiming == 0 && self.ownership.is_covered();
        if !others || (handed_over && self.router.is_idle()) {
            self.drained = true;
            actions.push(Action::Drained);
        }
    }

    /// The cores' report on themselves.
    pub fn status(&self) -> CoreStatus {
        self.status_with(self.ownership.copy_report())
    }

    /// The same with an earlier report on the copies. A new one takes a look at each slot that has data.
    pub fn status_with(&self, copies: CopyReport) -> CoreStatus {
        let roles = self.ownership.roles();
        let ((_, parked), usage) = (self.ownership.sizes(), self.ownership.usage());
        CoreStatus {
            view_hash: self.ownership.outlook().view.hash(),
            slots_owned: roles.owned,
            owned: roles.ranges,
            slots_claiming: roles.claiming,
            streams: usage.streams,
            pending: (self.router.operations.len() + self.router.questions.len()) as u64,
            parked,
            channels: self.router.interests().channels(),
            copies,
            missing_values: self.ownership.missing_values(),
            held: usage.parts,
            counts: self.ownership.counts(),
        }
    }

    /// Whether a search through many channels isn't at its end. [`Event::GoOn`] brings it on, and so does a tick.
    pub fn is_searching(&self) -> bool {
        !self.router.searches.is_empty()
    }

    /// Adds the largest channels of some slots to a survey, from this slot on. Returns where to go on, so that other work
    /// goes between them.
    pub fn survey(&self, from: Slot, survey: &mut Survey) -> Option<Slot> {
        let mut looked_at = 0;
        for slot in (from.0..self.slots).map(Slot) {
            if looked_at >= SURVEYED_AT_ONCE {
                return Some(slot);
            }
            looked_at += 1 + self.router.interests().survey(slot, &mut survey.rooms);
            if let Some(holding) =
                self.ownership.holding(slot).filter(|_| self.ownership.owns(slot))
            {
                looked_at += holding.streams_len();
                for (channel, stream) in holding.streams().filter(|(_, stream)| !stream.is_empty())
                {
                    let publications = stream.len() as u64;
                    survey.histories.note(stream.bytes() as u64, channel, publications);
                }
            }
        }
        None
    }

    /// Begins or ends to count publications by channel. Returns what was counted so far.
    pub fn count_publications(&mut self, on: bool) -> Option<Tally> {
        let counted = self.tally.take();
        self.tally = on.then(Box::default);
        counted.map(|tally| *tally)
    }

    /// Sets how many bytes of memory the cores may use for all that must be kept.
    pub fn set_room(&mut self, bytes: u64) {
        self.ownership.set_room(bytes);
        self.router.set_room(bytes);
    }

    /// The memory in use for streams and records, and for operations of this node's clients that wait for
    /// owners.
    pub fn usage(&self) -> Usage {
        let mut usage = self.ownership.usage();
        usage.waiting += self.router.operations.bytes() as u64;
        usage
    }

    /// Sets how many shards of the gateway there are. Their ids begin with 0.
    pub fn set_shards(&mut self, shards: u16) {
        self.router.orders.shards = shards;
    }

    /// Sets which events the operator's backend wants. Call this before the first outlook.
    pub fn want_events(&mut self, wanted: Wanted) {
        self.ownership.want_events(wanted);
    }

    /// The core on the slots' side.
    pub fn ownership(&self) -> &Ownership {
        &self.ownership
    }

    /// The node's disk, which is told what the cores hold.
    pub fn disk(&mut self) -> Disk<'_> {
        self.ownership.disk()
    }
}

fn context<'a>(
    slots: u16,
    ownership: &'a Ownership,
    now: Millis,
    out: &'a mut Out,
    actions: &'a mut Vec<Action>,
) -> Context<'a> {
    Context { slots, ownership, now, out, actions }
}

#[cfg(test)]
mod tests;
