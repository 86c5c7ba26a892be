//! The life of nodes, what they are told, and what they do.
use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::Context as _;
use rand::Rng;

use orbweb::delivery::core::Core;
use orbweb::delivery::event::{Action, Ask, Event, Reply, Request, RequestId, Sending, TICK_MS};
use orbweb::membership::stall::StallGuard;
use orbweb::ownership::replay::OnDisk;
use orbweb::ownership::serving::{Degraded, Serving, ServingGate};
use orbweb::protocol::ids::{Incarnation, NodeId};
use orbweb::protocol::peer::{Lane, Outcome, PeerFrame, Query};
use orbweb::protocol::time::Millis;
use orbweb::protocol::value::{ValueAnswer, ValueQuery};

use super::backend::wanted;
use super::faults::LONGEST_PAUSE_MS;
use super::majority::Majority;
use super::splits::NOTICED_MS;
use super::{Due, World};
use crate::checkers::holders::{self, Held};
use crate::clients::Gone;
use crate::membership::{Seen, State, node_id, outlook, serving};

/// Within this time all nodes have learned of a death, even those that are paused briefly. So no node counts
/// on a dead one for longer.
const REMEMBERED_MS: u64 = 3_500;
/// How often nodes gossip.
const GOSSIP_MS: u64 = 100;
/// How long a joining node waits for copies.
const JOIN_TIMEOUT_MS: u64 = 3_000;

pub(super) struct Node {
    pub(super) id: NodeId,
    pub(super) number: usize,
    pub(super) core: Core,
    pub(super) state: State,
    /// The number of copies that it is set to.
    copies: u8,
    /// The states in which this node believes others to be.
    pub(super) seen: BTreeMap<Incarnation, Seen>,
    pub(super) gate: ServingGate,
    pub(super) majority: Majority,
    /// Whether it was given a seed.
    seeded: bool,
    /// The last word of its gate; `told` is the last that the node has heard.
    allowed: Option<Serving>,
    pub(super) told: Option<Serving>,
    pub(super) ticks: u64,
    /// Events that came while the node is paused.
    pub(super) paused: Option<Vec<Event>>,
    /// Tells whether the node has just resumed, and so doubts what it sees.
    stall: StallGuard,
}

impl Node {
    /// The node as others see it who believe that it is in this state.
    pub(super) fn seen_as(&self, state: State) -> Seen {
        Seen { id: self.id.clone(), state, copies: self.copies }
    }
}

impl World {
    /// Starts a node: the very first starts the cluster, others join as learners.
    pub(super) fn start(&mut self, number: usize, first: bool) -> anyhow::Result<Incarnation> {
        let kept = self.has_disks().then(OnDisk::default);
        self.start_with(number, first, kept)
    }

    /// The same for a node that has a disk, of which `kept` was read.
    pub(super) fn start_with(
        &mut self,
        number: usize,
        first: bool,
        kept: Option<OnDisk>,
    ) -> anyhow::Result<Incarnation> {
        let id = node_id(number, self.random.random());
        let node = id.incarnation;
        let copies = match self.swarm.copies_vary {
            true => self.random.random_range(self.swarm.all_copies()),
            false => self.swarm.copies,
        };
        let mut core = Core::new(node, self.settings(copies), self.random.random());
        if self.swarm.people > 0 {
            core.want_events(wanted());
        }
        let gate = ServingGate::new(Degraded::Half);
        let state = if first { State::Up } else { State::Joining };
        self.network.place(node, self.parts.of(number));
        let heard = self.nodes.values().filter(|n| !self.outcasts.contains(&n.id.incarnation));
        let heard = heard.filter(|n| !self.network.are_apart(node, n.id.incarnation));
        // A new node doesn't see a node whose links ended because it was paused for long. It sees that node a
        // moment after it goes on.
        let (isolated, seen): (Vec<&Node>, Vec<&Node>) =
            heard.partition(|n| self.network.is_isolated(n.id.incarnation));
        let as_seen = |n: &Node| n.seen_as(n.state);
        let late: Vec<Seen> =
            isolated.into_iter().filter(|n| n.paused.is_none()).map(as_seen).collect();
        let mut seen: BTreeMap<Incarnation, Seen> =
            seen.into_iter().map(|n| (n.id.incarnation, as_seen(n))).collect();
        seen.insert(node, Seen { id: id.clone(), state, copies });
        self.log(format_args!("{id} starts, set to {copies} copies"));
        let (seeded, allowed, told) = (!first || self.swarm.splits, None, None);
        let (ticks, paused, stall) = (0, None, StallGuard::new(GOSSIP_MS));
        let new = Node {
            id,
            number,
            core,
            state,
            copies,
            seen,
            gate,
            majority: Majority::default(),
            seeded,
            allowed,
            told,
            ticks,
            paused,
            stall,
        };
        self.nodes.insert(node, new);
        kept.map_or(Ok(()), |kept| self.plug_in(node, number, kept))?;
        self.last_change = self.now;
        self.plan(Due::Tick(node), 1);
        if !first {
            self.plan(Due::JoinTimeout(node), JOIN_TIMEOUT_MS);
        }
        self.spread(node, state);
        for seen in late {
            let wait = self.random.random_range(300..600);
            self.plan(Due::Learn { by: node, seen }, wait);
        }
        if self.swarm.splits {
            let paused = self.nodes.iter().filter(|(_, it)| it.paused.is_some());
            for whom in paused.map(|(whom, _)| *whom).collect::<Vec<_>>() {
                self.plan_notice(node, whom, NOTICED_MS);
            }
        }
        self.look(node, true)?;
        Ok(node)
    }

