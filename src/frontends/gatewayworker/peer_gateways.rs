//! Peer gateways: the other nodes that workers reach at the same address, such as a loopback address, where each PHP
//! process reaches its local node. PHP sees all of them as one gateway. So a node executes a command on its own
//! clients, and forwards it to the peers whose clients it affects. For that, each node advertises the IDs, users and
//! groups of its clients to its peers.
//!
//! A peer that is missing keeps its routes and its queue, so its clients get their messages late and in order. That also
//! holds if one of the two nodes restarts meanwhile.
//!
//! This module holds the routing tables and the outgoing queues. It does no I/O; see `event_loop/peer_gateways.rs`.
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::SocketAddrV4;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::directory::{Directory, NameChange};
use super::frame::Frame;
use super::request::{ClientChange, PhpRequest, Recipients};
use super::roster::{Roster, Standing};
use orbweb_delivery::peer_table::{Peer, PeerTable};
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::reliable_channel::{ChannelEvent, Packet, ReliableChannel};

mod client_ids;
mod held;
mod message;
pub(super) mod model;
mod pending_tags;
mod routing;
mod skipped;
#[cfg(test)]
mod tests;

use client_ids::IdAllocator;
pub(super) use client_ids::block_of;
use held::HeldCommands;
pub(super) use message::{PeerMessage, WorkerStatus};
use pending_tags::PendingNameHashes;
use routing::hash_names;
use skipped::SkippedMessages;

/// With a larger backlog for a peer, the backlog is dropped and a full sync starts.
const BACKLOG_BYTES_MAX: usize = 64 << 20;
/// Replaces `BACKLOG_BYTES_MAX` for a peer that seems to have exited, and for any missing one while memory is short.
const SMALL_BACKLOG_BYTES_MAX: usize = 1 << 20;
/// On a reliable transport, a peer should acknowledge something within this time, however busy it is.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of name hashes in one message.
const NAME_HASHES_PER_MESSAGE: usize = 16 * 1024;

/// The hash of a user or group name. On a collision, a peer gets a command that it doesn't need.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(super) struct NameHash(u64);

impl NameHash {
    fn user(name: &[u8]) -> Self {
        Self(xxh3_64_with_seed(name, 1))
    }

    fn group(name: &[u8]) -> Self {
        Self(xxh3_64_with_seed(name, 2))
    }
}

/// The recipients of a message. Most have one.
type NameHashes = SmallVec<[NameHash; 1]>;

/// A packet of the reliable channel to a peer gateway.
pub(super) type PeerPacket = Packet<PeerMessage>;

/// A list of peers. Most commands affect a single client.
pub(super) type NodeList = SmallVec<[Incarnation; 2]>;

/// The routing state and the reliable channels for all peer gateways.
#[derive(Debug)]
pub(super) struct PeerGateways {
    local_node: Incarnation,
    peers: PeerTable<PeerGateway>,
    ids: IdAllocator,
    /// The peer that owns each block of client IDs.
    block_owners: BTreeMap<u16, Incarnation>,
    /// The peers that have clients with a user or group.
    peers_by_name_hash: HashMap<NameHash, NodeList>,
    /// For each name hash, how many users and groups of local clients have it.
    local_name_hashes: HashMap<NameHash, u32>,
    /// The status of the local workers, as last advertised.
    workers: WorkerStatus,
    held: HeldCommands,
}

#[derive(Debug)]
struct PeerGateway {
    channel: ReliableChannel<PeerMessage, Instant>,
    standing: Standing,
    /// See [`Roster::has_exited`].
    has_exited: bool,
    workers: WorkerStatus,
    pending_hashes: PendingNameHashes,
    skipped: SkippedMessages,
}

impl Peer for PeerGateway {
    type Message = PeerMessage;
    type Time = Instant;

    /// A PHP process may be blocked until a response arrives.
    const DOUBLINGS_MAX: u32 = 0;
    /// A peer that returns gets a full sync.
    const GIVEN_UP_MAX: usize = 0;

