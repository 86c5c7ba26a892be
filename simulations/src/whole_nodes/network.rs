//! The virtual network of the whole-node simulation. It delivers datagrams between addresses, with loss and latency
//! derived from the seed. An address belongs to the socket that bound it last; datagrams from earlier sockets are
//! dropped.
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;
use std::time::Duration;

use orbweb_transport::SOCKET_BUFFER_BYTES;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use super::slow_engine::WorkDebt;
use crate::harness::clock;
use crate::harness::conditions::{Conditions, DirectedLink};
use crate::harness::setup::node_of;
use crate::harness::trace::Trace;

/// The maximum datagram size: the Ethernet MTU minus the IP and UDP headers.
const DATAGRAM_BYTES_MAX: usize = 1_472;
/// How many outgoing datagrams of stalled machines are queued. Further ones are dropped.
const STALLED_SENDS_MAX: usize = 10_000;

/// A link with a limited bandwidth drops a datagram that would wait for longer, in microseconds.
const QUEUE_DELAY_US_MAX: u64 = 50_000;

/// A datagram in the network.
pub(super) struct Datagram {
    pub(super) from: SocketAddr,
    to: SocketAddr,
    pub(super) bytes: Box<[u8]>,
}

/// One of the sockets that were bound to an address. Only the latest can send and receive.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SocketId {
    pub(super) address: SocketAddr,
    number: u64,
}

/// The datagrams that have arrived at a socket and wait to be read.
#[derive(Default)]
pub(super) struct ReceiveBuffer {
    socket_id: u64,
    datagrams: VecDeque<Datagram>,
    bytes: usize,
    pub(super) waker: Option<Waker>,
}

impl ReceiveBuffer {
    /// Queues a datagram, or returns `false` if the buffer is full. The capacity is what real sockets request from the
    /// kernel.
    fn try_push(&mut self, datagram: Datagram) -> bool {
        let bytes = self.bytes + datagram.bytes.len();
        if bytes > SOCKET_BUFFER_BYTES {
            return false;
        }
        self.bytes = bytes;
        self.datagrams.push_back(datagram);
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
        true
    }

    /// Removes the oldest datagram.
    pub(super) fn pop(&mut self) -> Option<Datagram> {
        let datagram = self.datagrams.pop_front()?;
        self.bytes -= datagram.bytes.len();
        Some(datagram)
    }
}

#[derive(Clone)]
pub(crate) struct Network(Arc<Shared>);

struct Shared {
    state: Mutex<State>,
    /// Wakes the delivery task when a datagram is due earlier than the one that it waits for.
    next_arrival_changed: Notify,
}

struct State {
    rng: StdRng,
    conditions: Conditions,
    /// The queued outgoing datagrams of stalled machines.
    stalled_sends: Vec<Datagram>,
    last_socket_id: u64,
    buffers: BTreeMap<SocketAddr, ReceiveBuffer>,
    /// Datagrams in flight, by arrival time in milliseconds.
    in_flight: BTreeMap<u64, Vec<Datagram>>,
    /// The arrival time of the last in-order datagram on each link.
    last_arrival: BTreeMap<(SocketAddr, SocketAddr), u64>,
    /// When each link with a limited bandwidth has sent its queue, in microseconds.
    busy_until_us: BTreeMap<DirectedLink, u64>,
    /// By machine.
    work_debts: BTreeMap<usize, WorkDebt>,
    /// The links that have delivered a datagram.
    used_links: BTreeSet<DirectedLink>,
    /// How many datagrams were dropped because a receive buffer was full.
    overflow_drops: u64,
    trace: Trace,
}

impl Network {
    /// Creates a network and spawns its delivery task.
    pub(crate) fn new(seed: u64, conditions: Conditions, trace: Trace) -> Self {
        let state = State {
            rng: StdRng::seed_from_u64(seed ^ 0x0e71),
            conditions,
            stalled_sends: Vec::new(),
            last_socket_id: 0,
            buffers: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            last_arrival: BTreeMap::new(),
            busy_until_us: BTreeMap::new(),
            work_debts: BTreeMap::new(),
            used_links: BTreeSet::new(),
            overflow_drops: 0,
            trace,
        };
        let network = Self(Arc::new(Shared {
            state: Mutex::new(state),
            next_arrival_changed: Notify::new(),
        }));
        tokio::spawn(network.clone().run());
        network
    }

