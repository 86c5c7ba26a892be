//! A test harness whose links have a bandwidth and a latency. As on a real link, lanes are served by priority, and
//! drop frames when they are full.
use super::*;
use orbweb_protocol::peer::{FRAME_BYTES_MAX, Lane};

/// The resolution of the simulated time.
const STEP_MS: u64 = 10;
/// The capacity of a lane's queue, as in the transport.
const QUEUE_BYTES_MAX: usize = 2 * FRAME_BYTES_MAX;

/// The state machines of a [`Mesh`], connected by slow links.
pub(super) struct SlowLinks {
    pub(super) mesh: Mesh,
    bytes_per_ms: usize,
    /// The nodes that receive at another rate, in bytes per millisecond.
    pub(super) receive_rates: BTreeMap<Incarnation, usize>,
    latency_ms: u64,
    /// The frames of each lane by sender and receiver, with the number of bytes that are still to be sent.
    queues: BTreeMap<(Incarnation, Incarnation, Lane), VecDeque<(usize, PeerFrame)>>,
    /// The frames that have left their senders, with their times of arrival and their receivers.
    arrivals: VecDeque<(u64, Incarnation, Event)>,
    /// The size of all frames so far.
    pub(super) sent_bytes: usize,
}

impl SlowLinks {
    pub(super) fn new(mesh: Mesh, bytes_per_ms: usize, latency_ms: u64) -> Self {
        let (receive_rates, queues, arrivals) = Default::default();
        Self { mesh, bytes_per_ms, receive_rates, latency_ms, queues, arrivals, sent_bytes: 0 }
    }

    /// Passes an event to a node, and queues the frames that it sends.
    pub(super) fn inject(&mut self, node: Incarnation, event: Event) {
        let Some(machine) = self.mesh.machines.get_mut(&node) else { return };
        let mut actions = Vec::new();
        machine.handle(event, Millis(self.mesh.now), &mut actions);
        for action in actions {
            match action {
                Action::Send(OutgoingFrame { to, lane, frame }) if !(self.mesh.drop_if)(&frame) => {
                    let mut bytes = Vec::new();
                    frame.encode(&mut bytes).expect("a valid frame");
                    for to in to {
                        self.sent_bytes += bytes.len();
                        let queue = self.queues.entry((node, to, lane)).or_default();
                        let queued: usize = queue.iter().map(|(unsent, _)| unsent).sum();
                        if queued + bytes.len() <= QUEUE_BYTES_MAX {
                            queue.push_back((bytes.len(), frame.clone()));
                        }
                    }
                }
                Action::Reply { to, reply } => drop(self.mesh.replies.insert(to.number, reply)),
                Action::RunScript(job) => self.mesh.scripts.push((node, job)),
                Action::Drained => self.mesh.drained.push(node),
                _ => {}
            }
        }
    }

    /// Advances the clock by `ms`.
    pub(super) fn run(&mut self, ms: u64) {
        for _ in 0..ms / STEP_MS {
            self.mesh.now += STEP_MS;
            self.transmit();
            let now = self.mesh.now;
            while let Some((_, to, event)) = self.arrivals.pop_front_if(|(at, ..)| *at <= now) {
                self.inject(to, event);
            }
            if (now / STEP_MS).is_multiple_of(crate::event::TICK_MS / STEP_MS) {
                let nodes: Vec<Incarnation> = self.mesh.machines.keys().copied().collect();
                for node in nodes {
                    self.inject(node, Event::Tick);
                }
            }
        }
    }

    fn transmit(&mut self) {
        let mut budgets = BTreeMap::new();
        for ((from, to, _), queue) in &mut self.queues {
            let rate = self.receive_rates.get(to).unwrap_or(&self.bytes_per_ms);
            let budget = budgets.entry((*from, *to)).or_insert(rate * STEP_MS as usize);
            while let Some((unsent, _)) = queue.front_mut() {
                let bytes = (*budget).min(*unsent);
                (*budget, *unsent) = (*budget - bytes, *unsent - bytes);
                let Some((_, frame)) = queue.pop_front_if(|(unsent, _)| *unsent == 0) else {
                    break;
                };
                let event = Event::Frames { from: *from, frames: vec![frame] };
                self.arrivals.push_back((self.mesh.now + self.latency_ms, *to, event));
            }
        }
    }

    /// Makes a request, and runs until it has a reply.
    pub(super) fn request(
        &mut self,
        node: Incarnation,
        channel: Channel,
        kind: RequestKind,
    ) -> Reply {
        self.mesh.last_request_number += 1;
        let id = RequestId { shard: ShardId(0), number: self.mesh.last_request_number };
        self.inject(node, Event::Request(Request { id, channel, options: OPTIONS, kind }));
        loop {
            match self.mesh.replies.remove(&id.number) {
                Some(reply) => return reply,
                None => self.run(STEP_MS),
            }
        }
    }
}

/// A publication of this size.
pub(super) fn large_publication(bytes: usize) -> RequestKind {
    let message = Arc::new(Message { data: vec![b' '; bytes].into(), ..Message::default() });
    RequestKind::Operation(OperationBody::Publish { message, key: None })
}
