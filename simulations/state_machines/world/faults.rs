//! Fault injection for the state machines: joins and leaves, false suspicions, link cuts and pauses, and how they end.
use rand::Rng;

use orbweb_delivery::event::Event;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::peer::Lane;

use super::membership::{MemberInfo, State};
use super::partitions::{DETECTION_MS, Sides};
use super::{SimEvent, World};
use crate::scenario::Scenario;

/// The longest time for which an operator stops a process.
pub(super) const PAUSE_MS_MAX: u64 = 30_000;

impl World {
    /// Lets a node leave, or a new one join.
    pub(super) fn join_or_leave(&mut self) -> anyhow::Result<()> {
        // No node joins or leaves while another one does, or is paused for so long that its links have closed: a
        // leaving node that is left alone cannot hand over its slots.
        let busy = |node: &super::Node| {
            node.state != State::Up || self.network.is_isolated(node.id.incarnation)
        };
        if self.nodes.values().any(busy) || self.is_disrupted() {
            return Ok(());
        }
        if self.nodes.len() > 3 && self.rng.random_bool(0.5) {
            let Some(node) = self.random_up_node() else { return Ok(()) };
            if let Some(leaver) = self.nodes.get_mut(&node) {
                leaver.state = State::Leaving;
            }
            self.log(format_args!("{node:?} leaves"));
            self.gossip_state(node, State::Leaving);
            self.dispatch(node, Event::Leave)?;
        } else {
            let taken: Vec<usize> = self.nodes.values().map(|node| node.number).collect();
            let free = (0..).find(|number| !taken.contains(number)).unwrap_or(0);
            self.outcome.mark("join", 1);
            self.start(free, false)?;
        }
        Ok(())
    }

    /// Makes a node falsely declare a live one dead for a while.
    pub(super) fn suspect(&mut self) -> anyhow::Result<()> {
        let (Some(observer), Some(peer)) = (self.random_up_node(), self.random_up_node()) else {
            return Ok(());
        };
        let Some(node) = self.nodes.get_mut(&observer).filter(|_| observer != peer) else {
            return Ok(());
        };
        // A node that is already out of the view returns on its own schedule.
        if node.members.get(&peer).is_none_or(|member| member.state != State::Up) {
            return Ok(());
        }
        let Some(member) = node.members.remove(&peer) else { return Ok(()) };
        self.log(format_args!("{observer:?} falsely declares {peer:?} dead"));
        self.last_suspected = Some(peer);
        self.outcome.mark("falsely declared dead", 1);
        self.refresh_cluster_state(observer, true)?;
        let delay_ms = self.rng.random_range(100..2_500);
        self.schedule(SimEvent::LearnMember { observer, member }, delay_ms);
        Ok(())
    }

    /// Cuts a link for a while, in one or both directions. It drops every frame.
    pub(super) fn cut_link(&mut self) {
        let (Some(one), Some(other)) = (self.random_up_node(), self.random_up_node()) else {
            return;
        };
        if one == other {
            return;
        }
        let one_way = self.rng.random_bool(0.3);
        let delay_ms = self.rng.random_range(50..2_500);
        self.log(format_args!("the link from {one:?} to {other:?} is cut, one way: {one_way}"));
        self.outcome.mark(if one_way { "one-way cut" } else { "link cut" }, 1);
        self.network.set_cut(one, other, true);
        self.schedule(SimEvent::RestoreLink(one, other), delay_ms);
        if !one_way {
            self.network.set_cut(other, one, true);
            self.schedule(SimEvent::RestoreLink(other, one), delay_ms);
        }
    }

    pub(super) fn restore_link(
        &mut self,
        from: Incarnation,
        to: Incarnation,
    ) -> anyhow::Result<()> {
        self.log(format_args!("the link from {from:?} to {to:?} is restored"));
        self.network.set_cut(from, to, false);
        if self.nodes.contains_key(&to) {
            self.dispatch(from, Event::LinkDown(to))?;
            self.dispatch(from, Event::LinkUp(to))?;
        }
        Ok(())
    }

