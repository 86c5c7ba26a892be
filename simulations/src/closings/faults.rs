//! The faults of a run, and what nodes come to see of each other because of them.
use std::net::SocketAddrV4;

use orbweb::gatewayworker::ServingNode;
use orbweb::protocol::ids::Incarnation;
use rand::Rng;

use super::process::Process;
use super::{Closings, Event, Sight};

/// A node that stands still for longer is missed by others.
const MISSED_MS: u64 = 900;
/// Within this time after it goes on, all others can ask it again.
const SEEN_MS: u64 = 3_000;
/// A node that others missed for so long may count as dead.
const DOUBT_MS: u64 = 9_000;

impl Closings {
    fn see(&mut self, at: Incarnation, of: Incarnation, when: u64, sight: Sight) {
        self.later((at, of, true), when, Event::Sight { at, of, sight });
    }

    /// All others come to see something of a node.
    fn show(&mut self, of: Incarnation, from: u64, within: u64, sight: Sight) {
        let ids: Vec<Incarnation> = self.processes.keys().copied().collect();
        for at in ids {
            let when = from + self.random.random_range(0..within);
            self.see(at, of, when, sight);
        }
    }

    pub(super) fn start(&mut self, address: SocketAddrV4) {
        let id = Incarnation(self.random.random());
        self.tell(format_args!("{id:?} starts at {address}"));
        let others: Vec<(Incarnation, ServingNode)> = self
            .processes
            .values()
            .map(|it| (it.id, ServingNode { address: it.address, leaves: it.leaves }))
            .collect();
        self.processes.insert(id, Process::new(id, address));
        self.show(id, self.now + 50, 450, Sight::Here(ServingNode { address, leaves: false }));
        for (other, node) in others {
            let when = self.now + self.random.random_range(50..500);
            self.see(id, other, when, Sight::Here(node));
        }
    }

    pub(super) fn kill(&mut self, id: Incarnation) {
        let Some(process) = self.processes.remove(&id) else { return };
        self.tell(format_args!("{id:?} dies"));
        self.checker.die(id);
        self.outcome.mark("crash", 1);
        let sight = if self.random.random_bool(0.8) { Sight::Dead } else { Sight::Missing };
        self.show(id, self.now + 300, 600, sight);
        let back = self.now + self.random.random_range(200..4_000);
        self.later((id, id, false), back, Event::Start(process.address));
    }

    pub(super) fn cause_fault(&mut self) {
        let running =
            self.processes.values().filter(|it| !it.leaves && it.stopped_until < self.now);
        let running: Vec<Incarnation> = running.map(|it| it.id).collect();
        if running.len() < 2 {
            return;
        }
        let id = running[self.random.random_range(0..running.len())];
        match self.random.random_range(0..10) {
            0..6 => self.kill(id),
            6..9 => self.pause(id),
            _ => self.leave(id),
        }
    }

    fn pause(&mut self, id: Incarnation) {
        let pause = self.random.random_range(100..self.plan.longest_pause_ms);
        let Some(process) = self.processes.get_mut(&id) else { return };
        let back = self.now + pause;
        if self.now > process.stopped_until + SEEN_MS {
            process.silent_since = self.now;
        }
        let silence = back - process.silent_since;
        process.stopped_until = back;
        let node = ServingNode { address: process.address, leaves: false };
        self.tell(format_args!("{id:?} stands still for {pause} ms"));
        self.outcome.mark("pause", 1);
        if pause > MISSED_MS {
            self.checker.miss(id, back + SEEN_MS);
            self.show(id, self.now + 300, 600, Sight::Missing);
            self.show(id, back + 50, 950, Sight::Here(node));
        }
        if silence > DOUBT_MS {
            self.checker.doubt(id);
        }
    }

    fn leave(&mut self, id: Incarnation) {
        let Some(process) = self.processes.get_mut(&id) else { return };
        process.leaves = true;
        let node = ServingNode { address: process.address, leaves: true };
        self.tell(format_args!("{id:?} leaves"));
        self.outcome.mark("leave", 1);
        self.show(id, self.now, 300, Sight::Here(node));
        // It may also die before it has closed all of its clients.
        let end = self.now + self.random.random_range(100..4_000);
        self.later((id, id, true), end, Event::End(id));
    }
}
