//! Fault injection for the `closings` scenario, and the membership changes that the faults cause.
use std::net::{Ipv4Addr, SocketAddrV4};

use orbweb_gatewayworker::ServingNode;
use orbweb_protocol::ids::Incarnation;
use rand::Rng;

use super::process::Process;
use super::{BackupWorld, Due, Event, POLL_INTERVAL_MS, PeerState, Queue, SUSPECT_AFTER_MS};

/// Other nodes mark a node as missing if it pauses for longer than this.
const MISSING_AFTER_MS: u64 = 900;
/// Within this time after a node resumes, all others can reach it again.
const REDISCOVERY_MS: u64 = 3_000;
/// A user whose node has died comes back within this time, or never.
const RETURN_MS_MAX: u64 = 12_000;

impl BackupWorld {
    fn schedule_peer_state(
        &mut self,
        at: Incarnation,
        peer: Incarnation,
        when: u64,
        state: PeerState,
    ) {
        self.schedule(
            Queue::Membership { at, peer },
            when,
            Event::MembershipChange { at, peer, state },
        );
    }

    /// Schedules a membership change about a node on all nodes.
    fn broadcast_peer_state(
        &mut self,
        peer: Incarnation,
        from: u64,
        within: u64,
        state: PeerState,
    ) {
        let ids: Vec<Incarnation> = self.processes.keys().copied().collect();
        for at in ids {
            let when = from + self.rng.random_range(0..within);
            self.schedule_peer_state(at, peer, when, state);
        }
    }

    pub(super) fn change_membership(
        &mut self,
        at: Incarnation,
        peer: Incarnation,
        state: PeerState,
    ) {
        let (now, instant) = (self.now, self.instant());
        let Some(process) = self.processes.get_mut(&at) else { return };
        let view = &mut process.view;
        if let PeerState::Up(node) = state {
            if view.nodes.insert(peer, node).is_none() {
                process.seen_since.insert(peer, now);
            }
            view.names.insert(peer, format!("n{}", self.machines[&peer]).parse().expect("a name"));
            process.missing_since.remove(&peer);
        } else {
            // The backup store may have missed so short a return, and still count from the earlier absence.
            if process.seen_since.get(&peer).is_some_and(|since| now - since <= POLL_INTERVAL_MS) {
                self.checker.mark_suspected(peer);
            }
            view.nodes.remove(&peer);
            view.names.remove(&peer);
            view.dead.extend(matches!(state, PeerState::Dead).then_some(peer));
            process.missing_since.entry(peer).or_insert(now);
        }
        view.in_minority = self.config.needs_majority && 2 * view.nodes.len() <= self.config.nodes;
        process.in_minority_since =
            view.in_minority.then(|| process.in_minority_since.unwrap_or(now));
        process.roster.set_cluster(view.clone(), instant);
        process.routing.set_roster(&process.roster, process.address, instant);
    }

    pub(super) fn start(&mut self, machine: u8) {
        let id = Incarnation(self.rng.random());
        let ip = if self.config.shared_address {
            Ipv4Addr::LOCALHOST
        } else {
            Ipv4Addr::new(10, 0, 0, machine)
        };
        let address = SocketAddrV4::new(ip, 1236);
        self.machines.insert(id, machine);
        self.log(format_args!("{id:?} starts at {address}"));
        let others: Vec<(Incarnation, ServingNode)> = self
            .processes
            .values()
            .map(|it| (it.id, ServingNode { address: it.address, is_draining: it.is_leaving }))
            .collect();
        self.processes.insert(
            id,
            Process::new(id, address, 2 * self.machines.len() as u16, self.config.node_down_close),
        );
        self.broadcast_peer_state(
            id,
            self.now + 50,
            450,
            PeerState::Up(ServingNode { address, is_draining: false }),
        );
        for (other, node) in others {
            let when = self.now + self.rng.random_range(50..500);
            self.schedule_peer_state(id, other, when, PeerState::Up(node));
        }
    }

