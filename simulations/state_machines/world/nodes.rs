//! Simulated nodes: their lifecycle, the events that they receive, and the actions that they emit.
use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::Context as _;
use rand::Rng;

use orbweb_delivery::event::{
    Action, Event, OutgoingFrame, Reply, Request, RequestId, RequestKind, TICK_MS,
};
use orbweb_delivery::state_machine::StateMachine;
use orbweb_members::quorum::Quorum;
use orbweb_members::serving::Serving;
use orbweb_members::stall::StallDetector;
use orbweb_protocol::ids::{Incarnation, NodeId, Slot};
use orbweb_protocol::peer::{Lane, Outcome, PeerFrame, Query};
use orbweb_protocol::time::Millis;
use orbweb_protocol::value::{CacheRule, ValueQuery, ValueResponse, ValueSettings};
use orbweb_wal::DataDirContents;

use super::backend::event_filter;
use super::canaries::CACHE_DATABASE;
use super::clients::Disconnected;
use super::faults::PAUSE_MS_MAX;
use super::membership::{MemberInfo, State, cluster_state, node_id};
use super::network::is_large;
use super::partitions::{DETECTION_MS, EARLY_DETECTION_MS};
use super::quorum::NodeQuorum;
use super::{SimEvent, World};
use crate::checkers::replication::{self, AckedWrite};
use crate::checkers::{full_replicas, leases};

/// All nodes learn of a death within this time, even briefly paused ones. So no node relies on a dead one for longer.
const DEATH_DETECTION_MS_MAX: u64 = 3_500;
/// The gossip interval.
const GOSSIP_INTERVAL_MS: u64 = 100;
/// How long a joining node waits for snapshots.
const JOIN_TIMEOUT_MS: u64 = 3_000;

pub(super) struct Node {
    pub(super) id: NodeId,
    pub(super) number: usize,
    pub(super) machine: StateMachine,
    pub(super) state: State,
    /// Its configured replication factor.
    copies: u8,
    zone: Option<Arc<str>>,
    /// The members as this node sees them.
    pub(super) members: BTreeMap<Incarnation, MemberInfo>,
    pub(super) membership: NodeQuorum,
    /// Whether it was given a seed.
    pub(super) seeded: bool,
    pub(super) serving: Option<Serving>,
    pub(super) ticks: u64,
    /// Events that are queued while the node is paused.
    pub(super) paused: Option<Vec<Event>>,
    /// Detects that the node has just resumed, so that it distrusts its view.
    stall: StallDetector,
}

impl Node {
    /// The node as seen by others who believe that it is in this state.
    pub(super) fn member_info(&self, state: State) -> MemberInfo {
        MemberInfo { id: self.id.clone(), state, copies: self.copies, zone: self.zone.clone() }
    }
}

impl World {
    /// Starts a node. The first node bootstraps the cluster, and the others join as learners.
    pub(super) fn start(&mut self, number: usize, first: bool) -> anyhow::Result<Incarnation> {
        let recovered = self.has_disks().then(DataDirContents::default);
        self.start_with(
            number,
            first,
            self.new_quorum(number, recovered.as_ref().map(|disk| &disk.on_disk)),
            recovered,
        )
    }