    /// All nodes learn of a node's state, each after a time of its own.
    pub(super) fn spread(&mut self, node: Incarnation, state: State) {
        let Some(seen) = self.nodes.get(&node).map(|n| n.seen_as(state)) else { return };
        if !self.checks {
            return;
        }
        for by in self.nodes.keys().copied().collect::<Vec<_>>() {
            let wait = match state {
                State::Dead => self.random.random_range(400..900),
                _ if by == node => 1,
                _ => self.random.random_range(20..300),
            };
            self.plan(Due::Learn { by, seen: seen.clone() }, wait);
        }
    }

    pub(super) fn learn(&mut self, by: Incarnation, seen: Seen) -> anyhow::Result<()> {
        let alive = self.nodes.get(&seen.id.incarnation).map(|n| n.state);
        let whom = seen.id.incarnation;
        let outcast = |node| self.outcasts.contains(&node);
        let is_alone = [by, whom].iter().any(|it| self.alone.contains(it));
        // A node that leaves runs until the others know it. Here it exits as soon as it is drained.
        let has_left = seen.state == State::Leaving && !self.network.are_apart(by, whom);
        let is_silent = self.swarm.splits && !self.hears(by, whom) && !has_left;
        let is_apart = seen.state != State::Dead && (is_alone || is_silent);
        if by != whom
            && (is_apart || self.network.is_deaf(by) || outcast(whom) && seen.state != State::Dead)
        {
            return Ok(());
        }
        let Some(node) = self.nodes.get_mut(&by) else { return Ok(()) };
        let known = node.seen.get(&seen.id.incarnation);
        // News may arrive out of order; a state only advances.
        if known.is_some_and(|k| k.state >= seen.state) && alive.is_none_or(|a| a != seen.state) {
            return Ok(());
        }
        if self.swarm.splits && seen.state != State::Dead {
            // Membership has one incarnation of each name, and the quorum counts on that.
            let earlier = node.seen.values_mut().filter(|it| it.id.name == seen.id.name);
            earlier.for_each(|it| it.state = State::Dead);
        }
        node.seen.insert(seen.id.incarnation, seen);
        self.look(by, true)
    }

    /// Looks whether a node may serve, and tells it if that or what it sees has changed.
    pub(super) fn look(&mut self, by: Incarnation, changed: bool) -> anyhow::Result<()> {
        let Some(node) = self.nodes.get_mut(&by) else { return Ok(()) };
        // A process that doesn't run judges nothing.
        if node.paused.is_some() || node.state == State::Joining && self.power.holds_back() {
            return Ok(());
        }
        // Ticks that are rare on purpose are no stall.
        let stalled = self.tick_ms == TICK_MS && node.stall.observe(Millis(self.now));
        if self.tick_ms != TICK_MS {
            node.stall = StallGuard::new(GOSSIP_MS);
        }
        let seen: Vec<Seen> = node.seen.values().cloned().collect();
        let majority = self.has_majority(by, &seen, stalled);
        let Some(node) = self.nodes.get_mut(&by) else { return Ok(()) };
        let status = node.core.status();
        let repaired = status.slots_claiming == 0 && status.copies.unrepaired == 0;
        let me = (&node.id, node.seeded);
        let serving =
            serving(&mut node.gate, &seen, me, (repaired, stalled, majority), Millis(self.now));
        let memberships = self.swarm.majority.then(|| node.majority.memberships());
        let told = node.core.ownership().outlook();
        let is_told =
            told.memberships.as_ref() == memberships && told.absent == node.majority.absent;
        if !changed && node.allowed == Some(serving) && is_told {
            return Ok(());
        }
        node.allowed = Some(serving);
        let mut outlook = outlook(&seen, self.swarm.slots, serving);
        Arc::make_mut(&mut outlook).memberships = memberships.cloned();
        Arc::make_mut(&mut outlook).absent.clone_from(&node.majority.absent);
        self.tell(by, Event::Outlook(outlook))
    }