    /// Pauses a node: it handles nothing for a while, then all queued events. If the pause is long, all others declare
    /// it dead.
    pub(super) fn pause(&mut self) {
        let Some(peer) = self.random_up_node() else { return };
        // In `crashes` nothing may be lost, so only one node is faulty at a time.
        let may_pause = self.config.scenario != Scenario::Crashes || self.is_healthy();
        let paused = self.nodes.values().any(|node| node.paused.is_some());
        if !may_pause || paused && self.config.scenario == Scenario::Crashes {
            return;
        }
        let Some(node) = self.nodes.get_mut(&peer).filter(|node| node.paused.is_none()) else {
            return;
        };
        node.paused = Some(Vec::new());
        // The node's clients must not miss more publications than fit into one response.
        let recoverable_ms = self.config.publish_interval_ms * self.config.channels as u64 * 200;
        let max_ms = recoverable_ms.clamp(1_000, 2_500);
        let max_ms = if self.config.long_pauses { PAUSE_MS_MAX } else { max_ms };
        let delay_ms = self.rng.random_range(100..max_ms);
        self.log(format_args!("{peer:?} pauses for {delay_ms} ms"));
        self.outcome.mark("pause", 1);
        self.schedule(SimEvent::Resume(peer), delay_ms);
        if delay_ms > self.config.idle_timeout_ms {
            self.schedule(SimEvent::CloseLinks(peer), self.config.idle_timeout_ms);
        }
        if delay_ms > 800 {
            for observer in
                self.nodes.keys().copied().filter(|observer| *observer != peer).collect::<Vec<_>>()
            {
                let detected_ms = self.rng.random_range(500..800);
                self.schedule(SimEvent::DeclareDead(observer, peer), detected_ms);
            }
        }
    }

    /// Pauses a node for longer than the others need to detect it.
    pub(super) fn pause_until_resumed(&mut self, peer: Incarnation) {
        let Some(node) = self.nodes.get_mut(&peer) else { return };
        node.paused.get_or_insert_default();
        self.canaries.record_fault();
        self.log(format_args!("{peer:?} pauses"));
        self.schedule(SimEvent::CloseLinks(peer), self.config.idle_timeout_ms);
        for observer in
            self.nodes.keys().copied().filter(|observer| *observer != peer).collect::<Vec<_>>()
        {
            self.schedule_detection(observer, peer, DETECTION_MS);
        }
    }

    pub(super) fn resume(&mut self, node: Incarnation) -> anyhow::Result<()> {
        let Some(queued) = self.nodes.get_mut(&node).and_then(|node| node.paused.take()) else {
            return Ok(());
        };
        self.log(format_args!("{node:?} resumes"));
        if self.network.is_isolated(node) {
            let delay_ms = self.rng.random_range(20..300);
            self.schedule(SimEvent::ReopenLinks(node), delay_ms);
        }
        for event in queued {
            self.dispatch(node, event)?;
        }
        self.refresh_cluster_state(node, true)?;
        // Nodes that declared it dead soon see it again, and add it to their views after a while.
        let Some(restored) =
            self.nodes.get(&node).map(|node| node.member_info(node.state.min(State::Up)))
        else {
            return Ok(());
        };
        for observer in
            self.nodes.keys().copied().filter(|observer| *observer != node).collect::<Vec<_>>()
        {
            let (restored, resuming) =
                (restored.clone(), MemberInfo { state: State::Resuming, ..restored.clone() });
            let seen_after_ms = self.rng.random_range(50..200);
            let in_view_after_ms = self.rng.random_range(2_000..2_300);
            let has_in_view = |observer: &super::Node| {
                observer.members.get(&node).is_some_and(|member| member.state == State::Up)
            };
            if self.nodes.get(&observer).is_some_and(|observer| !has_in_view(observer)) {
                self.schedule(SimEvent::LearnMember { observer, member: resuming }, seen_after_ms);
                self.schedule(
                    SimEvent::LearnMember { observer, member: restored },
                    in_view_after_ms,
                );
            }
        }
        Ok(())
    }

    pub(super) fn resume_all(&mut self) -> anyhow::Result<()> {
        let all: Vec<Incarnation> = self.nodes.keys().copied().collect();
        all.into_iter().try_for_each(|node| self.resume(node))
    }

    /// Closes the links of a node that is still paused.
    pub(super) fn close_links(&mut self, node: Incarnation) {
        if self.nodes.get(&node).is_some_and(|node| node.paused.is_some()) {
            self.network.set_isolated(node, true);
        }
    }

    /// Reopens the links of a node after a long pause, unless it is paused again.
    pub(super) fn reopen_links(&mut self, node: Incarnation) -> anyhow::Result<()> {
        if self.nodes.get(&node).is_none_or(|node| node.paused.is_some()) {
            return Ok(());
        }
        self.network.set_isolated(node, false);
        for other in self.nodes.keys().copied().filter(|other| *other != node).collect::<Vec<_>>() {
            self.restore_link(node, other)?;
            self.restore_link(other, node)?;
        }
        Ok(())
    }

