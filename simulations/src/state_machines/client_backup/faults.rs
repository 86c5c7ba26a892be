//! Fault injection for the `closings` scenario, and the membership changes that the faults cause.
use std::net::SocketAddrV4;

use orbweb_gatewayworker::ServingNode;
use orbweb_protocol::ids::Incarnation;
use rand::Rng;

use super::process::Process;
use super::{BackupWorld, Event, PeerState, Queue};

/// Other nodes mark a node as missing if it pauses for longer than this.
const MISSING_AFTER_MS: u64 = 900;
/// Within this time after a node resumes, all others can reach it again.
const REDISCOVERY_MS: u64 = 3_000;
/// A node that is missing for this long may be declared dead.
const SUSPECT_AFTER_MS: u64 = 9_000;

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

    pub(super) fn start(&mut self, address: SocketAddrV4) {
        let id = Incarnation(self.rng.random());
        self.log(format_args!("{id:?} starts at {address}"));
        let others: Vec<(Incarnation, ServingNode)> = self
            .processes
            .values()
            .map(|it| (it.id, ServingNode { address: it.address, is_draining: it.is_leaving }))
            .collect();
        self.processes.insert(id, Process::new(id, address));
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
        self.outcome.mark("crash", 1);
        let state = if self.rng.random_bool(0.8) { PeerState::Dead } else { PeerState::Missing };
        self.broadcast_peer_state(id, self.now + 300, 600, state);
        let back_at = self.now + self.rng.random_range(200..4_000);
        self.schedule(Queue::Packets { from: id, to: id }, back_at, Event::Start(process.address));
    }

    pub(super) fn inject_fault(&mut self) {
        let running =
            self.processes.values().filter(|it| !it.is_leaving && it.paused_until < self.now);
        let running: Vec<Incarnation> = running.map(|it| it.id).collect();
        if running.len() < 2 {
            return;
        }
        let id = running[self.rng.random_range(0..running.len())];
        match self.rng.random_range(0..10) {
            0..6 => self.kill(id),
            6..9 => self.pause(id),
            _ => self.leave(id),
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