    pub(super) fn tell(&mut self, node: Incarnation, event: Event) -> anyhow::Result<()> {
        let Some(target) = self.nodes.get_mut(&node) else { return Ok(()) };
        if let Some(waiting) = &mut target.paused {
            if !matches!(event, Event::Tick) {
                waiting.push(event);
            }
            return Ok(());
        }
        if let Event::Outlook(outlook) = &event {
            target.told = Some(outlook.serving);
        }
        self.answerer = answerer(&event);
        let before = target.core.ownership().counts();
        let mut actions = Vec::new();
        let at_once = reply_at_once(&target.core, &event, Millis(self.now));
        target.core.handle(event, Millis(self.now), &mut actions);
        if let Some((id, expected)) = at_once {
            let is_it = |it: &Action| matches!(it, Action::Reply { to, reply } if (*to, reply) == (id, &expected));
            anyhow::ensure!(
                actions.iter().any(is_it),
                "{node:?} shows {expected:?} without a request, but not with one"
            );
        }
        let after = target.core.ownership().counts();
        let claimed = (after.begun > before.begun).then_some(target.told).flatten();
        if self.checks {
            let ownership = target.core.ownership();
            self.promises.check((node, ownership), self.swarm.slots, claimed, self.now)?;
        }
        if after.begun > before.begun {
            self.claims(node);
            self.log(format_args!("{node:?} begins a claim"));
        }
        if after.won > before.won {
            let slots = after.won - before.won;
            self.log(format_args!("{node:?} has won {slots} slots"));
            self.observe_win(node);
        }
        self.outcome.mark_counts(before, after);
        for action in actions {
            self.act(node, action)?;
        }
        self.answerer = None;
        Ok(())
    }

    fn act(&mut self, node: Incarnation, action: Action) -> anyhow::Result<()> {
        match action {
            Action::Send(Sending { to, lane, frame }) => {
                if let PeerFrame::Replicate { tails } = &frame {
                    self.made.note(tails);
                }
                self.check_sent(node, &frame)?;
                for to in to {
                    self.send(node, to, lane, &frame)?;
                }
            }
            Action::Reply { to, reply } => self.replied(node, to, reply)?,
            Action::Deliver { delivery, .. } => self.delivered(node, &delivery)?,
            Action::Tell(batch) => self.tell_backend(node, batch)?,
            Action::Store => self.store(node),
            Action::Drained => {
                self.log(format_args!("{node:?} is drained"));
                self.outcome.mark("leave", 1);
                self.remove(node);
            }
            Action::CaughtUp => {
                self.outcome.mark("taught before up", 1);
                self.turn_up(node)?;
            }
            // Only the server API needs it, and these nodes have none.
            Action::Echo { .. } => {}
        }
        Ok(())
    }

    /// Checks what an owner tells another node, at the moment when it does. [`World::check_told`] checks what
    /// it tells its own clients.
    fn check_sent(&self, owner: Incarnation, frame: &PeerFrame) -> anyhow::Result<()> {
        let PeerFrame::Result { slot, outcome, .. } = frame else { return Ok(()) };
        match *outcome {
            Outcome::Published { position: Some(position), copies } if self.checks => {
                self.check_enough(owner, copies)?;
                let core = self.nodes.get(&owner).map(|node| &node.core);
                let place = (*slot, position);
                let held = core.and_then(|core| holders::publication(core, &self.channels, place));
                held.map_or(Ok(()), |held| {
                    holders::check(&self.holders(self.remembered_ms()), *slot, held, copies)
                        .with_context(|| format!("{owner:?} acknowledges {position:?}"))
                })
            }
            Outcome::Changed { copies } if self.checks => self.check_enough(owner, copies),
            _ => Ok(()),
        }
    }

    /// Checks that enough nodes hold what a node acknowledges to its client.
    pub(super) fn check_told(
        &self,
        node: Incarnation,
        held: Held<'_>,
        copies: u8,
    ) -> anyhow::Result<()> {
        if !self.checks {
            return Ok(());
        }
        if self.answerer.is_none() {
            self.check_enough(node, copies)?;
        }
        let (Held::Publication(channel, ..) | Held::Change(channel, ..)) = held;
        // The node may have been paused itself since it was told.
        let holders = self.holders(2 * self.remembered_ms());
        holders::check(&holders, channel.slot(self.swarm.slots), held, copies)
            .with_context(|| format!("{node:?} tells a client"))
    }