    /// The time that the engine of a machine owes for what it sends.
    pub(super) fn work_debt(&self, machine: usize) -> WorkDebt {
        self.lock().work_debts.entry(machine).or_default().clone()
    }

    /// Binds a socket, taking the address from any earlier socket.
    pub(crate) fn bind(&self, address: SocketAddr) -> SocketId {
        let mut state = self.lock();
        state.last_socket_id += 1;
        let socket_id = state.last_socket_id;
        state.buffers.insert(address, ReceiveBuffer { socket_id, ..ReceiveBuffer::default() });
        SocketId { address, number: socket_id }
    }

    /// Unbinds an address. Its socket can neither send nor receive afterwards.
    pub(crate) fn unbind(&self, address: SocketAddr) {
        let mut state = self.lock();
        state.buffers.remove(&address);
        state.stalled_sends.retain(|datagram| datagram.from != address);
    }

    pub(crate) fn conditions(&self) -> Conditions {
        self.lock().conditions.clone()
    }

    /// Replaces the conditions. Datagrams in flight keep their arrival time, but are dropped if their link is blocked
    /// by then.
    pub(crate) fn set_conditions(&self, conditions: Conditions) {
        let mut state = self.lock();
        let next = state.in_flight.keys().next().copied();
        state.conditions = conditions;
        state.resume_unstalled();
        if state.in_flight.keys().next().copied() != next {
            self.0.next_arrival_changed.notify_one();
        }
    }

    /// Whether the link has delivered any datagram.
    pub(crate) fn has_delivered(&self, link: DirectedLink) -> bool {
        self.lock().used_links.contains(&link)
    }

    /// How many datagrams were dropped because a receive buffer was full.
    pub(crate) fn overflow_drops(&self) -> u64 {
        self.lock().overflow_drops
    }

    pub(super) fn send(
        &self,
        SocketId { address: from, number: socket_id }: SocketId,
        to: SocketAddr,
        bytes: &[u8],
    ) {
        let mut state = self.lock();
        let next = state.in_flight.keys().next().copied();
        if state.buffers.get(&from).is_some_and(|buffer| buffer.socket_id == socket_id) {
            state.transmit(from, to, bytes);
        }
        if state.in_flight.keys().next().copied() != next {
            self.0.next_arrival_changed.notify_one();
        }
    }

    /// Calls `read` with a socket's receive buffer and whether its machine is stalled, in which case it must read
    /// nothing. Returns `None` if the socket is no longer bound.
    pub(super) fn with_receive_buffer<T>(
        &self,
        SocketId { address, number: socket_id }: SocketId,
        read: impl FnOnce(&mut ReceiveBuffer, bool) -> T,
    ) -> Option<T> {
        let mut state = self.lock();
        let stalled = state.conditions.stalled.contains(&node_of(host(address)));
        let buffer =
            state.buffers.get_mut(&address).filter(|buffer| buffer.socket_id == socket_id)?;
        Some(read(buffer, stalled))
    }