    fn new(channel: ReliableChannel<PeerMessage, Instant>) -> Self {
        Self {
            channel,
            standing: Standing::Live,
            has_exited: false,
            workers: WorkerStatus::default(),
            pending_hashes: PendingNameHashes::default(),
            skipped: SkippedMessages::default(),
        }
    }

    fn channel(&mut self) -> &mut ReliableChannel<PeerMessage, Instant> {
        &mut self.channel
    }

    fn standing(&self) -> Standing {
        self.standing
    }

    fn set_standing(&mut self, standing: Standing, _: Instant) {
        self.standing = standing;
        self.skipped.mark_stale(&mut self.channel);
    }
}

impl PeerGateway {
    fn has_workers(&self) -> bool {
        self.workers.available && self.standing < Standing::Failed
    }
}

/// The result of handling a packet from a peer.
#[derive(Debug, Default)]
pub(super) struct PacketOutcome {
    /// The messages for the caller to handle. Those that describe the peer itself are already applied.
    pub(super) messages: Vec<PeerMessage>,
    /// Blocks of client IDs that this node must release, because the peer uses them, too.
    pub(super) lost_blocks: Vec<u16>,
    /// Whether either side of the channel was reset, so that pending queries to the peer won't be answered.
    pub(super) was_reset: bool,
}

impl PeerGateways {
    pub(super) fn new(local_node: Incarnation) -> Self {
        Self {
            local_node,
            peers: PeerTable::default(),
            ids: IdAllocator::default(),
            block_owners: BTreeMap::new(),
            peers_by_name_hash: HashMap::new(),
            local_name_hashes: HashMap::new(),
            workers: WorkerStatus::default(),
            held: HeldCommands::default(),
        }
    }

    /// Whether there is no peer, and none is awaited.
    pub(super) fn is_empty(&self) -> bool {
        self.peers.is_empty() && !self.held.is_active()
    }

    pub(super) fn contains(&self, node: Incarnation) -> bool {
        self.peers.contains_key(&node)
    }

    /// Whether the initial state of every live peer has arrived.
    pub(super) fn are_synced(&self) -> bool {
        self.peers.values().all(|peer| peer.channel.is_synced() || peer.standing != Standing::Live)
    }

    /// Takes the peers at `address` and their standings from the roster. Returns those that have just failed or are
    /// gone.
    pub(super) fn set_roster(
        &mut self,
        roster: &Roster,
        address: SocketAddrV4,
        directory: &mut Directory,
        now: Instant,
    ) -> Vec<Incarnation> {
        let is_peer =
            |node: &Incarnation| self.contains(*node) || roster.standing(*node) == Standing::Live;
        let at_address = roster.nodes(Standing::Failed).filter(|(_, it)| *it == address);
        let nodes = at_address.map(|(node, _)| node).filter(is_peer).collect();

        let overdue = self.overdue_commands(&nodes, roster);
        let mut lost = self.set_nodes(&nodes, directory);
        for (node, frame) in overdue {
            self.send(node, PeerMessage::Command(frame));
        }
        self.held.set_members(&roster.cluster().unmet, now);

        for (node, peer) in self.peers.iter_mut() {
            peer.has_exited = roster.has_exited(node);
        }
        let changed = self.peers.set_standings(|node| roster.standing(node), now);
        lost.extend(changed.into_iter().filter(|node| roster.standing(*node) >= Standing::Failed));
        lost
    }