    /// Makes a node declare another dead, if that one is still paused, or if one of the two is blocked or isolated.
    pub(super) fn declare_dead(
        &mut self,
        observer: Incarnation,
        peer: Incarnation,
    ) -> anyhow::Result<()> {
        let paused = self.nodes.get(&peer).is_some_and(|node| node.paused.is_some());
        if !paused
            && ![observer, peer]
                .iter()
                .any(|node| self.blocked.contains(node) || self.isolated.contains(node))
        {
            return Ok(());
        }
        let removed = self.nodes.get_mut(&observer).and_then(|node| node.members.remove(&peer));
        if removed.is_some() { self.refresh_cluster_state(observer, true) } else { Ok(()) }
    }

    /// Permanently blocks the inbound or outbound traffic of some nodes: a minority, and fewer than the replication
    /// factor.
    fn block_some_nodes(&mut self) {
        if !self.is_healthy() {
            return;
        }
        let all = self.up_nodes().len();
        let outbound = std::iter::repeat_n(true, self.config.outbound_blocked_nodes.into());
        let inbound = std::iter::repeat_n(false, self.config.inbound_blocked_nodes.into());
        for outbound in outbound.chain(inbound) {
            let blocked = self.blocked.len() + 1;
            let (min, max) = self.config.copies_range().into_inner();
            if blocked < min.into() && all - blocked >= max.into() && blocked * 2 < all {
                let up = self.up_nodes();
                let node = up[self.rng.random_range(0..up.len())];
                self.block_node(node, outbound);
            }
        }
    }

    fn block_node(&mut self, node: Incarnation, outbound: bool) {
        let kind = if outbound { "permanent outbound loss" } else { "permanent inbound loss" };
        self.log(format_args!("{node:?} has {kind}"));
        self.outcome.mark(kind, 1);
        if !self.blocked.is_empty() {
            self.outcome.mark("two nodes permanently unreachable", 1);
        }
        self.blocked.insert(node);
        for client in self.clients.disconnect_node(node).subscribers {
            self.schedule(SimEvent::Resubscribe(client), 100);
        }
        let others: Vec<Incarnation> =
            self.nodes.keys().copied().filter(|other| *other != node).collect();
        for other in others {
            self.schedule(SimEvent::DeclareDead(other, node), 500);
            if !outbound {
                self.schedule(SimEvent::DeclareDead(node, other), 500);
            }
        }
        if outbound {
            self.network.block_outbound(node);
        } else {
            self.network.block_inbound(node);
        }
    }

    /// Reschedules delayed snapshot chunks to arrive at `deadline`, in order.
    fn expedite_snapshots(&mut self, deadline: u64) {
        let slow = |((at, _), event): (&(u64, u64), &SimEvent)| {
            *at > deadline
                && matches!(event, SimEvent::DeliverFrame(in_flight) if in_flight.lane == Lane::Bulk)
        };
        let slow: Vec<(u64, u64)> =
            self.events.iter().filter(|scheduled| slow(*scheduled)).map(|(key, _)| *key).collect();
        for key in slow {
            if let Some(arrival) = self.events.remove(&key) {
                self.schedule_at(arrival, deadline);
            }
        }
    }

    /// Ends the faults: restores the links, resumes paused nodes, and gives all nodes the true membership. Some nodes
    /// may become permanently blocked.
    pub(super) fn stop_faults(&mut self) -> anyhow::Result<()> {
        self.quiet = true;
        // The last fault: the scripts that run now never finish. Their slots must recover from that.
        self.events.retain(|_, event| !matches!(event, SimEvent::FinishScript(..)));
        let deadline = self.network.heal(self.now);
        self.expedite_snapshots(deadline);
        self.log("faults stop");
        for (from, to) in self.network.cuts().clone() {
            self.restore_link(from, to)?;
        }
        self.set_partition(Sides::default())?;
        self.resume_all()?;
        self.block_some_nodes();
        self.restart_awaited_nodes();
        if self.power.needs_operator {
            self.recover_cluster()?;
        }
        let members: Vec<MemberInfo> = self.true_members();
        for observer in self.nodes.keys().copied().collect::<Vec<_>>() {
            for member in &members {
                self.schedule(SimEvent::LearnMember { observer, member: member.clone() }, 500);
            }
        }
        Ok(())
    }
}