    pub(super) fn kill(&mut self, id: Incarnation) {
        let Some(process) = self.processes.remove(&id) else { return };
        self.log(format_args!("{id:?} exits"));
        self.checker.mark_dead(id);
        self.application.mark_dead(id);
        self.disturb(self.now);
        for user in process.clients.values().filter_map(|client| client.user()) {
            if self.rng.random_bool(0.5) {
                self.last_id += 1;
                let due = Due {
                    at: self.now + self.rng.random_range(0..RETURN_MS_MAX),
                    number: self.last_id,
                };
                self.events.insert(due, Event::Return(String::from_utf8_lossy(user).into_owned()));
            }
        }
        self.outcome.mark("crash", 1);
        let state = if self.rng.random_bool(0.8) { PeerState::Dead } else { PeerState::Missing };
        self.broadcast_peer_state(id, self.now + 300, 600, state);
        let back_at = self.now + self.rng.random_range(200..4_000);
        self.schedule(
            Queue::Packets { from: id, to: id },
            back_at,
            Event::Start(self.machines[&id]),
        );
    }

    pub(super) fn inject_fault(&mut self) {
        let running = self
            .processes
            .values()
            .filter(|it| !it.is_leaving && it.paused_until.max(it.cut_until) < self.now);
        let running: Vec<Incarnation> = running.map(|it| it.id).collect();
        if running.len() < 2 {
            return;
        }
        let id = running[self.rng.random_range(0..running.len())];
        match self.rng.random_range(0..12) {
            0..6 => self.kill(id),
            6..9 => self.pause(id),
            9..11 => self.cut(id),
            _ => self.leave(id),
        }
    }

    /// Records a fault that lasts until this time. It may keep any report from finishing.
    fn disturb(&mut self, until: u64) {
        self.disturbed_until = self.disturbed_until.max(until);
        self.application.cancel_expected_reports();
    }

    /// Cuts a node's links to all others. It keeps running, and keeps its clients.
    fn cut(&mut self, id: Incarnation) {
        let cut_ms = self.rng.random_range(100..self.config.pause_ms_max);
        let back_at = self.now + cut_ms;
        let Some(process) = self.processes.get_mut(&id) else { return };
        process.cut_until = back_at;
        let node = ServingNode { address: process.address, is_draining: false };
        self.log(format_args!("{id:?} is cut off for {cut_ms} ms"));
        self.outcome.mark("node isolated", 1);
        self.disturb(back_at + REDISCOVERY_MS);
        self.checker.mark_unreachable(id, back_at + REDISCOVERY_MS);
        let others = self.processes.values().filter(|it| it.id != id && cut_ms > MISSING_AFTER_MS);
        let others: Vec<_> = others
            .map(|it| (it.id, ServingNode { address: it.address, is_draining: it.is_leaving }))
            .collect();
        for (other, other_node) in others {
            for (at, peer, node) in [(other, id, node), (id, other, other_node)] {
                let missing_at = self.now + self.rng.random_range(300..MISSING_AFTER_MS);
                self.schedule_peer_state(at, peer, missing_at, PeerState::Missing);
                let up_at = back_at + self.rng.random_range(50..1_000);
                self.schedule_peer_state(at, peer, up_at, PeerState::Up(node));
            }
        }
    }

    fn pause(&mut self, id: Incarnation) {
        let pause_ms = self.rng.random_range(100..self.config.pause_ms_max);
        let Some(process) = self.processes.get_mut(&id) else { return };
        let back_at = self.now + pause_ms;
        if self.now > process.paused_until + REDISCOVERY_MS {
            process.unreachable_since = self.now;
        }
        let unreachable_ms = back_at - process.unreachable_since;
        process.paused_until = back_at;
        let node = ServingNode { address: process.address, is_draining: false };
        self.log(format_args!("{id:?} pauses for {pause_ms} ms"));
        self.outcome.mark("pause", 1);
        self.disturb(back_at + REDISCOVERY_MS);
        if pause_ms > MISSING_AFTER_MS {
            self.checker.mark_unreachable(id, back_at + REDISCOVERY_MS);
            self.broadcast_peer_state(id, self.now + 300, 600, PeerState::Missing);
            self.broadcast_peer_state(id, back_at + 50, 950, PeerState::Up(node));
        }
        if unreachable_ms > SUSPECT_AFTER_MS {
            self.checker.mark_suspected(id);
        }
    }

    fn leave(&mut self, id: Incarnation) {
        let Some(process) = self.processes.get_mut(&id) else { return };
        process.is_leaving = true;
        let node = ServingNode { address: process.address, is_draining: true };
        self.log(format_args!("{id:?} leaves"));
        self.outcome.mark("leave", 1);
        self.broadcast_peer_state(id, self.now, 300, PeerState::Up(node));
        // It may also exit before it has closed all of its clients.
        let exit_at = self.now + self.rng.random_range(100..4_000);
        self.schedule(Queue::Membership { at: id, peer: id }, exit_at, Event::Exit(id));
    }
}