    /// The same for a node with a disk, from which `recovered` was read.
    pub(super) fn start_with(
        &mut self,
        number: usize,
        first: bool,
        quorum: Quorum,
        recovered: Option<DataDirContents>,
    ) -> anyhow::Result<Incarnation> {
        self.canaries.record_fault();

        let id = node_id(number, self.rng.random());
        let node = id.incarnation;
        let copies = match self.config.copies_vary {
            true => self.rng.random_range(self.config.copies_range()),
            false => self.config.copies,
        };
        let mut machine = StateMachine::new(node, self.settings(copies), self.rng.random());
        let large_slot_bytes = self.config.large_slot_bytes;
        machine.set_value_settings(ValueSettings {
            large_slot_bytes,
            caches: vec![CacheRule { database: CACHE_DATABASE, prefix: "".into() }],
            replica_wait_ms: self.config.replica_wait_ms,
            ..ValueSettings::default()
        });
        if self.config.watched_users > 0 {
            machine.set_webhook_filter(event_filter());
        }
        let state = if first { State::Up } else { State::Joining };
        self.network.set_side(node, self.sides.side_of(number));
        let reachable = self.nodes.values().filter(|n| !self.blocked.contains(&n.id.incarnation));
        let reachable = reachable.filter(|n| !self.network.are_partitioned(node, n.id.incarnation));
        // A new node does not see a node whose links closed during a long pause. It sees that node shortly after it
        // resumes.
        let (isolated, members): (Vec<&Node>, Vec<&Node>) =
            reachable.partition(|n| self.network.is_isolated(n.id.incarnation));
        let member_info = |n: &Node| n.member_info(n.state);
        let late: Vec<MemberInfo> =
            isolated.into_iter().filter(|n| n.paused.is_none()).map(member_info).collect();
        let mut members: BTreeMap<Incarnation, MemberInfo> =
            members.into_iter().map(|n| (n.id.incarnation, member_info(n))).collect();
        let zone = number.checked_rem(self.config.zones).map(|zone| Arc::from(zone.to_string()));
        members.insert(node, MemberInfo { id: id.clone(), state, copies, zone: zone.clone() });
        self.log(format_args!("{id} starts with replication factor {copies}"));
        let new = Node {
            id,
            number,
            machine,
            state,
            copies,
            zone,
            members,
            membership: NodeQuorum::new(quorum),
            seeded: !first || self.config.partitions,
            serving: None,
            ticks: 0,
            paused: None,
            stall: StallDetector::new(GOSSIP_INTERVAL_MS),
        };
        self.nodes.insert(node, new);
        match recovered {
            Some(recovered) => self.attach_disk(node, number, recovered)?,
            None => self.attach_new_disk(node, number)?,
        }
        self.last_change = self.now;
        self.schedule(SimEvent::Tick(node), 1);
        if !first {
            self.schedule(SimEvent::JoinTimeout(node), JOIN_TIMEOUT_MS);
        }
        self.gossip_state(node, state);
        for members in late {
            let delay_ms = self.rng.random_range(300..600);
            self.schedule(SimEvent::LearnMember { observer: node, member: members }, delay_ms);
        }
        if self.config.partitions {
            let paused = self.nodes.iter().filter(|(_, it)| it.paused.is_some());
            for peer in paused.map(|(peer, _)| *peer).collect::<Vec<_>>() {
                self.schedule_detection(node, peer, DETECTION_MS);
            }
        }
        self.refresh_cluster_state(node, true)?;
        Ok(node)
    }

    /// Gossips a node's state: each node learns it after its own random delay.
    pub(super) fn gossip_state(&mut self, node: Incarnation, state: State) {
        let Some(member) = self.nodes.get(&node).map(|n| n.member_info(state)) else { return };
        if !self.checks_enabled {
            return;
        }
        for observer in self.nodes.keys().copied().collect::<Vec<_>>() {
            let delay_ms = match state {
                // A real leaving node runs until the others know that it leaves.
                State::Dead
                    if self.config.early_reports && self.nodes[&node].state != State::Leaving =>
                {
                    self.rng.random_range(EARLY_DETECTION_MS)
                }
                State::Dead => self.rng.random_range(400..900),
                _ if observer == node => 1,
                _ => self.rng.random_range(20..300),
            };
            self.schedule(SimEvent::LearnMember { observer, member: member.clone() }, delay_ms);
        }
    }

    pub(super) fn learn_member(
        &mut self,
        observer: Incarnation,
        member: MemberInfo,
    ) -> anyhow::Result<()> {
        let alive = self.nodes.get(&member.id.incarnation).map(|n| n.state);
        let peer = member.id.incarnation;
        let is_blocked = |node| self.blocked.contains(&node);
        let is_isolated = [observer, peer].iter().any(|it| self.isolated.contains(it));
        // A real leaving node runs until the others know that it leaves. Here it exits as soon as it is drained.
        let has_left =
            member.state == State::Leaving && !self.network.are_partitioned(observer, peer);
        let is_unreachable = self.config.partitions && !self.can_reach(observer, peer) && !has_left;
        let is_cut_off = member.state != State::Dead && (is_isolated || is_unreachable);
        if observer != peer
            && (is_cut_off
                || self.network.is_inbound_blocked(observer)
                || is_blocked(peer) && member.state != State::Dead)
        {
            return Ok(());
        }
        let Some(node) = self.nodes.get_mut(&observer) else { return Ok(()) };
        let known = node.members.get(&member.id.incarnation);
        // Updates may arrive out of order, and a state only advances.
        if known.is_some_and(|k| k.state >= member.state) && alive.is_none_or(|a| a != member.state)
        {
            return Ok(());
        }
        if self.config.partitions && member.state != State::Dead {
            // Membership has one incarnation per name, and the quorum relies on that.
            let earlier = node.members.values_mut().filter(|it| it.id.name == member.id.name);
            for it in earlier {
                it.state = State::Dead;
            }
        }
        node.members.insert(member.id.incarnation, member);
        self.refresh_cluster_state(observer, true)
    }