    async fn run(self) {
        let started_at = Instant::now() - clock::elapsed();
        loop {
            let next = self.lock().in_flight.keys().next().copied();
            let Some(next) = next else {
                self.0.next_arrival_changed.notified().await;
                continue;
            };
            tokio::select! {
                biased;
                () = self.0.next_arrival_changed.notified() => {}
                () = sleep_until(started_at + Duration::from_millis(next)) => self.lock().deliver(next),
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn transmit(&mut self, from: SocketAddr, to: SocketAddr, bytes: &[u8]) {
        let hosts = (host(from), host(to));
        self.trace.record_datagram(hosts.0.to_bits(), hosts.1.to_bits(), bytes.len());
        let link = link_between(from, to);
        if self.conditions.stalled.contains(&link.from) {
            if self.stalled_sends.len() < STALLED_SENDS_MAX {
                self.stalled_sends.push(Datagram { from, to, bytes: bytes.into() });
            }
            return;
        }
        if let Some(bytes_per_ms) = self.conditions.work_bytes_per_ms {
            self.work_debts
                .entry(link.from)
                .or_default()
                .add(bytes.len() as u64 * 1_000 / bytes_per_ms);
        }

        let Some(queue_ms) = self.enqueue(link, bytes.len()) else { return };
        let quality = self.conditions.quality;
        let copies = 1 + u32::from(self.chance(quality.duplication));
        for _ in 0..copies {
            let lost = self.chance(quality.loss);
            let reordered = self.chance(quality.reordering);
            let (min, max) = quality.latency_ms;
            let latency = self.rng.random_range(min.max(1)..=max.max(min.max(1)));
            let blocked = self.conditions.blocked.contains(&link);
            if lost || bytes.len() > DATAGRAM_BYTES_MAX || blocked {
                continue;
            }
            let extra_ms = self.conditions.extra_latency_ms.get(&link).copied().unwrap_or_default();
            let mut arrival = clock::now_ms() + queue_ms + latency + extra_ms;
            if reordered {
                arrival += self.rng.random_range(0..=2 * max);
            } else {
                let last = self.last_arrival.entry((from, to)).or_default();
                arrival = arrival.max(*last);
                *last = arrival;
            }
            let datagram = Datagram { from, to, bytes: bytes.into() };
            self.in_flight.entry(arrival).or_default().push(datagram);
        }
    }

    /// Returns how many milliseconds a datagram waits for a link's bandwidth, or `None` if the link's queue is full.
    fn enqueue(&mut self, link: DirectedLink, bytes: usize) -> Option<u64> {
        let Some(bytes_per_ms) = self.conditions.bytes_per_ms else { return Some(0) };
        let (now_us, busy_until_us) =
            (clock::now_ms() * 1_000, self.busy_until_us.entry(link).or_default());
        let delay_us = busy_until_us.saturating_sub(now_us) + bytes as u64 * 1_000 / bytes_per_ms;
        (delay_us <= QUEUE_DELAY_US_MAX).then(|| {
            *busy_until_us = now_us + delay_us;
            delay_us / 1_000
        })
    }

    /// Delivers the datagrams that are due at this millisecond.
    fn deliver(&mut self, at: u64) {
        for datagram in self.in_flight.remove(&at).unwrap_or_default() {
            let link = link_between(datagram.from, datagram.to);
            let blocked = self.conditions.blocked.contains(&link);
            let Some(buffer) = self.buffers.get_mut(&datagram.to).filter(|_| !blocked) else {
                continue;
            };
            self.used_links.insert(link);
            self.overflow_drops += u64::from(!buffer.try_push(datagram));
        }
    }

    /// Sends the queued datagrams of machines that are no longer stalled, and wakes their readers.
    fn resume_unstalled(&mut self) {
        let stalled = &self.conditions.stalled;
        let is_active = |address: SocketAddr| !stalled.contains(&node_of(host(address)));
        let buffers = self.buffers.iter_mut().filter(|(address, _)| is_active(**address));
        for (_, buffer) in buffers.filter(|(_, buffer)| !buffer.datagrams.is_empty()) {
            if let Some(waker) = buffer.waker.take() {
                waker.wake();
            }
        }
        let released: Vec<_> =
            self.stalled_sends.extract_if(.., |datagram| is_active(datagram.from)).collect();
        for Datagram { from, to, bytes } in released {
            self.transmit(from, to, &bytes);
        }
    }

    fn chance(&mut self, per_10_000: u32) -> bool {
        per_10_000 > 0 && self.rng.random_range(0..10_000) < per_10_000
    }
}

fn host(address: SocketAddr) -> Ipv4Addr {
    match address {
        SocketAddr::V4(address) => *address.ip(),
        SocketAddr::V6(_) => Ipv4Addr::UNSPECIFIED,
    }
}

fn link_between(from: SocketAddr, to: SocketAddr) -> DirectedLink {
    DirectedLink { from: node_of(host(from)), to: node_of(host(to)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_receive_buffer_drops_datagrams_until_it_is_read() {
        let address = SocketAddr::from(([10, 0, 0, 1], 1));
        let half = || Datagram {
            from: address,
            to: address,
            bytes: vec![0; SOCKET_BUFFER_BYTES / 2].into(),
        };
        let mut buffer = ReceiveBuffer::default();
        assert!(buffer.try_push(half()));
        assert!(buffer.try_push(half()));
        assert!(!buffer.try_push(half()));
        assert!(buffer.pop().is_some());
        assert!(buffer.try_push(half()));
        assert!(buffer.pop().is_some() && buffer.pop().is_some() && buffer.pop().is_none());
        assert_eq!(buffer.bytes, 0);
    }
}