    /// The commands that the new ones among these nodes have missed, because a partition has kept them from this node while
    /// either has started.
    fn overdue_commands(
        &self,
        nodes: &BTreeSet<Incarnation>,
        roster: &Roster,
    ) -> Vec<(Incarnation, Bytes)> {
        let is_new = |node: &Incarnation| nodes.contains(node) && !self.contains(*node);
        let mut overdue = Vec::new();
        for (&node, name) in roster.cluster().names.iter().filter(|(node, _)| is_new(node)) {
            overdue.extend(self.held.frames_for(name).iter().map(|frame| (node, frame.clone())));
        }

        // The successor of a peer that has vanished without a sign may have had clients for long.
        for (node, peer) in self.peers.iter() {
            let has_vanished = peer.standing != Standing::Live && !peer.has_exited;
            let Some(successor) = roster.successor(*node).filter(|it| has_vanished && is_new(it))
            else {
                continue;
            };
            let frames = peer.channel.unacked().filter_map(|message| match message {
                PeerMessage::Command(frame) if is_sent_by_name(frame) => Some(frame.clone()),
                _ => None,
            });
            overdue.extend(frames.map(|frame| (successor, frame)));
        }
        overdue
    }

    /// Sets the peers, and returns those that were removed.
    fn set_nodes(
        &mut self,
        nodes: &BTreeSet<Incarnation>,
        directory: &mut Directory,
    ) -> Vec<Incarnation> {
        let nodes: BTreeSet<Incarnation> =
            nodes.iter().copied().filter(|node| *node != self.local_node).collect();
        let was_alone = self.peers.is_empty();
        let removed: Vec<Incarnation> =
            self.peers.keys().filter(|node| !nodes.contains(node)).copied().collect();
        for node in &removed {
            self.peers.remove(*node);
            self.forget(*node);
        }
        if was_alone != nodes.is_empty() {
            directory.track_names(!nodes.is_empty());
            self.local_name_hashes.clear();
        }
        self.reserve_id_block();
        for node in &nodes {
            if !self.peers.contains_key(node) {
                self.peers.add(*node);
                self.start_full_sync(*node);
            }
        }
        removed
    }

    /// Removes a peer's entries from the routing tables.
    fn forget(&mut self, node: Incarnation) {
        self.block_owners.retain(|_, owner| *owner != node);
        self.peers_by_name_hash.retain(|_, nodes| {
            nodes.retain(|it| *it != node);
            !nodes.is_empty()
        });
    }

    /// Resets the channel to a peer, and sends it the full state.
    fn start_full_sync(&mut self, node: Incarnation) {
        let peer = self.peers.reset(node);
        peer.pending_hashes = PendingNameHashes::default();
        let (acquired, released) = (self.ids.blocks(), Vec::new());
        peer.channel.push(PeerMessage::Blocks { acquired, released });
        peer.channel.push(PeerMessage::Workers(self.workers));
        let hashes: Vec<NameHash> = self.local_name_hashes.keys().copied().collect();
        for chunk in hashes.chunks(NAME_HASHES_PER_MESSAGE) {
            peer.channel.push(PeerMessage::Names { added: chunk.to_vec(), removed: Vec::new() });
        }
        peer.skipped.mark_stale(&mut peer.channel);
    }

    /// Allocates the ID of a new client.
    pub(super) fn allocate_id(&mut self) -> u32 {
        let id = self.ids.allocate(|block| self.block_owners.contains_key(&block));
        self.reserve_id_block();
        id
    }

    fn reserve_id_block(&mut self) {
        if let Some(block) = self.ids.reserve_block(|block| self.block_owners.contains_key(&block))
        {
            self.broadcast(&PeerMessage::Blocks { acquired: vec![block], released: Vec::new() });
        }
    }

    /// Releases the ID of a disconnected client.
    pub(super) fn release_id(&mut self, id: u32) {
        if self.ids.release(id) {
            self.broadcast(&PeerMessage::Blocks {
                acquired: Vec::new(),
                released: vec![block_of(id)],
            });
        }
    }