    /// Re-evaluates whether a node may serve, and sends it a new cluster state if that or its membership has changed.
    pub(super) fn refresh_cluster_state(
        &mut self,
        node_id: Incarnation,
        changed: bool,
    ) -> anyhow::Result<()> {
        let Some(node) = self.nodes.get_mut(&node_id) else { return Ok(()) };
        // A paused process evaluates nothing.
        if node.paused.is_some() || node.state == State::Joining && self.power.is_recovering() {
            return Ok(());
        }
        // Deliberately rare ticks are not a stall.
        let stalled = self.tick_ms == TICK_MS
            && node.stall.observe(Millis(self.now))
            && node.stall.is_resuming(Millis(self.now));
        if self.tick_ms != TICK_MS {
            node.stall = StallDetector::new(GOSSIP_INTERVAL_MS);
        }
        let members: Vec<MemberInfo> = node.members.values().cloned().collect();
        self.count_members(node_id, &members, stalled);

        let node = &self.nodes[&node_id];
        let verdict = &node.membership.verdict;
        let memberships = verdict.members.sets.clone();
        let absent = node.membership.absent();
        let current = node.machine.ownership().cluster_state();
        let is_current = node.serving == Some(verdict.serving)
            && current.is_minority == verdict.is_minority
            && current.memberships == memberships
            && current.absent == absent
            && current.has_quorum == verdict.has_quorum
            && current.with_disk == verdict.with_disk;
        if !changed && is_current {
            return Ok(());
        }

        let mut cluster = cluster_state(&members, self.config.slots, verdict.serving);
        let state = Arc::make_mut(&mut cluster);
        state.memberships = memberships;
        state.is_minority = verdict.is_minority;
        state.absent = absent;
        state.has_unseen_member = !verdict.unseen.is_empty();
        state.has_quorum = verdict.has_quorum;
        state.with_disk.clone_from(&verdict.with_disk);
        self.dispatch(node_id, Event::ClusterState(cluster))
    }

    pub(super) fn dispatch(&mut self, node: Incarnation, event: Event) -> anyhow::Result<()> {
        let Some(target) = self.nodes.get_mut(&node) else { return Ok(()) };
        if let Some(queued) = &mut target.paused {
            if !matches!(event, Event::Tick) {
                queued.push(event);
            }
            return Ok(());
        }
        if let Event::ClusterState(cluster) = &event {
            target.serving = Some(cluster.serving);
        }
        self.responder = responder(&event);
        let before = target.machine.ownership().counters();
        let mut actions = Vec::new();
        let fast_reply = fast_path_reply(&target.machine, &event, Millis(self.now));
        let acknowledged = full_replicas::acknowledged_slots(&event);
        let has_grant = leases::has_grant(&event);
        target.machine.handle(event, Millis(self.now), &mut actions);
        if let Some((id, expected)) = fast_reply {
            let is_expected_reply = |it: &Action| matches!(it, Action::Reply { to, reply } if (*to, reply) == (id, &expected));
            anyhow::ensure!(
                actions.iter().any(is_expected_reply),
                "{node:?} returns {expected:?} on the fast path, but not for a request"
            );
        }
        let after = target.machine.ownership().counters();
        let claimed = (after.replication.claims_started > before.replication.claims_started)
            .then_some(target.serving)
            .flatten();
        if self.checks_enabled {
            let ownership = target.machine.ownership();
            self.promises.check(node, ownership, self.config.slots, claimed, self.now)?;
            if has_grant || after.replication.slots_won > before.replication.slots_won {
                leases::check(node, ownership, &self.promises, self.config.slots)?;
            }
            let machine = |node| self.nodes.get(&node).map(|it| &it.machine);
            for slot in acknowledged {
                full_replicas::check(&self.nodes[&node].machine, slot, machine)?;
            }
        }
        if after.replication.claims_started > before.replication.claims_started {
            self.on_claim_started(node);
            self.log(format_args!("{node:?} begins a claim"));
        }
        if after.replication.slots_won > before.replication.slots_won {
            let slots = after.replication.slots_won - before.replication.slots_won;
            self.log(format_args!("{node:?} has won {slots} slots"));
            self.record_continuations(node);
        }
        if after.values_merged > before.values_merged {
            self.check_merge(node)?;
        }
        self.outcome.mark_counts(before, after);
        for action in actions {
            self.perform_action(node, action)?;
        }
        self.responder = None;
        Ok(())
    }