    fn check_enough(&self, owner: Incarnation, copies: u8) -> anyhow::Result<()> {
        let serving = self.nodes.get(&owner).and_then(|node| node.told);
        // The node may have been told of a greater number a moment ago.
        holders::check_enough(owner, serving, *self.swarm.all_copies().start(), copies)
    }

    /// The living nodes, and those that died within this time: they held what they said that they held.
    fn holders(&self, died_within_ms: u64) -> Vec<(Incarnation, &Core)> {
        let living = self.nodes.iter().map(|(node, n)| (*node, &n.core));
        let dead = self.dead.iter().filter(|(at, ..)| self.now - at < died_within_ms);
        living.chain(dead.map(|(_, node, core)| (*node, core))).collect()
    }

    fn send(
        &mut self,
        from: Incarnation,
        to: Incarnation,
        lane: Lane,
        frame: &PeerFrame,
    ) -> anyhow::Result<()> {
        for (at, flight) in
            self.network.send((from, to, lane), frame, self.now, &mut self.random)?
        {
            self.sent.frames += 1;
            self.sent.bytes += flight.bytes().len() as u64;
            if flight.lane == Lane::Bulk {
                self.copies(from, to, at);
            }
            self.plan_at(Due::Arrive(flight), at);
        }
        Ok(())
    }

    pub(super) fn turn_up(&mut self, node: Incarnation) -> anyhow::Result<()> {
        if let Some(joiner) = self.nodes.get_mut(&node)
            && joiner.state == State::Joining
        {
            joiner.state = State::Up;
            self.log(format_args!("{node:?} turns up"));
            self.spread(node, State::Up);
        }
        Ok(())
    }

    /// A node and its connections are gone; its clients look for another.
    pub(super) fn remove(&mut self, node: Incarnation) {
        if self.nodes.contains_key(&node) {
            self.spread(node, State::Dead);
            let gone = self.nodes.remove(&node);
            if let Some(gone) = gone.as_ref().filter(|_| !self.has_disks()) {
                self.observe_wipe(gone.number);
            }
            self.last_change = self.now;
            let longest_ms = 2 * self.remembered_ms();
            self.dead.retain(|(at, ..)| self.now - at < longest_ms);
            self.dead.extend(gone.map(|gone| (self.now, node, gone.core)));
            let Gone { subscribers, unknown } = self.clients.forget_node(node);
            for client in subscribers {
                let wait = self.random.random_range(20..500);
                self.plan(Due::Resubscribe(client), wait);
            }
            for (channel, payload) in unknown {
                self.plan(Due::Repeat { channel, payload }, 300);
            }
        }
    }

    /// For how long a node may count on a dead one.
    fn remembered_ms(&self) -> u64 {
        let paused_ms = if self.swarm.long_pauses { LONGEST_PAUSE_MS } else { 0 };
        REMEMBERED_MS + paused_ms
    }

    pub(super) fn up(&self) -> Vec<Incarnation> {
        let up = self
            .nodes
            .iter()
            .filter(|(node, n)| n.state == State::Up && !self.outcasts.contains(node));
        up.map(|(node, _)| *node).collect()
    }

    pub(super) fn any_up(&mut self) -> Option<Incarnation> {
        let up = self.up();
        (!up.is_empty()).then(|| up[self.random.random_range(0..up.len())])
    }

    /// The nodes that can be heard, as they are.
    pub(super) fn truth(&self) -> Vec<Seen> {
        let heard = self.nodes.values().filter(|n| !self.outcasts.contains(&n.id.incarnation));
        heard.map(|node| node.seen_as(node.state)).collect()
    }
}

/// The node whose answers to this node's clients are in this event.
fn answerer(event: &Event) -> Option<Incarnation> {
    let Event::Frames { from, frames } = event else { return None };
    let answers =
        |frame: &PeerFrame| matches!(frame, PeerFrame::Result { .. } | PeerFrame::Answer { .. });
    frames.iter().any(answers).then_some(*from)
}

/// The reply that a shell would take from the cores in place of this event. All promises hold for it if the event has the
/// same one.
fn reply_at_once(core: &Core, event: &Event, now: Millis) -> Option<(RequestId, Reply)> {
    let Event::Request(Request { id, ask, .. }) = event else { return None };
    let Ask::Read(Query::Values(ValueQuery::Read(key))) = ask else { return None };
    Some((*id, Reply::Value(ValueAnswer::State(core.value(key, now)?))))
}