    /// Advertises the changes of the users and groups that have local clients.
    pub(super) fn sync_names(&mut self, directory: &mut Directory) {
        if self.peers.is_empty() {
            return;
        }
        let [users, groups] = directory.take_name_changes();
        let users =
            users.into_iter().map(|NameChange { name, added }| (NameHash::user(&name), added));
        let groups =
            groups.into_iter().map(|NameChange { name, added }| (NameHash::group(&name), added));
        let mut changed = BTreeSet::new();
        for (hash, added) in users.chain(groups) {
            let names = self.local_name_hashes.entry(hash).or_default();
            match added {
                true => *names += 1,
                false => *names -= 1,
            }
            if *names == 0 {
                self.local_name_hashes.remove(&hash);
            }
            changed.insert(hash);
        }
        let changed: Vec<NameHash> = changed.into_iter().collect();
        for chunk in changed.chunks(NAME_HASHES_PER_MESSAGE) {
            let (added, removed) =
                chunk.iter().partition(|hash| self.local_name_hashes.contains_key(hash));
            self.broadcast(&PeerMessage::Names { added, removed });
        }
    }

    /// Advertises the status of the local workers, if it has changed.
    pub(super) fn set_workers(&mut self, workers: WorkerStatus) {
        if self.workers != workers {
            self.workers = workers;
            self.broadcast(&PeerMessage::Workers(workers));
        }
    }

    fn broadcast(&mut self, message: &PeerMessage) {
        for peer in self.peers.values_mut() {
            peer.channel.push(message.clone());
        }
    }

    /// Queues a message for a peer.
    pub(super) fn send(&mut self, to: Incarnation, message: PeerMessage) {
        if let Some(peer) = self.peers.get_mut(to) {
            peer.channel.push(message);
        }
    }

    /// Forwards a command to the peers whose clients it may affect.
    pub(super) fn forward_command(&mut self, request: &PhpRequest<'_>, frame: &Bytes) {
        if self.held.is_active() && !self.is_for_known_client(request) {
            self.held.push(frame);
        }

        let targets = self.command_targets(request);
        for node in &targets {
            self.forward_to(*node, request, frame.clone());
        }

        let names: NameHashes = match request {
            _ if targets.len() == self.peers.len() => return,
            PhpRequest::Send(Recipients::Users(users), _) => {
                hash_names(users, NameHash::user).collect()
            }
            PhpRequest::Send(Recipients::Groups { groups, .. }, _) => {
                hash_names(groups, NameHash::group).collect()
            }
            _ => return,
        };
        for (_, peer) in self.peers.iter_mut().filter(|(node, _)| !targets.contains(node)) {
            peer.skipped.push(frame.clone(), names.clone());
        }
    }

    fn forward_to(&mut self, to: Incarnation, request: &PhpRequest<'_>, frame: Bytes) {
        let Some(peer) = self.peers.get_mut(to) else { return };
        let seq = peer.channel.push(PeerMessage::Command(frame));
        let joined = match request {
            PhpRequest::Change(_, ClientChange::BindUser(user)) => NameHash::user(user),
            PhpRequest::Change(_, ClientChange::Join(group)) => NameHash::group(group),
            _ => return,
        };
        peer.pending_hashes.add(seq, joined);
        peer.skipped.record_join(joined);
    }

    /// Whether messages are in flight and the peer has acknowledged none for some seconds.
    pub(super) fn is_stalled(&self, node: Incarnation, now: Instant) -> bool {
        self.peers.get(&node).is_some_and(|it| it.channel.is_stalled(now, STALL_TIMEOUT))
    }

    /// The packets that are due. `is_reliable` says whether the transport to a peer never loses packets.
    pub(super) fn due_packets(
        &mut self,
        now: Instant,
        is_reliable: impl Fn(Incarnation) -> bool,
    ) -> Vec<(Incarnation, PeerPacket)> {
        self.held.expire(now);
        self.peers.retransmit_lost(|node| !is_reliable(node), now);

        let mut packets = Vec::new();
        for (node, peer) in self.peers.iter_mut() {
            if peer.standing != Standing::Live && !is_reliable(node) {
                continue;
            }
            peer.skipped.poll(&mut peer.channel, now);
            packets.extend(std::iter::from_fn(|| Some((node, peer.channel.next_packet(now)?))));
        }
        packets
    }