    fn record_continuations(&mut self, node: Incarnation) {
        let ownership = self.nodes[&node].machine.ownership();
        let data = (0..self.config.slots).filter_map(|slot| ownership.slot_data(Slot(slot)));
        let continued = data.flat_map(|it| it.streams()).filter(|(_, it)| it.is_continuation());
        self.clients.channels.resends.continued.extend(continued.map(|(it, _)| it.clone()));
    }

    fn perform_action(&mut self, node: Incarnation, action: Action) -> anyhow::Result<()> {
        match action {
            Action::Send(OutgoingFrame { to, lane, frame }) => {
                if let PeerFrame::Replicate { tails } = &frame {
                    self.write_stamps.record(tails);
                }
                self.check_peer_ack(node, &frame)?;
                for to in to {
                    self.send(node, to, lane, &frame)?;
                }
            }
            Action::Reply { to, reply } => self.handle_reply(node, to, reply)?,
            Action::Deliver { delivery, .. } => self.handle_delivery(node, &delivery)?,
            Action::DispatchWebhooks(batch) => self.send_webhook_batch(node, batch)?,
            Action::RunScript(job) => self.start_script(node, job)?,
            // These nodes don't report expired keys.
            Action::KeysExpired(_) => {}
            Action::SyncJournal => self.request_write(node),
            Action::Drained => {
                self.log(format_args!("{node:?} is drained"));
                self.outcome.mark("leave", 1);
                self.remove_node(node);
            }
            Action::CaughtUp => {
                self.outcome.mark("learner caught up", 1);
                self.mark_up(node)?;
            }
            // The trace shows the frames of a claim.
            Action::LogClaim(_) => {}
            // Only the server API needs it, and these nodes have none.
            Action::Barrier { .. } => {}
        }
        Ok(())
    }

    /// Checks an acknowledgement at the moment when an owner sends it to another node. [`World::check_client_ack`] checks the
    /// acknowledgements to a node's own clients.
    fn check_peer_ack(&self, owner: Incarnation, frame: &PeerFrame) -> anyhow::Result<()> {
        let PeerFrame::Result { slot, outcome, .. } = frame else { return Ok(()) };
        match *outcome {
            Outcome::Published { position: Some(position), replicas: copies }
                if self.checks_enabled =>
            {
                self.check_replica_count(owner, copies)?;
                let machine = self.nodes.get(&owner).map(|node| &node.machine);

                let write = machine.and_then(|machine| {
                    replication::publication(machine, &self.channels, *slot, position)
                });
                write.map_or(Ok(()), |write| {
                    replication::check(
                        &self.replica_nodes(self.death_detection_ms()),
                        *slot,
                        write,
                        copies,
                    )
                    .and_then(|replicas| self.check_zones(owner, &replicas))
                    .with_context(|| format!("{owner:?} acknowledges {position:?}"))
                })
            }
            Outcome::Changed { replicas: copies } if self.checks_enabled => {
                self.check_replica_count(owner, copies)
            }
            _ => Ok(()),
        }
    }

    /// Checks that enough nodes store a write that a node acknowledges to its client.
    pub(super) fn check_client_ack(
        &self,
        node: Incarnation,
        write: AckedWrite<'_>,
        copies: u8,
    ) -> anyhow::Result<()> {
        if !self.checks_enabled {
            return Ok(());
        }
        if self.responder.is_none() {
            self.check_replica_count(node, copies)?;
        }
        let (AckedWrite::Publication(channel, ..) | AckedWrite::Change(channel, ..)) = write;
        // The node may itself have been paused since it received the result.
        let replicas = self.replica_nodes(2 * self.death_detection_ms());
        replication::check(&replicas, channel.slot(self.config.slots), write, copies)
            .with_context(|| format!("{node:?} acknowledges to a client"))?;
        Ok(())
    }

    fn check_zones(&self, owner: Incarnation, replicas: &[Incarnation]) -> anyhow::Result<()> {
        let Some(owner) = self.nodes.get(&owner) else { return Ok(()) };
        replication::check_zones(owner.machine.ownership().cluster_state(), replicas)
    }

    fn check_replica_count(&self, owner: Incarnation, copies: u8) -> anyhow::Result<()> {
        let serving = self.nodes.get(&owner).and_then(|node| node.serving);
        // The node may have learned a higher replication factor a moment ago.
        replication::check_replica_count(
            owner,
            serving,
            *self.config.copies_range().start(),
            copies,
        )
    }

