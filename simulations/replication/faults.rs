//! Random faults. They last from less than the protocol's shortest timeout to more than its longest.
//!
//! They overlap freely, with one limit: after a node has lost data, no other does until the cluster has reported that it
//! is repaired. So no acknowledged write may ever be lost.
use orbweb_members::quorum::Phase;
use orbweb_primitives::frames::Lane;
use rand::Rng;
use rand::seq::SliceRandom;

use crate::config::{Scenario, pick};
use crate::network::LinkFault;
use crate::world::{Event, World};

const DURATIONS_MS: [u64; 8] = [100, 300, 700, 1_500, 3_000, 6_000, 12_000, 25_000];

#[derive(Clone, Copy, Debug)]
enum Fault {
    Leave,
    Crash,
    Pause,
    /// One node's links are cut.
    Isolate,
    /// The nodes are divided into two sides.
    Split,
    /// Some links are faulty, each in one direction and in its own way.
    Links,
    /// Several nodes crash at once.
    PowerCut,
    /// A follower drops its replicas, as it does without memory.
    DropReplicas,
}

impl World {
    /// Starts a fault if the scenario allows one now, and returns the time until the next.
    pub(crate) fn inject_fault(&mut self) -> u64 {
        use Fault::{Crash, DropReplicas, Isolate, Leave, Links, Pause, PowerCut, Split};

        let (faults, overlap): (&[Fault], bool) = match self.config.scenario {
            Scenario::Moves => (&[Leave], false),
            Scenario::SingleFaults => (&[Leave, Crash, Pause, Isolate], false),
            Scenario::Majority | Scenario::SplitBrain => (
                &[
                    Leave,
                    Crash,
                    Crash,
                    Pause,
                    Isolate,
                    Split,
                    Split,
                    Links,
                    Links,
                    PowerCut,
                    DropReplicas,
                ],
                true,
            ),
        };
        if !overlap && !self.is_repaired() {
            return 100;
        }

        let fault = pick(&mut self.rng, faults);
        let duration_ms =
            pick(&mut self.rng, &DURATIONS_MS) * self.rng.random_range(75..=125) / 100;
        let mut nodes = Vec::from_iter(0..self.config.nodes);
        nodes.shuffle(&mut self.rng);

        self.log(format_args!("{fault:?} for {duration_ms} ms, in the order {nodes:?}"));
        self.start_fault(fault, &nodes, duration_ms);
        pick(&mut self.rng, &[200, 500, 1_500, 3_000, 6_000])
    }

    /// A fault takes as many of the `nodes` as it needs.
    fn start_fault(&mut self, fault: Fault, nodes: &[usize], duration_ms: u64) {
        let (first, until) = (nodes[0], self.now + duration_ms);
        match fault {
            Fault::Leave => self.leave(first, duration_ms),
            Fault::Crash => self.crash(first, duration_ms),
            Fault::Pause => {
                if let Some(host) = &mut self.hosts[first] {
                    host.paused_until = host.paused_until.max(until);
                }
            }
            Fault::Isolate => self.split(nodes.split_at(1), duration_ms),
            Fault::Split => self.split(nodes.split_at(2), duration_ms),
            Fault::Links => {
                let lane = pick(&mut self.rng, &[Lane::Control, Lane::Data, Lane::Bulk]);
                let kinds = [
                    LinkFault::Cut,
                    LinkFault::Cut,
                    LinkFault::Lossy,
                    LinkFault::Slow(600),
                    LinkFault::CutLane(lane),
                ];
                for _ in 0..self.rng.random_range(1..=2 * nodes.len()) {
                    let (from, to) = (pick(&mut self.rng, nodes), pick(&mut self.rng, nodes));
                    self.network.add_fault(from, to, pick(&mut self.rng, &kinds), until);
                }
            }
            Fault::PowerCut => {
                for node in &nodes[..self.rng.random_range(2..=nodes.len())] {
                    let downtime_ms = self.rng.random_range(0..=duration_ms);
                    self.crash(*node, downtime_ms);
                }
            }
            Fault::DropReplicas => self.drop_replicas(first),
        }
    }

    fn split(&mut self, (left, right): (&[usize], &[usize]), duration_ms: u64) {
        for (a, b) in left.iter().flat_map(|a| right.iter().map(move |b| (*a, *b))) {
            self.network.add_fault(a, b, LinkFault::Cut, self.now + duration_ms);
            self.network.add_fault(b, a, LinkFault::Cut, self.now + duration_ms);
        }
    }

    fn crash(&mut self, node: usize, downtime_ms: u64) {
        let loses_data = !self.config.disks.are_durable();
        if self.hosts[node].is_none() || loses_data && self.has_lost_data {
            return;
        }

        self.has_lost_data |= loses_data;
        self.hosts[node] = None;
        self.schedule(self.now + downtime_ms, Event::Start(node));
    }

    /// Lets a node leave, if enough others stay to take its replicas.
    fn leave(&mut self, node: usize, downtime_ms: u64) {
        let staying =
            self.hosts.iter().flatten().filter(|host| host.gossip.own.phase == Phase::Up).count();
        if let Some(host) = &mut self.hosts[node]
            && host.gossip.own.phase == Phase::Up
            && staying > usize::from(self.config.copies)
        {
            host.leave();
            self.downtimes_ms[node] = downtime_ms;
        }
    }

    fn drop_replicas(&mut self, node: usize) {
        let Some(host) = self.hosts[node].as_mut().filter(|_| !self.has_lost_data) else { return };
        self.has_lost_data = true;

        let image = host.image(Default::default());
        for slot in host.replication.slots.iter_mut() {
            if slot.follower().is_some() && !slot.is_registered_replica(&host.node) {
                // The next sync acknowledges these changes, as if they had been dropped just after it.
                let dropped = image.data.get(&slot.id).into_iter().flat_map(|it| it.numbers());
                self.checker.record_synced(node, dropped);
                slot.take_data(&mut host.node);
                slot.report_dropped_data(&mut host.node);
            }
        }
    }
}