    /// Retransmits at once what a peer hasn't acknowledged.
    pub(super) fn retransmit(&mut self, node: Incarnation) {
        self.peers.retransmit(node);
    }

    /// Handles a packet from a peer.
    pub(super) fn handle_packet(
        &mut self,
        from: Incarnation,
        packet: PeerPacket,
        now: Instant,
    ) -> PacketOutcome {
        let Some(peer) = self.peers.get_mut(from) else { return PacketOutcome::default() };
        let ChannelEvent { messages, peer_reset, peer_lost_state } =
            peer.channel.handle_packet(packet, now);
        let processed = peer.channel.processed();
        let mut event =
            PacketOutcome { was_reset: peer_reset || peer_lost_state, ..PacketOutcome::default() };
        if peer_reset {
            peer.workers = WorkerStatus::default();
            self.forget(from);
        }
        for message in messages {
            match message {
                PeerMessage::Blocks { acquired, released } => {
                    event.lost_blocks.extend(self.apply_blocks(from, &acquired, &released));
                }
                PeerMessage::Names { added, removed } => self.apply_names(from, &added, &removed),
                PeerMessage::Workers(workers) => {
                    if let Some(peer) = self.peers.get_mut(from) {
                        peer.workers = workers;
                    }
                }
                message => event.messages.push(message),
            }
        }
        if let Some(peer) = self.peers.get_mut(from) {
            peer.pending_hashes.remove_before(processed);
        }
        if peer_lost_state {
            self.start_full_sync(from);
        }
        event
    }

    /// Applies a peer's block changes. Returns the blocks that this node must release; in a conflict, both nodes agree
    /// on which one does so.
    fn apply_blocks(&mut self, from: Incarnation, acquired: &[u16], released: &[u16]) -> Vec<u16> {
        for block in released {
            if self.block_owners.get(block) == Some(&from) {
                self.block_owners.remove(block);
            }
        }
        let mut lost = Vec::new();
        for block in acquired {
            // The node with the lowest incarnation keeps the block. The others release it.
            let owner = if self.ids.owns(*block) {
                Some(&self.local_node)
            } else {
                self.block_owners.get(block)
            };
            if owner.is_some_and(|owner| *owner < from) {
                continue;
            }
            if self.ids.retire_block(*block) {
                lost.push(*block);
            }
            self.block_owners.insert(*block, from);
        }
        // The reserved block may be among the retired ones. Peers learn of a block only when it is reserved.
        self.reserve_id_block();
        lost
    }

    fn apply_names(&mut self, from: Incarnation, added: &[NameHash], removed: &[NameHash]) {
        for hash in added {
            let nodes = self.peers_by_name_hash.entry(*hash).or_default();
            if !nodes.contains(&from) {
                nodes.push(from);
            }
        }
        for hash in removed {
            if let Some(nodes) = self.peers_by_name_hash.get_mut(hash) {
                nodes.retain(|node| *node != from);
                if nodes.is_empty() {
                    self.peers_by_name_hash.remove(hash);
                }
            }
        }
    }

    /// How many messages have been queued for each live peer so far.
    pub(super) fn queued_counts(&self) -> Vec<(Incarnation, u64)> {
        let live = self.peers.iter().filter(|(_, peer)| peer.standing == Standing::Live);
        live.map(|(node, peer)| (*node, peer.channel.queued())).collect()
    }

    /// Whether the peers have acknowledged the messages that [`Self::queued_counts`] counted.
    pub(super) fn have_acked(&self, counts: &[(Incarnation, u64)]) -> bool {
        counts
            .iter()
            .all(|(node, count)| self.peers.get(node).is_none_or(|it| it.channel.acked() >= *count))
    }