    /// The live nodes, and those that died within this time: their replicas existed when they reported them.
    fn replica_nodes(&self, died_within_ms: u64) -> Vec<(Incarnation, &StateMachine)> {
        let alive = self.nodes.iter().map(|(node, n)| (*node, &n.machine));
        let dead = self.dead.iter().filter(|(at, ..)| self.now - at < died_within_ms);
        alive.chain(dead.map(|(_, node, machine)| (*node, machine))).collect()
    }

    fn send(
        &mut self,
        from: Incarnation,
        to: Incarnation,
        lane: Lane,
        frame: &PeerFrame,
    ) -> anyhow::Result<()> {
        for (at, in_flight) in self.network.send(from, to, lane, frame, self.now, &mut self.rng)? {
            self.traffic.frames += 1;
            self.traffic.bytes += in_flight.bytes().len() as u64;
            if is_large(lane, frame) {
                self.on_snapshot_chunk_sent(from, to, at);
            }
            self.schedule_at(SimEvent::DeliverFrame(in_flight), at);
        }
        Ok(())
    }

    pub(super) fn mark_up(&mut self, node: Incarnation) -> anyhow::Result<()> {
        if let Some(joiner) = self.nodes.get_mut(&node)
            && joiner.state == State::Joining
        {
            joiner.state = State::Up;
            self.log(format_args!("{node:?} is up"));
            self.gossip_state(node, State::Up);
        }
        Ok(())
    }

    /// Removes a node and its connections. Its clients reconnect to other nodes.
    pub(super) fn remove_node(&mut self, node: Incarnation) {
        if self.nodes.contains_key(&node) {
            self.gossip_state(node, State::Dead);
            self.canaries.record_fault();
            let removed = self.nodes.remove(&node);
            if let Some(removed) = removed.as_ref().filter(|_| !self.has_disks()) {
                self.observe_wipe(removed.number);
            }
            self.last_change = self.now;
            let retain_ms = 2 * self.death_detection_ms();
            self.dead.retain(|(at, ..)| self.now - at < retain_ms);
            self.dead.extend(removed.map(|removed| (self.now, node, removed.machine)));
            for user in &mut self.clients.tracked_users {
                user.record_node_end(node, self.now);
            }
            let Disconnected { subscribers, unknown } = self.clients.disconnect_node(node);
            for client in subscribers {
                let delay_ms = self.rng.random_range(20..500);
                self.schedule(SimEvent::Resubscribe(client), delay_ms);
            }
            for (channel, payload) in unknown {
                self.schedule(SimEvent::RetryPublish { channel, payload }, 300);
            }
        }
    }

    /// How long a node may still rely on a dead one.
    fn death_detection_ms(&self) -> u64 {
        let paused_ms = if self.config.long_pauses { PAUSE_MS_MAX } else { 0 };
        DEATH_DETECTION_MS_MAX + paused_ms
    }

    pub(super) fn up_nodes(&self) -> Vec<Incarnation> {
        let up = self
            .nodes
            .iter()
            .filter(|(node, n)| n.state == State::Up && !self.blocked.contains(node));
        up.map(|(node, _)| *node).collect()
    }

    pub(super) fn random_up_node(&mut self) -> Option<Incarnation> {
        let up = self.up_nodes();
        (!up.is_empty()).then(|| up[self.rng.random_range(0..up.len())])
    }

    /// The true state of all nodes that are not permanently blocked.
    pub(super) fn true_members(&self) -> Vec<MemberInfo> {
        let reachable = self.nodes.values().filter(|n| !self.blocked.contains(&n.id.incarnation));
        reachable.map(|node| node.member_info(node.state)).collect()
    }
}

/// The node whose responses to this node's clients the event contains.
fn responder(event: &Event) -> Option<Incarnation> {
    let Event::Frames { from, frames } = event else { return None };
    let is_response =
        |frame: &PeerFrame| matches!(frame, PeerFrame::Result { .. } | PeerFrame::Response { .. });
    frames.iter().any(is_response).then_some(*from)
}

/// The reply that a frontend would read directly from the state machine instead of sending this event. All guarantees
/// hold for that fast path if the event gets the same reply.
fn fast_path_reply(
    machine: &StateMachine,
    event: &Event,
    now: Millis,
) -> Option<(RequestId, Reply)> {
    let Event::Request(Request { id, kind, .. }) = event else { return None };
    let RequestKind::Read(Query::Values(ValueQuery::Read(key))) = kind else { return None };
    Some((*id, Reply::Value(ValueResponse::State(machine.try_read_value(key, now)?))))
}