    /// The total size of the backlogs for all peers.
    pub(super) fn bytes(&self) -> usize {
        self.peers.values().map(|peer| peer.channel.unacked_bytes()).sum::<usize>()
            + self.held.bytes()
    }

    /// The size of the backlog for one peer.
    pub(super) fn backlog_bytes(&self, node: Incarnation) -> usize {
        self.peers.get(&node).map_or(0, |peer| peer.channel.unacked_bytes())
    }

    /// Drops the backlogs that exceed the limit, and returns those of their peers that may still run. A failed peer is
    /// removed until it returns; with the others, a full sync starts.
    pub(super) fn reset_overflowed(
        &mut self,
        is_low_on_memory: impl Fn() -> bool,
        directory: &mut Directory,
    ) -> Vec<Incarnation> {
        if self.held.bytes() > SMALL_BACKLOG_BYTES_MAX && is_low_on_memory() {
            self.held.drop_backlog();
        }

        let overflows = |peer: &PeerGateway| {
            let (bytes, is_missing) =
                (peer.channel.unacked_bytes(), peer.standing != Standing::Live);
            bytes > BACKLOG_BYTES_MAX
                || (is_missing
                    && bytes > SMALL_BACKLOG_BYTES_MAX
                    && (peer.has_exited || is_low_on_memory()))
        };
        let slow = self.peers.select(overflows);
        let running = slow.iter().copied().filter(|node| !self.peers[node].has_exited).collect();
        for node in slow {
            if self.peers[&node].standing == Standing::Failed {
                let others = self.peers.keys().copied().filter(|it| *it != node).collect();
                self.set_nodes(&others, directory);
            } else {
                self.start_full_sync(node);
            }
        }
        running
    }

    /// A peer whose workers can take events, preferably one that is live, and neither draining nor congested.
    pub(super) fn with_workers(&self) -> Option<Incarnation> {
        let candidates = self.peers.iter().filter(|(_, it)| it.has_workers());
        let load = |it: &PeerGateway| {
            (it.standing, it.workers.is_draining, it.workers.congested, it.channel.unacked_bytes())
        };
        let least_loaded = candidates.min_by_key(|(_, it)| load(it));
        least_loaded.map(|(node, _)| *node)
    }

    /// Whether a peer's workers can continue to serve a client. If the peer is draining, they do so only if there are
    /// no other workers, either local or at another peer.
    pub(super) fn can_keep_serving(
        &self,
        node: Incarnation,
        has_local_workers: impl FnOnce() -> bool,
    ) -> bool {
        let is_stable = |it: &PeerGateway| it.has_workers() && !it.workers.is_draining;
        match self.peers.get(&node) {
            Some(peer) if !peer.has_workers() => false,
            Some(peer) => {
                is_stable(peer) || !(self.peers.values().any(is_stable) || has_local_workers())
            }
            None => false,
        }
    }

    /// Whether the backlog for a peer or its workers is so large that senders must pause.
    pub(super) fn is_congested(&self, node: Incarnation, bytes_max: usize) -> bool {
        let congested =
            |it: &PeerGateway| it.workers.congested || it.channel.unacked_bytes() >= bytes_max;
        self.peers.get(&node).is_some_and(congested)
    }
}

/// Whether a command sends a message to users, to groups or to all. Unlike client IDs, these outlast a restart.
fn is_sent_by_name(frame: &Bytes) -> bool {
    let Ok(frame) = Frame::parse(frame) else { return false };
    matches!(
        PhpRequest::parse(&frame),
        Ok(PhpRequest::Send(
            Recipients::Users(_) | Recipients::Groups { .. } | Recipients::All { .. },
            _
        ))
    )
}

fn deduplicated(nodes: impl Iterator<Item = Incarnation>) -> NodeList {
    let mut all: NodeList = nodes.collect();
    all.sort_unstable();
    all.dedup();
    all
}
